//! Transactions, which the SDK coordinates if they span shards.

use bytes::Bytes;
use client::grpc::{MESSAGE_BYTES_MAX, fit_transaction};
use client::proto as wire;
use client::proto::action::Act;
use client::proto::action_result::Result as Acted;
use client::proto::compare::Operand;
use client::{Client, Executed, KeyRange, MutationError, SnapshotToken};
use prost::Message;

use crate::backend::Call;
use crate::error::{CallError, InvalidRequest};
use crate::proto::compare::{Relation, Target};
use crate::proto::operation::Kind;
use crate::proto::operation_result::Kind as ResultKind;
use crate::proto::{
    AddResponse, AppendResponse, Compare, DeleteRangeResponse, DeleteResponse, GetResponse, KeyValue,
    Operation, OperationResult, PutResponse, ScanResponse, TxnRequest, TxnResponse, Unchanged,
};
use crate::work::Work;
use crate::{range, request_id};

pub(crate) async fn txn(call: Call, request: TxnRequest) -> Result<TxnResponse, CallError> {
    let work = Work::default()
        .items(&request.compare)
        .items(&request.success)
        .items(&request.failure)
        .snapshots(request.compare.iter());
    call.charge(work).await?;
    let transaction = wire::Transaction {
        compares: request.compare.iter().map(compare).collect::<Result<_, _>>()?,
        then: request.success.iter().map(action).collect::<Result<_, _>>()?,
        otherwise: request.failure.iter().map(action).collect::<Result<_, _>>()?,
    };
    if transaction.keys().next().is_none() {
        return Err(InvalidRequest::Missing("a comparison or an operation").into());
    }
    let id = request_id::of(&request.request_id, &request)?;
    let TxnRequest { success, failure, .. } = request;
    let branches = Branches {
        success,
        failure,
        destroys: false,
    };
    let attempt = || async {
        let executed = execute(&call.client(), &transaction, id.clone()).await?;
        let mut response = branches.response(executed.result, |index, operation, acted| {
            let revision = executed.revisions.get(index).copied().flatten();
            result_of(operation, acted, revision.unwrap_or(0), KeyValue::from)
        });
        response.revision = executed.first_revision.unwrap_or(0);
        Ok(response)
    };
    branches.run(&call, &id, attempt).await
}

/// The two lists of a transaction.
pub(crate) struct Branches {
    pub(crate) success: Vec<Operation>,
    pub(crate) failure: Vec<Operation>,
    /// Entities are destroyed after `success`.
    pub(crate) destroys: bool,
}

impl Branches {
    /// Runs the transaction within the memory budget, and keeps its response within a message.
    pub(crate) async fn run<F: Future<Output = Result<TxnResponse, CallError>>>(
        &self,
        call: &Call,
        request_id: &Bytes,
        attempt: impl Fn() -> F,
    ) -> Result<TxnResponse, CallError> {
        let values = self
            .success
            .iter()
            .chain(&self.failure)
            .map(values_returned)
            .fold(0, usize::saturating_add);
        let _room = call.reserve_values(values).await?;
        loop {
            let response = attempt().await.map_err(|error| self.explained(error))?;
            let is_read_only = self.only_reads(response.succeeded);
            // The SDK's own retry lost the results. Nothing was changed, so the transaction can run again.
            if response.results_omitted && is_read_only && request_id.is_empty() {
                continue;
            }
            return match response.encoded_len() {
                ..=MESSAGE_BYTES_MAX => Ok(response),
                bytes if is_read_only => Err(CallError::ResultsTooLarge {
                    bytes,
                    limit: MESSAGE_BYTES_MAX,
                }),
                _ => Ok(TxnResponse {
                    results: Vec::new(),
                    results_omitted: true,
                    ..response
                }),
            };
        }
    }

    /// A response without a revision. `convert` gets each result with its index and its operation.
    pub(crate) fn response(
        &self,
        result: wire::TransactionResult,
        convert: impl Fn(usize, &Operation, wire::ActionResult) -> OperationResult,
    ) -> TxnResponse {
        let list = self.taken(result.succeeded);
        let results = list.iter().zip(result.results).enumerate();
        let mut results = Vec::from_iter(results.map(|(index, (op, acted))| convert(index, op, acted)));
        let mut keys = result.appended_keys.iter();
        for converted in &mut results {
            if let Some(ResultKind::Append(append)) = &mut converted.kind {
                append.key = keys.next().cloned().unwrap_or_default();
            }
        }
        TxnResponse {
            succeeded: result.succeeded,
            revision: 0,
            results,
            appended_keys: result.appended_keys,
            results_omitted: result.replayed && !list.is_empty(),
        }
    }

    /// A refusal does not say which list was taken, so one that only reads must be the only one that returns values.
    fn explained(&self, error: CallError) -> CallError {
        let is_no_cause = |succeeded| self.taken(succeeded).iter().all(|op| values_returned(op) == 0);
        let has_only_read = [true, false]
            .into_iter()
            .all(|it| self.only_reads(it) || is_no_cause(it));
        match error {
            CallError::Write(MutationError::ResultsTooLarge { message }) if has_only_read => {
                CallError::ResultsRefused(message)
            }
            other => other,
        }
    }

    fn only_reads(&self, succeeded: bool) -> bool {
        let is_read = |op: &Operation| matches!(op.kind, Some(Kind::Get(_) | Kind::Scan(_)));
        !(self.destroys && succeeded) && self.taken(succeeded).iter().all(is_read)
    }

    fn taken(&self, succeeded: bool) -> &[Operation] {
        if succeeded { &self.success } else { &self.failure }
    }
}

async fn execute(client: &Client, transaction: &wire::Transaction, id: Bytes) -> Result<Executed, CallError> {
    let mut executed = client.execute_transaction(transaction.clone(), id).await?;
    fit_transaction(&mut executed.result);
    Ok(executed)
}

/// How many values an operation may return.
fn values_returned(operation: &Operation) -> usize {
    match &operation.kind {
        Some(Kind::Scan(_)) => usize::MAX,
        Some(Kind::Get(_)) => 1,
        Some(Kind::Put(put)) => put.return_previous.into(),
        Some(Kind::Delete(delete)) => delete.return_previous.into(),
        Some(Kind::DeleteRange(_) | Kind::Add(_) | Kind::Append(_)) | None => 0,
    }
}

pub(crate) fn compare(compare: &Compare) -> Result<wire::Compare, InvalidRequest> {
    let relation = match Relation::try_from(compare.relation) {
        Ok(Relation::Equal) => wire::Relation::Equal,
        Ok(Relation::NotEqual) => wire::Relation::NotEqual,
        Ok(Relation::Greater) => wire::Relation::Greater,
        Ok(Relation::Less) => wire::Relation::Less,
        Err(_) => return Err(InvalidRequest::Relation(compare.relation)),
    };
    let operand = match compare.target.clone() {
        Some(Target::Value(value)) => Operand::Value(value),
        Some(Target::Version(version)) => Operand::Version(version),
        Some(Target::CreateRevision(revision)) => Operand::CreateRevision(revision),
        Some(Target::ModRevision(revision)) => Operand::ModRevision(revision),
        Some(Target::Exists(exists)) => Operand::Exists(exists),
        Some(Target::Lease(lease)) => Operand::Lease(lease),
        Some(Target::Unchanged(_)) if !compare.key.is_empty() || relation != wire::Relation::Equal => {
            return Err(InvalidRequest::UnchangedWithKey);
        }
        Some(Target::Unchanged(keys)) => return unchanged(keys),
        None => return Err(InvalidRequest::Missing("the target of a comparison")),
    };
    Ok(wire::Compare {
        key: range::key(&compare.key)?,
        relation: relation.into(),
        operand: Some(operand),
    })
}

fn unchanged(keys: Unchanged) -> Result<wire::Compare, InvalidRequest> {
    let token = SnapshotToken::from_bytes(&keys.snapshot)?;
    let KeyRange { start, end } = range::select_within(token.range(), &keys.prefix, &keys.start, &keys.end)?;
    Ok(wire::Compare {
        key: start,
        relation: wire::Relation::Equal.into(),
        operand: Some(Operand::Unchanged(wire::Unchanged {
            end,
            snapshot: keys.snapshot,
        })),
    })
}

pub(crate) fn action(operation: &Operation) -> Result<wire::Action, InvalidRequest> {
    use InvalidRequest::{InTransaction, Missing};
    let act = match operation
        .kind
        .as_ref()
        .ok_or(Missing("the kind of an operation"))?
    {
        Kind::Get(get) if get.revision > 0 => return Err(InTransaction("revision")),
        Kind::Get(get) if !get.snapshot.is_empty() => return Err(InTransaction("snapshot")),
        Kind::Scan(scan) if !scan.snapshot.is_empty() => return Err(InTransaction("snapshot")),
        Kind::Get(get) if get.read.is_some() => return Err(InTransaction("read")),
        Kind::Scan(scan) if scan.read.is_some() => return Err(InTransaction("read")),
        Kind::Scan(scan) if scan.return_snapshot => return Err(InTransaction("return_snapshot")),
        Kind::Put(put) if !put.request_id.is_empty() => return Err(InTransaction("request_id")),
        Kind::Delete(delete) if !delete.request_id.is_empty() => return Err(InTransaction("request_id")),
        Kind::Get(get) => Act::Get(wire::Get {
            key: range::key(&get.key)?,
            revision: 0,
        }),
        Kind::Add(add) if !add.request_id.is_empty() => return Err(InTransaction("request_id")),
        Kind::Add(add) => Act::Put(add.to_wire()?),
        Kind::Append(append) if !append.request_id.is_empty() => return Err(InTransaction("request_id")),
        Kind::Append(append) => append.to_wire()?,
        Kind::Put(put) => Act::Put(put.to_wire()?),
        Kind::Delete(delete) => Act::Delete(delete.to_wire()?),
        Kind::Scan(scan) => {
            let KeyRange { start, end } = range::select_or_empty(&scan.prefix, &scan.start, &scan.end)?;
            Act::Scan(wire::Scan {
                start,
                end,
                limit: scan.limit,
                reverse: scan.reverse,
                count_only: scan.count_only,
                ..wire::Scan::default()
            })
        }
        Kind::DeleteRange(keys) => match range::select(&keys.prefix, &keys.start, &keys.end)? {
            all if all == KeyRange::all() => return Err(Missing("prefix, start or end of delete_range")),
            KeyRange { start, end } => Act::DeleteRange(wire::DeleteRange { start, end }),
        },
    };
    Ok(wire::Action { act: Some(act) })
}

pub(crate) fn result_of(
    operation: &Operation,
    acted: wire::ActionResult,
    revision: u64,
    convert: impl Fn(wire::KeyValue) -> KeyValue,
) -> OperationResult {
    let kind = acted.result.map(|acted| match acted {
        Acted::Get(found) => ResultKind::Get(GetResponse {
            pair: found.pair.map(convert),
            revision,
        }),
        Acted::Change(wire::MutationResult { sum: Some(value), .. }) => {
            ResultKind::Add(AddResponse { value, revision })
        }
        Acted::Change(change) => {
            let (existed, previous) = (change.existed, change.previous.map(convert));
            match operation.kind {
                // `Branches::response` sets the key.
                Some(Kind::Append(_)) => ResultKind::Append(AppendResponse {
                    key: Bytes::new(),
                    revision,
                }),
                Some(Kind::Delete(_)) => ResultKind::Delete(DeleteResponse {
                    revision,
                    existed,
                    previous,
                }),
                _ => ResultKind::Put(PutResponse {
                    revision,
                    existed,
                    previous,
                }),
            }
        }
        Acted::Scan(mut page) => {
            if let Some(Kind::Scan(scan)) = &operation.kind {
                scan.project(&mut page);
            }
            ResultKind::Scan(ScanResponse {
                pairs: page.pairs.into_iter().map(convert).collect(),
                next: page.next,
                count: page.count,
                snapshot: Bytes::new(),
            })
        }
        Acted::DeleteRange(range) => ResultKind::DeleteRange(DeleteRangeResponse {
            deleted: range.keys,
            revision,
        }),
    });
    OperationResult { kind }
}
