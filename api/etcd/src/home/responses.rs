//! Builds responses in slices, within the memory budget.
//!
//! A short read of cached rows is answered at once. Any other takes turns in the host's queue. Its size is known only
//! once it is read, so its reservation grows with each slice. The slice in progress needs none, because few run at once.
//! A read that cannot grow frees all that it holds, waits for more room, and begins again. So no read waits for memory
//! while it has memory or a turn.

use std::ops::ControlFlow::{self, Break, Continue};

use bytes::Bytes;
use godwit_budget::{Account, NEGLIGIBLE_BYTES, Reservation, Stage};
use godwit_node::host::Host;
use storage::shard::from_memory;
use storage::shard::keyspace::{self, RESPONSE_BYTES_MAX, SlicedRead};
use storage::slice::Slice;

use crate::codec::encode;
use crate::error::Error;
use crate::pb::{self, response_op::Response};

/// A response exists decoded and encoded.
const COPIES: usize = 2;
/// A read that begins again gets this multiple of what it had reached.
const GROWTH: usize = 2;

/// Whose budget a response takes.
#[derive(Clone, Copy)]
pub(crate) struct Payer<'a> {
    pub(crate) account: &'a Account,
    pub(crate) stage: Stage,
}

/// A revision, and an encoded response without its header.
pub(super) type Encoded = (u64, Bytes);

enum Built {
    Response(Encoded),
    /// It needs this many bytes, and was dropped.
    NoRoom(usize),
}

impl Payer<'_> {
    /// Runs the read that `begin` makes for a limit in bytes, perhaps more than once.
    pub(super) async fn respond<R: SlicedRead>(
        self,
        host: &Host,
        begin: impl Fn(usize) -> Result<R, keyspace::Error> + Send,
        encode: impl Fn(R::Output) -> Encoded + Clone + Send + 'static,
    ) -> Result<Encoded, Error> {
        let bytes_max = self.account.budget().reservation_bytes_max();
        let limit = bytes_max / COPIES;
        let refusal = |error: keyspace::Error| match error {
            keyspace::Error::ResponseTooLarge if limit < RESPONSE_BYTES_MAX => Error::ExceedsMemory(limit),
            error => error.into(),
        };
        let mut room = None;
        loop {
            let short = from_memory(|| begin(limit)?.step(&mut Slice::default()));
            let built = match short.transpose().map_err(refusal)?.flatten() {
                Some(output) => self.settle(encode(output), room.take()),
                None => {
                    let read = begin(limit).map_err(refusal)?;
                    let job = self.job(read, room.take(), encode.clone());
                    host.sliced(self.account, job).await.map_err(refusal)?
                }
            };
            match built {
                Built::Response(response) => return Ok(response),
                Built::NoRoom(bytes) => {
                    room = Some(self.account.reserve(self.stage, bytes.min(bytes_max)).await?);
                }
            }
        }
    }

    /// The job owns its reservation and settles it: the call may be canceled, or its task be run much later.
    fn job<R: SlicedRead, E: Fn(R::Output) -> Encoded + Send + 'static>(
        self,
        mut read: R,
        mut room: Option<Reservation>,
        encode: E,
    ) -> impl FnMut(&mut Slice) -> ControlFlow<Result<Built, keyspace::Error>> + Send + use<R, E> {
        let (account, stage) = (self.account.clone(), self.stage);
        move |slice: &mut Slice| {
            let payer = Payer {
                account: &account,
                stage,
            };
            match read.step(slice) {
                Ok(Some(output)) => Break(Ok(payer.settle(encode(output), room.take()))),
                Ok(None) => match COPIES * read.bytes() {
                    bytes if payer.grow(&mut room, bytes) => Continue(()),
                    bytes => Break(Ok(Built::NoRoom(GROWTH * bytes))),
                },
                Err(error) => Break(Err(error)),
            }
        }
    }

    /// Whether `room` now covers `bytes`, or is as large as a reservation may be.
    fn grow(self, room: &mut Option<Reservation>, bytes: usize) -> bool {
        let bytes = bytes.min(self.account.budget().reservation_bytes_max());
        match room {
            Some(room) => bytes <= room.bytes() || room.try_grow(bytes - room.bytes()).is_ok(),
            None if bytes <= NEGLIGIBLE_BYTES => true,
            None => {
                *room = self.account.try_reserve(self.stage, bytes).ok();
                room.is_some()
            }
        }
    }

    fn settle(self, (revision, body): Encoded, room: Option<Reservation>) -> Built {
        if body.len() <= NEGLIGIBLE_BYTES {
            return Built::Response((revision, body));
        }
        match room.or_else(|| self.account.try_reserve(self.stage, body.len()).ok()) {
            Some(room) => Built::Response((revision, room.attach(body))),
            None => Built::NoRoom(COPIES * body.len()),
        }
    }
}

pub(super) fn without_header(response: Response) -> Bytes {
    match response {
        Response::ResponseRange(range) => encode(&pb::RangeResponse {
            header: None,
            ..range
        }),
        Response::ResponsePut(put) => encode(&pb::PutResponse { header: None, ..put }),
        Response::ResponseDeleteRange(delete) => encode(&pb::DeleteRangeResponse {
            header: None,
            ..delete
        }),
        Response::ResponseTxn(txn) => encode(&pb::TxnResponse { header: None, ..txn }),
    }
}
