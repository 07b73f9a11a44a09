//! The program's requests as calls of the SDK.

use std::time::Duration;

use client::{
    Action, ActionResult, Client, Compare, Expiry, KeyRange, MutationError, Property, Snapshot,
    SnapshotToken, Transaction, WatchFrom, WatchOptions,
};
use futures_util::stream::{self, LocalBoxStream, StreamExt};
use godwit_plain::proto as plain;
use plain::compare::Target;
use plain::operation::Kind;
use plain::operation_result::Kind as Outcome;
use plain::watch_request::Position;
use tonic::Code;

pub(super) async fn call(client: &Client, kind: Kind) -> Result<Outcome, Code> {
    let written = match kind.clone() {
        Kind::Put(put) => client.put_with_ttl(put.key, put.value, expiry(put.ttl_ms)).await,
        Kind::Delete(delete) => client.delete(delete.key).await,
        Kind::Add(add) => {
            let added = client
                .add_with_ttl(add.key, add.delta, expiry(add.ttl_ms))
                .await
                .map_err(refusal)?;
            return Ok(Outcome::Add(plain::AddResponse {
                value: added.value,
                revision: added.revision,
            }));
        }
        Kind::Get(get) => {
            let found = match snapshot(client, &get.snapshot) {
                Some(snapshot) => snapshot.get(get.key).await.unwrap(),
                None if get.revision > 0 => client.get_at(get.key, get.revision).await.unwrap(),
                None => client.get(get.key).await.unwrap(),
            };
            return Ok(outcome(&kind, ActionResult::Read(found.pair), found.revision));
        }
        Kind::Scan(request) => return Ok(Outcome::Scan(scan(client, request).await)),
        Kind::Append(_) => unreachable!("two stores choose different keys"),
        Kind::DeleteRange(_) => unreachable!("only in transactions"),
    };
    let client::Written {
        revision,
        existed,
        previous,
    } = written.unwrap();
    Ok(outcome(
        &kind,
        ActionResult::Changed { existed, previous },
        revision,
    ))
}

async fn scan(client: &Client, request: plain::ScanRequest) -> plain::ScanResponse {
    let (range, mut response) = (
        KeyRange {
            start: request.start,
            end: request.end,
        },
        plain::ScanResponse::default(),
    );
    response.snapshot = request.snapshot;
    if request.return_snapshot {
        response.snapshot = client.snapshot(range.clone()).await.unwrap().token().to_bytes();
    }
    let limit = if request.limit == 0 {
        usize::MAX
    } else {
        request.limit as usize
    };
    let scan = match snapshot(client, &response.snapshot) {
        Some(snapshot) => snapshot.scan(range, limit),
        None => client.scan(range, limit),
    };
    let scan = if request.reverse { scan.reverse() } else { scan };
    if request.count_only {
        response.count = scan.count().await.unwrap();
    } else {
        response.pairs = scan
            .collect()
            .await
            .unwrap()
            .into_iter()
            .map(Into::into)
            .collect();
    }
    response
}

pub(super) async fn txn(client: &Client, request: plain::TxnRequest) -> Result<plain::TxnResponse, Code> {
    let built = request
        .compare
        .into_iter()
        .map(compare)
        .fold(Transaction::new(), Transaction::when);
    let built = request.success.iter().map(action).fold(built, Transaction::then);
    let built = request
        .failure
        .iter()
        .map(action)
        .fold(built, Transaction::otherwise);
    let (done, revisions) = client.transact_with_revisions(built).await.map_err(refusal)?;
    let list = if done.succeeded {
        request.success
    } else {
        request.failure
    };
    let results_omitted = done.results.is_none();
    let results =
        done.results
            .into_iter()
            .flatten()
            .zip(revisions)
            .zip(list)
            .map(|((result, revision), operation)| {
                let is_write = matches!(result, ActionResult::Changed { .. });
                assert!(!is_write || done.revision == 0 || revision == Some(done.revision));
                let kind = operation
                    .kind
                    .map(|kind| outcome(&kind, result, revision.unwrap_or(0)));
                plain::OperationResult { kind }
            });
    Ok(plain::TxnResponse {
        succeeded: done.succeeded,
        revision: done.revision,
        results: results.collect(),
        results_omitted,
        appended_keys: Vec::new(),
    })
}

pub(super) async fn watch(
    client: &Client,
    request: plain::WatchRequest,
) -> LocalBoxStream<'static, plain::KeyValue> {
    let from = match request.position.unwrap() {
        Position::AfterRevision(revision) => WatchFrom::After(revision),
        Position::Snapshot(token) => client
            .after_snapshot(&SnapshotToken::from_bytes(&token).unwrap())
            .unwrap(),
        Position::ResumeToken(_) => unreachable!("not in the program"),
    };
    let range = if request.key.is_empty() {
        KeyRange::all()
    } else {
        KeyRange::of(request.key.clone()..=request.key)
    };
    let watch = client
        .watch(
            range,
            WatchOptions {
                from,
                previous: false,
            },
        )
        .await
        .unwrap();
    let updates = stream::unfold(watch, |mut watch| async move {
        Some((watch.next().await.unwrap(), watch))
    });
    updates
        .flat_map(|update| stream::iter(update.events))
        .map(|event| event.pair.into())
        .boxed_local()
}

fn compare(compare: plain::Compare) -> Compare {
    let property = match compare.target.unwrap() {
        Target::Value(value) => Property::Value(value),
        Target::Version(version) => Property::Version(version),
        Target::CreateRevision(revision) => Property::CreateRevision(revision),
        Target::ModRevision(revision) => Property::ModRevision(revision),
        Target::Exists(exists) => Property::Exists(exists),
        Target::Lease(lease) => Property::Lease(lease),
        Target::Unchanged(keys) => {
            let token = SnapshotToken::from_bytes(&keys.snapshot).unwrap();
            return Compare::unchanged(
                KeyRange {
                    start: keys.start,
                    end: keys.end,
                },
                &token,
            );
        }
    };
    Compare::new(compare.key, compare.relation.try_into().unwrap(), property)
}

fn action(operation: &plain::Operation) -> Action {
    match operation.kind.clone().unwrap() {
        Kind::Get(get) => Action::get(get.key),
        Kind::Put(put) => Action::put_with_ttl(put.key, put.value, expiry(put.ttl_ms)),
        Kind::Add(add) => Action::add_with_ttl(add.key, add.delta, expiry(add.ttl_ms)),
        Kind::Append(append) => Action::append_with_ttl(append.prefix, append.value, expiry(append.ttl_ms)),
        Kind::Delete(delete) => Action::delete(delete.key),
        Kind::DeleteRange(keys) => Action::delete_range(KeyRange {
            start: keys.start,
            end: keys.end,
        }),
        Kind::Scan(scan) if scan.count_only => Action::count(KeyRange {
            start: scan.start,
            end: scan.end,
        }),
        Kind::Scan(scan) if scan.reverse => Action::scan_reverse(
            KeyRange {
                start: scan.start,
                end: scan.end,
            },
            scan.limit,
        ),
        Kind::Scan(scan) => Action::scan(
            KeyRange {
                start: scan.start,
                end: scan.end,
            },
            scan.limit,
        ),
    }
}

fn outcome(kind: &Kind, result: ActionResult, revision: u64) -> Outcome {
    let previous = None;
    match (kind, result) {
        (Kind::Add(_), sum) => Outcome::Add(plain::AddResponse {
            value: sum.number().unwrap(),
            revision,
        }),
        (Kind::Scan(scan), count) if scan.count_only => Outcome::Scan(plain::ScanResponse {
            count: count.number().unwrap().unsigned_abs(),
            ..Default::default()
        }),
        (Kind::Put(_), ActionResult::Changed { existed, .. }) => Outcome::Put(plain::PutResponse {
            revision,
            existed,
            previous,
        }),
        (_, ActionResult::Changed { existed, .. }) => Outcome::Delete(plain::DeleteResponse {
            revision,
            existed,
            previous,
        }),
        (_, ActionResult::RangeDeleted { keys: deleted }) => {
            Outcome::DeleteRange(plain::DeleteRangeResponse { deleted, revision })
        }
        (_, ActionResult::Read(pair)) => Outcome::Get(plain::GetResponse {
            pair: pair.map(Into::into),
            revision,
        }),
        (_, ActionResult::Scanned { pairs, next }) => Outcome::Scan(plain::ScanResponse {
            pairs: pairs.into_iter().map(Into::into).collect(),
            next: next.unwrap_or_default(),
            ..Default::default()
        }),
    }
}

fn snapshot(client: &Client, token: &[u8]) -> Option<Snapshot> {
    let token = (!token.is_empty()).then(|| SnapshotToken::from_bytes(token).unwrap())?;
    Some(client.snapshot_at(&token, token.range()).unwrap())
}

fn expiry(ttl_ms: u64) -> Expiry {
    if ttl_ms == 0 {
        Expiry::Never
    } else {
        Duration::from_millis(ttl_ms).into()
    }
}

fn refusal(error: MutationError) -> Code {
    match error {
        MutationError::Invalid { .. } => Code::InvalidArgument,
        MutationError::NotANumber { .. } => Code::FailedPrecondition,
        error => panic!("{error}"),
    }
}
