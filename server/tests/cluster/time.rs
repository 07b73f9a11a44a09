//! A wrong clock does no lasting harm, and a lease ends on time wherever its home is.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use client::proto::MoveHomeRequest;
use client::{ReadError, TcpConnector};
use godwit_node::config::HostConfig;
use godwit_node::host::{self, HostEnv};
use server::commands::serve::{SystemClock, env_over};
use storage::clock::Clock;
use storage::sim_disk::SimDisk;
use tokio_util::sync::CancellationToken;

use super::harness::{Cluster, admin, eventually, until};
use super::reshaping::split;

#[derive(Debug, Default)]
struct Ahead(AtomicU64);

impl Clock for Ahead {
    fn now_ms(&self) -> u64 {
        SystemClock.now_ms() + self.0.load(Ordering::Relaxed)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_collection_and_the_clusters_time_recover_from_a_clock_a_year_ahead() {
    let cluster = Cluster::processes(1);
    let (address, clock) = (cluster.hosts[0].address.clone(), Arc::new(Ahead::default()));
    let mut config = HostConfig {
        data_dir: "/data".into(),
        ..HostConfig::default()
    };
    config.limits.retention_ms = 1_000;
    let env = HostEnv {
        clock: clock.clone(),
        ..env_over(Arc::new(TcpConnector), Arc::new(SimDisk::new(1)), 1)
    };
    let listener = tokio::net::TcpListener::bind(&address).await.unwrap();
    let (stop, (ready, started)) = (CancellationToken::new(), tokio::sync::oneshot::channel());
    let running = host::run(config, address, listener, env, stop.clone(), |host| {
        drop(ready.send(host.clone()))
    });
    // On a runtime of its own: after a panic, the test's would wait for the WAL writer indefinitely.
    let running = std::thread::spawn(|| tokio::runtime::Runtime::new().unwrap().block_on(running));
    let host = started.await.unwrap();
    let is_ahead = || host.look_at_placement(|state| state.now_ms()).unwrap() > SystemClock.now_ms();
    cluster.init(1).await;
    cluster.wait_until_settled(1).await;

    let early = cluster.client().await;
    early
        .put_with_ttl("hour", "", Duration::from_secs(3_600))
        .await
        .unwrap();
    clock.0.store(365 * 24 * 3_600_000, Ordering::Relaxed);
    cluster.client().await.put("k", "ahead").await.unwrap();
    assert_eq!(split(&cluster, 1, "x").await, "");
    assert!(is_ahead());
    early
        .put_with_ttl("brief", "", Duration::from_millis(500))
        .await
        .unwrap();
    clock.0.store(0, Ordering::Relaxed);
    until("the cluster's time is set back", || !is_ahead()).await;
    assert_eq!(split(&cluster, 1, "m").await, "");

    let client = cluster.client().await;
    let old = client.put("k", "old").await.unwrap().revision;
    eventually("the old version is collected", || async {
        client.put("k", "new").await.unwrap();
        match client.get_at("k", old).await {
            Err(ReadError::Compacted { .. }) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    super::ttls_and_adds::expires(&client, "brief").await;
    assert!(client.get("hour").await.unwrap().pair.is_some());
    stop.cancel();
    running.join().unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_ends_although_its_home_keeps_moving() {
    const TTL: Duration = Duration::from_secs(6);
    let cluster = Cluster::start(3, 1).await;
    let (client, granted) = (cluster.client().await, Instant::now());
    client.lease(TTL).put("lock", "holder").await.unwrap();
    eventually("the lease ends", || async {
        let to_host = cluster.shards().await[0].home % 3 + 1;
        let request = MoveHomeRequest {
            shard_id: 1,
            to_host,
            reason: String::new(),
        };
        cluster
            .admin()
            .move_home(request)
            .await
            .map_err(|e| e.to_string())?;
        tokio::time::sleep(TTL / 12).await;
        client
            .get("lock")
            .await
            .unwrap()
            .pair
            .map_or(Ok(()), |_| Err("it lives".to_owned()))
    })
    .await;
    assert!(granted.elapsed() >= TTL);
    let moves = admin(&cluster, &["migrations", "--all"]);
    assert!(moves.to_string().matches("\"home\"").count() >= 3, "{moves}");
}
