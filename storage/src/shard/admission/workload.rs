//! The work of one entry, estimated while the leader fills it.
//!
//! A few bytes can ask for a million keys, so an entry's size does not bound its cost. The estimate comes from the
//! index and from the puts that are proposed but not yet applied. It reads no row.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound::{Included, Unbounded};
use std::sync::{MutexGuard, PoisonError};

use bytes::Bytes;
use godwit_etcdpb::command::Write;
use godwit_etcdpb::request_op::Request;
use godwit_etcdpb::{Command, RequestOp};
use prost::Message;

use super::costs::{Cost, Estimate, passed_keys_max};
use super::walks::Walks;
use crate::shard::command::Mutation;
use crate::shard::keyspace::{Error, leaves};
use crate::shard::machine::State;
use crate::shard::{ShardStore, bounds};
use crate::slice::Slice;

/// An entry ends with the request that reaches one of these.
const ENTRY_BYTES: u64 = 16 << 20;
const ENTRY_VISITS: u64 = 1 << 18;
/// etcd's API does not limit ranges, so a single command needs limits too.
pub(super) const COMMAND_BYTES_MAX: u64 = 64 << 20;
/// Beside two passes over the whole keyspace, one for each branch.
const COMMAND_VISITS_MAX: u64 = 1 << 22;

/// The work of an entry that is being proposed. Keep it until the entry is applied or given up.
pub struct Workload {
    store: ShardStore,
    cost: Cost,
    /// Its share of [`Pending`].
    written: Vec<Bytes>,
}

/// The puts of all [`Workload`]s of a shard, by key.
#[derive(Debug, Default)]
pub(in crate::shard) struct Pending(BTreeMap<Bytes, Puts>);

#[derive(Debug, Default)]
struct Puts {
    count: usize,
    value_bytes_max: u64,
}

impl Workload {
    /// The work of an empty entry.
    pub fn new(store: &ShardStore) -> Self {
        Self {
            store: store.clone(),
            cost: Cost::default(),
            written: Vec::new(),
        }
    }

    /// The memory that its decoded requests and their results will take, roughly.
    pub fn result_bytes(&self) -> u64 {
        self.cost.bytes
    }

    /// Whether further requests belong in another entry.
    pub fn is_full(&self) -> bool {
        self.cost.bytes + self.cost.row_bytes >= ENTRY_BYTES
            || self.cost.visits >= ENTRY_VISITS
            || self.cost.passed >= passed_keys_max()
    }

    /// Adds a mutation that has passed [`Limits::check`](crate::shard::Limits::check), which bounds its own work.
    pub fn add_mutation(&mut self, encoded: &Bytes) {
        self.add_decoded(&Mutation::decode(encoded.clone()).unwrap_or_default());
    }

    /// The same for a decoded mutation.
    pub fn add_decoded(&mut self, mutation: &Mutation) {
        self.cost = self.estimate(self.cost, ENTRY_VISITS, |estimate| estimate.mutation(mutation));
        if mutation.entity.as_ref().is_some_and(|it| it.staged.is_some()) {
            self.cost.row_bytes += ENTRY_BYTES;
        }
    }

    /// Adds the end of a lease.
    pub fn add_expiry(&mut self, lease: u64) {
        self.cost = self.estimate(self.cost, ENTRY_VISITS, |estimate| estimate.end_lease(lease));
    }

    /// Begins the estimate of a keyspace's command, for [`Self::add_command`].
    pub fn begin_command(&mut self, command: &Command) -> Walks {
        let (visits_max, mut left) = (visits_max(&self.store.shared.read().state), Vec::new());
        let cost = self.estimate(Cost::default(), visits_max, |estimate| {
            estimate.command(command);
            left = std::mem::take(&mut estimate.walks);
        });
        Walks {
            left,
            cost,
            visits_max,
        }
    }

    /// Walks a slice of a command's ranges, and adds the command after the last. `None`: more is left.
    ///
    /// # Errors
    /// If the command alone is too much work. It must not be proposed.
    pub fn add_command(&mut self, walks: &mut Walks, slice: &mut Slice) -> Option<Result<(), Error>> {
        let is_complete = walks.step(&self.store, slice);
        is_complete.then(|| self.add_cost(walks.cost, walks.visits_max))
    }

    fn add_cost(&mut self, cost: Cost, visits_max: u64) -> Result<(), Error> {
        // Also if it is refused: the commands before it must not wait for many such estimates.
        self.cost.visits += cost.visits;
        if cost.visits > visits_max {
            return Err(Error::VisitsTooManyKeys(visits_max));
        }
        if cost.bytes > COMMAND_BYTES_MAX {
            return Err(Error::ReadsTooMuch(COMMAND_BYTES_MAX));
        }
        self.cost.bytes += cost.bytes;
        self.cost.row_bytes += cost.row_bytes;
        Ok(())
    }

    fn estimate(&mut self, cost: Cost, visits_max: u64, add: impl FnOnce(&mut Estimate<'_>)) -> Cost {
        let inner = self.store.shared.read();
        let mut pending = pending(&self.store);
        let mut estimate = Estimate {
            state: &inner.state,
            pending: &mut pending,
            written: &mut self.written,
            cost,
            visits_max,
            scan_keys_left: passed_keys_max(),
            walks: Vec::new(),
        };
        add(&mut estimate);
        estimate.cost
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        let mut pending = pending(&self.store);
        self.written.drain(..).for_each(|key| pending.remove(key));
    }
}

impl ShardStore {
    /// The bytes that a write adds to a keyspace: its own, and the values that `ignore_value` stores again.
    pub fn bytes_added(&self, write: &Write) -> usize {
        let Write::Op(op) = write else {
            return write.encoded_len();
        };
        let kept = leaves(op).filter_map(|leaf| match leaf {
            Request::RequestPut(put) if put.ignore_value => self
                .shared
                .read()
                .state
                .keys
                .live(&put.key)
                .map(|head| u64::from(head.value_len)),
            _ => None,
        });
        write.encoded_len() + kept.sum::<u64>().min(COMMAND_BYTES_MAX) as usize
    }
}

impl Pending {
    pub(super) fn insert(&mut self, key: Bytes, value_bytes: u64) {
        let puts = self.0.entry(key).or_default();
        puts.count += 1;
        puts.value_bytes_max = puts.value_bytes_max.max(value_bytes);
    }

    pub(super) fn value_bytes(&self, key: &[u8]) -> u64 {
        self.0.get(key).map_or(0, |puts| puts.value_bytes_max)
    }

    /// The keys of `[start, end)`, each with the size of its largest value.
    pub(super) fn range(&self, start: &[u8], end: Option<&[u8]>) -> impl Iterator<Item = (&[u8], u64)> {
        self.0
            .range::<[u8], _>((Included(start), Unbounded))
            .take_while(move |(key, _)| bounds::contains(start, end, key))
            .map(|(key, puts)| (&key[..], puts.value_bytes_max))
    }

    fn remove(&mut self, key: Bytes) {
        if let Entry::Occupied(mut puts) = self.0.entry(key) {
            puts.get_mut().count -= 1;
            if puts.get().count == 0 {
                puts.remove();
            }
        }
    }
}

/// Begins the estimate of a request that only reads, if it needs one.
pub(in crate::shard) fn estimate_read(state: &State, op: &RequestOp) -> Option<Walks> {
    if !matches!(op.request, Some(Request::RequestTxn(_))) || !has_ranges(op) {
        return None;
    }
    let mut estimate = Estimate {
        state,
        pending: &mut Pending::default(),
        written: &mut Vec::new(),
        cost: Cost::default(),
        visits_max: visits_max(state),
        scan_keys_left: 0,
        walks: Vec::new(),
    };
    estimate.request(op);
    Some(Walks {
        left: estimate.walks,
        cost: estimate.cost,
        visits_max: estimate.visits_max,
    })
}

fn visits_max(state: &State) -> u64 {
    COMMAND_VISITS_MAX + 2 * state.keys.versions()
}

/// Whether a request compares, reads or deletes more than single keys.
pub fn has_ranges(op: &RequestOp) -> bool {
    match &op.request {
        Some(Request::RequestRange(range)) => !range.range_end.is_empty(),
        Some(Request::RequestDeleteRange(delete)) => !delete.range_end.is_empty(),
        Some(Request::RequestTxn(txn)) => {
            txn.compare.iter().any(|compare| !compare.range_end.is_empty())
                || txn.success.iter().chain(&txn.failure).any(has_ranges)
        }
        Some(Request::RequestPut(_)) | None => false,
    }
}

fn pending(store: &ShardStore) -> MutexGuard<'_, Pending> {
    store
        .shared
        .pending
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
}
