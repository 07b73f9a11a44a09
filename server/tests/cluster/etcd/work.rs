//! A small transaction cannot make every replica do unbounded work.

use godwit_etcd::Endpoint;
use godwit_etcd::pb::compare::CompareTarget;
use godwit_etcd::pb::request_op::Request;
use godwit_etcd::pb::{Compare, DeleteRangeRequest, TxnRequest, WatchCreateRequest};

use super::support::{Served, Watch, op, put, write};

fn txn(compare: Vec<Compare>, success: impl IntoIterator<Item = Request>) -> TxnRequest {
    let success = success.into_iter().map(op).collect();
    TxnRequest {
        compare,
        success,
        failure: Vec::new(),
    }
}

#[tokio::test]
async fn a_writing_transaction_is_refused_by_the_data_that_it_would_go_through() {
    let served = Served::start(1, &[]).await;
    let client = served.client(0);
    let puts =
        |group: usize| (0..50).map(move |number| Request::RequestPut(put(&format!("k{group}/{number}"), "")));
    let keys = Compare {
        key: "k".into(),
        range_end: "l".into(),
        ..Compare::default()
    };
    let value = Compare {
        key: "large".into(),
        target: CompareTarget::Value.into(),
        ..Compare::default()
    };
    let nested = txn(
        Vec::new(),
        (0..50).map(|group| Request::RequestTxn(txn(vec![keys.clone(); 50], puts(group)))),
    );
    let values = txn(vec![value; 100], puts(99));
    for request in [&nested, &values] {
        client.call(request.clone()).await.unwrap();
    }
    write(&client, "large", &"v".repeat(1 << 20)).await;
    for (request, cause) in [(nested, "keys together"), (values, "67108864 bytes")] {
        let refused = client.call(request).await.unwrap_err();
        assert!(
            refused.code() == tonic::Code::InvalidArgument && refused.message().contains(cause),
            "{refused}"
        );
    }
    client.call(txn(vec![keys; 128], puts(0))).await.unwrap();
}

#[tokio::test]
async fn only_the_watch_whose_previous_values_are_too_large_is_canceled() {
    let served = Served::start(1, &["limits.memory_bytes_max=512MiB"]).await;
    let client = served.client(0);
    for number in 10..50 {
        write(&client, &format!("k{number}"), &"v".repeat(1 << 20)).await;
    }
    let open = async |key: &'static str, range_end: &'static str| {
        let request = WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            prev_kv: true,
            ..Default::default()
        };
        Watch::open(&client, request).await
    };
    let (mut all, mut some, mut other) = (
        open("k", "l").await,
        open("k10", "k16").await,
        open("x", "").await,
    );
    let delete = DeleteRangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        prev_kv: false,
    };
    let revision = client.call(delete).await.unwrap().header.unwrap().revision;
    let canceled = all.next().await.unwrap();
    assert!(canceled.canceled && canceled.compact_revision > revision);
    let events = some.events_through(revision).await;
    let sizes = events
        .iter()
        .map(|event| event.prev_kv.as_ref().unwrap().value.len());
    assert_eq!(Vec::from_iter(sizes), [1 << 20; 6]);
    let next = write(&client, "x", "").await;
    assert_eq!(other.events_through(next).await.len(), 1);
}
