//! Entities beyond one transaction move, are watched, and are deleted at one instant.

use std::cell::Cell;
use std::time::Duration;

use client::entity::{EntityTransaction, EntityUpdate, Moved};
use client::{Compare, KeyRange, WatchOptions};

use super::support::{fill, three_regions, values};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn a_user_of_20_000_keys_moves_while_it_is_written_to() {
    let (_cluster, _sh, client) = three_regions().await;
    let ann = client.entity("users", "ann").unwrap();
    fill(&client, &ann, 0..20_000, 1_600).await;
    ann.put_with_ttl("session", "", Duration::from_secs(3_600))
        .await
        .unwrap();
    let session = ann.get("session").await.unwrap().unwrap();
    let mut expected = values(&ann).await;
    let mut plain = client
        .watch(KeyRange::prefix("users/at/"), WatchOptions::default())
        .await
        .unwrap();

    let has_moved = Cell::new(false);
    let moving = async {
        assert_eq!(ann.pin(Some("b")).await, Ok(Moved::Done));
        has_moved.set(true);
    };
    let writing = async {
        for number in (0..20_000).step_by(7).take_while(|_| !has_moved.get()) {
            let (old, new) = (format!("k{number:05}"), format!("new{number}"));
            assert_eq!(ann.delete(old.clone()).await, Ok(true));
            ann.put(new.clone(), "v").await.unwrap();
            expected.remove(old.as_bytes());
            expected.insert(new.into(), "v".into());
            // Nobody finds the copy, or what it is staged in.
            let stored = client.count(KeyRange::prefix("users/at/001/")).await.unwrap();
            assert!(stored == 0 || stored > 20_000, "{stored}");
        }
    };
    tokio::join!(moving, writing);
    assert!(values(&ann).await == expected);
    assert_eq!(
        ann.get("session").await.unwrap().unwrap().expires_at_ms,
        session.expires_at_ms
    );
    assert_eq!(client.count(KeyRange::prefix("users/at/")).await, Ok(20_002));
    let state = ann.watch().await.unwrap().next().await.unwrap();
    assert!(matches!(state, EntityUpdate::State(pairs) if pairs.len() == 20_001));
    let mut updates = std::iter::repeat_n((), 100_000);
    let arrival = loop {
        let (events, _) = (plain.next().await.unwrap().events, updates.next().unwrap());
        if events
            .first()
            .is_some_and(|it| it.pair.key.starts_with(b"users/at/001/"))
        {
            break events;
        }
    };
    let first = arrival
        .iter()
        .filter(|it| it.pair.mod_revision == arrival[0].pair.mod_revision);
    assert!(
        (20_001..=20_002).contains(&first.count()),
        "the keys arrive in one revision"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_that_is_too_large_for_a_copy_takes_a_shard_and_is_destroyed_whole() {
    let (_cluster, sh, client) = three_regions().await;
    let bob = client.entity("users", "bob").unwrap();
    fill(&client, &bob, 0..72_000, 1).await;
    assert_eq!(bob.move_to("b").await, Ok(Moved::Done));
    let told = sh.json("g collection explain users/bob --json");
    assert_eq!((&told["region"], &told["own_shard"]), (&"b".into(), &true.into()));
    assert_eq!(bob.delete_range(KeyRange::of("k70000"..)).await, Ok(Some(2_000)));

    client.put("emails/bob", "bob").await.unwrap();
    let close = |email: &'static str| {
        let checked = EntityTransaction::new().when(Compare::value("emails/bob", email));
        client.transact_entities(
            checked
                .then(client::Action::delete("emails/bob"))
                .then_destroy(&bob),
        )
    };
    assert!(!close("ann").await.unwrap().succeeded());
    assert_eq!(bob.count(KeyRange::all()).await, Ok(70_000));
    let mut watch = bob.watch().await.unwrap();
    assert!(close("bob").await.unwrap().succeeded());
    assert_eq!(client.count(KeyRange::prefix("users/at/")).await, Ok(0));
    assert_eq!(
        (bob.locate().await, client.get("emails/bob").await.unwrap().pair),
        (Ok(None), None)
    );
    while watch.next().await.unwrap() != EntityUpdate::State(Vec::new()) {}
    bob.put("again", "").await.unwrap();
    assert_eq!(bob.count(KeyRange::all()).await, Ok(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_can_write_a_key_that_scans_would_skip() {
    let (_cluster, _sh, client) = three_regions().await;
    let (key, ann) = (
        &b"k\xff\0godwit-staged"[..],
        client.entity("users", "ann").unwrap(),
    );
    let mut errors = vec![client.put(key, "v").await.unwrap_err().to_string()];
    // The first put would create the entity, by another path.
    for _ in 0..2 {
        let put = ann.put_with_ttl(key, "v", Duration::from_secs(60));
        errors.push(put.await.unwrap_err().to_string());
        ann.create().await.unwrap();
    }
    assert!(errors.iter().all(|it| it.contains("reserved")), "{errors:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn large_users_that_are_destroyed_together_do_not_share_a_revision() {
    let (_cluster, _sh, client) = three_regions().await;
    let mut closing = EntityTransaction::new();
    for id in ["ann", "bob", "cat"] {
        let entity = client.entity("users", id).unwrap();
        fill(&client, &entity, 0..2_400, 1).await;
        closing = closing.then_destroy(&entity);
    }
    let slots = KeyRange::prefix("users/at/");
    let mut watch = client.watch(slots, WatchOptions::default()).await.unwrap();
    client.transact_entities(closing).await.unwrap();
    let mut revisions = Vec::new();
    while revisions.len() < 3 * 2_401 {
        let events = watch.next().await.unwrap().events;
        revisions.extend(events.iter().map(|event| event.pair.mod_revision));
    }
    let sizes = Vec::from_iter(revisions.chunk_by(|a, b| a == b).map(<[u64]>::len));
    assert_eq!(sizes, [2_401; 3]);
}
