//! Transactions: comparisons of keys, then one list of actions or the other, atomically.

use bytes::Bytes;

use crate::operation::{KeyRange, Previous};
use crate::proto::{self, KeyValue, action, action_result, compare};
use crate::txn::SnapshotToken;

/// A transaction to be made. Its keys may lie in any shards.
///
/// ```
/// # use godwit_client::{Action, Compare, Transaction};
/// let transfer = Transaction::new()
///     .when(Compare::value("account/1", "30"))
///     .when(Compare::exists("account/2"))
///     .then(Action::put("account/1", "20"))
///     .then(Action::put("account/2", "10"))
///     .otherwise(Action::get("account/1"));
/// ```
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Transaction(proto::Transaction);

impl Transaction {
    /// One that compares nothing and does nothing.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a comparison: all of them must hold.
    #[must_use]
    pub fn when(mut self, compare: Compare) -> Self {
        self.0.compares.push(compare.0);
        self
    }

    /// Adds an action for the case that all comparisons hold. A list changes a key at most once.
    #[must_use]
    pub fn then(mut self, action: Action) -> Self {
        self.0.then.push(action.0);
        self
    }

    /// Adds an action for the case that one does not.
    #[must_use]
    pub fn otherwise(mut self, action: Action) -> Self {
        self.0.otherwise.push(action.0);
        self
    }

    pub(crate) fn into_proto(self) -> proto::Transaction {
        self.0
    }
}

/// How a key's property relates to an operand.
pub use proto::Relation;

/// A comparison with the newest version of a key. Of a key that does not exist all numbers are 0, and no value compares.
#[derive(Debug, Clone, PartialEq)]
pub struct Compare(pub(crate) proto::Compare);

impl From<proto::Compare> for Compare {
    fn from(compare: proto::Compare) -> Self {
        Self(compare)
    }
}

/// What of a key is compared, and with what.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Property {
    /// Its value, byte by byte.
    Value(Bytes),
    /// Its version: 1 at creation, one more each change.
    Version(u64),
    /// The revision at which it came into being.
    CreateRevision(u64),
    /// The revision of its last change.
    ModRevision(u64),
    /// Whether it exists.
    Exists(bool),
    /// The lease of the shard that it hangs on; 0: on none.
    Lease(u64),
}

impl Compare {
    /// The property must relate to its operand like this.
    #[must_use]
    pub fn new(key: impl Into<Bytes>, relation: Relation, property: Property) -> Self {
        let operand = match property {
            Property::Value(value) => compare::Operand::Value(value),
            Property::Version(version) => compare::Operand::Version(version),
            Property::CreateRevision(revision) => compare::Operand::CreateRevision(revision),
            Property::ModRevision(revision) => compare::Operand::ModRevision(revision),
            Property::Exists(exists) => compare::Operand::Exists(exists),
            Property::Lease(lease) => compare::Operand::Lease(lease),
        };
        Self(proto::Compare {
            key: key.into(),
            relation: relation.into(),
            operand: Some(operand),
        })
    }

    /// No key of `range` may have been inserted, updated or deleted since the snapshot, which must cover the range.
    /// The comparison also fails once the snapshot is compacted.
    #[must_use]
    pub fn unchanged(range: KeyRange, since: &SnapshotToken) -> Self {
        Self(proto::Compare {
            key: range.start,
            relation: Relation::Equal.into(),
            operand: Some(compare::Operand::Unchanged(proto::Unchanged {
                end: range.end,
                snapshot: since.to_bytes(),
            })),
        })
    }

    /// The key must exist.
    #[must_use]
    pub fn exists(key: impl Into<Bytes>) -> Self {
        Self::new(key, Relation::Equal, Property::Exists(true))
    }

    /// The key must not exist.
    #[must_use]
    pub fn absent(key: impl Into<Bytes>) -> Self {
        Self::new(key, Relation::Equal, Property::Exists(false))
    }

    /// The key must hold exactly this.
    #[must_use]
    pub fn value(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::new(key, Relation::Equal, Property::Value(value.into()))
    }

    /// The key must hang on this lease of its shard; 0: on none.
    #[must_use]
    pub fn lease(key: impl Into<Bytes>, lease: u64) -> Self {
        Self::new(key, Relation::Equal, Property::Lease(lease))
    }

    /// The key's last change must have this revision.
    #[must_use]
    pub fn mod_revision(key: impl Into<Bytes>, revision: u64) -> Self {
        Self::new(key, Relation::Equal, Property::ModRevision(revision))
    }
}

/// One action of a transaction; it sees what those before it did.
#[derive(Debug, Clone, PartialEq)]
pub struct Action(pub(crate) proto::Action);

impl From<proto::Action> for Action {
    fn from(action: proto::Action) -> Self {
        Self(action)
    }
}

impl Action {
    pub(crate) fn new(act: action::Act) -> Self {
        Self(proto::Action { act: Some(act) })
    }

    /// Sets a key.
    #[must_use]
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::put_with(key, value, Previous::Existence)
    }

    /// Sets a key, and says what it was.
    #[must_use]
    pub fn put_with(key: impl Into<Bytes>, value: impl Into<Bytes>, previous: Previous) -> Self {
        Self::new(action::Act::Put(proto::Put {
            key: key.into(),
            value: value.into(),
            return_previous: previous == Previous::Value,
            lease: 0,
            ..Default::default()
        }))
    }

    /// Sets a key that is to hang on a lease of the shard.
    #[must_use]
    pub fn put_leased(key: impl Into<Bytes>, value: impl Into<Bytes>, lease: u64) -> Self {
        Self::new(action::Act::Put(proto::Put {
            key: key.into(),
            value: value.into(),
            return_previous: false,
            lease,
            ..Default::default()
        }))
    }

    /// Removes a key.
    #[must_use]
    pub fn delete(key: impl Into<Bytes>) -> Self {
        Self::delete_with(key, Previous::Existence)
    }

    /// Removes a key, and says what it was.
    #[must_use]
    pub fn delete_with(key: impl Into<Bytes>, previous: Previous) -> Self {
        Self::new(action::Act::Delete(proto::Delete {
            key: key.into(),
            return_previous: previous == Previous::Value,
        }))
    }

    /// Removes the keys of a range, as they were before the transaction. No other action of the list changes a key in it,
    /// and there are no more than the shard lets a transaction's scan read.
    #[must_use]
    pub fn delete_range(range: KeyRange) -> Self {
        Self::new(action::Act::DeleteRange(proto::DeleteRange {
            start: range.start,
            end: range.end,
        }))
    }

    /// Reads a key.
    #[must_use]
    pub fn get(key: impl Into<Bytes>) -> Self {
        Self::new(action::Act::Get(proto::Get {
            key: key.into(),
            revision: 0,
        }))
    }

    /// Reads a range, in key order: at most `limit` pairs, and no more than the shard lets a transaction read.
    #[must_use]
    pub fn scan(range: KeyRange, limit: u32) -> Self {
        Self::new(action::Act::Scan(proto::Scan {
            start: range.start,
            end: range.end,
            limit,
            ..proto::Scan::default()
        }))
    }

    /// The same from the last key to the first. The result's `next` is the end to continue with.
    #[must_use]
    pub fn scan_reverse(KeyRange { start, end }: KeyRange, limit: u32) -> Self {
        Self::new(action::Act::Scan(proto::Scan {
            start,
            end,
            limit,
            reverse: true,
            ..proto::Scan::default()
        }))
    }

    /// Counts the keys of a range. [`ActionResult::number`] returns the count.
    #[must_use]
    pub fn count(KeyRange { start, end }: KeyRange) -> Self {
        Self::new(action::Act::Scan(proto::Scan {
            start,
            end,
            count_only: true,
            ..proto::Scan::default()
        }))
    }
}

/// The answer to a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transacted {
    /// The revision of its changes; of the shard, where it changed nothing.
    /// 0 if its keys are not known to share one, as after writes in several shards: see
    /// [`Client::transact_with_revisions`](crate::Client::transact_with_revisions).
    pub revision: u64,
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// What the actions of the list that was taken did, in their order. A shard remembers outcomes, not values: when the
    /// answer got lost and the repetition was answered from memory, this is `None`.
    pub results: Option<Vec<ActionResult>>,
}

/// What one action did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ActionResult {
    /// It set or removed a key.
    Changed {
        /// Whether the key existed before.
        existed: bool,
        /// What it held, where that was asked for.
        previous: Option<KeyValue>,
    },
    /// It removed the keys of a range.
    RangeDeleted {
        /// How many there were.
        keys: u64,
    },
    /// It read a key; `None`: there is no such key.
    Read(Option<KeyValue>),
    /// It read a range.
    Scanned {
        /// The pairs, in key order.
        pairs: Vec<KeyValue>,
        /// The next key of the range; `None`: it is exhausted.
        next: Option<Bytes>,
    },
}

/// The positions of the counts in each branch. On the wire, a count of 0 equals an empty scan.
#[derive(Debug, Clone)]
pub(crate) struct Counts {
    then: Vec<usize>,
    otherwise: Vec<usize>,
}

impl Counts {
    pub(crate) fn of(transaction: &proto::Transaction) -> Self {
        let positions = |list: &[proto::Action]| {
            let is_count =
                |at: &usize| matches!(&list[*at].act, Some(action::Act::Scan(scan)) if scan.count_only);
            (0..list.len()).filter(is_count).collect()
        };
        Self {
            then: positions(&transaction.then),
            otherwise: positions(&transaction.otherwise),
        }
    }
}

impl Transacted {
    /// `None`: a result of an unknown kind.
    pub(crate) fn of(revision: u64, result: proto::TransactionResult, counts: &Counts) -> Option<Self> {
        let counts = if result.succeeded {
            &counts.then
        } else {
            &counts.otherwise
        };
        let results = (0..).zip(result.results).map(|(at, acted)| match acted.result? {
            action_result::Result::Scan(found) if counts.contains(&at) => {
                Some(ActionResult::of_number(found.count))
            }
            other => Some(ActionResult::of(other)),
        });
        let results: Option<Vec<_>> = results.collect();
        Some(Self {
            revision,
            succeeded: result.succeeded,
            results: Some(results?).filter(|_| !result.replayed),
        })
    }
}

impl ActionResult {
    /// A variant of its own would break callers' matches.
    fn of_number(number: impl ToString) -> Self {
        Self::Read(Some(KeyValue {
            value: number.to_string().into(),
            ..KeyValue::default()
        }))
    }

    fn of(result: action_result::Result) -> Self {
        match result {
            action_result::Result::Change(proto::MutationResult { sum: Some(sum), .. }) => {
                Self::of_number(sum)
            }
            action_result::Result::Change(change) => Self::Changed {
                existed: change.existed,
                previous: change.previous,
            },
            action_result::Result::DeleteRange(deleted) => Self::RangeDeleted { keys: deleted.keys },
            action_result::Result::Get(found) => Self::Read(found.pair),
            action_result::Result::Scan(found) => Self::Scanned {
                pairs: found.pairs,
                next: Some(found.next).filter(|next| !next.is_empty()),
            },
        }
    }
}

impl proto::TxnStep {
    /// The part that it prepares or commits.
    pub fn part(&self) -> Option<&proto::TxnPart> {
        match self.kind.as_ref()? {
            proto::txn_step::Kind::Prepare(part) => Some(part),
            proto::txn_step::Kind::Commit(commit) => commit.part.as_ref(),
            _ => None,
        }
    }
}

impl proto::Transaction {
    /// Every key that it names, and the first of every range.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let compared = self.compares.iter().map(|compare| &compare.key);
        let acts = self.then.iter().chain(&self.otherwise);
        let acted = acts.filter_map(|action| match action.act.as_ref()? {
            action::Act::Put(put) => Some(&put.key),
            action::Act::Delete(delete) => Some(&delete.key),
            action::Act::Get(get) => Some(&get.key),
            action::Act::Scan(scan) => Some(&scan.start),
            action::Act::DeleteRange(range) => Some(&range.start),
        });
        compared.chain(acted)
    }

    /// Whether it has a reverse scan or a count, which the SDK evaluates and shards do not.
    pub fn has_client_scans(&self) -> bool {
        let mut actions = self.then.iter().chain(&self.otherwise);
        actions.any(|it| matches!(&it.act, Some(action::Act::Scan(scan)) if scan.reverse || scan.count_only))
    }

    /// The end of every range; empty: the end of the key space.
    pub fn range_ends(&self) -> impl Iterator<Item = &Bytes> {
        let actions = self.then.iter().chain(&self.otherwise);
        actions.filter_map(|action| match action.act.as_ref()? {
            action::Act::Scan(scan) => Some(&scan.end),
            action::Act::DeleteRange(range) => Some(&range.end),
            _ => None,
        })
    }
}
