//! How long a store takes no writes after its leader is lost.
//!
//! Each trial loses the leader, and from then on begins a put every few milliseconds on every connection, whether the
//! ones before have ended or not. The first of them that is acknowledged ends the outage: so neither a client's own
//! patience nor its back-off counts, as long as it tries at all. All are of one key, in the shard whose home was lost: the
//! other shards of a store that has some are led elsewhere, and take writes all the time.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use clap::ValueEnum;
use godwit_localcluster::Signal;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::load::Latencies;
use crate::measurement::MeasurementArgs;
use crate::peer::{Access, Cluster, Peer, Store, connect};
use crate::report::Report;
use crate::workload::{Operation, key};

/// Between two puts of a connection.
const PUT_EVERY: Duration = Duration::from_millis(10);
/// Puts under way on one connection.
const UNDER_WAY_MAX: usize = 1_000;
/// An outage that is longer fails the run.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
/// How long the lost host has to come back before the next one is lost.
const SETTLE: Duration = Duration::from_secs(4);
const HOSTS: usize = 3;

/// How a leader is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Loss {
    /// By SIGKILL: its connections are reset.
    Kill,
    /// By SIGSTOP: it falls silent.
    Stop,
}

/// What a store goes through.
#[derive(Clone, Copy, Debug)]
pub struct Trials {
    /// How its leaders are lost.
    pub loss: Loss,
    /// How many are.
    pub count: u32,
    /// How long nobody asks for anything before each loss: shards may hibernate meanwhile.
    pub idle: Duration,
}

fn add_outages(report: &mut Report, store: &str, loss: Loss, outages: &[Duration]) {
    let mut latencies = Latencies::default();
    for outage in outages {
        latencies.record(*outage);
        report.add_sample(
            &format!("{store}, {loss:?}: outage, ms"),
            outage.as_secs_f64() * 1e3,
        );
    }
    for (name, share) in [("median", 0.5), ("p90", 0.9), ("maximum", 1.0)] {
        report.add_in(
            store,
            &format!("{loss:?}: {name}, ms"),
            latencies.quantile_us(share) / 1e3,
        );
    }
}

/// Loses the leader of a fresh cluster time and again.
///
/// # Errors
/// When the cluster does not start, or takes no writes for a minute.
pub async fn failover(
    peer: &dyn Peer,
    trials: Trials,
    measurement: &MeasurementArgs,
    report: &mut Report,
) -> anyhow::Result<()> {
    let folder = measurement.scratch()?;
    let mut cluster = peer.start(folder.path(), HOSTS).await?;
    let mut outages = Vec::new();
    let loss = trials.loss;
    for _ in 0..trials.count {
        // Who leads is known a moment after a host has started.
        tokio::time::sleep(SETTLE).await;
        let lost = leader(peer, &cluster).await?;
        let stores = stores(peer, &cluster, lost).await?;
        let warm = stores.iter().map(|store| store.perform(put()));
        for warmed in warm {
            warmed.await?;
        }
        tokio::time::sleep(trials.idle).await;
        match loss {
            Loss::Kill => cluster.hosts[lost].kill()?,
            Loss::Stop => cluster.hosts[lost].signal(Signal::STOP)?,
        }
        let outage = outage(&stores).await?;
        eprintln!("{} {loss:?}: {outage:?}", peer.name());
        outages.push(outage);
        match loss {
            Loss::Kill => cluster.hosts[lost].restart()?,
            Loss::Stop => cluster.hosts[lost].signal(Signal::CONT)?,
        }
    }
    add_outages(report, peer.name(), loss, &outages);
    Ok(())
}

/// Kills the first shard's leader for good, and returns how long that shard takes no writes.
pub(crate) async fn kill_leader(peer: &dyn Peer, cluster: &mut Cluster) -> anyhow::Result<Duration> {
    let lost = leader(peer, cluster).await?;
    let stores = stores(peer, cluster, lost).await?;
    cluster.hosts[lost].kill()?;
    outage(&stores).await
}

async fn leader(peer: &dyn Peer, cluster: &Cluster) -> anyhow::Result<usize> {
    let ends = Instant::now() + OUTAGE_MAX;
    loop {
        match peer.leader(cluster).await {
            Err(_) if Instant::now() < ends => tokio::time::sleep(PUT_EVERY).await,
            led => return led,
        }
    }
}

/// A connection to each host that stays.
async fn stores(peer: &dyn Peer, cluster: &Cluster, lost: usize) -> anyhow::Result<Vec<Arc<dyn Store>>> {
    let accesses = peer.accesses(cluster, 1).await?;
    let route = accesses
        .first()
        .context("a peer without a way to reach it")?
        .route;
    let staying = cluster
        .endpoints
        .iter()
        .enumerate()
        .filter(|(place, _)| *place != lost);
    let access = Access {
        certs_dir: None,
        route,
        endpoints: staying.map(|(_, endpoint)| endpoint.clone()).collect(),
        connections: cluster.endpoints.len() - 1,
    };
    connect(&access).await
}

/// Of the first key that there can be, which is in the first shard: [`Peer::leader`] names that one's home.
fn put() -> Operation {
    Operation::Put(key(0), Bytes::from_static(b"after"))
}

/// Until the first put that is acknowledged.
async fn outage(stores: &[Arc<dyn Store>]) -> anyhow::Result<Duration> {
    let began = Instant::now();
    let (acknowledged, mut first) = mpsc::channel(1);
    let mut under_way = tokio::task::JoinSet::new();
    let mut ticks = tokio::time::interval(PUT_EVERY);
    loop {
        tokio::select! {
            Some(after) = first.recv() => return Ok(after),
            _ = ticks.tick() => {
                anyhow::ensure!(began.elapsed() < OUTAGE_MAX, "no put was acknowledged for {OUTAGE_MAX:?}");
                for store in stores {
                    while under_way.try_join_next().is_some() {}
                    if under_way.len() >= UNDER_WAY_MAX * stores.len() {
                        continue;
                    }
                    let (store, acknowledged) = (store.clone(), acknowledged.clone());
                    under_way.spawn(async move {
                        if store.perform(put()).await.is_ok() {
                            // Only the first is waited for.
                            let _ = acknowledged.try_send(began.elapsed());
                        }
                    });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;

    use super::*;

    /// A store whose first shard, half of the key space, fails until a moment.
    struct Down {
        until: Instant,
    }

    #[async_trait]
    impl Store for Down {
        async fn perform(&self, operation: Operation) -> anyhow::Result<()> {
            let Operation::Put(key, _) = operation else {
                panic!("{operation:?}")
            };
            anyhow::ensure!(key[0] >= 0x80 || Instant::now() >= self.until, "down");
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_ends_with_the_first_acknowledgement_of_the_shard_that_is_down() {
        let down = |millis| -> Arc<dyn Store> {
            Arc::new(Down {
                until: Instant::now() + Duration::from_millis(millis),
            })
        };
        let measured = outage(&[down(5_000), down(1_234)]).await.expect("it ends");
        assert_eq!(measured, Duration::from_millis(1_240));
    }

    #[test]
    fn outages_are_summed_up() {
        let outages: Vec<Duration> = (1..=10).map(|step| Duration::from_millis(step * 100)).collect();
        let mut report = Report::default();
        add_outages(&mut report, "x", Loss::Kill, &outages);
        let printed = report.to_string().replace(' ', "");
        assert!(
            printed.contains("median,ms|500|") && printed.contains("maximum,ms|1000|"),
            "{printed}"
        );
    }
}
