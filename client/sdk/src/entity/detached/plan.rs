//! The cost of a call's reads, found before any of them runs.
//!
//! The call's writes are buffered once, by the keys within their entities. Each read then copies only those
//! that it can meet. Many reads can meet the same writes, so a call makes only its first reads, and the
//! caller repeats the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::task::coop::consume_budget;

use super::{Detached, Write};
use crate::KeyRange;
use crate::entity::handle::check_key;
use crate::entity::{Entity, EntityError};
use crate::paging::{Order, WIDTH_MAX};
use crate::proto::DeleteRange;
use crate::proto::action::Act;
use crate::txn::{Writes, single};

/// What the reads of one call may copy, unless the first alone copies more. 128 reads can meet 128 short keys
/// each.
const COPIED_BYTES_MAX: usize = 16 << 20;
/// A copy of a write, with the range next to it in the read's log and in its proof.
const COPY_BYTES: usize = 512;
/// How often the bounds of that write are copied.
const KEY_COPIES: usize = 3;
/// A request in flight, with its task and its share of the read-ahead.
const REQUEST_BYTES: usize = 4 << 10;

/// What to read.
#[derive(Debug, Clone)]
pub enum Selection {
    /// One key.
    Key(Bytes),
    /// The first pairs of a range.
    Page {
        /// The keys.
        range: KeyRange,
        /// The pairs at most; not 0.
        limit: usize,
        /// From the last key to the first.
        reverse: bool,
    },
    /// The number of keys in a range.
    Count(KeyRange),
}

/// A read, with the buffered writes that it must show.
pub struct PlannedRead {
    /// With the client's own slot in its collection; `None` for plain keys.
    pub(super) entity: Option<(Entity, u32)>,
    pub(super) selection: Selection,
    writes: Arc<Writes>,
    working_bytes: usize,
}

impl Detached {
    /// Plans the first of `reads`, and at least one. Each names its entity, or none for plain keys.
    pub fn plan<'f>(
        &'f self,
        reads: Vec<(&'f str, Selection)>,
        writes: Vec<Write>,
    ) -> BoxFuture<'f, Result<Vec<PlannedRead>, EntityError>> {
        Box::pin(async move {
            let names = Vec::from_iter(reads.iter().map(|(name, _)| *name));
            let buffers = self.buffers(&names, writes).await?;
            let (mut planned, mut copied_bytes) = (Vec::new(), 0);
            for (name, selection) in reads {
                if let Selection::Key(key) = &selection {
                    check_key(key)?;
                }
                let mut read = PlannedRead {
                    entity: match name {
                        "" => None,
                        name => Some(self.entity(name).await?),
                    },
                    selection,
                    writes: Arc::clone(&buffers[name]),
                    working_bytes: 0,
                };
                let (copied, requests) = self.cost(&read);
                copied_bytes += copied;
                if copied_bytes > COPIED_BYTES_MAX && !planned.is_empty() {
                    break;
                }
                read.working_bytes = copied + requests * REQUEST_BYTES;
                planned.push(read);
            }
            Ok(planned)
        })
    }

    /// The writes to each of these entities.
    async fn buffers<'n>(
        &self,
        names: &[&'n str],
        writes: Vec<Write>,
    ) -> Result<BTreeMap<&'n str, Arc<Writes>>, EntityError> {
        let mut buffers = BTreeMap::from_iter(names.iter().map(|name| (*name, Writes::default())));
        for write in writes {
            consume_budget().await;
            if let Some(buffer) = buffers.get_mut(write.entity.as_str()) {
                write.check()?;
                let all = || Act::DeleteRange(DeleteRange::default());
                let buffered = buffer.insert_in_order(write.act.unwrap_or_else(all));
                buffered.map_err(|failure| self.deadline.client.write_failed(failure))?;
            }
        }
        Ok(buffers.into_iter().map(|(name, it)| (name, it.into())).collect())
    }

    /// The bytes that a read copies, and the requests that it may have in flight beside its first.
    fn cost(&self, read: &PlannedRead) -> (usize, usize) {
        let (mut keys, ..) = read.selection.extent();
        if let Some((entity, own)) = &read.entity {
            let marker = entity.marker(entity.guess_from(*own).best());
            keys = marker.stored_range(&keys.start, &keys.end);
        }
        let (mut bytes, mut pieces) = (0, 0);
        for range in read
            .met()
            .map(|(range, _)| range)
            .chain(self.ticket.pieces_in(&keys))
        {
            bytes += COPY_BYTES + KEY_COPIES * (range.start.len() + range.end.len());
            pieces += 1;
        }
        pieces += self.deadline.client.cluster.routes.table().boundaries_in(&keys);
        (bytes, pieces.min(WIDTH_MAX))
    }
}

impl PlannedRead {
    /// The memory that it may take while it runs, beside its result.
    #[must_use]
    pub fn working_bytes(&self) -> usize {
        self.working_bytes
    }

    /// The writes on which its result can depend.
    pub(super) fn met(&self) -> impl Iterator<Item = &(KeyRange, Act)> + Send {
        let (keys, order, limit) = self.selection.extent();
        self.writes.met_by(&keys, order, limit)
    }
}

impl Selection {
    /// As the keys, order and limit of a scan.
    fn extent(&self) -> (KeyRange, Order, usize) {
        match self {
            Self::Key(key) => (single(key), Order::Ascending, 1),
            Self::Page {
                range,
                limit,
                reverse,
            } => (range.clone(), order_of(*reverse), *limit),
            Self::Count(range) => (range.clone(), Order::Ascending, usize::MAX),
        }
    }
}

pub(super) fn order_of(reverse: bool) -> Order {
    match reverse {
        true => Order::Descending,
        false => Order::Ascending,
    }
}
