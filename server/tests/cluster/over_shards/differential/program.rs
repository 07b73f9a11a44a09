//! The random program, in the messages of plain gRPC.

use bytes::Bytes;
use godwit_plain::proto::compare::Target;
use godwit_plain::proto::operation::Kind;
use godwit_plain::proto::{
    AddRequest, Compare, DeleteRangeRequest, DeleteRequest, GetRequest, Operation, PutRequest, ScanRequest,
    TxnRequest, Unchanged,
};
use storage::seed::SplitMix64;

const KEYS: u64 = 9;
/// Longer than the test.
const TTL_MS: u64 = 3_600_000;

/// Each side fills in its own snapshot token.
#[derive(Debug)]
pub(super) enum Step {
    Call(Kind),
    ReadSnapshot(Kind),
    Txn(TxnRequest),
    /// Puts the key with a short TTL, and waits for its deletion.
    Expire(Bytes),
    /// Lists all keys in a new snapshot, and brings the previous listing up to it with a watch.
    List,
}

pub(super) struct Program(SplitMix64);

impl Program {
    pub(super) fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    pub(super) fn step(&mut self, request_id: String) -> Step {
        match self.0.below(50) {
            0 => Step::Expire(self.key()),
            1..8 => Step::List,
            8..13 => Step::ReadSnapshot(self.read()),
            13..18 => Step::Call(self.read()),
            18..25 => Step::Call(self.write()),
            _ => Step::Txn(TxnRequest {
                compare: (0..self.0.below(3)).map(|_| self.compare()).collect(),
                success: self.operations(),
                failure: self.operations(),
                request_id: if self.0.one_in(2) {
                    request_id
                } else {
                    String::new()
                },
            }),
        }
    }

    fn operations(&mut self) -> Vec<Operation> {
        let kinds = (0..=self.0.below(4)).map(|_| match self.0.below(16) {
            0 => {
                let (start, end) = self.range();
                Kind::DeleteRange(DeleteRangeRequest {
                    start,
                    end,
                    ..Default::default()
                })
            }
            1..8 => self.read(),
            _ => self.write(),
        });
        kinds.map(|kind| Operation { kind: Some(kind) }).collect()
    }

    fn compare(&mut self) -> Compare {
        let target = match self.0.below(6) {
            0 => Target::Value(self.value()),
            1 => Target::Version(self.0.below(4)),
            2 => Target::Exists(self.0.one_in(2)),
            _ => {
                let (start, end) = self.range();
                let target = Some(Target::Unchanged(Unchanged {
                    start,
                    end,
                    ..Default::default()
                }));
                return Compare {
                    target,
                    ..Default::default()
                };
            }
        };
        Compare {
            key: self.key(),
            relation: self.0.below(4) as i32,
            target: Some(target),
        }
    }

    fn read(&mut self) -> Kind {
        let (start, end) = self.range();
        if self.0.one_in(2) {
            return Kind::Get(GetRequest {
                key: start,
                ..Default::default()
            });
        }
        Kind::Scan(ScanRequest {
            start,
            end,
            limit: self.0.below(4) as u32,
            reverse: self.0.one_in(3),
            count_only: self.0.one_in(5),
            ..Default::default()
        })
    }

    fn write(&mut self) -> Kind {
        let (key, ttl_ms) = (self.key(), TTL_MS * u64::from(self.0.one_in(3)));
        match self.0.below(4) {
            0 => Kind::Delete(DeleteRequest {
                key,
                ..Default::default()
            }),
            1 => Kind::Add(AddRequest {
                key,
                ttl_ms,
                delta: self.0.below(9) as i64 - 4,
                ..Default::default()
            }),
            _ => Kind::Put(PutRequest {
                key,
                ttl_ms,
                value: self.value(),
                ..Default::default()
            }),
        }
    }

    fn value(&mut self) -> Bytes {
        ["1", "2", "3", "text"][self.0.below(4) as usize].into()
    }

    fn key(&mut self) -> Bytes {
        vec![b'a' + self.0.below(KEYS) as u8].into()
    }

    fn range(&mut self) -> (Bytes, Bytes) {
        let start = self.key();
        let end = Some(self.key()).filter(|end| *end > start);
        (start, end.unwrap_or_default())
    }
}
