//! The limits of entries, through running hosts.

use bytes::Bytes;
use client::proto::txn_step::Kind;
use client::proto::{KeyRun, TxnCommit};
use client::{Action, KeyRange, Previous, Transaction};
use futures_util::future::join_all;

use crate::harness::Cluster;
use crate::over_shards::support::{part, step, value};
use crate::reshaping::split;

#[tokio::test(flavor = "multi_thread")]
async fn a_frame_with_more_results_than_an_entry_may_have_gets_them_all() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    client.put("large", vec![0; 1 << 20]).await.unwrap();
    let transact = async |_| {
        let transaction = Transaction::new()
            .then(Action::get("large"))
            .then(Action::put("count", ""));
        assert!(client.transact(transaction).await.unwrap().results.is_some());
    };
    join_all((0..100).map(transact)).await;
    assert_eq!(client.get("count").await.unwrap().pair.unwrap().version, 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_commits_admin_requests_and_results_over_shards_are_refused() {
    let cluster = Cluster::start(1, 8).await;
    let client = cluster.client().await;
    let commit = TxnCommit {
        part: Some(part("a")),
        others: vec![KeyRun::default(); 1_025],
        succeeded: true,
    };
    let refused = step(&client, "a", "a", Kind::Commit(commit)).await.unwrap_err();
    assert!(refused.to_string().contains("1025 other shards"), "{refused}");
    assert_eq!(value(&client, "a").await, None);

    let refused = split(&cluster, client.locate(b"k").shard_id, &"k".repeat(70_000)).await;
    assert!(refused.contains("a split key has a length of 70000"), "{refused}");

    assert_eq!(
        split(&cluster, client.locate(b"k").shard_id, &"k".repeat(4_096)).await,
        ""
    );

    let (mut deletes, large) = (Transaction::new(), Bytes::from(vec![0; 1 << 20]));
    for key in ["0", "1", "A", "B", "a"] {
        client.put(key, large.clone()).await.unwrap();
        deletes = deletes.then(Action::delete_with(key, Previous::Value));
    }
    let scans = (0..1_025).fold(Transaction::new(), |scans, _| {
        scans.then(Action::scan(KeyRange::of("0".."b"), 1))
    });
    for (transaction, cause) in [(deletes, "returns more than"), (scans, "1025 scans")] {
        let refused = client.transact(transaction).await.map(drop).unwrap_err();
        assert!(refused.to_string().contains(cause), "{refused}");
    }
    assert!(value(&client, "0").await == Some(large));
}
