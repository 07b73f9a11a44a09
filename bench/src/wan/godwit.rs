//! Godwit's phases. The cluster places the tenants by itself; only the timed copy is requested.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use client::proto::{ChangeReplicasRequest, change_replicas_request::Change};
use futures_util::future::try_join_all;
use godwit_testnet::REGIONS;
use placement::ReadRule;
use server::cli::ReadsArg;
use tokio::time::Instant;

use super::WanOptions;
use super::cluster::{Cluster, CopyRoute, PORT, View, seconds_of};
use super::network::{REGION_NAMES, Site};
use super::report::{Follow, Phase, Run, TimedCopy};
use super::tenant::VALUE_BYTES;
use super::traffic::Traffic;
use crate::geo::Goal;
use crate::peer::Godwit;

/// A cluster has settled after this long without a migration. The controller reacts every 5 s.
const QUIET: Duration = Duration::from_secs(6);

struct Phases<'a> {
    options: &'a WanOptions,
    cluster: &'a mut Cluster,
    traffic: &'a Traffic,
    run: &'a mut Run,
}

pub(super) async fn measure(
    godwit: &Godwit,
    options: &WanOptions,
    directory: &Path,
    run: &mut Run,
) -> anyhow::Result<()> {
    let flags = format!(
        "--survive {} --reads {}",
        run.survive,
        ReadRule::from(options.reads)
    );
    let mut cluster = Cluster::start(godwit, &flags, directory).await?;
    let connections = try_join_all((0..REGIONS).map(Cluster::connect)).await?;
    let traffic = Traffic::new(options, connections);
    let outcome = async {
        tokio::select! {
            filled = traffic.fill() => filled?,
            Err(error) = cluster.wait(&traffic, Duration::MAX, |_| false) => return Err(error),
        }
        let mut phases = Phases {
            options,
            cluster: &mut cluster,
            traffic: &traffic,
            run,
        };
        traffic.during(options, phases.run_all()).await
    }
    .await;
    traffic.summarize(run);
    run.unplanned_elections = cluster.elections.unplanned().len() as u64;
    outcome
}

impl Phases<'_> {
    async fn run_all(&mut self) -> anyhow::Result<()> {
        let (traffic, patience) = (self.traffic, self.options.patience());
        self.cluster.poll(traffic).await?;
        traffic.phase(Phase::Placing, self.follow(2 * patience)).await?;
        let following = async {
            traffic.rotate();
            self.follow(patience).await
        };
        self.run.follows = traffic.phase(Phase::Following, following).await?;
        let is_leased = self.options.reads != ReadsArg::Index;
        self.hold(if is_leased {
            Phase::LocalReads
        } else {
            Phase::Settled
        })
        .await?;

        // Another copy would spoil both the control and the timed one.
        self.cluster.command("admin pause balance model").await?;
        self.settle().await?;
        let route = self.prepare_copy().await?;
        self.hold(Phase::Control).await?;
        self.run.copy = Some(self.copy(route).await?);

        if self.run.survive == Goal::Region && !is_leased {
            self.cluster.command("admin resume balance model").await?;
            self.cluster.command("admin rules set --reads local").await?;
            self.settle().await?;
            self.hold(Phase::LocalReads).await?;
        }
        self.cluster.poll(traffic).await
    }

    /// Waits until every tenant is served in its clients' region, and the cluster has settled.
    async fn follow(&mut self, limit: Duration) -> anyhow::Result<Vec<Follow>> {
        let (traffic, goal, began) = (self.traffic, self.run.survive, Instant::now());
        let tenants = || (0..REGIONS).map(|tenant| (&traffic.tenants[tenant], traffic.region(tenant)));
        let mut follows = Vec::from_iter(tenants().map(|(tenant, region)| Follow {
            tenant: tenant.name,
            to: REGION_NAMES[region],
            had_replica: self.cluster.view.has_replica(tenant, region),
            home_s: None,
            followed_s: None,
        }));
        let all_followed = |view: &View| {
            let now = Some(began.elapsed().as_secs_f64());
            for (follow, (tenant, region)) in follows.iter_mut().zip(tenants()) {
                follow.home_s = follow.home_s.or(now).filter(|_| view.has_home(tenant, region));
                follow.followed_s = follow
                    .followed_s
                    .or(now)
                    .filter(|_| view.has_followed(tenant, region, goal));
            }
            follows.iter().all(|follow| follow.followed_s.is_some())
        };
        self.cluster.wait(traffic, limit, all_followed).await?;
        for Follow {
            tenant,
            to,
            followed_s,
            ..
        } in &follows
        {
            ensure!(
                followed_s.is_some(),
                "{tenant} was not followed to {to} within {limit:?}"
            );
        }
        traffic.log("every tenant is served in its region");
        self.settle().await?;
        Ok(follows)
    }

    async fn settle(&mut self) -> anyhow::Result<()> {
        let (limit, mut busy_at) = (self.options.patience(), Instant::now());
        let is_quiet = |view: &View| {
            if !view.is_idle() {
                busy_at = Instant::now();
            }
            busy_at.elapsed() >= QUIET
        };
        ensure!(
            self.cluster.wait(self.traffic, limit, is_quiet).await?,
            "migrations did not end within {limit:?}"
        );
        Ok(())
    }

    async fn hold(&mut self, phase: Phase) -> anyhow::Result<()> {
        let polling = self.cluster.wait(self.traffic, self.options.phase(), |_| false);
        self.traffic.phase(phase, polling).await.map(drop)
    }

    /// Chooses the timed copy, and removes the standby that its target may have.
    async fn prepare_copy(&mut self) -> anyhow::Result<CopyRoute> {
        let round_trip = |from: Site, to: Site| self.options.links.round_trip(from.region, to.region);
        let route = self.cluster.view.longest_copy(&self.traffic.tenants, round_trip);
        let route = route.context("every host is a voter of every shard")?;
        if route.has_standby {
            self.change(route.shard, Change::RemoveStandby(route.host))
                .await?;
            self.settle().await?;
        }
        Ok(route)
    }

    /// Adds a standby, then sends as many bytes there by plain TCP.
    async fn copy(&mut self, route: CopyRoute) -> anyhow::Result<TimedCopy> {
        let (traffic, CopyRoute { from, to, .. }) = (self.traffic, route);
        let before = self.snapshot_bytes(&to.address(PORT)).await?;
        let copying = self.change(route.shard, Change::AddStandby(route.host));
        let seconds = traffic.phase(Phase::Copy, copying).await?;
        let bytes = match self.snapshot_bytes(&to.address(PORT)).await? - before {
            // A small shard can be copied from its log.
            0 => (route.keys * VALUE_BYTES) as u64,
            bytes => bytes,
        };
        let tcp_s = traffic
            .phase(Phase::PlainTcp, from.time_transfer(to, bytes))
            .await?
            .as_secs_f64();
        Ok(TimedCopy {
            tenant: route.tenant,
            from: from.name(),
            to: to.name(),
            bytes,
            seconds,
            tcp_s,
        })
    }

    /// Returns the seconds from the proposal until the migration was done.
    async fn change(&mut self, shard_id: u64, change: Change) -> anyhow::Result<f64> {
        let request = ChangeReplicasRequest {
            shard_id,
            change: Some(change),
            reason: "bench".to_owned(),
        };
        let reply = self.cluster.admin.change_replicas(request).await?;
        ensure!(
            reply.refused.is_empty(),
            "the migration was refused: {}",
            reply.refused
        );
        let ended = |view: &View| {
            view.migrations
                .iter()
                .find(|known| known.migration_id == reply.migration_id && known.ended_ms > 0)
                .cloned()
        };
        let limit = self.options.patience();
        self.cluster
            .wait(self.traffic, limit, |view| ended(view).is_some())
            .await?;
        let migration = ended(&self.cluster.view)
            .with_context(|| format!("the migration did not end within {limit:?}"))?;
        ensure!(
            migration.state == "Done",
            "the migration ended as {}",
            migration.state
        );
        Ok(seconds_of(&migration))
    }

    async fn snapshot_bytes(&self, address: &str) -> anyhow::Result<u64> {
        Ok(self
            .cluster
            .admin
            .usage_of(address)
            .await?
            .snapshots
            .unwrap_or_default()
            .received_bytes)
    }
}
