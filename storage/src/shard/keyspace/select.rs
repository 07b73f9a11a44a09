//! Picks the versions of a response from the index. No row is read, not even to count.

use godwit_etcdpb::range_request::{SortOrder, SortTarget};
use godwit_etcdpb::{RangeRequest, RequestOp};

use super::plan::{Plan, plan};
use super::{Error, Interval};
use crate::shard::ShardStore;
use crate::shard::admission::check_read;
use crate::shard::mvcc::read::Located;
use crate::shard::store::Inner;

const RESPONSE_BYTES_MAX: usize = 1 << 30;
/// Memory of a selected version beside its key and value, roughly.
const VERSION_BYTES: usize = 128;

/// A response without its values. It pins its view of the file, so a later compaction does not affect it.
pub struct Selection {
    pub(super) root: Selected,
    pub(super) budget: Budget,
}

#[derive(Clone)]
pub(super) enum Selected {
    Range {
        request: Box<RangeRequest>,
        versions: Vec<Located>,
        count: usize,
        revision: u64,
    },
    Put {
        previous: Option<Located>,
        revision: u64,
    },
    Delete {
        previous: Vec<Located>,
        count: usize,
        revision: u64,
    },
    Txn {
        succeeded: bool,
        steps: Vec<Selected>,
    },
}

/// Bytes that a response may still take; `None` once they are exceeded, or if nobody waits for it.
#[derive(Clone, Copy)]
pub(super) struct Budget(Option<usize>);

impl Budget {
    pub(super) const FULL: Self = Self(Some(RESPONSE_BYTES_MAX));
    pub(super) const NONE: Self = Self(None);

    pub(super) fn spend(&mut self, bytes: usize) -> Result<(), Error> {
        self.0 = self.0.and_then(|left| left.checked_sub(bytes));
        self.0.map(drop).ok_or(Error::ResponseTooLarge)
    }

    pub(super) fn locate(&mut self, inner: &Inner, key: &[u8], revision: u64) -> Option<Located> {
        self.spend(key.len() + VERSION_BYTES).ok()?;
        Some(inner.locate(key, revision))
    }
}

impl Selection {
    /// Its own memory, roughly.
    pub fn bytes(&self) -> usize {
        self.root.versions() * VERSION_BYTES
    }

    /// A copy whose response may take `bytes_max` bytes.
    pub fn within(&self, bytes_max: usize) -> Result<Self, Error> {
        let room = bytes_max
            .checked_sub(self.bytes())
            .ok_or(Error::ResponseTooLarge)?;
        Ok(Self {
            root: self.root.clone(),
            budget: Budget(self.budget.0.map(|left| left.min(room))),
        })
    }

    /// Whether it has so few versions that reading them needs no thread of its own.
    pub fn is_small(&self) -> bool {
        self.budget
            .0
            .is_none_or(|left| RESPONSE_BYTES_MAX - left <= 32 * VERSION_BYTES)
    }
}

impl Selected {
    fn versions(&self) -> usize {
        match self {
            Self::Range { versions, .. }
            | Self::Delete {
                previous: versions, ..
            } => versions.len(),
            Self::Put { previous, .. } => usize::from(previous.is_some()),
            Self::Txn { steps, .. } => steps.iter().map(Self::versions).sum(),
        }
    }
}

impl ShardStore {
    /// Executes a request that only reads, and returns the revision at which it did.
    pub fn select(&self, op: &RequestOp) -> Result<(u64, Selection), Error> {
        self.select_within(op, RESPONSE_BYTES_MAX)
    }

    /// Like [`Self::select`], for a response of at most `bytes_max` bytes.
    pub fn select_within(&self, op: &RequestOp, bytes_max: usize) -> Result<(u64, Selection), Error> {
        let inner = self.shared.read();
        check_read(&inner.state, op)?;
        let mut budget = Budget(Some(bytes_max.min(RESPONSE_BYTES_MAX)));
        let root = select(&inner, plan(&self.shared, &inner, op)?, &mut budget)?;
        Ok((inner.state.revision, Selection { root, budget }))
    }
}

fn select(inner: &Inner, plan: Plan<'_>, budget: &mut Budget) -> Result<Selected, Error> {
    match plan {
        Plan::Range(request) => Ok(select_range(inner, request, budget)),
        Plan::Txn { succeeded, steps } => {
            let steps = steps.into_iter().map(|step| select(inner, step, budget));
            Ok(Selected::Txn {
                succeeded,
                steps: steps.collect::<Result<_, _>>()?,
            })
        }
        Plan::Put { .. } | Plan::Delete(_) => Err(Error::Malformed),
    }
}

pub(super) fn select_range(inner: &Inner, request: &RangeRequest, budget: &mut Budget) -> Selected {
    let revision = inner.state.revision;
    let at = if request.revision > 0 {
        request.revision.cast_unsigned()
    } else {
        revision
    };
    let interval = Interval::new(&request.key, &request.range_end);
    let mut keys = inner.state.keys.live_range_at(interval.start, interval.end(), at);
    let locate = |(key, revision): (&[u8], u64)| budget.locate(inner, key, revision);
    let wanted = versions_needed(request);
    let versions: Vec<Located> = match (request.sort_target(), request.sort_order()) {
        (SortTarget::Key, SortOrder::Descend) => keys.by_ref().rev().take(wanted).map_while(locate).collect(),
        _ => keys.by_ref().take(wanted).map_while(locate).collect(),
    };
    let count = budget.0.map_or(0, |_| versions.len() + keys.count());
    Selected::Range {
        request: Box::new(request.clone()),
        versions,
        count,
        revision,
    }
}

pub(super) fn limit(request: &RangeRequest) -> usize {
    usize::try_from(request.limit)
        .ok()
        .filter(|limit| *limit > 0)
        .unwrap_or(usize::MAX)
}

/// The limit applies to the index where the rows decide neither order nor membership. One more shows `more`.
pub(in crate::shard) fn versions_needed(request: &RangeRequest) -> usize {
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    match request.sort_target() {
        _ if request.count_only => 0,
        SortTarget::Key if filters == [0; 4] => limit(request).saturating_add(1),
        _ => usize::MAX,
    }
}
