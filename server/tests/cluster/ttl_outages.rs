//! A key whose TTL has run out during an outage is not seen by the first request after it.

use std::time::Duration;

use client::{Action, Client, Compare, KeyRange, ReadMode, Transaction};
use futures_util::future::join_all;

use super::command_line::Shell;
use super::harness::{Cluster, Host, eventually};

const TTL: Duration = Duration::from_secs(5);
/// Hosts may be this late, since they have only bounds on the time.
const TOLERANCE: Duration = Duration::from_secs(2);
const HOUR: Duration = Duration::from_secs(3_600);
/// More than two entries delete.
const KEYS: usize = 2_500;

/// Asks in all ways at once. `code/last` is the last key to be deleted.
async fn assert_expired(client: &Client) {
    let modes = [ReadMode::Index, ReadMode::Follower, ReadMode::Stale(HOUR)];
    let gets = join_all(modes.map(|mode| async move {
        let client = client.with_read_mode(mode);
        let get = || async { client.get("code/last").await.map_err(|error| error.to_string()) };
        assert_eq!(eventually("a get", get).await.pair, None, "{mode:?}");
    }));
    let scan = eventually("a scan", || async {
        let scan = client.scan(KeyRange::prefix("code/"), 1);
        scan.collect().await.map_err(|error| error.to_string())
    });
    let condition = eventually("a transaction", || async {
        let transaction = Transaction::new().when(Compare::absent("code/last"));
        let done = client.transact(transaction.then(Action::put_with_ttl("later", "", HOUR)));
        done.await.map_err(|error| error.to_string())
    });
    let (_, pairs, condition) = tokio::join!(gets, scan, condition);
    assert_eq!((pairs.len(), condition.succeeded), (0, true));
}

async fn survives(begin_outage: impl FnOnce(&mut Cluster), end_outage: impl FnOnce(&mut Cluster)) {
    let mut cluster = Cluster::start(3, 1).await;
    let client = cluster.client().await;
    client.put_with_ttl("kept", "", HOUR).await.unwrap();
    let puts = (0..KEYS).map(|number| client.put_with_ttl(format!("code/{number}"), "", TTL));
    assert!(join_all(puts).await.iter().all(Result::is_ok));
    client.put_with_ttl("code/last", "", TTL).await.unwrap();
    begin_outage(&mut cluster);
    tokio::time::sleep(TTL + TOLERANCE).await;
    end_outage(&mut cluster);
    assert_expired(&client).await;
    Shell::new(&cluster.addresses()).run("g kv get kept; g kv get later; retry g admin scrub");
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_stop_of_all_hosts() {
    survives(
        |cluster| cluster.hosts.iter_mut().for_each(Host::kill),
        |cluster| cluster.hosts.iter_mut().for_each(|host| host.start("")),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_loss_of_the_quorum() {
    survives(
        |cluster| cluster.hosts[1..].iter_mut().for_each(Host::kill),
        |cluster| cluster.hosts[1..].iter_mut().for_each(|host| host.start("")),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_pause_of_all_hosts() {
    survives(
        |cluster| cluster.hosts.iter().for_each(|host| host.signal("STOP")),
        |cluster| cluster.hosts.iter().for_each(|host| host.signal("CONT")),
    )
    .await;
}
