//! Judges the requests in a WAL after the database's applied index.
//!
//! etcd 3.4 does not advance that index for leases, compactions, or writes that change no key. Even a cleanly stopped
//! member can therefore have such requests. The database is complete if each would leave it as it is. A request that
//! cannot be judged counts as a change.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::io::{Read, Seek};

use godwit_etcdpb::compare::{CompareResult, CompareTarget, TargetUnion};
use godwit_etcdpb::request_op::Request as Operation;
use godwit_etcdpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, TxnRequest,
};
use prost::Message;

use crate::{Database, Error};

/// Comparisons read at most this much, or a WAL could have one large value read without end.
const COMPARED_BYTES_MAX: usize = 1 << 30;

/// The fields of etcd's `InternalRaftRequest` that change nothing that is imported.
#[derive(PartialEq, Message)]
struct Harmless {
    #[prost(bytes = "vec", optional, tag = "7")]
    compaction: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "10")]
    alarm: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "11")]
    lease_checkpoint: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "1012")]
    login: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "1013")]
    auth_status: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "1102")]
    user_get: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "1106")]
    user_list: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "1107")]
    role_list: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "1202")]
    role_get: Option<Vec<u8>>,
}

/// A request to the v2 store, as each member makes when it starts. Its other fields collide with those of v3.
#[derive(Message)]
struct Legacy {
    #[prost(bytes = "vec", optional, tag = "2")]
    method: Option<Vec<u8>>,
}

/// The fields whose effect depends on the database.
#[derive(Message)]
struct Write {
    #[prost(message, optional, tag = "4")]
    put: Option<PutRequest>,
    #[prost(message, optional, tag = "5")]
    delete: Option<DeleteRangeRequest>,
    #[prost(message, optional, tag = "6")]
    txn: Option<TxnRequest>,
    #[prost(message, optional, tag = "8")]
    grant: Option<LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    revoke: Option<LeaseRevokeRequest>,
}

pub(crate) fn is_harmless(request: &[u8]) -> bool {
    Legacy::decode(request).is_ok_and(|found| found.method.is_some())
        || Harmless::decode(request).is_ok_and(|found| found != Harmless::default())
}

pub(crate) struct Tail<'a, F> {
    database: &'a mut Database<F>,
    /// Granted leases that the database lacks, with the index of the grant, or `None` once a revocation explains it.
    missing_leases: BTreeMap<i64, Option<u64>>,
    compared_bytes: usize,
}

impl<'a, F: Read + Seek> Tail<'a, F> {
    pub(crate) fn new(database: &'a mut Database<F>) -> Self {
        Self {
            database,
            missing_leases: BTreeMap::new(),
            compared_bytes: 0,
        }
    }

    /// Takes requests in the order of the WAL. Grants are judged at its end, by [`Self::last_missing_grant`].
    pub(crate) fn may_change(&mut self, index: u64, request: &[u8]) -> Result<bool, Error> {
        Ok(match Write::decode(request).unwrap_or_default() {
            Write { put: Some(put), .. } => self.may_put(&put),
            Write {
                delete: Some(delete), ..
            } => self.deletes(&delete),
            Write { txn: Some(txn), .. } => self.may_write(&txn)?,
            Write {
                grant: Some(grant), ..
            } => {
                if !self.database.has_lease(grant.id) {
                    self.missing_leases.insert(grant.id, Some(index));
                }
                false
            }
            Write {
                revoke: Some(revoke), ..
            } => {
                self.missing_leases
                    .entry(revoke.id)
                    .and_modify(|grant| *grant = None);
                self.database.has_lease(revoke.id)
            }
            _ => true,
        })
    }

    pub(crate) fn last_missing_grant(&self) -> Option<u64> {
        self.missing_leases.values().flatten().copied().max()
    }

    /// etcd refuses a put whose lease has ended. A revocation in the tail is no proof of that: it may be uncommitted.
    fn may_put(&self, put: &PutRequest) -> bool {
        put.lease == 0 || self.database.has_lease(put.lease) || self.missing_leases.contains_key(&put.lease)
    }

    fn deletes(&self, delete: &DeleteRangeRequest) -> bool {
        let first = self.database.first_key_from(&delete.key);
        first.is_some_and(|key| match &delete.range_end[..] {
            [] => key == delete.key,
            [0] => true,
            end => key < end,
        })
    }

    fn may_write(&mut self, txn: &TxnRequest) -> Result<bool, Error> {
        let mut succeeds = true;
        for compare in &txn.compare {
            let Some(holds) = self.evaluate(compare)? else {
                return Ok(true);
            };
            succeeds &= holds;
        }
        for operation in if succeeds { &txn.success } else { &txn.failure } {
            let may_write = match &operation.request {
                Some(Operation::RequestRange(_)) => false,
                Some(Operation::RequestPut(put)) => self.may_put(put),
                Some(Operation::RequestDeleteRange(delete)) => self.deletes(delete),
                Some(Operation::RequestTxn(nested)) => self.may_write(nested)?,
                None => true,
            };
            if may_write {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// `None` for all but the comparison of one key's value, version or revisions.
    fn evaluate(&mut self, compare: &Compare) -> Result<Option<bool>, Error> {
        if !compare.range_end.is_empty() || self.compared_bytes > COMPARED_BYTES_MAX {
            return Ok(None);
        }
        let pair = self.database.find(&compare.key)?.unwrap_or_default();
        self.compared_bytes += pair.value.len();
        let order = match (CompareTarget::try_from(compare.target), &compare.target_union) {
            (Ok(CompareTarget::Version), Some(TargetUnion::Version(to))) => pair.version.cmp(to),
            (Ok(CompareTarget::Create), Some(TargetUnion::CreateRevision(to))) => {
                pair.create_revision.cmp(to)
            }
            (Ok(CompareTarget::Mod), Some(TargetUnion::ModRevision(to))) => pair.mod_revision.cmp(to),
            // A missing key has no value, not an empty one.
            (Ok(CompareTarget::Value), _) if pair.version == 0 => return Ok(Some(false)),
            (Ok(CompareTarget::Value), Some(TargetUnion::Value(to))) => pair.value.cmp(to),
            _ => return Ok(None),
        };
        Ok(CompareResult::try_from(compare.result)
            .ok()
            .map(|result| match result {
                CompareResult::Equal => order == Ordering::Equal,
                CompareResult::Greater => order == Ordering::Greater,
                CompareResult::Less => order == Ordering::Less,
                CompareResult::NotEqual => order != Ordering::Equal,
            }))
    }
}
