//! What the feeds of entities receive and hold: no keys of a move, and all of a creation or a destruction.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use client::entity::{
    Change, CollectionFrom, CollectionWatch, EntityChanges, EntityError, EntityTransaction,
};
use client::{Action, KeyRange, Meter, WatchError, WatchOptions};
use tokio::time::timeout;

use super::support::{fill, three_regions};
use crate::harness::PATIENCE;

/// Of the small entity, which moves in one step, and of the one that moves by a staged copy.
const KEYS: [usize; 2] = [100, 1_200];
const VALUE_BYTES: usize = 2_000;

/// Adds up all that it has granted.
#[derive(Debug, Default)]
struct Total(AtomicUsize);

impl Meter for Total {
    fn try_take(&self, bytes: usize) -> bool {
        self.0.fetch_add(bytes, SeqCst);
        true
    }

    fn give_back(&self, _: usize) {}
}

#[derive(Debug)]
struct Full;

impl Meter for Full {
    fn try_take(&self, _: usize) -> bool {
        false
    }

    fn give_back(&self, _: usize) {}
}

/// Both follow the same entity.
struct Feeds(CollectionWatch, EntityChanges);

impl Feeds {
    /// Asserts that each delivers so many puts and deletions next.
    async fn expect(&mut self, puts: usize, deletions: usize) {
        let (mut of_collection, mut of_entity) = (Vec::new(), Vec::new());
        while of_collection.len() < puts + deletions {
            let changes = timeout(PATIENCE, self.0.next()).await.unwrap().unwrap();
            of_collection.extend(changes.into_iter().map(|(_, change)| change));
        }
        while of_entity.len() < puts + deletions {
            let batch = timeout(PATIENCE, self.1.next()).await.unwrap().unwrap();
            assert!(!batch.reset);
            of_entity.extend(batch.changes);
        }
        for changes in [of_collection, of_entity] {
            let found = changes.iter().filter(|it| matches!(it, Change::Put(_))).count();
            assert_eq!((found, changes.len() - found), (puts, deletions));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn feeds_get_the_keys_of_creations_and_destructions_but_not_of_moves() {
    let (_cluster, _sh, client) = three_regions().await;
    let (ann, received) = (client.entity("users", "ann").unwrap(), Arc::new(Total::default()));
    let metered = client.with_watch_meters(received.clone(), Arc::new(Total::default()));
    let users = metered.collection("users").unwrap();
    let (watched, start) = (
        users.entity("ann").unwrap(),
        users.watch(CollectionFrom::Now).await,
    );
    let mut feeds = Feeds(start.unwrap(), watched.changes("", None).await.unwrap());
    let put = |all: EntityTransaction, key| {
        all.then_in(&ann, Action::put(format!("first/{key}"), vec![0; VALUE_BYTES]))
    };
    let creation = (0..KEYS[0]).fold(EntityTransaction::new(), put);
    client.transact_entities(creation).await.unwrap();
    feeds.expect(KEYS[0], 0).await;

    let slot = KeyRange::prefix("users/at/001/");
    let mut raw = client.watch(slot, WatchOptions::default()).await.unwrap();
    for (added, regions) in [(0, ["b", "c"]), (KEYS[1] - KEYS[0], ["a", "b"])] {
        fill(&client, &ann, 0..added as u32, VALUE_BYTES).await;
        feeds.expect(added, 0).await;
        let (before, token) = (received.0.load(SeqCst), feeds.0.token());
        for region in regions {
            ann.move_to(region).await.unwrap();
        }
        ann.put("first/0", "moved").await.unwrap();
        feeds.expect(1, 0).await;
        // A watch that is behind reads its own pages.
        feeds.0 = users.watch(CollectionFrom::Token(token)).await.unwrap();
        while timeout(PATIENCE, feeds.0.next())
            .await
            .unwrap()
            .unwrap()
            .is_empty()
        {}
        let bytes = received.0.load(SeqCst) - before;
        assert!(
            bytes < KEYS[0] * VALUE_BYTES / 4,
            "{bytes} bytes for moves to {regions:?}"
        );
    }
    let mut arrival = Vec::new();
    while arrival.is_empty() {
        arrival = timeout(PATIENCE, raw.next()).await.unwrap().unwrap().events;
    }
    assert!(arrival.len() > KEYS[0], "a plain watch gets every key");

    let starved = client.with_watch_meters(Arc::new(Total::default()), Arc::new(Full));
    let starved = starved.collection("users").unwrap();
    let mut starved = starved.watch(CollectionFrom::Now).await.unwrap();
    ann.destroy().await.unwrap();
    feeds.expect(0, KEYS[1]).await;
    // The departure and the locator's change come one after the other, so the first has to wait.
    let ended = loop {
        match timeout(PATIENCE, starved.next()).await.unwrap() {
            Ok(changes) => assert!(changes.is_empty()),
            Err(error) => break error,
        }
    };
    assert!(
        matches!(ended, EntityError::Watch(WatchError::NoMemory)),
        "{ended:?}"
    );
}
