//! A keyspace's retention and limits can be changed.

use godwit_etcd::Endpoint;
use godwit_etcd::pb::{self, request_op::Request};

use super::support::{Served, get, op, put, wait_until_served, write};
use crate::harness::{eventually, godwit};

#[tokio::test]
async fn limits_and_retention_change_while_a_keyspace_serves() {
    let served = Served::start(1, &[]).await;
    let client = served.client(0);
    let txn = |count: u32| pb::TxnRequest {
        success: Vec::from_iter((0..count).map(|key| op(Request::RequestPut(put(&key.to_string(), ""))))),
        ..Default::default()
    };
    let large = put("a", &"v".repeat(3 << 20));
    assert!(client.call(txn(129)).await.is_err() && client.call(large.clone()).await.is_err());
    served.assert_refuses("keyspace update default --max-txn-ops 0", "1 to 32000");
    served.assert_refuses("keyspace update default --max-request-bytes 99999999", "10485760");
    served
        .run("keyspace update default --max-txn-ops 200 --max-request-bytes 4000000")
        .unwrap();
    client.call(large).await.unwrap();
    client.call(txn(200)).await.unwrap();
    assert!(
        client
            .call(txn(201))
            .await
            .unwrap_err()
            .message()
            .contains("too many operations")
    );

    write(&client, "a", "").await;
    served.run("keyspace update default --retention 1s").unwrap();
    eventually("revision 2 is compacted", || async {
        let past = client
            .call(pb::RangeRequest {
                revision: 2,
                ..get("0")
            })
            .await;
        past.err()
            .filter(|status| status.message().ends_with("compacted"))
            .ok_or("it is readable".to_owned())
    })
    .await;
    let updated = served.run("keyspace update default --retention-ms 0").unwrap();
    assert!(updated["retention_ms"].is_null() && updated["max_txn_ops"] == 200);
}

#[tokio::test]
async fn the_default_keyspace_returns_after_a_drop_with_roles() {
    let served = Served::start(1, &[]).await;
    let client = served.client(0);
    client
        .call(pb::RoleAddRequest { name: "r".into() })
        .await
        .unwrap();
    served.run("keyspace drop default").unwrap();
    wait_until_served(&client).await;
    assert!(
        client
            .call(pb::RoleListRequest {})
            .await
            .unwrap()
            .roles
            .is_empty()
    );
}

#[test]
fn etcds_flags_are_answered_with_their_equivalents() {
    let (code, _, errors) = godwit(&[
        "serve",
        "--cert-file",
        "a",
        "--experimental-watch-progress-notify-interval=5s",
        "--peer-key-file=b",
    ]);
    assert_eq!(code, Some(64));
    for equivalent in ["--etcd-cert-file", "etcd.progress_interval_ms", "--certs-dir"] {
        assert!(errors.contains(equivalent), "{errors}");
    }
}
