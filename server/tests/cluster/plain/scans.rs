//! Snapshot tokens, reverse scans and counts.

use godwit_plain::proto::{GetRequest, ScanRequest, operation, operation_result};
use tonic::Code;

use super::support::{assert_fails, get, put, scan_keys, split, store, txn};
use crate::harness::{Cluster, admin};

#[tokio::test(flavor = "multi_thread")]
async fn a_token_outlives_splits_and_merges_and_bad_ones_are_named() {
    let (cluster, other) = tokio::join!(Cluster::start(1, 1), Cluster::start(1, 1));
    let (mut foreign, mut store) = (store(&other, 0).await, store(&cluster, 0).await);
    let lower = split(&cluster, "k2").await;
    for key in ["k1", "k2", "k3", "k4"] {
        store.put(put(key, "old")).await.unwrap();
    }
    let present = ScanRequest {
        prefix: "k".into(),
        limit: 3,
        reverse: true,
        ..Default::default()
    };
    let first = ScanRequest {
        return_snapshot: true,
        ..present.clone()
    };
    let token = store.scan(first).await.unwrap().into_inner().snapshot;
    let past = ScanRequest {
        snapshot: token.clone(),
        ..present.clone()
    };
    let counting = |request: &ScanRequest| ScanRequest {
        count_only: true,
        ..request.clone()
    };
    let get_past = |key| GetRequest {
        snapshot: token.clone(),
        ..get(key)
    };
    for key in ["k0", "k1"] {
        store.put(put(key, "new")).await.unwrap();
    }
    admin(&cluster, &["merge", &lower.to_string()]);
    cluster.wait_until_settled(1).await;

    let reads = txn([present.clone(), counting(&present)].map(operation::Kind::Scan));
    let results = store.txn(reads).await.unwrap().into_inner().results;
    let [
        Some(operation_result::Kind::Scan(page)),
        Some(operation_result::Kind::Scan(counted)),
    ] = [&results[0].kind, &results[1].kind]
    else {
        panic!("{results:?}")
    };
    assert!(
        page.pairs[0].key == "k4" && page.next == "k1\0" && counted.count == 5,
        "{results:?}"
    );

    split(&cluster, "k3").await;
    for (prefix, start, end) in [("k", "l", ""), ("k", "", "a"), ("", "k3", "k3")] {
        let none = ScanRequest {
            prefix: prefix.into(),
            start: start.into(),
            end: end.into(),
            ..Default::default()
        };
        for scan in [counting(&none), none] {
            let done = store.txn(txn([operation::Kind::Scan(scan)])).await.unwrap();
            assert_eq!(
                done.get_ref().results[0].kind,
                Some(operation_result::Kind::Scan(Default::default()))
            );
        }
    }
    assert_eq!(
        scan_keys(&mut store, present).await,
        ["k4", "k3", "k2", "k1", "k0"]
    );
    assert_eq!(
        scan_keys(&mut store, past.clone()).await,
        ["k4", "k3", "k2", "k1"]
    );
    assert_eq!(store.scan(counting(&past)).await.unwrap().get_ref().count, 4);
    assert_eq!(
        store
            .get(get_past("k1"))
            .await
            .unwrap()
            .into_inner()
            .pair
            .unwrap()
            .value,
        "old"
    );

    let damaged = GetRequest {
        snapshot: token.slice(1..),
        ..get("k1")
    };
    assert_fails(store.get(damaged).await, Code::InvalidArgument, "damaged");
    assert_fails(store.get(get_past("z")).await, Code::InvalidArgument, "outside");
    assert_fails(
        foreign.scan(past.clone()).await,
        Code::InvalidArgument,
        "another cluster",
    );
    let revision = store.put(put("k4", "new")).await.unwrap().get_ref().revision;
    cluster.client().await.compact("k4", revision).await.unwrap();
    assert_fails(store.scan(past).await, Code::OutOfRange, "compacted");
}
