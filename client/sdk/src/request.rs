//! What an operation asks of a shard, whichever host is asked and however often.

use bytes::Bytes;
use prost::Message;

use crate::{
    proto::{self, Mutation, OpenSession, mutation, request, txn_step},
    routes::Shard,
    seam::TraceContext,
    session::Sequence,
};

/// What to do, independent of where.
#[derive(Debug, Clone)]
pub(crate) enum Operation {
    Get(proto::Get),
    /// The part of the range that lies in the shard of its start, or in reverse of its end.
    Scan(proto::Scan),
    /// A scan without values.
    Keys(proto::Scan),
    History(proto::History),
    LeaseStatus(proto::LeaseStatus),
    Validate(proto::Validate),
    Enqueue(proto::Enqueue),
    Mutation(mutation::Op),
}

impl proto::Validate {
    /// Whether it asks only for what every replica knows, and sets no gate.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.gate == 0 && !(self.with_request_ids || self.with_ttl || self.with_size)
    }
}

impl Operation {
    /// The key that decides on the shard.
    pub(crate) fn key(&self) -> &[u8] {
        match self {
            Self::Get(get) => &get.key,
            Self::Scan(scan) | Self::Keys(scan) => &scan.start,
            Self::History(history) => &history.key,
            Self::LeaseStatus(status) => &status.key,
            Self::Enqueue(enqueue) => &enqueue.key,
            Self::Validate(validate) => validate.spans.first().map_or(&[], |span| &span.start),
            Self::Mutation(mutation::Op::Step(step)) => &step.key,
            Self::Mutation(mutation::Op::Put(put)) => &put.key,
            Self::Mutation(mutation::Op::Delete(delete)) => &delete.key,
            Self::Mutation(mutation::Op::CompareAndSet(cas)) => &cas.key,
            Self::Mutation(mutation::Op::Compact(compact) | mutation::Op::SkipRevisions(compact)) => {
                &compact.key
            }
            Self::Mutation(mutation::Op::GrantLease(grant)) => &grant.key,
            Self::Mutation(mutation::Op::KeepLease(keep)) => &keep.key,
            Self::Mutation(mutation::Op::RevokeLease(revoke)) => &revoke.key,
            Self::Mutation(mutation::Op::Transaction(transaction)) => {
                transaction.keys().next().map_or(&[], |key| key)
            }
            Self::Mutation(mutation::Op::OpenSession(_)) => &[],
        }
    }

    /// Bytes of keys and values.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Get(get) => get.key.len(),
            Self::Scan(scan) | Self::Keys(scan) => scan.start.len() + scan.end.len(),
            Self::History(history) => history.key.len(),
            Self::LeaseStatus(status) => status.key.len(),
            Self::Enqueue(enqueue) => enqueue.encoded_len(),
            Self::Validate(validate) => validate.encoded_len(),
            Self::Mutation(op) => op.encoded_len(),
        }
    }

    /// A key of a transaction, the end of a range, or the anchor of a commit, that lies outside the shard.
    pub(crate) fn key_elsewhere(&self, shard: &Shard) -> Option<Bytes> {
        let transaction = match self {
            Self::Mutation(mutation::Op::Transaction(transaction)) => transaction,
            Self::Mutation(mutation::Op::Step(step)) => {
                return anchor_of_commit(step).filter(|anchor| *anchor < shard.start);
            }
            _ => return None,
        };
        let before_end = |key: &Bytes| shard.end.is_empty() || *key < shard.end;
        let holds = |key: &&Bytes| **key >= shard.start && before_end(key);
        let reaches = |end: &&Bytes| match end.is_empty() {
            true => shard.end.is_empty(),
            false => before_end(end) || **end == shard.end,
        };
        let key = transaction.keys().find(|key| !holds(key));
        let end = || transaction.range_ends().find(|end| !reaches(end));
        key.or_else(end).cloned()
    }

    pub(crate) fn is_mutation(&self) -> bool {
        matches!(self, Self::Mutation(_))
    }

    /// A mutation other than the renewal of a lease, which any number of repetitions leaves as it is.
    pub(crate) fn is_change(&self) -> bool {
        self.is_mutation() && !matches!(self, Self::Mutation(mutation::Op::KeepLease(_)))
    }

    /// False for reads, and for the idempotent steps of a transaction.
    pub(crate) fn needs_session(&self) -> bool {
        use txn_step::Kind::{Decide, Forget, Resolve};
        match self {
            Self::Mutation(mutation::Op::Step(step)) => {
                !matches!(step.kind, Some(Resolve(_) | Decide(_) | Forget(_)))
            }
            other => other.is_mutation(),
        }
    }

    /// What to send to the shard, under the identity that a mutation has there.
    pub(crate) fn encode(
        &self,
        shard: &Shard,
        sequence: Option<&Sequence>,
        trace: Option<TraceContext>,
        request_id: &Bytes,
        entity: Option<&proto::EntityWrite>,
    ) -> request::Op {
        match self {
            Self::Get(get) => request::Op::Get(get.clone()),
            Self::History(history) => request::Op::History(history.clone()),
            Self::LeaseStatus(status) => request::Op::LeaseStatus(status.clone()),
            Self::Enqueue(enqueue) => request::Op::Enqueue(enqueue.clone()),
            Self::Validate(validate) => request::Op::Validate(validate.clone()),
            Self::Mutation(op) if !self.needs_session() => encode_mutation(Mutation {
                r#gen: shard.generation,
                op: Some(op.clone()),
                ..Mutation::default()
            }),
            Self::Scan(scan) | Self::Keys(scan) => request::Op::Scan(proto::Scan {
                start: (&scan.start).max(&shard.start).clone(),
                end: nearer(&scan.end, &shard.end),
                ..scan.clone()
            }),
            Self::Mutation(op) => {
                let sequence = sequence.expect("a mutation is identified before it is sent");
                let mut op = op.clone();
                if let mutation::Op::Step(step) = &mut op
                    && let Some(anchor) = anchor_of_commit(step)
                {
                    step.key = anchor;
                }
                encode_mutation(Mutation {
                    session: sequence.session,
                    sequence: sequence.number,
                    low_water: sequence.low_water(),
                    request_id: request_id.clone(),
                    r#gen: shard.generation,
                    op: Some(op),
                    trace: trace.map(TraceContext::to_bytes).unwrap_or_default(),
                    entity: entity.cloned(),
                })
            }
        }
    }
}

/// A commit is routed by the key whose shard keeps its request id. Its anchor can be an earlier key of that
/// shard.
fn anchor_of_commit(step: &proto::TxnStep) -> Option<Bytes> {
    let is_commit = matches!(step.kind, Some(txn_step::Kind::Commit(_)));
    step.id.as_ref().filter(|_| is_commit).map(|id| id.anchor.clone())
}

/// The nearer of two ends of a range, of which an empty one is infinitely far.
pub(crate) fn nearer(a: &Bytes, b: &Bytes) -> Bytes {
    match (a.is_empty(), b.is_empty()) {
        (true, _) => b.clone(),
        (_, true) => a.clone(),
        _ => a.min(b).clone(),
    }
}

/// What opens a session on a shard with this version of its range.
pub(crate) fn open_session(session: u64, range_version: u64) -> request::Op {
    let op = Some(mutation::Op::OpenSession(OpenSession {}));
    encode_mutation(Mutation {
        session,
        sequence: 0,
        low_water: 0,
        request_id: Default::default(),
        r#gen: range_version,
        op,
        trace: Bytes::new(),
        entity: None,
    })
}

fn encode_mutation(mutation: Mutation) -> request::Op {
    request::Op::Mutation(mutation.encode_to_vec().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise its request id could stay in a shard where no retry looks for it.
    #[test]
    fn a_commit_is_not_sent_once_a_split_parts_its_anchor_from_its_key() {
        let commit = Operation::Mutation(mutation::Op::Step(Box::new(proto::TxnStep {
            id: Some(proto::TxnId {
                anchor: "eu/".into(),
                ..proto::TxnId::default()
            }),
            key: "eu/zoe".into(),
            gate: 0,
            kind: Some(txn_step::Kind::Commit(proto::TxnCommit::default())),
        })));
        let from = |start: &'static str| Shard {
            id: 1,
            start: start.into(),
            end: "eu0".into(),
            generation: 1,
            home: None,
            replicas: Vec::new(),
            near: None,
            lease_reads: false,
            holder: None,
        };
        assert_eq!(commit.key(), b"eu/zoe");
        assert_eq!(commit.key_elsewhere(&from("eu/")), None);
        assert_eq!(commit.key_elsewhere(&from("eu/m")), Some("eu/".into()));
    }
}
