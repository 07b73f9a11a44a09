//! Seeded random requests over a few keys, some of them invalid.
//!
//! They avoid the differences that docs/reference/etcd.md lists.

use bytes::Bytes;
use godwit_etcd::pb::compare::TargetUnion;
use godwit_etcd::pb::{self, request_op::Request};

use super::support::op;

/// At most twelve: beyond that, Go's sort is not stable.
const KEYS: [&[u8]; 10] = [
    b"\0", b"a", b"a\0", b"a/1", b"a/2", b"b", b"c", b"d", b"e", b"\xff",
];

/// With a generator of its own, so that recorded responses outlive library upgrades.
pub(super) struct Random {
    state: u64,
    /// The store's revision, around which requests choose theirs.
    pub(super) revision: i64,
}

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            state: seed,
            revision: 1,
        }
    }

    pub(super) fn below(&mut self, bound: i64) -> i64 {
        self.state = self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.state >> 33).cast_signed() % bound
    }

    fn one_in(&mut self, count: i64) -> bool {
        self.below(count) == 0
    }

    fn rarely<T: Default>(&mut self, one_in: i64, draw: impl FnOnce(&mut Self) -> T) -> T {
        if self.one_in(one_in) {
            draw(self)
        } else {
            T::default()
        }
    }

    fn key(&mut self) -> Bytes {
        if self.one_in(150) {
            Bytes::new()
        } else {
            KEYS[self.below(10) as usize].into()
        }
    }

    fn value(&mut self) -> Bytes {
        ["", "1", "10", "2"][self.below(4) as usize].into()
    }

    pub(super) fn lease(&mut self) -> i64 {
        [-7, 1, i64::MAX][self.below(3) as usize]
    }

    pub(super) fn recent(&mut self) -> i64 {
        (self.revision + 1 - self.below(12)).max(1)
    }

    pub(super) fn range(&mut self) -> pb::RangeRequest {
        let (sort_order, sort_target) = (self.below(3) as i32, self.below(5) as i32);
        pb::RangeRequest {
            key: self.key(),
            range_end: if self.one_in(2) {
                "\0".into()
            } else {
                self.rarely(2, Self::key)
            },
            limit: if sort_order == 0 && sort_target != 0 {
                0
            } else {
                self.below(5) - 1
            },
            revision: self.rarely(4, Self::recent),
            sort_order,
            sort_target,
            serializable: self.one_in(4),
            keys_only: self.one_in(5),
            count_only: self.one_in(10),
            min_mod_revision: self.rarely(8, Self::recent),
            max_mod_revision: self.rarely(8, Self::recent),
            min_create_revision: self.rarely(8, Self::recent),
            max_create_revision: self.rarely(8, Self::recent),
        }
    }

    pub(super) fn put(&mut self) -> pb::PutRequest {
        let (ignore_value, ignore_lease) = (self.one_in(10), self.one_in(10));
        pb::PutRequest {
            key: self.key(),
            value: self.rarely(if ignore_value { 8 } else { 1 }, Self::value),
            lease: self.rarely(4, Self::lease),
            prev_kv: self.one_in(2),
            ignore_value,
            ignore_lease,
        }
    }

    pub(super) fn delete(&mut self) -> pb::DeleteRangeRequest {
        pb::DeleteRangeRequest {
            key: self.key(),
            range_end: self.rarely(3, Self::key),
            prev_kv: self.one_in(2),
        }
    }

    fn compare(&mut self) -> pb::Compare {
        let target = self.below(5);
        let operand = match if self.one_in(10) { self.below(5) } else { target } {
            0 => TargetUnion::Version(self.below(4) - 1),
            1 => TargetUnion::CreateRevision(self.rarely(2, Self::recent)),
            2 => TargetUnion::ModRevision(self.recent()),
            3 => TargetUnion::Value(self.value()),
            _ => TargetUnion::Lease(self.rarely(2, Self::lease)),
        };
        pb::Compare {
            result: self.below(4) as i32,
            target: target as i32,
            key: self.key(),
            range_end: self.rarely(4, Self::key),
            target_union: Some(operand),
        }
    }

    pub(super) fn txn(&mut self, depth: u32) -> pb::TxnRequest {
        pb::TxnRequest {
            compare: (0..self.below(3)).map(|_| self.compare()).collect(),
            success: self.branch(depth),
            failure: self.branch(depth),
        }
    }

    /// With one nested transaction at most.
    fn branch(&mut self, depth: u32) -> Vec<pb::RequestOp> {
        let nested_at = self.below(6);
        let count = self.below(4);
        let draw = |at| match self.below(5) {
            _ if at == nested_at && depth < 3 => Request::RequestTxn(self.txn(depth + 1)),
            0 | 1 => Request::RequestPut(self.put()),
            2 => {
                let mut delete = self.delete();
                if delete.range_end <= delete.key {
                    delete.range_end.clear();
                }
                Request::RequestDeleteRange(delete)
            }
            _ => Request::RequestRange(self.range()),
        };
        (0..count).map(draw).map(op).collect()
    }
}
