//! The measurements with synthetic users, one cluster at a time. All parts with entities share a cluster.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use godwit_demo::demo::{Site, Store};
use placement::planner::RttMatrix;
use tokio::time::Instant;

use super::cost;
use super::deployment::{Deployment, Form, Records, scratch_directory};
use super::population::{self, REGIONS, User};
use super::strangers::Strangers;
use super::traffic::{ACCESS_INTERVAL, ERRORS, Kind, Traffic, VISIT_ACCESSES, local_percent, paced};
use super::travel::follow_travelers;
use crate::geo::etcd::GeoEtcd;
use crate::geo::layout::Layout;
use crate::geo::{GeoOptions, Goal};
use crate::peer::{Etcd, Peer};
use crate::report::Report;

/// For how long visits begin, in a part that samples the users.
const ARRIVALS_S: u32 = 28;
/// Users that are created at a time, for each access a second of the rate.
const CREATIONS_PER_RATE: usize = 3;

/// A measurement that can run alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// Visits to entities: their latency and locality.
    Entities,
    /// A new client's first access, and the latency of creating an entity.
    NewClient,
    /// The CPU time of an access at home.
    Cpu,
    /// How soon entities follow the users who changed region, before and after the collection has learned.
    Travel,
    /// The owners' latency when a friend in another region writes to their entities, passively.
    Friend,
    /// The owners' latency when a job in another region reads each user once, not passively.
    Report,
    /// All of one region's users come from another.
    Failover,
    /// The visits, on plain keys.
    Keys,
    /// The visits, on etcd in its best region.
    Etcd,
}

struct Visited {
    mean_ms: f64,
    local_percent: f64,
}

struct Bench<'a> {
    options: &'a GeoOptions,
    sites: &'a [Site],
    rtt: &'a RttMatrix,
    users: &'a [User],
    rate: u32,
    errors: &'a Cell<u64>,
    report: &'a mut Report,
}

/// Runs `parts`, or all if there are none, for `count` users who make `rate` accesses a second.
///
/// # Errors
/// When etcd is missing. Failed parts and operations are in the report.
pub async fn synthetic(
    options: &GeoOptions,
    count: usize,
    rate: u32,
    parts: &[Part],
    report: &mut Report,
) -> anyhow::Result<()> {
    let parts = if parts.is_empty() {
        Part::value_variants()
    } else {
        parts
    };
    let etcd = parts
        .contains(&Part::Etcd)
        .then(|| Etcd::find(options.etcd.as_deref()))
        .transpose()?;
    let (sites, rtt) = &population::network();
    report.add_condition(format!(
        "Synthetic workload: {count} users, {rate} accesses a second, emulated regions"
    ));
    let mut bench = Bench {
        options,
        sites,
        rtt,
        users: &population::users(count, options.workload.seed),
        rate,
        errors: &Cell::default(),
        report,
    };
    let (mut ours, mut others) = (None, Vec::new());
    if parts.iter().any(|part| !matches!(part, Part::Keys | Part::Etcd)) {
        ours = Box::pin(bench.on_entities(parts)).await;
    }
    if parts.contains(&Part::Keys) {
        let (name, populated) = (Form::Keys.name(), bench.populate(Form::Keys).await);
        if let Some((_deployment, traffic)) = bench.report.note(name, populated) {
            others.push((name, bench.visit(name, &traffic).await.mean_ms));
        }
    }
    if let Some(etcd) = etcd {
        let outcome = Box::pin(bench.on_etcd(&etcd)).await;
        others.extend(
            bench
                .report
                .note("etcd", outcome)
                .map(|mean_ms| ("etcd", mean_ms)),
        );
    }
    if let Some(ours) = ours {
        for (name, theirs) in others {
            bench
                .report
                .at_most(&format!("mean latency, entities to {name}"), ours / theirs, 0.2);
        }
    }
    bench.report.add_faults("", ERRORS, bench.errors.get());
    Ok(())
}

impl<'a> Bench<'a> {
    /// Returns the visits' mean latency, if they ran.
    async fn on_entities(&mut self, parts: &[Part]) -> Option<f64> {
        let populated = self.populate(Form::Entities).await;
        let (deployment, traffic) = &self.report.note("creating entities", populated)?;
        let mut mean_ms = None;
        if parts.contains(&Part::Entities) {
            let outcome = self.visit_entities(deployment, traffic).await;
            mean_ms = self.report.note("entities", outcome);
        }
        if parts.contains(&Part::NewClient) {
            let outcome = cost::first_accesses(deployment, traffic, self.report).await;
            self.report.note("new-client", outcome);
        }
        if parts.contains(&Part::Travel) {
            let (users, interval) = (&self.users[self.sample_size()..], self.visit_interval());
            let outcome = Box::pin(follow_travelers(
                deployment,
                traffic,
                users,
                interval,
                self.report,
            ))
            .await;
            self.report.note("travel", outcome);
        }
        let strangers = Strangers {
            deployment,
            traffic,
            users: self.users,
            owners_max: self.sample_size() / 2,
            visit_interval: self.visit_interval(),
        };
        if parts.contains(&Part::Friend) {
            let outcome = Box::pin(strangers.chatty_friend(self.report)).await;
            self.report.note("friend", outcome);
        }
        // After the friend, since the job's single reads may change the rule.
        if parts.contains(&Part::Report) {
            let outcome = Box::pin(strangers.report_job(self.report)).await;
            self.report.note("report", outcome);
        }
        // This saturates the machine, and the splits and copies that follow would disturb the parts above.
        if parts.contains(&Part::Cpu) {
            let outcome = cost::cpu_time(deployment, traffic, self.users, self.report).await;
            self.report.note("cpu", outcome);
        }
        if parts.contains(&Part::Failover) {
            let outcome = self.fail_over(deployment, traffic).await;
            self.report.note("failover", outcome);
        }
        let shards = deployment.cluster.shards().await.map_err(Into::into);
        if let Some(shards) = self.report.note("counting shards", shards) {
            self.report.at_most("shards", shards.len() as f64, 20.0);
        }
        mean_ms
    }

    /// Returns the visits' mean latency.
    async fn visit_entities(
        &mut self,
        deployment: &Deployment<'_>,
        traffic: &Traffic<'_, Records>,
    ) -> anyhow::Result<f64> {
        let before = deployment.collection().await?;
        let visited = self.visit(Form::Entities.name(), traffic).await;
        let after = deployment.collection().await?;
        // Unlike latencies, these do not depend on the machine's load.
        let local = after.local_accesses as f64 - before.local_accesses as f64;
        let remote = after.remote_accesses as f64 - before.remote_accesses as f64;
        self.report.add(
            "entities: local as the hosts count, %",
            100.0 * local / (local + remote),
        );
        self.report
            .at_least("local accesses, %", visited.local_percent, 95.0);
        Ok(visited.mean_ms)
    }

    /// Returns the visits' mean latency.
    async fn on_etcd(&mut self, etcd: &Etcd) -> anyhow::Result<f64> {
        let clients = &self.sites[..REGIONS.len()];
        let evenly = clients.iter().map(|site| (&site.zone, 1)).collect();
        let layout = Layout::best(Goal::Zone, self.sites, self.rtt, &evenly).context("no site")?;
        let directory = scratch_directory(self.options)?;
        let traffic = self.traffic(GeoEtcd::start(etcd, &layout, clients, self.rtt, directory.path()).await?);
        self.create_users("etcd", &traffic).await;
        let visited = self.visit("etcd", &traffic).await;
        ensure!(
            etcd.leader(&traffic.store.cluster).await? == 0,
            "etcd's leader changed; the run would be unfair"
        );
        Ok(visited.mean_ms)
    }

    fn traffic<S>(&self, store: S) -> Traffic<'a, S> {
        Traffic {
            store,
            sites: &self.sites[..REGIONS.len()],
            errors: self.errors,
        }
    }

    async fn populate(&mut self, form: Form) -> anyhow::Result<(Deployment<'a>, Traffic<'a, Records>)> {
        let deployment = Box::pin(Deployment::start(self.options, self.sites, self.rtt, form)).await?;
        let traffic = self.traffic(deployment.connect(form, &self.sites[..REGIONS.len()]).await?);
        let before_s = deployment.cpu_s()?;
        self.create_users(form.name(), &traffic).await;
        let each_us = (deployment.cpu_s()? - before_s) * 1e6 / self.users.len() as f64;
        self.report
            .add(&format!("{}: CPU time of a creation, us", form.name()), each_us);
        let settled = deployment.cluster.wait_until_idle().await.map_err(Into::into);
        self.report.note("settling after the creations", settled);
        Ok((deployment, traffic))
    }

    async fn create_users(&mut self, name: &str, traffic: &Traffic<'_, impl Store>) {
        let (started, concurrency) = (Instant::now(), CREATIONS_PER_RATE * self.rate as usize);
        traffic.sweep(self.users.iter(), Kind::Put, concurrency).await;
        let figure = format!("{name}: creations a second, {concurrency} at a time");
        self.report
            .add(&figure, self.users.len() as f64 / started.elapsed().as_secs_f64());
    }

    fn visit_interval(&self) -> Duration {
        Duration::from_secs(VISIT_ACCESSES.into()) / self.rate
    }

    fn sample_size(&self) -> usize {
        ((ARRIVALS_S * self.rate / VISIT_ACCESSES) as usize).min(self.users.len() / 5)
    }

    /// For the travelers in the sample, this is the first visit from their new region.
    async fn visit(&mut self, name: &str, traffic: &Traffic<'_, impl Store>) -> Visited {
        let visits = self.users[..self.sample_size()]
            .iter()
            .map(|user| traffic.visit(user, || user.region));
        let mut latencies = paced(visits, self.visit_interval()).await.concat();
        latencies.sort_by(f64::total_cmp);
        let visited = Visited {
            mean_ms: latencies.iter().sum::<f64>() / latencies.len() as f64,
            local_percent: local_percent(&latencies),
        };
        for (figure, value) in [
            ("accesses", latencies.len() as f64),
            ("local, %", visited.local_percent),
            ("mean, ms", visited.mean_ms),
            ("p50, ms", latencies[latencies.len() / 2]),
            ("p99, ms", latencies[latencies.len() * 99 / 100]),
        ] {
            self.report.add(&format!("{name}: {figure}"), value);
        }
        visited
    }

    /// Region b's users visit from there, and from one instant on all come from region a. Its hosts stay up.
    async fn fail_over(
        &mut self,
        deployment: &Deployment<'_>,
        traffic: &Traffic<'_, Records>,
    ) -> anyhow::Result<()> {
        const FROM: usize = 1;
        const TO: usize = 0;
        let residents = Vec::from_iter(self.users.iter().filter(|user| user.region == FROM));
        let visitors = residents
            .iter()
            .filter(|user| !user.travels())
            .take(2 * self.sample_size());
        let moves_before = deployment.collection().await?.moves;
        // No visit has ended by then.
        let failure = Instant::now() + ACCESS_INTERVAL * VISIT_ACCESSES / 2;
        let region = || if Instant::now() < failure { FROM } else { TO };
        let visits = paced(
            visitors.map(|user| traffic.visit(user, region)),
            self.visit_interval(),
        )
        .await;
        let moves = deployment.collection().await?.moves.checked_sub(moves_before);
        let moved = moves.context("a host did not report its moves")? as f64;
        self.report.add("failover: entities used", visits.len() as f64);
        self.report.add("failover: entities moved", moved);
        let last = visits[visits.len() * 3 / 4..].concat();
        self.report.add(
            "failover: local accesses in the last quarter, %",
            local_percent(&last),
        );
        for (whose, count) in [("region's", residents.len()), ("used", visits.len())] {
            let figure = format!("failover: the {whose} entities moved, %");
            self.report.at_most(&figure, 100.0 * moved / count as f64, 1.0);
        }
        Ok(())
    }
}
