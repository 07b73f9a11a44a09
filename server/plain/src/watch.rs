//! Watches. A task moves the SDK's updates, which the memory budget does not see, into a queue that it does.
//! When that is full, the task ends the SDK's watch and resumes it later, so the backlog stays in the shards.

use std::convert::Infallible;

use bytes::Bytes;
use client::grpc::{PAGE_BYTES_MAX, paginate};
use client::{Client, KeyRange, Watch, WatchFrom, WatchOptions, WatchPosition};
use futures_util::{FutureExt, StreamExt, stream};
use godwit_http::budget::{Slot, Stage, Window};
use godwit_http::grpc::Messages;
use prost::Message;
use tokio::sync::mpsc;
use tonic::{Request, Status};

use crate::backend::{Call, Proxy};
use crate::error::{CallError, InvalidRequest};
use crate::proto::watch_request::Position;
use crate::proto::{Event, WatchRequest, WatchResponse, event};
use crate::{SCHEMA, range};

/// An encoded response. The last of a batch has the batch's room.
type Queued = (Result<Bytes, Status>, Option<Slot>);

struct Relay {
    client: Client,
    range: KeyRange,
    previous: bool,
    window: Window,
    /// Bounded by `window`.
    queue: mpsc::UnboundedSender<Queued>,
}

/// The encoded responses of a watch.
pub(crate) async fn open(proxy: &Proxy, request: Request<WatchRequest>) -> Result<Messages, Status> {
    let bytes_max = proxy.backend.watch_bytes_max;
    Ok(proxy
        .serve(request, |call, request| watch(call, request, bytes_max))
        .await?
        .into_inner())
}

async fn watch(call: Call, request: WatchRequest, bytes_max: u64) -> Result<Messages, CallError> {
    let range = match range::select(&request.prefix, &request.start, &request.end)? {
        range if request.key.is_empty() => range,
        range if range == KeyRange::all() => KeyRange::of(request.key.clone()..=request.key),
        _ => return Err(InvalidRequest::KeyAndRange.into()),
    };
    let from = match request.position {
        None => WatchFrom::Now,
        Some(Position::AfterRevision(revision)) => WatchFrom::After(revision),
        Some(Position::ResumeToken(token)) => {
            SCHEMA
                .check("godwit.v1.WatchPosition", &token)
                .or(Err(InvalidRequest::ResumeToken))?;
            WatchFrom::Position(WatchPosition::from_bytes(&token).ok_or(InvalidRequest::ResumeToken)?)
        }
    };
    let (queue, mut queued) = mpsc::unbounded_channel();
    let relay = Relay {
        client: call.client(),
        range,
        previous: request.return_previous,
        window: Window::new(call.account, Stage::Response, bytes_max),
        queue,
    };
    let watch = relay.watch(from).await?;
    let created = WatchResponse {
        created: true,
        resume_token: watch.position().to_bytes(),
        ..WatchResponse::default()
    };
    relay.send(Ok(created.encode_to_vec().into()), None);
    tokio::spawn(relay.run(watch));
    Ok(stream::poll_fn(move |context| queued.poll_recv(context))
        .map(|(response, _)| response)
        .boxed())
}

impl Relay {
    async fn watch(&self, from: WatchFrom) -> Result<Watch, CallError> {
        let options = WatchOptions {
            from,
            previous: self.previous,
        };
        Ok(Box::pin(self.client.watch(self.range.clone(), options)).await?)
    }

    fn send(&self, response: Result<Bytes, Status>, room: Option<Slot>) {
        drop(self.queue.send((response, room)));
    }

    /// Ends with the response stream.
    async fn run(self, watch: Watch) {
        let Err(error) = tokio::select! {
            failed = self.forward(watch) => failed,
            () = self.queue.closed() => return,
        };
        let status = match error.is_clean_timeout() {
            // A shard has lost its quorum. The caller can resume later, or at another host.
            true => Status::unavailable(error.to_string()),
            false => error.into(),
        };
        self.send(Err(status), None);
    }

    async fn forward(&self, mut watch: Watch) -> Result<Infallible, CallError> {
        let mut reserved = None;
        loop {
            let position = watch.position();
            let batch = next_batch(&mut watch).await?;
            let bytes = batch
                .iter()
                .map(|response| response.encoded_len() + size_of::<Queued>())
                .sum();
            let Some(mut room) = reserved.take().or_else(|| self.window.try_reserve(bytes)) else {
                drop((batch, watch));
                self.window.drained().await;
                reserved = Some(self.window.reserve(bytes).await);
                watch = self.watch(WatchFrom::Position(position)).await?;
                continue;
            };
            room.reservation.resize(bytes);
            let mut room = Some(room);
            for response in batch {
                self.send(
                    Ok(response.encode_to_vec().into()),
                    room.take_if(|_| !response.fragment),
                );
            }
        }
    }
}

/// Updates that are ready together share one resume token, whose size grows with the number of shards.
async fn next_batch(watch: &mut Watch) -> Result<Vec<WatchResponse>, CallError> {
    let (mut events, mut bytes) = (Vec::new(), 0);
    let mut ready = Some(watch.next().await?);
    while let Some(update) = ready.take() {
        for event in update.events.into_iter().map(Event::from) {
            bytes += event.encoded_len();
            events.push(event);
        }
        if bytes < PAGE_BYTES_MAX / 3 {
            // The next call repeats an error.
            ready = watch.next().now_or_never().and_then(Result::ok);
        }
    }
    let fragment = |events| WatchResponse {
        events,
        fragment: true,
        ..WatchResponse::default()
    };
    let mut responses: Vec<_> = paginate(events).into_iter().map(fragment).collect();
    if let Some(last) = responses.last_mut() {
        (last.fragment, last.resume_token) = (false, watch.position().to_bytes());
    }
    Ok(responses)
}

impl From<client::Event> for Event {
    fn from(change: client::Event) -> Self {
        let kind = if change.is_deletion() {
            event::Type::Delete
        } else {
            event::Type::Put
        };
        Self {
            r#type: kind.into(),
            pair: Some(change.pair.into()),
            previous: change.previous.map(Into::into),
            previous_omitted: change.previous_omitted,
        }
    }
}
