//! Passes an HTTP call through the [budget](godwit_budget): its state, its request, and its unsent response.
//!
//! A request without room is refused and never waits. Its bytes would pile up in HTTP/2's buffers, and take the
//! connection's window from the requests that could finish. A response is only counted here: a service reserves
//! before it builds a large one, and releases that as it returns.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, Request, header};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::cost::{Scanner, Shape};
use crate::failure::Reason;
use crate::{Response, grpc, http2, lock};
use godwit_budget::{Account, AwaitingClient, Exhausted, Reservation, SMALL_BYTES, Stage, with_guard};

/// The task, headers and buffers of a call, roughly.
const CALL_BYTES: usize = 12 << 10;
const WATCH_METHODS: [&str; 4] = ["Watch", "EntityWatch", "EntityChanges", "CollectionWatch"];
/// hyper may copy what it is given, and then the reservation would end too early.
const PIECE_BYTES: usize = 64 << 10;

/// How a request's body will be decoded.
#[derive(Clone, Copy)]
pub enum Encoding {
    /// As gRPC messages. Without a shape they must have no lists.
    Grpc(Option<Shape>),
    /// As JSON documents.
    Json,
}

/// Why a call was not admitted. It had no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotAdmitted {
    /// Its client has no room in the budget.
    #[error(transparent)]
    Memory(#[from] Exhausted),
    /// It is a watch, and its connection has too many calls.
    #[error(
        "too many watches: one connection takes none beyond {} open calls; use another connection",
        http2::WATCH_STREAMS_MAX
    )]
    Watches,
}

impl From<NotAdmitted> for Status {
    fn from(error: NotAdmitted) -> Self {
        Reason::NoMemory.status(Code::Unavailable, error.to_string())
    }
}

/// An admitted call.
pub struct Meter {
    account: Account,
    _call: Reservation,
    upload: Mutex<Reservation>,
    is_answered: AtomicBool,
}

/// Among the extensions of a request: adds what a service builds from the request to the request's own
/// reservation.
#[derive(Clone, Default)]
pub struct WorkMeter(Weak<Meter>);

/// Why a service may not begin its work on a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WorkRefused {
    /// Its client has no room in the budget.
    #[error(transparent)]
    Memory(#[from] Exhausted),
    /// It would never have room.
    #[error(
        "the request's lists would take {} MiB, and the limit is {} MiB, half of this host's memory",
        bytes >> 20,
        limit >> 20
    )]
    TooLarge {
        /// What the work would take.
        bytes: usize,
        /// What the work of one call may take.
        limit: usize,
    },
}

impl WorkMeter {
    /// Reserves `bytes` until the call's response is sent. Like the request, it never waits.
    pub fn reserve(&self, bytes: usize) -> Result<(), WorkRefused> {
        let Some(meter) = self.0.upgrade() else {
            return Ok(());
        };
        match meter.account.budget().memory_bytes() / 2 {
            limit @ 1.. if bytes > limit => Err(WorkRefused::TooLarge { bytes, limit }),
            _ => Ok(lock(&meter.upload).try_grow(bytes)?),
        }
    }
}

/// Whether a request's content type is gRPC.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

impl Meter {
    /// Admits a call, and meters its request.
    pub fn admit(
        account: Account,
        encoding: Encoding,
        request: &mut Request<Body>,
    ) -> Result<Arc<Self>, NotAdmitted> {
        let method = request.uri().path().rsplit('/').next().unwrap_or_default();
        if WATCH_METHODS.iter().any(|name| method.eq_ignore_ascii_case(name)) {
            check_watch(&account)?;
        }
        let meter = Arc::new(Self {
            _call: account.try_reserve(Stage::Call, CALL_BYTES)?,
            upload: Mutex::new(account.try_reserve(Stage::Upload, 0)?),
            account,
            is_answered: false.into(),
        });
        request.extensions_mut().insert(WorkMeter(Arc::downgrade(&meter)));
        *request.body_mut() = Body::new(Upload {
            body: std::mem::take(request.body_mut()),
            scanner: match encoding {
                Encoding::Grpc(shape) => Scanner::grpc(shape),
                Encoding::Json => Scanner::json(),
            },
            meter: meter.clone(),
            awaited: None,
        });
        Ok(meter)
    }

    /// Charges the response to `stage` until it is written to the socket.
    pub fn respond(self: Arc<Self>, stage: Stage, mut response: Response) -> Response {
        self.is_answered.store(true, Relaxed);
        grpc::install_body(&mut response);
        response.map(|body| {
            Body::new(Download {
                body,
                rest: Bytes::new(),
                stage,
                meter: self,
            })
        })
    }
}

/// Admits a watch that shares a stream with others as if it were a call, with a request of `bytes`.
pub fn admit_inner_watch(account: &Account, bytes: usize) -> Result<Reservation, NotAdmitted> {
    check_watch(account)?;
    Ok(account.try_reserve(Stage::Call, CALL_BYTES + bytes)?)
}

/// Watches last, so they must leave streams and spare memory to the connection's other calls.
fn check_watch(account: &Account) -> Result<(), NotAdmitted> {
    if account.held_bytes(Stage::Call) >= http2::WATCH_STREAMS_MAX * CALL_BYTES {
        return Err(NotAdmitted::Watches);
    }
    if !account.has_room(Stage::Call) && account.held_bytes(Stage::Spare) >= 2 * CALL_BYTES {
        account.budget().note_shortage(Stage::Call);
        return Err(Exhausted.into());
    }
    Ok(())
}

struct Upload {
    body: Body,
    scanner: Scanner,
    meter: Arc<Meter>,
    awaited: Option<AwaitingClient>,
}

type Polled = Poll<Option<Result<Frame<Bytes>, Status>>>;

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let Self {
            body,
            scanner,
            meter,
            awaited,
        } = self.get_mut();
        let (mut reservation, is_stream) = (lock(&meter.upload), meter.is_answered.load(Relaxed));
        if is_stream {
            reservation.resize(scanner.retained_bytes());
        }
        let polled = Pin::new(body).poll_frame(context);
        // A stream may pause between messages, also before its response has begun.
        let is_due = polled.is_pending()
            && (scanner.is_within_message() || !is_stream && reservation.bytes() > SMALL_BYTES);
        *awaited = is_due.then(|| meter.account.await_client());
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(piece) = frame.data_ref().filter(|piece| !piece.is_empty())
        {
            let added = scanner.feed(piece).map_err(Status::from);
            // A refused request must not make others fail while its error is on the way.
            added
                .and_then(|bytes| reservation.try_grow(bytes).map_err(no_memory))
                .inspect_err(|_| reservation.resize(0))?;
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

struct Download {
    body: Body,
    /// Of the body's last frame.
    rest: Bytes,
    stage: Stage,
    meter: Arc<Meter>,
}

impl HttpBody for Download {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let Self {
            body,
            rest,
            stage,
            meter,
        } = self.get_mut();
        if rest.is_empty() {
            let bytes = match ready!(Pin::new(body).poll_frame(context)?).map(Frame::into_data) {
                Some(Ok(bytes)) => bytes,
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            };
            let account = &meter.account;
            let guard = (
                account.charge(*stage, bytes.len()),
                account.await_client(),
                meter.clone(),
            );
            *rest = with_guard(bytes, guard);
        }
        let piece = match rest.len() > PIECE_BYTES {
            true => rest.split_to(PIECE_BYTES),
            false => std::mem::take(rest),
        };
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let exact = self.body.size_hint().exact();
        exact.map_or_else(SizeHint::new, |bytes| {
            SizeHint::with_exact(bytes + self.rest.len() as u64)
        })
    }
}

/// The account among the extensions of a request.
pub fn account_of(extensions: &http::Extensions) -> Result<Account, Status> {
    let account = extensions.get().cloned();
    account.ok_or_else(|| Status::internal("the call has no memory account"))
}

/// The answer to a call for which there was no memory.
pub fn no_memory(error: Exhausted) -> Status {
    Reason::NoMemory.status(tonic::Code::Unavailable, error.to_string())
}

/// Gives a response another form, in the account's [turn](Account::convert).
pub async fn convert<T: Send + 'static>(
    account: &Account,
    message: Bytes,
    convert: impl FnOnce(Bytes) -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let converted = account.convert(message, convert).await;
    converted.unwrap_or_else(|| Err(Status::internal("the conversion of the response was interrupted")))
}

#[cfg(test)]
mod tests {
    use godwit_budget::Budget;

    use super::*;

    #[test]
    fn the_work_on_a_request_counts_as_its_upload() {
        let account = Budget::new(100 << 20, usize::MAX).open("ann", None);
        let [(first, large), (_second, other)] = [(); 2].map(|()| {
            let mut request = http::Request::new(Body::empty());
            let meter = Meter::admit(account.clone(), Encoding::Json, &mut request).unwrap();
            (meter, request.extensions().get::<WorkMeter>().unwrap().clone())
        });
        let refusal = large.reserve(51 << 20).unwrap_err().to_string();
        assert!(refusal.contains("the limit is 50 MiB"), "{refusal}");
        // The call's own reservation is not in its way.
        assert_eq!([large.reserve(20 << 20), large.reserve(20 << 20)], [Ok(()); 2]);
        assert_eq!(account.held_bytes(Stage::Upload), 40 << 20);
        assert_eq!(other.reserve(1 << 20), Err(WorkRefused::Memory(Exhausted)));
        drop(first);
        assert_eq!(other.reserve(1 << 20), Ok(()));
    }

    #[test]
    fn a_watch_beyond_the_calls_of_its_connection_is_told_that_limit() {
        let account = Budget::new(0, usize::MAX).open("ann", None);
        let admit = |path: &str| {
            let mut request = http::Request::post(path)
                .body(tonic::body::Body::empty())
                .unwrap();
            Meter::admit(account.clone(), Encoding::Json, &mut request)
        };
        let open = Vec::from_iter((0..20_000).map_while(|_| admit("/v3/watch").ok()));
        assert_eq!(open.len(), 15_360);
        let refusal = admit("/v3/watch").err().unwrap().to_string();
        assert!(
            refusal.contains("too many watches") && refusal.contains("15360"),
            "{refusal}"
        );
        assert!(admit("/v3/kv/put").is_ok());
    }
}
