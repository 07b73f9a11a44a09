//! The steps of a transaction over shards, wire-identical to `godwit.v1.TxnStep`.

use bytes::Bytes;
use prost::Message;

use crate::shard::command::{Act, Action, DeleteRange, KeyRun};

/// One attempt of a transaction.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct TxnId {
    /// The key whose shard decides the outcome.
    #[prost(bytes = "bytes", tag = "1")]
    pub anchor: Bytes,
    /// 0, or a fence that a shard reported while it held the anchor.
    #[prost(uint64, tag = "2")]
    pub fence: u64,
    /// Random bytes.
    #[prost(bytes = "bytes", tag = "3")]
    pub nonce: Bytes,
    /// The user, as set by the host. It keeps users from naming each other's transactions.
    #[prost(uint64, tag = "4")]
    pub owner: u64,
}

/// Keys that were read.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReadSpan {
    /// The first key.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// The first key beyond; empty: the end of the key space.
    #[prost(bytes = "bytes", tag = "2")]
    pub end: Bytes,
    /// The revision at which their shard answered.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

/// What a transaction reads and writes in one shard.
#[derive(Clone, PartialEq, Message)]
pub struct Part {
    /// In key order, without overlaps.
    #[prost(message, repeated, tag = "1")]
    pub reads: Vec<ReadSpan>,
    /// Puts, deletes and range deletes, without overlaps.
    #[prost(message, repeated, tag = "2")]
    pub writes: Vec<Action>,
}

/// The step at which a transaction takes effect.
#[derive(Clone, PartialEq, Message)]
pub struct Commit {
    /// The part of the anchor's shard.
    #[prost(message, required, tag = "1")]
    pub part: Part,
    /// Ranges that cover the prepared parts.
    #[prost(message, repeated, tag = "2")]
    pub others: Vec<KeyRun>,
    /// Whether the client's comparisons held. Only remembered, for retries.
    #[prost(bool, tag = "3")]
    pub succeeded: bool,
}

/// One step of a transaction in one shard.
#[derive(Clone, PartialEq, Message)]
pub struct Step {
    /// The transaction.
    #[prost(message, required, tag = "1")]
    pub id: TxnId,
    /// Selects the shard. For a commit, decide or forget it must be the anchor.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    /// For the leader's gates; no outcome depends on it.
    #[prost(uint64, tag = "3")]
    pub gate: u64,
    /// `None`: a step that this program does not know.
    #[prost(oneof = "StepKind", tags = "4, 5, 6, 7, 8, 9")]
    pub kind: Option<StepKind>,
}

/// What a [`Step`] does.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum StepKind {
    /// Validates, stores and locks a part.
    #[prost(message, tag = "4")]
    Prepare(Part),
    /// Validates and applies the anchor's part, and stores the commit record.
    #[prost(message, tag = "5")]
    Commit(Commit),
    /// Applies (`true`) or drops what the transaction has prepared in this shard.
    #[prost(bool, tag = "6")]
    Resolve(bool),
    /// Reports a commit record, or else makes the commit impossible.
    #[prost(message, tag = "7")]
    Decide(()),
    /// Drops the commit record.
    #[prost(message, tag = "8")]
    Forget(()),
    /// Always conflicts. Sent under the identity of an unanswered mutation, it settles that one's outcome.
    #[prost(message, tag = "9")]
    Cancel(()),
}

/// The outcome of a step, other than a successful prepare or commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepOutcome {
    /// The step had no effect, and no copy of it will have one.
    Conflict {
        /// The fence for new transactions that are anchored here; 0 in a replay.
        fence: u64,
    },
    /// The same, because another mutation with this request id was executed.
    Duplicate {
        /// Whether that one's comparisons held.
        succeeded: bool,
    },
    /// There is a commit record.
    Committed,
    /// There is no commit record, and there will be none.
    Aborted,
    /// The part is resolved, or the record forgotten.
    Done,
    /// This resolve applied a part, at the outcome's revision. Only the reply depends on that.
    Written,
}

impl Step {
    /// The part that it validates.
    pub fn part(&self) -> Option<&Part> {
        match self.kind.as_ref()? {
            StepKind::Prepare(part) | StepKind::Commit(Commit { part, .. }) => Some(part),
            _ => None,
        }
    }

    /// Such steps bypass sessions: an outcome from before a merge would not cover the merged range.
    pub(in crate::shard) fn is_idempotent(&self) -> bool {
        matches!(
            self.kind,
            Some(StepKind::Resolve(_) | StepKind::Decide(()) | StepKind::Forget(()))
        )
    }
}

impl ReadSpan {
    /// Its keys.
    pub fn keys(&self) -> KeyRun {
        KeyRun::new(&self.start, &self.end)
    }
}

impl Part {
    pub(in crate::shard) fn acts(&self) -> impl Iterator<Item = &Act> {
        self.writes.iter().filter_map(|action| action.act.as_ref())
    }

    /// The lease of each put that names one.
    pub(in crate::shard) fn leases(&self) -> impl Iterator<Item = u64> {
        self.acts().filter_map(|act| match act {
            Act::Put(put) if put.lease != 0 => Some(put.lease),
            _ => None,
        })
    }

    /// What lies in `range`.
    pub(super) fn within(&self, range: &KeyRun) -> Part {
        let reads = self.reads.iter().filter_map(|read| {
            let KeyRun { start, end } = read.keys().intersection(range)?;
            Some(ReadSpan {
                start,
                end,
                revision: read.revision,
            })
        });
        let writes = self.acts().filter_map(|act| {
            let KeyRun { start, end } = act.keys().intersection(range)?;
            let act = match act {
                Act::Put(put) if !range.contains(&put.key) => return None,
                Act::DeleteRange(_) => Act::DeleteRange(DeleteRange { start, end }),
                single => single.clone(),
            };
            Some(Action { act: Some(act) })
        });
        Part {
            reads: reads.collect(),
            writes: writes.collect(),
        }
    }
}
