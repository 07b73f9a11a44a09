//! Transactions and snapshots over shards stay within their user's grants.

use std::time::Duration;

use client::proto::txn_step::Kind;
use client::proto::{ReadSpan, TxnPart, Unit};
use client::{Action, KeyRange, Transaction};

use super::support::{Secure, refused};
use crate::over_shards::support::{commit, part, prepare, step, value};

#[tokio::test(flavor = "multi_thread")]
async fn a_user_commits_aborts_and_locks_nothing_of_others() {
    let secure = Secure::describe(1).start().await;
    secure.add_user("ann", &["readwrite a/ a0", "read r", "write w"]);
    let (ann, root) = (
        secure.client(secure.tls("client.ann")).await,
        secure.client(secure.tls("client.root")).await,
    );
    let puts = |other| {
        Transaction::new()
            .then(Action::put("a/a", other))
            .then(Action::put(other, other))
    };
    ann.transact(puts("w")).await.unwrap();
    refused(ann.transact(puts("r")).await, "no write access");
    refused(
        ann.transact(puts("a/z").then(Action::get("w"))).await,
        "no read access",
    );
    let snapshot = ann.snapshot(KeyRange::prefix("a/")).await.unwrap();
    assert_eq!(snapshot.get("a/a").await.unwrap().pair.unwrap().value, "w");
    refused(ann.snapshot(KeyRange::of("a/"..)).await, "no read access");

    let reads = vec![ReadSpan {
        start: "x".into(),
        end: "y".into(),
        revision: 1,
    }];
    refused(
        step(
            &ann,
            "a/a",
            "x",
            Kind::Prepare(TxnPart {
                reads,
                writes: Vec::new(),
            }),
        )
        .await,
        "no read access",
    );
    refused(
        step(&ann, "r", "w", Kind::Prepare(part("w"))).await,
        "no write access",
    );
    refused(
        step(&ann, "a/a", "a/a", Kind::Decide(Unit {})).await,
        "host certificate",
    );

    // She knows the ids of root's transactions and may write their anchors. The hosts finish them.
    prepare(&root, "a/b", "x").await;
    assert!(commit(&root, "a/b", "x").await);
    step(&ann, "a/b", "x", Kind::Resolve(false)).await.unwrap();
    step(&ann, "a/b", "a/b", Kind::Forget(Unit {})).await.unwrap();
    prepare(&root, "a/c", "y").await;
    commit(&ann, "a/c", "y").await;
    step(&ann, "a/c", "y", Kind::Resolve(true)).await.unwrap();
    assert_eq!(
        (value(&root, "x").await, value(&root, "y").await),
        (Some("new".into()), None)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_keeps_abandoning_locks_does_not_starve_a_writer() {
    let secure = Secure::describe(1).start().await;
    secure.add_user("zoe", &["read a/ a0", "readwrite z/ z0"]);
    let zoe = &secure.client(secure.tls("client.zoe")).await;
    let root = secure.client(secure.tls("client.root")).await;
    let revision = root.put("a/k", "old").await.unwrap().revision;
    let abandon = |number: u32| {
        let reads = vec![ReadSpan {
            start: "a/k".into(),
            end: "a/l".into(),
            revision,
        }];
        let prepare = Kind::Prepare(TxnPart {
            reads,
            writes: Vec::new(),
        });
        step(zoe, format!("z/{number}").leak(), "a/k", prepare)
    };
    assert!(abandon(0).await.unwrap());
    let writer = tokio::spawn(async move { root.put("a/k", "new").await });
    for number in (1..).take_while(|_| !writer.is_finished()) {
        abandon(number).await.unwrap();
        // Each lock overlaps the one before.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    writer.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_append_needs_write_access_to_its_prefix_and_no_more() {
    let secure = Secure::describe(1).start().await;
    secure.add_user(
        "ann",
        &["write a/ a0", "write z/ z0", "read r/ r0", "write s/~f s0"],
    );
    let ann = secure.client(secure.tls("client.ann")).await;
    let appends = |other| {
        Transaction::new()
            .then(Action::append("a/a/", ""))
            .then(Action::append(other, ""))
    };
    assert_ne!(ann.locate(b"a/").range, ann.locate(b"z/").range);
    let (_, keys) = ann.transact_with_keys(appends("z/")).await.unwrap();
    let root = secure.client(secure.tls("client.root")).await;
    for key in keys {
        assert!(root.get(key).await.unwrap().pair.is_some());
    }
    for prefix in ["r/", "s/"] {
        refused(ann.transact(appends(prefix)).await, "no write access");
    }
}
