//! Turns selected versions into a response: reads their rows, then filters, sorts and cuts them.

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use godwit_etcdpb::range_request::{SortOrder, SortTarget};
use godwit_etcdpb::response_op::Response;
use godwit_etcdpb::{
    DeleteRangeResponse, KeyValue, PutResponse, RangeRequest, RangeResponse, ResponseHeader, ResponseOp,
    TxnResponse,
};

use super::select::{Budget, RESPONSE_BYTES_MAX, Selected, limit};
use super::{Error, Interval, Selection, SlicedRead};
use crate::shard::cached::must_pause;
use crate::shard::mvcc::read::Located;
use crate::shard::mvcc::read_ahead::PageReader;
use crate::shard::{self, ShardStore};
use crate::slice::Slice;

/// See [`ShardStore::begin_response`].
pub struct Responding {
    store: ShardStore,
    selection: Arc<Selection>,
    budget: Budget,
    bytes_max: usize,
    /// The pairs of each [`List`] that is complete.
    read: Vec<Vec<KeyValue>>,
    /// Those of the next list so far, and the position in it.
    pairs: Vec<KeyValue>,
    next: usize,
}

/// The versions of one operation, at least one, and its request if it is a range.
type List<'a> = (&'a [Located], Option<&'a RangeRequest>);

impl ShardStore {
    /// Begins the response to a request, of at most `bytes_max` bytes. Its headers carry revisions only.
    pub fn begin_response(&self, selection: Arc<Selection>, bytes_max: usize) -> Result<Responding, Error> {
        let bytes_max = bytes_max.min(RESPONSE_BYTES_MAX);
        let room = bytes_max.checked_sub(selection.bytes());
        let (room, left) = room.zip(selection.budget.left()).ok_or(Error::ResponseTooLarge)?;
        Ok(Responding {
            store: self.clone(),
            selection,
            budget: Budget::of(room.min(left)),
            bytes_max,
            read: Vec::new(),
            pairs: Vec::new(),
            next: 0,
        })
    }

    /// The whole response.
    pub fn respond(&self, selection: Selection) -> Result<Response, Error> {
        self.begin_response(Arc::new(selection), RESPONSE_BYTES_MAX)?
            .finish()
    }
}

impl SlicedRead for Responding {
    type Output = Response;

    fn step(&mut self, slice: &mut Slice) -> Result<Option<Response>, Error> {
        let mut lists = Vec::new();
        add_lists(&self.selection.root, &mut lists);
        for (versions, request) in lists.into_iter().skip(self.read.len()) {
            let keys = request.map(|request| Interval::new(&request.key, &request.range_end));
            let rows = request.map_or(0, |_| versions.len());
            let mut reader = PageReader::new(&self.store.shared, rows, keys.as_ref().and_then(Interval::end));
            self.pairs.reserve_exact(versions.len() - self.next);
            for version in &versions[self.next..] {
                if must_pause(slice) {
                    return Ok(None);
                }
                let later = versions[self.next + 1..].iter().take(crate::slice::keys_max());
                let mut pair = KeyValue::from(reader.read(version.clone(), later)?);
                slice.visit(pair.key.len() + pair.value.len());
                self.next += 1;
                if request.is_some_and(|it| it.keys_only && it.sort_target() != SortTarget::Value) {
                    pair.value = Bytes::new();
                }
                if request.is_none_or(|request| passes_filters(request, &pair)) {
                    self.budget.spend(pair.value.len())?;
                    self.pairs.push(pair);
                }
            }
            self.read.push(std::mem::take(&mut self.pairs));
            self.next = 0;
        }
        let mut read = std::mem::take(&mut self.read).into_iter();
        Ok(Some(response(&self.selection.root, &mut read)))
    }

    fn bytes(&self) -> usize {
        self.bytes_max - self.budget.left().unwrap_or(0)
    }
}

fn add_lists<'a>(selected: &'a Selected, lists: &mut Vec<List<'a>>) {
    let (versions, request) = match selected {
        Selected::Range {
            request, versions, ..
        } => (versions.as_slice(), Some(&**request)),
        Selected::Put { previous, .. } => (previous.as_slice(), None),
        Selected::Delete { previous, .. } => (previous.as_slice(), None),
        Selected::Txn { steps, .. } => return steps.iter().for_each(|step| add_lists(step, lists)),
    };
    if !versions.is_empty() {
        lists.push((versions, request));
    }
}

/// `read` has the pairs of each [`List`].
fn response(selected: &Selected, read: &mut std::vec::IntoIter<Vec<KeyValue>>) -> Response {
    let mut pairs_of = |versions: &[Located]| versions.first().and_then(|_| read.next()).unwrap_or_default();
    match selected {
        Selected::Range {
            request,
            versions,
            count,
            revision,
        } => {
            let mut kvs = pairs_of(versions.as_slice());
            let more = kvs.len() > limit(request);
            sort_and_cut(request, &mut kvs);
            Response::ResponseRange(RangeResponse {
                header: header(*revision),
                kvs,
                more,
                count: *count as i64,
            })
        }
        Selected::Put { previous, revision } => Response::ResponsePut(PutResponse {
            header: header(*revision),
            prev_kv: pairs_of(previous.as_slice()).pop(),
        }),
        Selected::Delete {
            previous,
            count,
            revision,
        } => Response::ResponseDeleteRange(DeleteRangeResponse {
            header: header(*revision),
            deleted: *count as i64,
            prev_kvs: pairs_of(previous.as_slice()),
        }),
        Selected::Txn { succeeded, steps } => Response::ResponseTxn(TxnResponse {
            header: header(0),
            succeeded: *succeeded,
            responses: Vec::from_iter(steps.iter().map(|step| ResponseOp {
                response: Some(response(step, read)),
            })),
        }),
    }
}

fn sort_and_cut(request: &RangeRequest, pairs: &mut Vec<KeyValue>) {
    let target = request.sort_target();
    match request.sort_order() {
        SortOrder::Descend => pairs.sort_by(|a, b| order(target, b, a)),
        SortOrder::Ascend | SortOrder::None => pairs.sort_by(|a, b| order(target, a, b)),
    }
    pairs.truncate(limit(request));
    if request.keys_only {
        pairs.iter_mut().for_each(|pair| pair.value.clear());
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
