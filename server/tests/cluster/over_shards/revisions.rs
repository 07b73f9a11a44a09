//! Revisions of results and range comparisons, where other requests interfere.

use client::{Action, Compare, KeyRange, MutationError, Transaction};
use futures_util::future::join_all;

use super::support::{commit, prepare};
use crate::harness::{Cluster, godwit};

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writers_get_the_revisions_of_their_own_writes() {
    let cluster = Cluster::start(1, 8).await;
    let client = &cluster.client().await;
    let puts = |value: &str| {
        Transaction::new()
            .then(Action::put("A", value.to_owned()))
            .then(Action::put("a", value.to_owned()))
    };
    assert_eq!(client.transact(puts("")).await.unwrap().revision, 0);
    join_all((0..8).map(|writer: u32| async move {
        client.put("a", "").await.unwrap();
        let (_, revisions) = client
            .transact_with_revisions(puts(&writer.to_string()))
            .await
            .unwrap();
        for (key, revision) in [("A", revisions[0].unwrap()), ("a", revisions[1].unwrap())] {
            let pair = client.get_at(key, revision).await.unwrap().pair.unwrap();
            assert_eq!(
                (pair.value, pair.mod_revision),
                (writer.to_string().into(), revision)
            );
        }
    }))
    .await;

    let token = client.snapshot(KeyRange::all()).await.unwrap().token();
    let file = tempfile::NamedTempFile::new().unwrap();
    let document = serde_json::json!({
        "if": [{"unchanged": token.to_string(), "start": "B"}],
        "then": [{"put": "A", "value": ""}, {"delete": "a"}],
    });
    std::fs::write(&file, document.to_string()).unwrap();
    for (code, expected) in [
        (
            0,
            "the comparisons held\nreplaced \"A\" at revision 10\ndeleted \"a\" at revision 18\n",
        ),
        (2, "the comparisons did not hold\n"),
    ] {
        let (exit, out, error) = godwit(&[
            "--connect",
            &cluster.hosts[0].address,
            "kv",
            "txn",
            file.path().to_str().unwrap(),
        ]);
        assert_eq!((exit, out.as_str()), (Some(code), expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_comparison_admits_one_inserter_and_waits_for_locks() {
    let cluster = Cluster::start(1, 8).await;
    let client = &cluster.client().await;
    let token = client.snapshot(KeyRange::of("0"..)).await.unwrap().token();
    let insert = async |range, key: &'static str| {
        let guarded = Transaction::new().when(Compare::unchanged(range, &token));
        client
            .transact(guarded.then(Action::put(key, "")))
            .await
            .map(|done| done.succeeded)
    };
    let raced = join_all(["1", "2", "A", "B", "a", "b"].map(|key| insert(token.range(), key))).await;
    assert_eq!(
        raced.into_iter().map(Result::unwrap).filter(|won| *won).count(),
        1
    );

    tokio::join!(prepare(client, "C", "c"), prepare(client, "D", "d"));
    assert!(commit(client, "C", "c").await);
    let (committed, abandoned) = tokio::join!(
        insert(KeyRange::prefix("c"), "3"),
        insert(KeyRange::prefix("d"), "4")
    );
    assert_eq!((committed.unwrap(), abandoned.unwrap()), (false, true));

    client.put("d", "").await.unwrap();
    client
        .compact("d", client.delete("d").await.unwrap().revision)
        .await
        .unwrap();
    assert!(!insert(KeyRange::prefix("d"), "5").await.unwrap());
    for range in [KeyRange::all(), KeyRange::of("b".."a")] {
        assert!(matches!(
            insert(range, "6").await,
            Err(MutationError::Invalid { .. })
        ));
    }
}
