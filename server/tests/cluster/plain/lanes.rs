//! Request ids in lanes: each write replaces the last, and late copies change nothing.

use godwit_plain::proto::{AddRequest, AppendRequest, LeaseGrantRequest, TxnRequest, operation};
use tonic::Code;

use super::support::{assert_fails, merge, read, split, store, txn};
use crate::harness::Cluster;

fn id(number: u64) -> String {
    format!("godwit-lane/a/{number}/any")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_copy_changes_nothing_through_a_split_and_a_merge() {
    let cluster = Cluster::start(1, 1).await;
    let mut store = store(&cluster, 0).await;
    let add = |key: &'static str, request_id| AddRequest {
        key: key.into(),
        delta: 1,
        request_id,
        ..Default::default()
    };
    for number in [1, 1, 2, 2] {
        let sum = store.add(add("a", id(number))).await.unwrap().into_inner().value;
        assert_eq!(sum, number.cast_signed());
    }
    let left = split(&cluster, "m").await;
    assert_fails(
        store.add(add("a", id(1))).await,
        Code::InvalidArgument,
        "later one",
    );
    store.add(add("z", id(3))).await.unwrap();
    store.add(add("a", id(4))).await.unwrap();
    merge(&cluster, left).await;
    assert_eq!(store.add(add("z", id(3))).await.unwrap().into_inner().value, 1);
    store.add(add("a", id(5))).await.unwrap();
    for (key, id) in [
        ("z", id(3)),
        ("a", id(4)),
        ("a", "godwit-lane/a/5/of a clone".into()),
    ] {
        assert_fails(
            store.add(add(key, id)).await,
            Code::InvalidArgument,
            "different request",
        );
    }
    assert_fails(
        store.add(add("a", "godwit-lane/a/b".into())).await,
        Code::InvalidArgument,
        "below 2^40",
    );
    assert_eq!(read(&mut store, "a").await.unwrap().value, "4");
    assert_eq!(read(&mut store, "z").await.unwrap().value, "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_write_of_a_lane_gets_its_own_lease_and_appended_keys() {
    let cluster = Cluster::start(1, 1).await;
    let mut store = store(&cluster, 0).await;
    split(&cluster, "m").await;
    let (mut leases, mut keys) = (Vec::new(), Vec::new());
    for number in [1, 1, 3] {
        let grant = LeaseGrantRequest {
            ttl_ms: 60_000,
            request_id: id(number),
            ..Default::default()
        };
        leases.push(store.lease_grant(grant).await.unwrap().into_inner());
        let appends = ["a/", "z/"].map(|prefix| {
            operation::Kind::Append(AppendRequest {
                prefix: prefix.into(),
                ..Default::default()
            })
        });
        let request = TxnRequest {
            request_id: id(number + 1),
            ..txn(appends)
        };
        keys.push(store.txn(request).await.unwrap().into_inner().appended_keys);
    }
    assert!(leases[0] == leases[1] && leases[1] != leases[2], "{leases:?}");
    assert_eq!(keys[0], keys[1]);
    assert!(keys[1][0] < keys[2][0] && keys[1][1] < keys[2][1], "{keys:?}");
}
