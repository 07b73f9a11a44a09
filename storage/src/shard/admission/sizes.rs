//! The limits of the fields and lists that a shard or keyspace replicates.
//!
//! A mutation is logged as the client encoded it. Whatever no limit accounts for shares one small allowance, so
//! unknown fields, overwritten ones and those that are added later are bounded too.

use bytes::Bytes;
use godwit_etcdpb::command::Write;
use godwit_etcdpb::request_op::Request;
use godwit_etcdpb::{Command, RequestOp};
use prost::Message;

use crate::shard::command::{
    Act, Action, Expectation, KeyRun, Mutation, Operand, Operation, Put, Transaction,
};
use crate::shard::intents::{Step, StepKind};
use crate::shard::keyspace::Error;
use crate::shard::ttl::TTL_MS_MAX;
use crate::shard::{EXPORTED_ID_BYTES, EXPORTED_IDS_MAX, Limits};

/// The shards that a commit record may name.
pub const SHARDS_MAX: usize = 1_024;
/// The size of a put, deletion or transaction in a keyspace: etcd's default.
pub const WRITE_BYTES_MAX: usize = 3 << 19;
/// A range may end past the longest key, and keys can be configured up to half of this.
const BOUND_BYTES_MAX: u64 = 128 << 10;
/// More ranges than the grants of one realm can leave out.
const UNWRITABLE_MAX: usize = 1 << 16;
const OTHER_BYTES_MAX: u64 = 64 << 10;
/// The tags, lengths and numbers of one element of a list.
const ELEMENT_BYTES: usize = 32;
/// Comparisons and operations of an etcd transaction, at all depths together.
const NESTED_OPERATIONS_MAX: usize = 1 << 15;
/// An import may bring values above [`WRITE_BYTES_MAX`].
const LOAD_BYTES_MAX: usize = 16 << 20;
const LOAD_ITEMS_MAX: usize = 1 << 18;

/// Why a mutation is not proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// It does not decode.
    #[error("the mutation has a missing or invalid field")]
    Malformed,
    /// A put has more than one lifetime.
    #[error("a put takes only one of a lease, a TTL and an expiry time")]
    Lifetimes,
    /// A TTL is too long.
    #[error("the TTL is {0} ms; the limit is {TTL_MS_MAX} ms (100 years)")]
    Ttl(u64),
    /// A field, its size and its limit.
    #[error("{}", .0.describe(*.1, *.2))]
    TooLarge(Field, u64, u64),
}

/// A kind of field or list with a limit of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the messages below describe the variants")]
pub enum Field {
    Key,
    Value,
    Operand,
    Bound,
    Actions,
    Writes,
    Reads,
    Shards,
    Unwritable,
    RequestIds,
    Other,
}

impl Field {
    fn check(self, size: usize, limits: &Limits) -> Result<(), Rejection> {
        let (size, limit) = (size as u64, self.limit(limits));
        (size <= limit)
            .then_some(())
            .ok_or(Rejection::TooLarge(self, size, limit))
    }

    fn limit(self, limits: &Limits) -> u64 {
        match self {
            Self::Key => limits.key_bytes_max,
            Self::Value => limits.value_bytes_max,
            Self::Operand => limits.value_bytes_max.saturating_add(BOUND_BYTES_MAX),
            Self::Bound => BOUND_BYTES_MAX,
            Self::Actions | Self::Writes => limits.transaction_actions_max,
            Self::Reads => limits.transaction_pairs_max,
            Self::Shards => SHARDS_MAX as u64,
            Self::Unwritable => UNWRITABLE_MAX as u64,
            Self::RequestIds => ((EXPORTED_IDS_MAX + 1) * EXPORTED_ID_BYTES) as u64,
            Self::Other => OTHER_BYTES_MAX,
        }
    }

    fn describe(self, size: u64, limit: u64) -> String {
        let (subject, unit, setting) = match self {
            Self::Key => ("the key has", "bytes", " (limits.key_bytes_max)"),
            Self::Value => ("the value has", "bytes", " (limits.value_bytes_max)"),
            Self::Operand => ("the value to compare with has", "bytes", ""),
            Self::Bound => ("the start or end of a range has", "bytes", ""),
            Self::Actions => ("the transaction has", "comparisons and actions", ""),
            Self::Writes => ("the transaction has", "writes in one shard", ""),
            Self::Reads => ("the transaction reads", "keys and ranges in one shard", ""),
            Self::Shards => ("the commit names", "other shards", ""),
            Self::Unwritable => ("the user's write grants leave out", "ranges", ""),
            Self::RequestIds => ("the request ids of the entity have", "bytes", ""),
            Self::Other => ("the mutation has", "bytes beside its keys and values", ""),
        };
        format!("{subject} {size} {unit}; the limit is {limit}{setting}")
    }
}

impl Limits {
    /// Checks the sizes in an encoded mutation, in the branches that will not be taken too.
    pub fn check(&self, encoded: &Bytes) -> Result<(), Rejection> {
        let mutation = Mutation::decode(encoded.clone()).map_err(|_| Rejection::Malformed)?;
        self.check_decoded(&mutation, encoded.len())
    }

    /// The same for a mutation that was decoded from `encoded_bytes` bytes.
    pub fn check_decoded(&self, mutation: &Mutation, encoded_bytes: usize) -> Result<(), Rejection> {
        self.check_lowered(self, &|_| false, mutation, encoded_bytes)
    }

    /// The same where new data must also keep to `lowered`, except the puts of exempt keys. Keys that are only read,
    /// compared or deleted may have been stored under these limits.
    pub fn check_lowered(
        &self,
        lowered: &Limits,
        is_exempt: &dyn Fn(&[u8]) -> bool,
        mutation: &Mutation,
        encoded_bytes: usize,
    ) -> Result<(), Rejection> {
        let mut check = Check {
            limits: self,
            lowered,
            is_exempt,
            accounted_bytes: 0,
        };
        check.ranges(Field::Unwritable, &mutation.unwritable)?;
        mutation
            .operation
            .iter()
            .try_for_each(|operation| check.operation(operation))?;
        if let Some(entity) = &mutation.entity {
            check.size(Field::Actions, entity.markers.len())?;
            check.bytes(Field::RequestIds, &entity.request_ids)?;
        }
        check.size(Field::Other, encoded_bytes.saturating_sub(check.accounted_bytes))
    }
}

/// Checks the sizes of a keyspace's command. Hosts encode it themselves, so it has no unknown fields.
pub fn check_command(command: &Command, write_bytes_max: usize) -> Result<(), Error> {
    let write = command.write.as_ref().ok_or(Error::Malformed)?;
    let fits = match write {
        Write::Op(op) if operations(op) > NESTED_OPERATIONS_MAX => return Err(Error::TooManyOperations),
        Write::Op(op) => op.encoded_len() <= write_bytes_max,
        Write::Replay(replay) => {
            replay.encoded_len() <= LOAD_BYTES_MAX
                && replay.changes.len() + replay.ended_leases.len() <= LOAD_ITEMS_MAX
        }
        Write::Load(load) => {
            load.encoded_len() <= LOAD_BYTES_MAX && load.pairs.len() + load.leases.len() <= LOAD_ITEMS_MAX
        }
        other => other.encoded_len() as u64 <= OTHER_BYTES_MAX,
    };
    let rest_fits = command.unwritable.len() <= UNWRITABLE_MAX
        && command.encoded_len() - write.encoded_len() <= WRITE_BYTES_MAX;
    (fits && rest_fits).then_some(()).ok_or(Error::RequestTooLarge)
}

fn operations(op: &RequestOp) -> usize {
    let Some(Request::RequestTxn(txn)) = &op.request else {
        return 1;
    };
    1 + txn.compare.len()
        + txn
            .success
            .iter()
            .chain(&txn.failure)
            .map(operations)
            .sum::<usize>()
}

struct Check<'a> {
    limits: &'a Limits,
    lowered: &'a Limits,
    is_exempt: &'a dyn Fn(&[u8]) -> bool,
    accounted_bytes: usize,
}

impl Check<'_> {
    fn operation(&mut self, operation: &Operation) -> Result<(), Rejection> {
        match operation {
            Operation::Put(put) if crate::shard::staged::is_chunk(&put.key, put.value.len()) => {
                self.accounted_bytes += put.value.len();
                self.put(&Put {
                    value: Bytes::new(),
                    ..put.clone()
                })
            }
            Operation::Put(put) => self.put(put),
            Operation::Delete(delete) => self.bytes(Field::Key, &delete.key),
            Operation::CompareAndSet(swap) => {
                if let Some(Expectation::Value(value)) = &swap.expect {
                    self.bytes(Field::Operand, value)?;
                }
                self.pair(&swap.key, &swap.new_value)
            }
            Operation::OpenSession(_) => Ok(()),
            Operation::Compact(to) | Operation::SkipRevisions(to) => self.bytes(Field::Key, &to.key),
            Operation::GrantLease(grant) => {
                self.bytes(Field::Key, &grant.key)?;
                grant.on.iter().try_for_each(|on| self.range(&on.start, &on.end))
            }
            Operation::KeepLease(keep) => {
                self.bytes(Field::Key, &keep.key)?;
                self.bytes(Field::Bound, keep.until.as_deref().unwrap_or_default())
            }
            Operation::RevokeLease(revoke) => self.bytes(Field::Key, &revoke.key),
            Operation::Transaction(transaction) => self.transaction(transaction),
            Operation::Step(step) => self.step(step),
        }
    }

    fn transaction(&mut self, transaction: &Transaction) -> Result<(), Rejection> {
        self.list(Field::Actions, transaction.size())?;
        for compare in &transaction.compares {
            self.bytes(Field::Key, &compare.key)?;
            if let Some(Operand::Value(value)) = &compare.operand {
                self.bytes(Field::Operand, value)?;
            }
        }
        self.actions(&transaction.then)?;
        self.actions(&transaction.otherwise)
    }

    fn step(&mut self, step: &Step) -> Result<(), Rejection> {
        if let Some(part) = step.part() {
            self.list(Field::Writes, part.writes.len())?;
            self.list(Field::Reads, part.reads.len())?;
            self.actions(&part.writes)?;
            part.reads
                .iter()
                .try_for_each(|read| self.range(&read.start, &read.end))?;
        }
        if let Some(StepKind::Commit(commit)) = &step.kind {
            self.ranges(Field::Shards, &commit.others)?;
        }
        self.bytes(Field::Key, &step.id.anchor)?;
        self.bytes(Field::Bound, &step.key)
    }

    fn actions(&mut self, actions: &[Action]) -> Result<(), Rejection> {
        actions
            .iter()
            .flat_map(|action| &action.act)
            .try_for_each(|act| match act {
                Act::Put(put) => self.put(put),
                Act::Delete(delete) => self.bytes(Field::Key, &delete.key),
                Act::Get(get) => self.bytes(Field::Key, &get.key),
                Act::Scan(scan) => self.range(&scan.start, &scan.end),
                Act::DeleteRange(range) => self.range(&range.start, &range.end),
            })
    }

    fn ranges(&mut self, field: Field, ranges: &[KeyRun]) -> Result<(), Rejection> {
        self.list(field, ranges.len())?;
        ranges
            .iter()
            .try_for_each(|range| self.range(&range.start, &range.end))
    }

    fn range(&mut self, start: &[u8], end: &[u8]) -> Result<(), Rejection> {
        self.bytes(Field::Bound, start)?;
        self.bytes(Field::Bound, end)
    }

    fn put(&mut self, put: &Put) -> Result<(), Rejection> {
        self.pair(&put.key, &put.value)?;
        self.size(Field::Other, put.append.as_ref().map_or(0, |it| it.receipt.len()))?;
        if put.is_malformed_append() {
            return Err(Rejection::Malformed);
        }
        self.accounted_bytes += put.append.as_ref().map_or(0, |_| ELEMENT_BYTES);
        match (put.lease, put.ttl_ms, put.expires_at_ms) {
            (_, 0, 0) | (0, ..=TTL_MS_MAX, _) => Ok(()),
            (0, ttl_ms, _) => Err(Rejection::Ttl(ttl_ms)),
            _ => Err(Rejection::Lifetimes),
        }
    }

    fn pair(&mut self, key: &[u8], value: &[u8]) -> Result<(), Rejection> {
        if !(self.is_exempt)(key) && !crate::shard::is_hidden(key) {
            Field::Key.check(key.len(), self.lowered)?;
            Field::Value.check(value.len(), self.lowered)?;
        }
        self.bytes(Field::Key, key)?;
        self.bytes(Field::Value, value)
    }

    fn bytes(&mut self, field: Field, bytes: &[u8]) -> Result<(), Rejection> {
        self.accounted_bytes += bytes.len();
        self.size(field, bytes.len())
    }

    fn list(&mut self, field: Field, length: usize) -> Result<(), Rejection> {
        self.accounted_bytes += length * ELEMENT_BYTES;
        field.check(length, self.lowered)
    }

    fn size(&self, field: Field, size: usize) -> Result<(), Rejection> {
        field.check(size, self.limits)
    }
}
