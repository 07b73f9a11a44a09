//! Runs the program against one cluster, and uses every revision and token that it gets.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use client::KeyRange;
use futures_util::stream::{LocalBoxStream, StreamExt};
use godwit_plain::proto::compare::Target;
use godwit_plain::proto::operation::Kind;
use godwit_plain::proto::operation_result::Kind as Outcome;
use godwit_plain::proto::watch_request::Position;
use godwit_plain::proto::{
    Compare, GetRequest, KeyValue, Operation, OperationResult, PutRequest, ScanRequest, ScanResponse,
    TxnRequest, TxnResponse, WatchRequest,
};
use tonic::Code;

use super::api::Api;
use super::program::Step;
use crate::harness::PATIENCE;

pub(super) struct Side {
    api: Api,
    /// All pairs, in a snapshot.
    listing: ScanResponse,
}

impl Side {
    pub(super) async fn new(api: Api) -> Self {
        Self {
            listing: list(&api).await,
            api,
        }
    }

    /// Returns the results without their revisions.
    pub(super) async fn run(&mut self, step: &Step) -> Result<TxnResponse, Code> {
        let outcome = match step {
            Step::Txn(request) => return Box::pin(self.txn(request.clone())).await,
            Step::List => self.catch_up().await,
            Step::Expire(key) => self.expire(key).await,
            Step::Call(Kind::Scan(request)) => Outcome::Scan(scan(&self.api, request.clone()).await),
            Step::Call(kind) => self.api.call(kind.clone()).await?,
            Step::ReadSnapshot(kind) => match (kind.clone(), self.listing.snapshot.clone()) {
                (Kind::Get(get), snapshot) => {
                    self.api.call(Kind::Get(GetRequest { snapshot, ..get })).await?
                }
                (Kind::Scan(request), snapshot) => {
                    Outcome::Scan(scan(&self.api, ScanRequest { snapshot, ..request }).await)
                }
                _ => unreachable!("not a read"),
            },
        };
        let results = vec![OperationResult { kind: Some(outcome) }];
        Ok(without_revisions(TxnResponse {
            results,
            ..Default::default()
        }))
    }

    async fn txn(&self, mut request: TxnRequest) -> Result<TxnResponse, Code> {
        let mut must_fail = false;
        for compare in &mut request.compare {
            if let Some(Target::Unchanged(keys)) = &mut compare.target {
                keys.snapshot = self.listing.snapshot.clone();
                must_fail |= self
                    .differs(KeyRange {
                        start: keys.start.clone(),
                        end: keys.end.clone(),
                    })
                    .await;
            }
        }
        let mut response = self.api.txn(request.clone()).await?;
        assert!(!must_fail || !response.succeeded, "{request:?}");
        if !request.request_id.is_empty() && !matches!(self.api, Api::Sdk(_)) {
            let retried = self.api.txn(request.clone()).await.unwrap();
            assert_eq!(retried.succeeded, response.succeeded, "{request:?}");
            assert!(
                !retried.results_omitted || retried.revision == response.revision,
                "{request:?}"
            );
        }
        let list = if response.succeeded {
            request.success
        } else {
            request.failure
        };
        let mut outcomes = response.results.iter_mut().flat_map(|result| &mut result.kind);
        let mut last = None;
        for kind in list.into_iter().flat_map(|operation| operation.kind) {
            let (revision, pairs) = outcomes.next().map(revisions_in).unwrap_or_default();
            for pair in pairs {
                let stored = self.get(&pair.key, pair.mod_revision).await.unwrap();
                let identity = |pair: &KeyValue| (pair.create_revision, pair.mod_revision, pair.version);
                assert_eq!(identity(pair), identity(&stored), "{kind:?}");
            }
            let (key, is_put) = match kind {
                Kind::Put(put) => (put.key, true),
                Kind::Add(add) => (add.key, true),
                Kind::Get(get) => (get.key, false),
                Kind::Delete(delete) => (delete.key, false),
                Kind::Scan(_) | Kind::DeleteRange(_) | Kind::Append(_) => continue,
            };
            let (revision, current) = (
                revision.copied(),
                self.get(&key, 0).await.unwrap_or_default().mod_revision,
            );
            assert!(
                !is_put || revision.is_none_or(|own| own == current),
                "{key:?}: {revision:?}, not {current}"
            );
            last = Some((key, revision, current));
        }
        if let Some((key, revision, current)) = last {
            let swapped = self.swap(&key, current).await;
            if let Some(revision) = revision {
                assert_eq!(
                    self.change_after(&key, revision).await.mod_revision,
                    swapped,
                    "{key:?} after {revision}"
                );
            }
        }
        Ok(without_revisions(response))
    }

    /// Whether the range is no longer as listed.
    async fn differs(&self, range: KeyRange) -> bool {
        let versions = |listing: &ScanResponse| {
            let pairs = listing.pairs.iter().filter(|pair| range.contains(&pair.key));
            BTreeSet::from_iter(pairs.map(|pair| (pair.key.clone(), pair.mod_revision)))
        };
        versions(&self.listing) != versions(&scan(&self.api, ScanRequest::default()).await)
    }

    async fn swap(&self, key: &Bytes, revision: u64) -> u64 {
        let request = TxnRequest {
            compare: vec![Compare {
                key: key.clone(),
                target: Some(Target::ModRevision(revision)),
                ..Default::default()
            }],
            success: vec![Operation {
                kind: Some(put(key, 0)),
            }],
            ..Default::default()
        };
        let response = self.api.txn(request).await.unwrap();
        assert!(response.succeeded, "{key:?} at {revision}");
        response.revision
    }

    async fn expire(&self, key: &Bytes) -> Outcome {
        let mut outcome = self.api.call(put(key, 1)).await.unwrap();
        let revision = *revisions_in(&mut outcome).0.unwrap();
        assert_eq!(self.change_after(key, revision).await.version, 0);
        outcome
    }

    async fn catch_up(&mut self) -> Outcome {
        let by_key = |pairs: &[KeyValue]| {
            BTreeMap::from_iter(pairs.iter().map(|pair| {
                (
                    pair.key.clone(),
                    (pair.version, pair.mod_revision, pair.value.clone()),
                )
            }))
        };
        let old = std::mem::replace(&mut self.listing, list(&self.api).await);
        let position = Some(Position::Snapshot(old.snapshot));
        let mut changes = self
            .api
            .watch(WatchRequest {
                position,
                ..Default::default()
            })
            .await;
        let mut copy = by_key(&old.pairs);
        while copy != by_key(&self.listing.pairs) {
            let change = next(&mut changes).await;
            let (version, revision, _) = copy.remove(&change.key).unwrap_or_default();
            let is_next = change.version == version + 1 || change.version == 0 && version > 0;
            assert!(
                is_next && change.mod_revision > revision,
                "{change:?} after version {version}"
            );
            if change.version > 0 {
                copy.extend(by_key(&[change]));
            }
        }
        Outcome::Scan(self.listing.clone())
    }

    async fn change_after(&self, key: &Bytes, revision: u64) -> KeyValue {
        let request = WatchRequest {
            key: key.clone(),
            position: Some(Position::AfterRevision(revision)),
            ..Default::default()
        };
        next(&mut self.api.watch(request).await).await
    }

    async fn get(&self, key: &Bytes, revision: u64) -> Option<KeyValue> {
        let request = GetRequest {
            key: key.clone(),
            revision,
            ..Default::default()
        };
        revisions_in(&mut self.api.call(Kind::Get(request)).await.unwrap())
            .1
            .first()
            .cloned()
    }
}

fn put(key: &Bytes, ttl_ms: u64) -> Kind {
    Kind::Put(PutRequest {
        key: key.clone(),
        value: "0".into(),
        ttl_ms,
        ..Default::default()
    })
}

async fn next(changes: &mut LocalBoxStream<'static, KeyValue>) -> KeyValue {
    tokio::time::timeout(PATIENCE, changes.next())
        .await
        .expect("the watch missed a change")
        .unwrap()
}

async fn list(api: &Api) -> ScanResponse {
    scan(
        api,
        ScanRequest {
            return_snapshot: true,
            ..Default::default()
        },
    )
    .await
}

/// Joins all pages, whose lengths may differ.
async fn scan(api: &Api, mut request: ScanRequest) -> ScanResponse {
    let mut pairs = Vec::new();
    loop {
        let Ok(Outcome::Scan(mut page)) = api.call(Kind::Scan(request.clone())).await else {
            panic!("{request:?}")
        };
        pairs.append(&mut page.pairs);
        match (page.next.is_empty(), request.reverse) {
            (true, _) => return ScanResponse { pairs, ..page },
            (false, true) => request.end = page.next,
            (false, false) => request.start = page.next,
        }
        request.snapshot = page.snapshot;
    }
}

fn revisions_in(outcome: &mut Outcome) -> (Option<&mut u64>, &mut [KeyValue]) {
    match outcome {
        Outcome::Get(get) => (Some(&mut get.revision), get.pair.as_mut_slice()),
        Outcome::Put(put) => (Some(&mut put.revision), &mut []),
        Outcome::Add(add) => (Some(&mut add.revision), &mut []),
        Outcome::Append(append) => (Some(&mut append.revision), &mut []),
        Outcome::Delete(delete) => (Some(&mut delete.revision), &mut []),
        Outcome::DeleteRange(range) => (Some(&mut range.revision), &mut []),
        Outcome::Scan(page) => (None, &mut page.pairs),
    }
}

fn without_revisions(mut response: TxnResponse) -> TxnResponse {
    for outcome in response.results.iter_mut().flat_map(|result| &mut result.kind) {
        if let Outcome::Scan(page) = outcome {
            page.snapshot.clear();
        }
        let (revision, pairs) = revisions_in(outcome);
        if let Some(revision) = revision {
            *revision = 0;
        }
        for pair in pairs {
            (pair.create_revision, pair.mod_revision) = (0, 0);
            pair.expires_at_ms = pair.expires_at_ms.min(1);
        }
    }
    TxnResponse {
        revision: 0,
        ..response
    }
}
