//! Turns selected versions into a response: reads their rows, then filters, sorts and cuts them.

use std::cmp::Ordering;

use bytes::Bytes;
use godwit_etcdpb::range_request::{SortOrder, SortTarget};
use godwit_etcdpb::response_op::Response;
use godwit_etcdpb::{
    DeleteRangeResponse, KeyValue, PutResponse, RangeRequest, RangeResponse, ResponseHeader, ResponseOp,
    TxnResponse,
};

use super::select::{Budget, Selected, limit};
use super::{Error, Selection};
use crate::shard::mvcc::read::Located;
use crate::shard::mvcc::read_ahead::PageReader;
use crate::shard::{self, ShardStore};

impl ShardStore {
    /// The response to a request. Its headers carry revisions only.
    pub fn respond(&self, Selection { root, mut budget }: Selection) -> Result<Response, Error> {
        budget.spend(0)?;
        Responder { store: self, budget }.respond(root)
    }
}

struct Responder<'a> {
    store: &'a ShardStore,
    budget: Budget,
}

impl Responder<'_> {
    fn respond(&mut self, selected: Selected) -> Result<Response, Error> {
        Ok(match selected {
            Selected::Range {
                request,
                versions,
                count,
                revision,
            } => {
                let mut kvs = self.read_range(&request, versions)?;
                let more = kvs.len() > limit(&request);
                kvs.truncate(limit(&request));
                Response::ResponseRange(RangeResponse {
                    header: header(revision),
                    kvs,
                    more,
                    count: count as i64,
                })
            }
            Selected::Put { previous, revision } => Response::ResponsePut(PutResponse {
                header: header(revision),
                prev_kv: previous.map(|version| self.read(version)).transpose()?,
            }),
            Selected::Delete {
                previous,
                count,
                revision,
            } => Response::ResponseDeleteRange(DeleteRangeResponse {
                header: header(revision),
                deleted: count as i64,
                prev_kvs: previous
                    .into_iter()
                    .map(|version| self.read(version))
                    .collect::<Result<_, _>>()?,
            }),
            Selected::Txn { succeeded, steps } => {
                let respond = |step| {
                    Ok(ResponseOp {
                        response: Some(self.respond(step)?),
                    })
                };
                let responses = steps.into_iter().map(respond).collect::<Result<_, Error>>()?;
                Response::ResponseTxn(TxnResponse {
                    header: header(0),
                    succeeded,
                    responses,
                })
            }
        })
    }

    fn read(&mut self, version: Located) -> Result<KeyValue, Error> {
        let pair = KeyValue::from(version.version(&self.store.shared)?);
        self.budget.spend(pair.value.len())?;
        Ok(pair)
    }

    fn read_range(&mut self, request: &RangeRequest, versions: Vec<Located>) -> Result<Vec<KeyValue>, Error> {
        let target = request.sort_target();
        let mut pairs = Vec::with_capacity(versions.len());
        let keys = super::Interval::new(&request.key, &request.range_end);
        let mut reader = PageReader::new(&self.store.shared, versions.len(), keys.end());
        for version in versions {
            let mut pair = KeyValue::from(reader.read(version)?);
            if request.keys_only && target != SortTarget::Value {
                pair.value = Bytes::new();
            }
            if passes_filters(request, &pair) {
                self.budget.spend(pair.value.len())?;
                pairs.push(pair);
            }
        }
        match request.sort_order() {
            SortOrder::Descend => pairs.sort_by(|a, b| order(target, b, a)),
            SortOrder::Ascend | SortOrder::None => pairs.sort_by(|a, b| order(target, a, b)),
        }
        if request.keys_only {
            pairs.iter_mut().for_each(|pair| pair.value.clear());
        }
        Ok(pairs)
    }
}

fn passes_filters(request: &RangeRequest, pair: &KeyValue) -> bool {
    let within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
    within(
        pair.mod_revision,
        request.min_mod_revision,
        request.max_mod_revision,
    ) && within(
        pair.create_revision,
        request.min_create_revision,
        request.max_create_revision,
    )
}

fn order(target: SortTarget, a: &KeyValue, b: &KeyValue) -> Ordering {
    match target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    }
}

fn header(revision: u64) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        revision: revision.cast_signed(),
        ..ResponseHeader::default()
    })
}

impl From<shard::KeyValue> for KeyValue {
    fn from(pair: shard::KeyValue) -> Self {
        Self {
            key: pair.key,
            create_revision: pair.create_revision.cast_signed(),
            mod_revision: pair.mod_revision.cast_signed(),
            version: pair.version.cast_signed(),
            value: pair.value,
            lease: pair.lease.cast_signed(),
        }
    }
}
