//! Builds responses within the memory budget.
//!
//! The size of a range is known only once it is read. So it is tried with a low limit, which needs no
//! reservation because few reads run at once, and then with higher limits that are reserved first.

use bytes::Bytes;
use godwit_http::budget::{Account, NEGLIGIBLE_BYTES, Reservation, Stage};
use godwit_node::host::readers::{Length, Reader};
use storage::shard::keyspace::{self, Selection};
use storage::shard::{ShardStore, from_memory};

use crate::codec::encode;
use crate::error::Error;
use crate::front::Front;
use crate::pb::{self, response_op::Response};

/// A response exists decoded and encoded.
const COPIES: usize = 2;
/// The ratio of each of the three limits to the one before.
const GROWTH: usize = 8;

/// Whose budget a response takes.
#[derive(Clone, Copy)]
pub(crate) struct Payer<'a> {
    pub(crate) account: &'a Account,
    pub(crate) stage: Stage,
}

enum Built {
    Response(u64, Bytes),
    /// It had this many bytes, and was dropped.
    NoRoom(usize),
}

impl Payer<'_> {
    /// Returns a revision and the encoded response, without its header. `select` takes the limit in bytes.
    pub(super) async fn respond(
        self,
        front: &Front,
        shard: &ShardStore,
        length: Length,
        select: impl Fn(&ShardStore, usize) -> Result<(u64, Selection), keyspace::Error> + Clone + Send + 'static,
    ) -> Result<(u64, Bytes), Error> {
        let (account, stage) = (self.account.clone(), self.stage);
        // It settles the reservation itself: the call may be cancelled, or its task be run much later.
        let build = move |shard: &ShardStore, limit: usize, room: &mut Option<Reservation>| {
            let (revision, selection) = select(shard, limit)?;
            let body = without_header(shard.respond(selection)?);
            if body.len() <= NEGLIGIBLE_BYTES {
                return Ok::<_, keyspace::Error>(Built::Response(revision, body));
            }
            Ok(
                match room
                    .take()
                    .or_else(|| account.try_reserve(stage, body.len()).ok())
                {
                    Some(room) => Built::Response(revision, room.attach(body)),
                    None => Built::NoRoom(body.len()),
                },
            )
        };
        let highest = self.account.budget().reservation_bytes_max() / COPIES;
        let (mut limit, mut reserved) = (highest.div_ceil(GROWTH * GROWTH), None);
        loop {
            let cached =
                (length == Length::Short).then(|| from_memory(|| build(shard, limit, &mut reserved)));
            let built = match (cached.flatten(), reserved.take()) {
                (Some(built), _) => built,
                (None, mut room) => {
                    let (build, shard) = (build.clone(), shard.clone());
                    let reader = Reader::acquire(&front.host, length).await;
                    reader
                        .run(&front.host, move || build(&shard, limit, &mut room))
                        .await
                }
            };
            let bytes = match built {
                Ok(Built::Response(revision, body)) => return Ok((revision, body)),
                Ok(Built::NoRoom(bytes)) => bytes,
                Err(keyspace::Error::ResponseTooLarge) if limit < highest => {
                    limit = highest.min(limit * GROWTH);
                    limit
                }
                Err(error) => return Err(error.into()),
            };
            reserved = Some(self.account.reserve(self.stage, COPIES * bytes).await?);
        }
    }
}

fn without_header(response: Response) -> Bytes {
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
