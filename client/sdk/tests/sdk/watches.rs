//! Watches: they find the home, whatever the application does meanwhile, and keep no more than they may.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use client::{Client, KeyRange, Meter, WatchError, WatchFrom, WatchOptions};
use futures_util::FutureExt;

use crate::fake::FakeCluster;

#[tokio::test]
async fn a_watch_goes_at_once_where_it_is_sent() {
    let (cluster, _hosts) = FakeCluster::start(3, &[]).await;
    cluster.move_home_silently(1, 3);
    let client = cluster.client().await;
    let watching = client.watch(KeyRange::all(), WatchOptions::default());
    watching.await.unwrap();
    assert_eq!(cluster.watches.asked(), [1, 3]);
}

#[tokio::test]
async fn a_watch_goes_past_one_host_that_does_not_know_its_user() {
    let (cluster, _hosts) = FakeCluster::start(3, &[]).await;
    cluster.move_home_silently(1, 3);
    cluster.watches.deny_at(&[1]);
    let client = cluster.client().await;
    let watching = client.watch(KeyRange::all(), WatchOptions::default());
    let mut watch = watching.await.unwrap();
    client.put("x", "1").await.unwrap();
    assert_eq!(watch.next().await.unwrap().events[0].pair.key, "x");

    // The running watch is sent back to that host, which learns of the user later.
    cluster.move_home(1, 1);
    client.put("y", "1").await.unwrap();
    let early = tokio::time::timeout(Duration::from_millis(300), watch.next()).await;
    assert!(early.is_err(), "{early:?}");
    cluster.watches.deny_at(&[]);
    assert_eq!(watch.next().await.unwrap().events[0].pair.key, "y");
}

#[tokio::test]
async fn a_watch_ends_when_no_host_knows_its_user() {
    for hosts in [1, 3] {
        let (cluster, _hosts) = FakeCluster::start(hosts, &[]).await;
        cluster.watches.deny_at(&[1, 2, 3]);
        let client = cluster.client().await;
        let error = client.watch(KeyRange::all(), WatchOptions::default()).await.err();
        assert!(
            matches!(error, Some(WatchError::PermissionDenied { .. })),
            "{error:?}"
        );
    }
}

/// Whatever a watch has to wait for goes on although nobody waits for the watch.
#[tokio::test]
async fn a_watch_that_is_only_looked_at_follows_a_split() {
    let (cluster, _hosts) = FakeCluster::start(1, &[]).await;
    let (watcher, writer) = (cluster.client().await, cluster.client().await);
    let watching = watcher.watch(KeyRange::all(), WatchOptions::default());
    let mut watch = watching.await.unwrap();
    cluster.split(1, "m");
    writer.put("x", "1").await.unwrap();
    let looking = async {
        loop {
            match watch.next().now_or_never() {
                Some(update) => break update.unwrap(),
                None => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        }
    };
    let told = tokio::time::timeout(Duration::from_secs(60), looking).await;
    let told = told.expect("it is told of the change");
    assert_eq!(told.events[0].pair.key, "x");
}

/// Nothing is handed out before all shards are watched, and that may take long.
#[tokio::test]
async fn a_watch_that_is_being_made_keeps_only_so_much() {
    const NOBODY: u64 = 9;
    const PUTS_MAX: u64 = 2_000;
    let (cluster, _hosts) = FakeCluster::start(1, &["m"]).await;
    cluster.move_home(2, NOBODY);
    let mut config = cluster.config();
    config.limits.watch_updates_max = 4;
    let client = Client::connect(config).await.unwrap();
    let watcher = client.clone();
    let options = WatchOptions::default();
    let watching = tokio::spawn(async move { watcher.watch(KeyRange::all(), options).await });
    cluster.watches.are_running(1).await;
    // A watch that has only missed something is soon told again.
    let (mut written, mut untold) = (0, 0);
    while untold < 20 {
        assert!(written < PUTS_MAX, "all is kept");
        client.put(format!("a{written}"), "v").await.unwrap();
        written += 1;
        untold = match cluster.watches.running() {
            0 => untold + 1,
            _ => 0,
        };
    }
    cluster.move_home(2, 1);
    let mut watch = watching.await.unwrap().unwrap();
    let mut told = Vec::new();
    while told.len() < written as usize {
        let events = watch.next().await.unwrap().events;
        told.extend(events.into_iter().map(|event| event.pair.key));
    }
    let expected: Vec<_> = (0..written).map(|n| format!("a{n}")).collect();
    assert_eq!(told, expected, "nothing is missing, and all in order");
}

/// The bytes that are left.
#[derive(Debug)]
struct Room(AtomicUsize);

impl Meter for Room {
    fn try_take(&self, bytes: usize) -> bool {
        self.0
            .try_update(SeqCst, SeqCst, |left| left.checked_sub(bytes))
            .is_ok()
    }

    fn give_back(&self, bytes: usize) {
        self.0.fetch_add(bytes, SeqCst);
    }
}

#[tokio::test]
async fn a_metered_watch_ends_before_the_events_that_have_no_room() {
    const ROOM_BYTES: usize = 10_000;
    let (cluster, _hosts) = FakeCluster::start(1, &[]).await;
    let (client, room) = (cluster.client().await, Arc::new(Room(ROOM_BYTES.into())));
    let metered = client.with_watch_meters(room.clone(), room.clone());
    let mut watch = metered
        .watch(KeyRange::all(), WatchOptions::default())
        .await
        .unwrap();
    client.put("small", "1").await.unwrap();
    assert_eq!(watch.next().await.unwrap().events[0].pair.key, "small");
    client.put("large", vec![0; ROOM_BYTES]).await.unwrap();
    assert_eq!(watch.next().await, Err(WatchError::NoMemory));
    assert_eq!(room.0.load(SeqCst), ROOM_BYTES);

    let options = WatchOptions {
        from: WatchFrom::Position(watch.position()),
        previous: false,
    };
    let mut resumed = client.watch(KeyRange::all(), options).await.unwrap();
    assert_eq!(resumed.next().await.unwrap().events[0].pair.key, "large");
}
