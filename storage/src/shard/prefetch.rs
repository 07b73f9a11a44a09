//! What an entry needs from the shard's file, read before it is applied.
//!
//! An entry is applied on the runtime's threads and under the shard's lock, so it should find its values in the row
//! cache and its folded keys in a [`Fetched`]. Whatever is missed here is read when the entry needs it. That is slow,
//! but no outcome depends on these lists.

use bytes::Bytes;

use super::command::{Act, Action, KeyRun, Operation};
use super::entry::{Body, Entry};
use super::inputs::Inputs;
use super::machine::State;
use super::mvcc::folded::Fetched;
use super::mvcc::listed::Target;
use super::mvcc::read::{Located, ReadError};
use super::store::{Inner, ShardStore};
use super::{bounds, cached};

impl ShardStore {
    /// Reads what the next entry needs, after [`from_memory`](super::from_memory) has refused it. Errors are left for
    /// the entry to meet.
    pub fn prefetch(&self, entry: &Entry, is_awaited: bool) {
        if let Body::Keyspace(batch) = &entry.body {
            return drop(self.cache_compared(&batch.commands));
        }
        let (mut inputs, mut fetched) = (Inputs::default(), Fetched::default());
        if self.read_compared(entry, &mut inputs, &mut fetched).is_ok() && is_awaited {
            drop(self.cache_results(entry, &mut fetched));
        }
        *self.shared.fetched() = fetched;
    }

    /// Brings the values that the entry may return into the row cache.
    pub(super) fn cache_results(&self, entry: &Entry, fetched: &mut Fetched) -> Result<(), ReadError> {
        let returned = Vec::from_iter(entry.operations().flat_map(returned));
        // A frozen shard executes nothing, so its entries are never sliced.
        if returned.is_empty() || self.is_frozen() {
            return Ok(());
        }
        let locate = |inner: &Inner| {
            Ok(Vec::from_iter(
                returned.iter().flat_map(|it| inner.locate_all(it)),
            ))
        };
        self.cache_rows(self.shared.read_index_with(fetched, locate)?)
    }

    pub(super) fn cache_rows(&self, versions: Vec<Located>) -> Result<(), ReadError> {
        let mut uncached = versions.into_iter().filter(|it| !it.is_cached(&self.shared));
        uncached.try_for_each(|version| {
            cached::will_block()?;
            version.read(&self.shared).map(drop)
        })
    }
}

/// Keys whose values an operation may return.
enum Returned<'a> {
    Key(&'a Bytes),
    Scan(&'a super::command::Scan),
}

fn returned(operation: &Operation) -> impl Iterator<Item = Returned<'_>> {
    let key = match operation {
        Operation::Put(put) if put.return_previous => Some(&put.key),
        Operation::Delete(delete) if delete.return_previous => Some(&delete.key),
        Operation::CompareAndSet(swap) => Some(&swap.key),
        _ => None,
    };
    let of_acts = acts_of(operation).filter_map(|act| match act {
        Act::Put(put) => put.return_previous.then_some(Returned::Key(&put.key)),
        Act::Delete(delete) => delete.return_previous.then_some(Returned::Key(&delete.key)),
        Act::Get(get) => Some(Returned::Key(&get.key)),
        Act::Scan(scan) => Some(Returned::Scan(scan)),
        Act::DeleteRange(_) => None,
    });
    key.map(Returned::Key).into_iter().chain(of_acts)
}

/// Both branches of a transaction, or the writes of a step's part.
fn lists_of(operation: &Operation) -> [&[Action]; 2] {
    match operation {
        Operation::Transaction(transaction) => [&transaction.then, &transaction.otherwise],
        Operation::Step(step) => [step.part().map_or(&[], |part| &part.writes), &[]],
        _ => [&[], &[]],
    }
}

/// The actions of those lists.
pub(super) fn acts_of(operation: &Operation) -> impl Iterator<Item = &Act> {
    lists_of(operation)
        .into_iter()
        .flatten()
        .filter_map(|action| action.act.as_ref())
}

impl Inner {
    fn locate_all(&self, returned: &Returned<'_>) -> Vec<Located> {
        let keys = &self.state.keys;
        match returned {
            Returned::Key(key) => {
                Vec::from_iter(keys.live(key).map(|head| self.locate(key, head.mod_revision)))
            }
            Returned::Scan(scan) => {
                let mut room = self.state.limits.transaction_bytes_max;
                let live = keys.live_range(&scan.start, bounds::end(&scan.end));
                let fitting = live.take(self.state.scan_limit(scan)).map_while(|(key, head)| {
                    room = room.checked_sub(u64::from(head.value_len))?;
                    Some(self.locate(&key, head.mod_revision))
                });
                fitting.collect()
            }
        }
    }
}

impl State {
    /// Looks up every key that the entry may read or write, so that a folded index notes those that it lacks.
    pub(super) fn touch_keys(&self, entry: &Entry, inputs: &Inputs) {
        for entity in entry
            .mutations()
            .iter()
            .flatten()
            .filter_map(|it| it.entity.as_ref())
        {
            entity.markers.iter().for_each(|marker| self.touch(marker));
            if let Some(staged) = &entity.staged {
                staged.keys().for_each(|chunk| self.touch(&chunk));
            }
            if entity.staged.is_some() && inputs.staged.is_none() {
                let [start, end] = [0, 1].map(|byte| Bytes::from([&entity.owner, &[byte][..]].concat()));
                self.touch_range(&KeyRun { start, end }, usize::MAX);
            }
        }
        entry
            .operations()
            .for_each(|operation| self.touch_operation(operation, inputs));
        entry
            .ended_leases()
            .iter()
            .for_each(|ended| self.touch_lease(ended.id, inputs));
        if let Some(stamp) = entry.stamp().filter(|stamp| stamp.expires_keys) {
            self.keys_expiring_at(stamp).for_each(|key| self.touch(key));
        }
    }

    fn touch_operation(&self, operation: &Operation, inputs: &Inputs) {
        match operation {
            Operation::Put(put) => self.touch(&put.key),
            Operation::Delete(delete) => self.touch(&delete.key),
            Operation::CompareAndSet(swap) => self.touch(&swap.key),
            Operation::RevokeLease(revoke) => self.touch_lease(revoke.lease, inputs),
            Operation::Transaction(transaction) => {
                transaction.compares.iter().for_each(|it| self.touch(&it.key));
            }
            Operation::Step(step) => {
                let prepared = self.intents.parts().get(&step.id).into_iter();
                prepared
                    .flat_map(|part| part.acts())
                    .for_each(|act| self.touch_prepared(act, inputs));
                self.leases_ended_by(operation)
                    .for_each(|lease| self.touch_lease(lease, inputs));
            }
            Operation::OpenSession(_)
            | Operation::Compact(_)
            | Operation::SkipRevisions(_)
            | Operation::GrantLease(_)
            | Operation::KeepLease(_) => {}
        }
        acts_of(operation).for_each(|act| self.touch_act(act, inputs));
        for list in lists_of(operation) {
            self.range_keys(list);
        }
    }

    /// A prepared deletion may have more keys than the limit allows by now.
    fn touch_prepared(&self, act: &Act, inputs: &Inputs) {
        match act {
            Act::DeleteRange(range) if inputs.list(&range.target()).is_none() => {
                // This looks up the marker.
                self.is_in_entity(range);
                self.touch_range(&act.keys(), usize::MAX);
            }
            _ => self.touch_act(act, inputs),
        }
    }

    fn touch_act(&self, act: &Act, inputs: &Inputs) {
        match act {
            Act::Put(put) => match self.keys_ahead(put) {
                Some(keys) => self.touch_range(&keys, 0),
                None => self.touch(&put.key),
            },
            Act::Delete(delete) => self.touch(&delete.key),
            Act::Get(get) => self.touch(&get.key),
            // The keys of other ranges are fetched as they are counted, and listed ones as they are recorded.
            Act::DeleteRange(range) => {
                if self.is_in_entity(range) && inputs.list(&range.target()).is_none() {
                    self.touch_range(&act.keys(), usize::MAX);
                }
            }
            Act::Scan(_) if inputs.scans.is_some() => {}
            Act::Scan(scan) => self.touch_range(&act.keys(), self.scan_limit(scan)),
        }
    }

    fn touch_lease(&self, lease: u64, inputs: &Inputs) {
        if inputs.list(&Target::Lease(lease)).is_none() {
            self.leases.keys_of(lease).for_each(|key| self.touch(key));
        }
    }

    /// One key beyond the limit shows that there are more.
    fn touch_range(&self, range: &KeyRun, limit: usize) {
        crate::slice::guard::allow(self.limits.transaction_pairs_max.saturating_mul(2) as usize);
        self.keys.live_range(&range.start, range.limit()).nth(limit);
    }

    fn touch(&self, key: &[u8]) {
        self.keys.live(key);
    }
}
