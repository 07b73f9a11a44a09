//! Transaction functions: `Read` and `Commit`. The SDK's detached transactions do the work.

use bytes::Bytes;
use client::KeyRange;
use client::entity::detached::{self, Commit, Detached, PlannedRead, Proven, Selection, Verdict};
use client::proto::{self as wire, action::Act};
use prost::Message;

use crate::backend::Call;
use crate::error::{CallError, InvalidRequest};
use crate::first_page::first_with_room;
use crate::memory::{page_values, read_bytes};
use crate::proto::{
    CommitRequest, CommitResponse, KeyValue, Operation, Read, ReadRequest, ReadResponse, ReadResult, Write,
    operation, read, write,
};
use crate::work::Work;
use crate::{range, request_id};

const READS_MAX: usize = 128;
const LOCKS_MAX: usize = 128;
const PAIRS_MAX: usize = 1_000;

pub(crate) async fn read(call: Call, request: ReadRequest) -> Result<ReadResponse, CallError> {
    check_count("reads", request.reads.len(), READS_MAX)?;
    let work = Work::default().items(&request.writes).tokens(&[&request.ticket]);
    call.charge(work).await?;
    let mut selections = Vec::new();
    for read in &request.reads {
        selections.push((read.entity.as_str(), selection(read)?));
    }
    let writes = buffered(&request.writes)?;
    let client = call.client();
    let detached = client
        .detached(&request.ticket, &request.passive_entities)
        .await?;
    let planned = detached.plan(selections, writes).await?;
    let reads = Vec::from_iter(request.reads.iter().zip(&planned));
    let estimates = Vec::from_iter(reads.iter().map(|(read, planned)| estimate(read, planned)));
    let run = |index: usize| read_one(&detached, reads[index].0, reads[index].1);
    let results = first_with_room(&call.account, &estimates, run).await?;
    let ticket = detached.ticket();
    Ok(ReadResponse { results, ticket })
}

/// What a read reserves before its result is known.
fn estimate(read: &Read, planned: &PlannedRead) -> usize {
    let values = match &read.kind {
        Some(read::Kind::Scan(scan)) if !scan.count_only => page_values(scan.limit),
        _ => 1,
    };
    read_bytes(values) + planned.working_bytes()
}

/// Also returns the memory that the result takes.
async fn read_one(
    detached: &Detached,
    read: &Read,
    planned: &PlannedRead,
) -> Result<(ReadResult, usize), CallError> {
    let Proven { mut page, proof } = detached.read(planned).await?;
    if let Some(read::Kind::Scan(scan)) = &read.kind {
        scan.project(&mut page);
    }
    let result = ReadResult {
        pairs: page.pairs.into_iter().map(KeyValue::from).collect(),
        next: page.next,
        count: page.count,
        proof,
    };
    let bytes = result.encoded_len() + size_of_val(&result.pairs[..]);
    Ok((result, bytes))
}

pub(crate) async fn commit(call: Call, request: CommitRequest) -> Result<CommitResponse, CallError> {
    check_count("locks", request.locks.len(), LOCKS_MAX)?;
    let work = Work::default()
        .items(&request.writes)
        .items(&request.locks)
        .entities(request.writes.iter().map(|write| &write.entity))
        .tokens(&request.proofs)
        .tokens(&[&request.ticket]);
    call.charge(work).await?;
    let locks = request
        .locks
        .iter()
        .map(|lock| match (lock.name.is_empty(), lock.token) {
            (false, 1..) => Ok((lock.name.clone(), lock.token)),
            _ => Err(InvalidRequest::Missing("the name and token of a lock")),
        });
    let commit = Commit {
        request_id: request_id::of_method("Commit", &request.request_id, &request)?,
        writes: buffered(&request.writes)?,
        locks: locks.collect::<Result<_, _>>()?,
        proofs: request.proofs,
    };
    let client = call.client();
    let detached = client
        .detached(&request.ticket, &request.passive_entities)
        .await?;
    let mut response = CommitResponse::default();
    match detached.commit(&commit).await? {
        Verdict::Committed { appended_keys } => {
            (response.committed, response.appended_keys) = (true, appended_keys);
        }
        Verdict::Conflict { stale, ticket } => {
            response.stale = stale.into_iter().filter_map(|it| it.try_into().ok()).collect();
            response.ticket = ticket;
        }
        Verdict::LockLost(index) => {
            let name = commit.locks[index].0.clone();
            return Err(CallError::RequiredLockLost { name });
        }
    }
    Ok(response)
}

fn selection(read: &Read) -> Result<Selection, InvalidRequest> {
    let kind = match read.kind.clone().ok_or(InvalidRequest::Missing("get or scan"))? {
        read::Kind::Get(get) => operation::Kind::Get(get),
        read::Kind::Scan(scan) => operation::Kind::Scan(scan),
    };
    match act(kind)? {
        Act::Get(get) => Ok(Selection::Key(get.key)),
        Act::Scan(scan) => {
            let range = KeyRange {
                start: scan.start,
                end: scan.end,
            };
            Ok(match (scan.count_only, scan.limit as usize) {
                (true, _) => Selection::Count(range),
                (false, limit) => Selection::Page {
                    range,
                    limit: if limit == 0 {
                        PAIRS_MAX
                    } else {
                        limit.min(PAIRS_MAX)
                    },
                    reverse: scan.reverse,
                },
            })
        }
        _ => Err(InvalidRequest::Missing("get or scan")),
    }
}

fn buffered(writes: &[Write]) -> Result<Vec<detached::Write>, InvalidRequest> {
    let convert = |write: &Write| {
        Ok(detached::Write {
            entity: write.entity.clone(),
            act: written(write)?,
        })
    };
    writes.iter().map(convert).collect()
}

/// `None` destroys the entity.
fn written(write: &Write) -> Result<Option<Act>, InvalidRequest> {
    use InvalidRequest::{InTransaction, Missing};
    let kind = match write.kind.clone() {
        None | Some(write::Kind::Destroy(false)) => return Err(Missing("the kind of a write")),
        Some(write::Kind::Destroy(true)) => return Ok(None),
        Some(write::Kind::Put(put)) if put.return_previous => return Err(InTransaction("return_previous")),
        Some(write::Kind::Delete(it)) if it.return_previous => return Err(InTransaction("return_previous")),
        Some(write::Kind::Put(put)) => operation::Kind::Put(put),
        Some(write::Kind::Add(add)) => operation::Kind::Add(add),
        Some(write::Kind::Append(append)) => operation::Kind::Append(append),
        Some(write::Kind::Delete(delete)) => operation::Kind::Delete(delete),
        Some(write::Kind::DeleteRange(keys)) => {
            let KeyRange { start, end } = range::select_or_empty(&keys.prefix, &keys.start, &keys.end)?;
            if write.entity.is_empty() && (&start, &end) == (&Bytes::new(), &Bytes::new()) {
                return Err(Missing("prefix, start or end of delete_range"));
            }
            return Ok(Some(Act::DeleteRange(wire::DeleteRange { start, end })));
        }
    };
    act(kind).map(Some)
}

fn act(kind: operation::Kind) -> Result<Act, InvalidRequest> {
    let action = crate::txn::action(&Operation { kind: Some(kind) })?;
    action
        .act
        .ok_or(InvalidRequest::Missing("the kind of an operation"))
}

fn check_count(what: &'static str, count: usize, limit: usize) -> Result<(), InvalidRequest> {
    match count > limit {
        true => Err(InvalidRequest::TooMany { what, count, limit }),
        false => Ok(()),
    }
}
