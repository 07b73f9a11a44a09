//! The staged copy of an entity that does not fit one transaction; `storage/src/shard/staged.rs` unpacks it.
//!
//! The entity is copied page by page while it stays in use, and its changes since the copy began follow. Replaying
//! those over pages of any later revision gives the present state. Only the last changes are copied under the move's lock.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::{BoxFuture, try_join_all};
use prost::Message;
use tokio::sync::Semaphore;

use super::carry::with_ttls;
use super::layout::{Marker, own_key};
use crate::client::misread;
use crate::error::{End, Failure};
use crate::paging::{At, Pager};
use crate::proto::action::Act;
use crate::proto::{
    Action, Delete, DeleteRange, EntityWrite, KeyValue, ReadSpan, StagedKeys, Transaction, Validate,
    ValidateResult, mutation, reply,
};
use crate::request::Operation;
use crate::seam::within;
use crate::setback::Refusal;
use crate::txn::Deadline;
use crate::{Client, Expiry, KeyRange, ReadMode, WatchError, WatchFrom, WatchOptions, seeded_bug};

/// With their stored keys. Both leave a shard's own limits room for the writes during the copy.
const KEYS_MAX: u64 = 1 << 15;
const BYTES_MAX: u64 = 40 << 20;
/// These three are the shard's.
const HIDDEN_SUFFIX: &[u8] = b"\xff\0godwit-staged";
const CHUNK_BYTES: usize = 64 << 10;
const CHUNKS_MAX: u32 = 1_000;
/// What the commit carries itself.
const TAIL_BYTES_MAX: usize = 16 << 10;
/// 8 MiB a second, in steps that other writes of the shard hardly wait for.
const CHUNK_INTERVAL: Duration = Duration::from_millis(8);
const CHUNK_TTL: Duration = Duration::from_secs(10 * 60);
/// The changes must be read before they are compacted.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(2);
/// A copy has caught up once a round of changes fills no more chunks than this. The next one runs under the lock.
const LAST_ROUND_CHUNKS_MAX: u32 = 16;
const ROUNDS_MAX: u32 = 4;

/// Bounds the copies that one client makes at once, and so a host's mover.
pub(crate) struct CopyPermits(Semaphore);

impl Default for CopyPermits {
    fn default() -> Self {
        Self(Semaphore::new(4))
    }
}

/// A copy that is complete up to one revision of its source. Each of its requests has the client's whole deadline.
#[derive(Clone)]
pub(crate) struct StagedCopy {
    client: Client,
    source: Marker,
    prefix: Bytes,
    chunks: u32,
    /// Less than a chunk between two calls.
    unsent: BytesMut,
    revision: u64,
}

impl StagedCopy {
    pub(super) fn new(client: &Client, source: &Marker, target: &Marker) -> Self {
        let nonce = [client.shared().random(), client.shared().random()].map(u64::to_be_bytes);
        let mut client = client.with_read_mode(ReadMode::Index).for_bulk();
        client.entity_write = Some(Default::default());
        Self {
            client,
            source: source.clone(),
            prefix: target.stored(&nonce.concat()),
            chunks: 0,
            unsent: BytesMut::new(),
            revision: 0,
        }
    }

    pub(super) fn is_of(&self, source: &Marker, target: &Marker) -> bool {
        self.source.key == source.key && target.whole().contains(&self.prefix)
    }

    /// Copies the entity. Refused as too large if it is, or if it changes faster than the copy follows.
    pub(super) fn fill(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            let client = self.client.clone();
            let _permit = client.cluster.copies.0.acquire().await;
            if client.is_of_restore() {
                self.fence_source().await?;
            }
            let (size, revision) = size_of(&client, &self.source).await?;
            if !is_movable(&size) {
                return Err(too_large());
            }
            self.revision = revision;
            let clock = &client.config().clock;
            let mut caught_up_at = clock.now();
            let mut pager = Pager::new(client.clone(), [(self.keys(), At::Present)]);
            while let Some(page) = pager.next(usize::MAX).await? {
                self.append(page.pairs).await?;
                if clock.now() >= caught_up_at + CATCH_UP_INTERVAL {
                    self.catch_up().await?;
                    caught_up_at = clock.now();
                }
            }
            for _ in 0..ROUNDS_MAX {
                let before = self.chunks;
                self.catch_up().await?;
                if self.chunks - before <= LAST_ROUND_CHUNKS_MAX {
                    return self.send_all_but(0).await;
                }
            }
            Err(too_large())
        })
    }

    /// Call it once the source is locked. Returns the deadline for the commit, and the state of the source that it brings.
    pub(crate) fn complete(
        mut self,
        deadline: &Deadline,
    ) -> BoxFuture<'_, Result<(Deadline, ReadSpan), Failure>> {
        Box::pin(async move {
            self.catch_up().await?;
            self.send_all_but(TAIL_BYTES_MAX).await?;
            let KeyRange { start, end } = self.keys();
            let staged = StagedKeys {
                prefix: self.prefix,
                chunks: self.chunks,
                tail: self.unsent.freeze(),
            };
            let mark = EntityWrite {
                staged: Some(staged),
                ..deadline
                    .client
                    .entity_write
                    .as_deref()
                    .cloned()
                    .unwrap_or_default()
            };
            let revision = self.revision;
            Ok((deadline.marked(mark), ReadSpan { start, end, revision }))
        })
    }

    /// Deletes the chunks in the background. A commit that is still under way then conflicts.
    pub(super) fn discard(self) {
        if self.chunks == 0 {
            return;
        }
        let (deadline, KeyRange { start, end }) =
            (self.client.cleanup_deadline(), KeyRange::prefix(self.prefix));
        let act = Some(Act::DeleteRange(DeleteRange { start, end }));
        let deletion = Operation::Mutation(mutation::Op::Transaction(Transaction {
            then: vec![Action { act }],
            ..Transaction::default()
        }));
        self.client
            .detach(Box::pin(async move { deadline.send(deletion).await.map(drop) }));
    }

    fn keys(&self) -> KeyRange {
        self.source.stored_range(b"", b"")
    }

    /// Deletes a key that does not exist. After any write of a restore, the shard is not served by a host
    /// whose map lacks the fence, so a change of leader lets no writer in.
    async fn fence_source(&self) -> Result<(), Failure> {
        let deletion = Operation::Mutation(mutation::Op::Delete(Delete {
            key: self.source.stored(&own_key(&self.prefix)),
            return_previous: false,
        }));
        let deadline = Deadline::new(&self.client);
        deadline.send(deletion).await.map(drop).map_err(unmoved)
    }

    /// Appends the changes up to the source's present revision.
    async fn catch_up(&mut self) -> Result<(), Failure> {
        let (_, present) = size_of(&self.client, &self.source).await?;
        // What a restore moves is closed to writers since `fence_source`, and to watches too.
        let is_unchanged = present <= self.revision || self.client.is_of_restore();
        // Seeded bug B95: a staged move ignores the writes during its copy.
        if is_unchanged || seeded_bug::is_on("B95") {
            self.revision = self.revision.max(present);
            return Ok(());
        }
        let options = WatchOptions {
            from: WatchFrom::After(self.revision),
            previous: false,
        };
        let client = self.client.clone();
        let mut watch = client.watch(self.keys(), options).await.map_err(unfollowed)?;
        while self.revision < present {
            let next = within(&client.config().clock, client.deadline(), Box::pin(watch.next())).await;
            let cause = "no changes arrived".to_owned();
            let update = next.unwrap_or(Err(WatchError::Deadline { cause }));
            let update = update.map_err(unfollowed)?;
            self.append(update.events.into_iter().map(|event| event.pair).collect())
                .await?;
            self.revision = update.revision;
        }
        Ok(())
    }

    /// A pair of version 0 is a deletion.
    async fn append(&mut self, pairs: Vec<KeyValue>) -> Result<(), Failure> {
        for (pair, mut put) in with_ttls(&Deadline::new(&self.client), pairs).await? {
            put.key = own_key(&pair.key);
            let act = Some(match pair.version {
                0 => Act::Delete(Delete {
                    key: put.key,
                    return_previous: false,
                }),
                _ => Act::Put(put),
            });
            self.unsent
                .extend_from_slice(&Action { act }.encode_length_delimited_to_vec());
        }
        self.send_all_but(CHUNK_BYTES - 1).await
    }

    async fn send_all_but(&mut self, bytes_max: usize) -> Result<(), Failure> {
        let (mut puts, mut delay) = (Vec::new(), Duration::ZERO);
        while self.unsent.len() > bytes_max {
            if self.chunks == CHUNKS_MAX {
                return Err(too_large());
            }
            let key = [&self.prefix, &self.chunks.to_be_bytes()[..], HIDDEN_SUFFIX].concat();
            let chunk = self.unsent.split_to(self.unsent.len().min(CHUNK_BYTES));
            let put = Expiry::After(CHUNK_TTL).put(key.into(), chunk.freeze());
            let client = &self.client;
            puts.push(async move {
                client.config().clock.sleep(delay).await;
                let put = Operation::Mutation(mutation::Op::Put(put));
                Deadline::new(client).send(put).await.map_err(unmoved)
            });
            (self.chunks, delay) = (self.chunks + 1, delay + CHUNK_INTERVAL);
        }
        try_join_all(puts).await.map(drop)
    }
}

/// The size of an entity in a slot, and the revision at which it had that.
pub(super) async fn size_of(client: &Client, marker: &Marker) -> Result<(ValidateResult, u64), Failure> {
    let KeyRange { start, end } = marker.stored_range(b"", b"");
    let request = Operation::Validate(Validate {
        spans: vec![ReadSpan {
            start,
            end,
            revision: 0,
        }],
        with_size: true,
        ..Validate::default()
    });
    let answer = Deadline::new(client).send(request).await?;
    match answer.result {
        reply::Result::Validate(size) => Ok((size, answer.revision)),
        _ => Err(misread()),
    }
}

pub(super) fn is_movable(size: &ValidateResult) -> bool {
    size.keys <= KEYS_MAX && size.bytes <= BYTES_MAX
}

pub(super) fn too_large() -> Failure {
    Failure {
        end: End::Uncopyable,
        attempts: 1,
        cause: "the entity is too large to move".to_owned(),
    }
}

/// Whatever became of a write before the commit, the entity has not moved.
fn unmoved(failure: Failure) -> Failure {
    match failure.is_outcome_unknown() {
        true => Failure {
            end: End::Deadline,
            ..failure
        },
        false => failure,
    }
}

fn unfollowed(error: WatchError) -> Failure {
    Failure {
        end: match error {
            WatchError::PermissionDenied { .. } => End::Refused(Refusal::Denied),
            WatchError::Compacted { .. } => End::Uncopyable,
            _ => End::Deadline,
        },
        attempts: 1,
        cause: format!("the copy did not catch up with the entity: {error}"),
    }
}
