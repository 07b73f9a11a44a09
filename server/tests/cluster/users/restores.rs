//! Restores of collections into a cluster that is in use: what feeds see, what is refused, and the order of
//! appends.

use std::collections::BTreeMap;

use bytes::Bytes;
use client::entity::{Change, CollectionFrom, Entity, Moved};
use client::{Client, MutationError};

use super::support::{fill, three_regions, values};
use crate::harness::PATIENCE;

type Contents = BTreeMap<Bytes, Bytes>;

/// The last key that a test writes to each entity.
const END: &[u8] = b"end";

fn apply(copy: &mut Contents, change: Change) {
    match change {
        Change::Put(pair) => copy.insert(pair.key, pair.value),
        Change::Delete(key) => copy.remove(&key),
    };
}

fn users<const N: usize>(client: &Client, ids: [&str; N]) -> [Entity; N] {
    ids.map(|id| client.entity("users", id).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_that_feeds_keep_equal_the_store_after_restores() {
    let (_cluster, sh, client) = three_regions().await;
    let all = users(&client, ["moved", "large", "pinned", "destroyed", "newer"]);
    let [moved, large, pinned, destroyed, newer] = &all;
    let collection = client.collection("users").unwrap();
    let mut watch = collection.watch(CollectionFrom::Now).await.unwrap();
    let mut feeds = Vec::new();
    for user in &all {
        feeds.push(user.changes("", None).await.unwrap());
    }
    for user in [moved, large, pinned, destroyed] {
        user.put("plan", "good").await.unwrap();
    }
    // Its moves are staged, and others change its slot meanwhile.
    fill(&client, large, 0..200, 10).await;
    sh.run("g backup create full");

    for flags in ["--prefix users/ --keep-newer", "--prefix users/ --exact"] {
        for user in [moved, large] {
            assert_eq!(user.move_to("b").await, Ok(Moved::Done));
        }
        if flags.ends_with("--exact") {
            assert_eq!(pinned.pin(Some("c")).await, Ok(Moved::Done));
        }
        assert!(destroyed.destroy().await.unwrap());
        for user in [moved, large, pinned, newer] {
            user.put("plan", "bad").await.unwrap();
            user.put("extra", "bad").await.unwrap();
        }
        sh.run(&format!(
            "g backup restore full {flags}; g collection check users"
        ));
    }
    assert_eq!(newer.locate().await, Ok(None));
    assert_eq!(values(moved).await, [("plan".into(), "good".into())].into());

    let mut watched = BTreeMap::<String, Contents>::new();
    for (user, feed) in all.iter().zip(&mut feeds) {
        user.put(END, "").await.unwrap();
        let (stored, mut followed) = (values(user).await, Contents::new());
        while !followed.contains_key(END) {
            let batch = tokio::time::timeout(PATIENCE, feed.next())
                .await
                .unwrap()
                .unwrap();
            assert!(!batch.reset, "{}", user.name());
            batch.changes.into_iter().for_each(|it| apply(&mut followed, it));
        }
        assert_eq!(followed, stored, "the changes of {}", user.name());
        while !watched.get(user.id()).is_some_and(|copy| copy.contains_key(END)) {
            for (id, change) in tokio::time::timeout(PATIENCE, watch.next())
                .await
                .unwrap()
                .unwrap()
            {
                apply(watched.entry(id).or_default(), change);
            }
        }
        assert_eq!(
            watched[user.id()],
            stored,
            "{} in its collection's watch",
            user.name()
        );
    }

    let raw = client.for_restore();
    for refused in [
        raw.put("users/where/moved", "001").await,
        raw.delete("users/at/000/moved").await,
    ] {
        assert!(
            matches!(refused, Err(MutationError::Invalid { .. })),
            "{refused:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_names_every_entity_and_a_destroyed_one_keeps_the_order_of_its_appends() {
    let (cluster, sh, client) = three_regions().await;
    let [ann, bob, newer] = users(&client, ["ann", "bob", "newer"]);
    for user in [&ann, &bob] {
        user.put("plan", "good").await.unwrap();
    }
    sh.run("g backup create full");
    for (user, region) in [(&ann, "b"), (&bob, "c")] {
        assert_eq!(user.pin(Some(region)).await, Ok(Moved::Done));
    }
    let named = r#""users/ann" (pinned), "users/bob" (pinned)"#;
    sh.expect(1, named, "g backup restore full --into-non-empty");

    // Ann's move back takes this floor only to her former slot.
    let at = |client: &Client| client.entity("users", "newer").unwrap();
    let (in_b, imported) = (
        cluster.client_from("z2").await.with_deadline(PATIENCE),
        "in/~03e1f2a4b5c6d7e8",
    );
    at(&in_b.with_user(Client::IMPORT_USER))
        .put(imported, "")
        .await
        .unwrap();
    let first = newer.append("in/", "").await.unwrap();
    assert!(first > imported, "{first:?}");
    sh.run("g backup restore full --prefix users/ --exact");
    let in_c = cluster.client_from("z3").await.with_deadline(PATIENCE);
    let second = at(&in_c).append("in/", "").await.unwrap();
    assert!(second > first, "{second:?} after {first:?}");
}
