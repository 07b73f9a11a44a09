//! Transactions over entities and plain keys.

use std::collections::BTreeSet;

use client::KeyRange;
use client::entity::{Entity, EntityTransaction, Outcome, Token};
use client::grpc::fit_transaction;
use client::proto as wire;

use crate::backend::Call;
use crate::error::{CallError, InvalidRequest};
use crate::proto::entity_compare::Kind;
use crate::proto::{EntityCompare, EntityOperation, EntityTxnRequest, KeyValue, TxnResponse};
use crate::txn::{Branches, action, compare, result_of};
use crate::work::Work;
use crate::{range, request_id};

pub(crate) async fn txn(call: Call, request: EntityTxnRequest) -> Result<TxnResponse, CallError> {
    if request.compare.is_empty()
        && request.success.is_empty()
        && request.failure.is_empty()
        && request.destroy.is_empty()
    {
        return Err(InvalidRequest::Missing("a comparison or an operation").into());
    }
    call.charge(work_of(&request)).await?;
    let id = request_id::of(&request.request_id, &request)?;
    let operation = |scoped: &EntityOperation| scoped.operation.clone().unwrap_or_default();
    let branches = Branches {
        success: request.success.iter().map(operation).collect(),
        failure: request.failure.iter().map(operation).collect(),
        destroys: !request.destroy.is_empty(),
    };
    let attempt = || async {
        let transaction = build(&call, &request, &branches)?.with_request_id(id.clone());
        let outcome = call.client().transact_entities(transaction).await?;
        Ok(response(&branches, &outcome))
    };
    branches.run(&call, &id, attempt).await
}

fn work_of(request: &EntityTxnRequest) -> Work {
    let operations = request.success.iter().chain(&request.failure);
    let compared = request.compare.iter().map(|scoped| &scoped.entity);
    let names = compared.chain(operations.map(|scoped| &scoped.entity));
    let compares = request.compare.iter().filter_map(|scoped| match &scoped.kind {
        Some(Kind::Compare(compare)) => Some(compare),
        _ => None,
    });
    Work::default()
        .items(&request.compare)
        .items(&request.success)
        .items(&request.failure)
        .items(&request.destroy)
        .entities(names.chain(&request.destroy))
        .snapshots(compares)
}

fn build(
    call: &Call,
    request: &EntityTxnRequest,
    branches: &Branches,
) -> Result<EntityTransaction, CallError> {
    let passive = BTreeSet::from_iter(request.passive_entities.iter().map(String::as_str));
    let entity = |name: &str| call.entity_for(name, request.passive || passive.contains(name));
    let mut built = EntityTransaction::new();
    for name in &request.destroy {
        built = built.then_destroy(&entity(name)?);
    }
    for scoped in &request.compare {
        built = with_compare(entity, built, scoped)?;
    }
    for (scoped, operation) in request.success.iter().zip(&branches.success) {
        built = match scoped.entity.as_str() {
            "" => built.then(action(operation)?.into()),
            name => built.then_in(&entity(name)?, action(operation)?.into()),
        };
    }
    for (scoped, operation) in request.failure.iter().zip(&branches.failure) {
        built = match scoped.entity.as_str() {
            "" => built.otherwise(action(operation)?.into()),
            name => built.otherwise_in(&entity(name)?, action(operation)?.into()),
        };
    }
    Ok(built)
}

fn with_compare(
    entity: impl Fn(&str) -> Result<Entity, CallError>,
    built: EntityTransaction,
    scoped: &EntityCompare,
) -> Result<EntityTransaction, CallError> {
    Ok(match (&scoped.kind, scoped.entity.as_str()) {
        (None, _) => return Err(InvalidRequest::Missing("compare or unchanged").into()),
        (Some(Kind::Compare(plain)), "") => built.when(compare(plain)?.into()),
        (Some(Kind::Compare(inner)), name) => built.when_in(&entity(name)?, compare(inner)?.into()),
        (Some(Kind::Unchanged(keys)), name) => {
            let (entity, token) = (entity(name)?, Token::from_bytes(&keys.token)?);
            match range::select(&keys.prefix, &keys.start, &keys.end)? {
                range if keys.key.is_empty() => built.when_unchanged(&entity, range, token),
                range if range == KeyRange::all() => built.when_token(&entity, keys.key.clone(), token),
                _ => return Err(InvalidRequest::KeyAndRange.into()),
            }
        }
    })
}

fn response(branches: &Branches, outcome: &Outcome) -> TxnResponse {
    let mut result = outcome.as_proto().clone();
    fit_transaction(&mut result);
    branches.response(result, |index, operation, acted| {
        result_of(operation, acted, 0, |pair: wire::KeyValue| {
            match outcome.token(index, &pair) {
                None => pair.into(),
                Some(token) => KeyValue {
                    key: pair.key,
                    value: pair.value,
                    expires_at_ms: pair.expires_at_ms,
                    token: Some(token.to_bytes()),
                    ..KeyValue::default()
                },
            }
        })
    })
}
