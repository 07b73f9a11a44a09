//! A small transaction cannot make every replica do unbounded work.

use godwit_etcd::Endpoint;
use godwit_etcd::pb::compare::CompareTarget;
use godwit_etcd::pb::request_op::Request;
use godwit_etcd::pb::{Compare, TxnRequest};

use super::support::{Served, op, put, write};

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
