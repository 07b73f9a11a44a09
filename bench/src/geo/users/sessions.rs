//! A real trace with each row as a session, on ranges, on entities and on etcd in its best region.
//!
//! Years must fit into minutes, and a uniform sample would lose the travelers that a collection learns from. So this
//! is a stratified sample. A *stay* is a run of one key's rows from one zone. Its first row is replayed, and the
//! middle one of its other rows stands for them all, with their number as its weight.
//!
//! Sessions begin at an even rate, in the trace's order, and those of one key do not overlap. Requests to entities
//! carry the trace's time, which the mover's clocks follow. Moves take real time, so accesses keep their real
//! interval where the key's sessions leave room for that.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::join_all;
use godwit_demo::demo::{Store, Untrained};
use godwit_demo::replay::RowKind;
use tokio::time::{Instant, sleep_until};

use super::deployment::{Deployment, Form, Manner, scratch_directory};
use super::trace::SHORT_WINDOWS;
use super::traffic::{ACCESS_INTERVAL, ERRORS, Kind, Traffic};
use crate::geo::etcd::GeoEtcd;
use crate::geo::layout::Layout;
use crate::geo::{GeoOptions, Goal};
use crate::peer::{Etcd, Peer};
use crate::report::Report;

const ACCESSES_PER_S: u32 = 700;
/// The trace is cut where its sample reaches this.
const ACCESSES_MAX: u32 = 160 * ACCESSES_PER_S;
/// The first sessions, one part in this many, are not measured.
const WARM_UP_DIVISOR: u32 = 4;
const DAY_MS: u64 = 24 * 3_600_000;
const LATENCY_RATIO_MAX: f64 = 0.5;

/// A row of the sample.
struct Session {
    /// Its place in the sample.
    number: u32,
    /// An index into the sites.
    site: usize,
    kind: RowKind,
    at_ms: u64,
    /// How many rows it stands for.
    weight: u64,
}

struct Replay<'a> {
    options: &'a GeoOptions,
    untrained: &'a Untrained,
    by_key: BTreeMap<&'a str, Vec<Session>>,
    sessions: u32,
    accesses_per_row: u32,
    errors: Cell<u64>,
}

/// Replays a sample of the workload's whole trace, with `accesses_per_row` accesses for each row.
///
/// # Errors
/// When etcd is missing or the trace cannot be used. Failed clusters and operations are in the report.
pub async fn replay_sessions(
    options: &GeoOptions,
    accesses_per_row: u32,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (etcd, mut options) = (Etcd::find(options.etcd.as_deref())?, options.clone());
    options.settings.insert(0, SHORT_WINDOWS.to_owned());
    let untrained = read_whole(&options)?;
    let replay = Replay::new(&options, &untrained, accesses_per_row)?;
    report.add_condition(replay.describe());
    report.add_condition(format!("Settings: {}", options.settings.join(", ")));
    let outcome = Box::pin(replay.on_godwit(Form::Entities, report)).await;
    let ours = report.note(Form::Entities.name(), outcome);
    let outcome = Box::pin(replay.on_godwit(Form::Keys, report)).await;
    let ranges = report.note(Form::Keys.name(), outcome);
    let outcome = Box::pin(replay.on_etcd(&etcd, report)).await;
    for (name, theirs) in [
        (Form::Keys.name(), ranges),
        ("etcd", report.note("etcd", outcome)),
    ] {
        if let Some((ours, theirs)) = ours.zip(theirs) {
            let figure = format!("mean latency, entities to {name}");
            report.at_most(&figure, ours / theirs, LATENCY_RATIO_MAX);
        }
    }
    report.add_faults("", ERRORS, replay.errors.get());
    Ok(())
}

/// Reads twice, since the regions are chosen by the days that are asked for.
fn read_whole(options: &GeoOptions) -> anyhow::Result<Untrained> {
    let source = &options.workload.source;
    let trace = Untrained::read(source, 1, 0)?.trace;
    let (first, last) = trace.rows().first().zip(trace.rows().last()).context("no rows")?;
    let days = u32::try_from((last.at_ms - first.at_ms) / DAY_MS + 1)?;
    Ok(Untrained::read(source, days, 0)?)
}

/// Takes each row's key and zone. Returns the indices of at most `sessions_max` rows, in order, with their weights.
fn sample<K: Ord, Z: PartialEq>(
    rows: impl Iterator<Item = (K, Z)>,
    sessions_max: u32,
) -> BTreeMap<usize, u64> {
    let (mut stays, mut sessions) = (BTreeMap::<K, Vec<(Z, Vec<usize>)>>::new(), 0);
    for (index, (key, zone)) in rows.enumerate() {
        if sessions == sessions_max {
            break;
        }
        let of_key = stays.entry(key).or_default();
        match of_key.last_mut() {
            Some((last, stay)) if *last == zone => {
                sessions += u32::from(stay.len() == 1);
                stay.push(index);
            }
            _ => {
                sessions += 1;
                of_key.push((zone, vec![index]));
            }
        }
    }
    let mut weights = BTreeMap::new();
    for (_, stay) in stays.into_values().flatten() {
        let rest = &stay[1..];
        weights.insert(stay[0], 1);
        weights.extend(
            rest.get(rest.len() / 2)
                .map(|middle| (*middle, rest.len() as u64)),
        );
    }
    weights
}

impl<'a> Replay<'a> {
    fn new(options: &'a GeoOptions, untrained: &'a Untrained, accesses_per_row: u32) -> anyhow::Result<Self> {
        let Untrained { trace, sites, .. } = untrained;
        let rows = trace.rows().iter().map(|row| (trace.key(row), trace.zone(row)));
        let (mut by_key, mut sessions) = (BTreeMap::<_, Vec<Session>>::new(), 0);
        for (index, weight) in sample(rows, ACCESSES_MAX / accesses_per_row) {
            let row = &trace.rows()[index];
            let site = sites.iter().position(|site| site.zone == *trace.zone(row));
            by_key.entry(trace.key(row)).or_default().push(Session {
                number: sessions,
                site: site.context("a row's zone has no client")?,
                kind: row.kind,
                at_ms: row.at_ms,
                weight,
            });
            sessions += 1;
        }
        Ok(Self {
            options,
            untrained,
            by_key,
            sessions,
            accesses_per_row,
            errors: Cell::default(),
        })
    }

    fn describe(&self) -> String {
        format!(
            "{}: {} weighted sessions of {} accesses stand for the first {} of {} rows\n\
             The mover's clocks are scaled with the replay: they follow the trace's time, with accesses 0.5 s apart\n{}",
            self.untrained.name,
            self.sessions,
            self.accesses_per_row,
            self.by_key.values().flatten().map(|it| it.weight).sum::<u64>(),
            self.untrained.trace.rows().len(),
            self.untrained.describe_network()
        )
    }

    /// Returns the mean latency.
    async fn on_godwit(&self, form: Form, report: &mut Report) -> anyhow::Result<f64> {
        let Untrained { sites, rtt, .. } = self.untrained;
        let deployment = Box::pin(Deployment::start(self.options, sites, rtt, form)).await?;
        let records = deployment.connect(form, sites).await?.with(Manner::Timestamped);
        let mean_ms = self.measure(form.name(), &self.traffic(records), report).await;
        let shards = deployment.cluster.shards().await?.len();
        report.add(&format!("{}: shards", form.name()), shards as f64);
        if form == Form::Entities {
            report.add("entities: moves", deployment.collection().await?.moves as f64);
            report.add(
                "entities: a criterion was learned",
                deployment.has_learned().await?.into(),
            );
        }
        Ok(mean_ms)
    }

    /// Returns the mean latency.
    async fn on_etcd(&self, etcd: &Etcd, report: &mut Report) -> anyhow::Result<f64> {
        let Untrained { sites, rtt, .. } = self.untrained;
        let mut rows = BTreeMap::new();
        for session in self.by_key.values().flatten().filter(|it| self.is_measured(it)) {
            *rows.entry(&sites[session.site].zone).or_default() += session.weight;
        }
        let layout = Layout::best(Goal::Zone, sites, rtt, &rows).context("no site")?;
        let directory = scratch_directory(self.options)?;
        let traffic = self.traffic(GeoEtcd::start(etcd, &layout, sites, rtt, directory.path()).await?);
        let mean_ms = self.measure("etcd", &traffic, report).await;
        ensure!(
            etcd.leader(&traffic.store.cluster).await? == 0,
            "etcd's leader changed; the run would be unfair"
        );
        Ok(mean_ms)
    }

    fn traffic<S>(&self, store: S) -> Traffic<'_, S> {
        Traffic {
            store,
            sites: &self.untrained.sites,
            errors: &self.errors,
        }
    }

    fn is_measured(&self, session: &Session) -> bool {
        session.number >= self.sessions / WARM_UP_DIVISOR
    }

    /// Returns the weighted mean latency.
    async fn measure(&self, name: &str, traffic: &Traffic<'_, impl Store>, report: &mut Report) -> f64 {
        let started = Instant::now();
        let keys = self.by_key.iter();
        let replays = keys.map(|(key, sessions)| self.replay_key(traffic, key, sessions, started));
        let mut latencies = join_all(replays).await.concat();
        latencies.sort_by(|a, b| a.0.total_cmp(&b.0));
        let total: f64 = latencies.iter().map(|(_, weight)| weight).sum();
        let mean_ms = latencies.iter().map(|(ms, weight)| ms * weight).sum::<f64>() / total;
        for (figure, value) in [
            ("mean, ms", mean_ms),
            ("p50, ms", quantile(&latencies, 0.5 * total)),
            ("p99, ms", quantile(&latencies, 0.99 * total)),
            ("replayed in, s", started.elapsed().as_secs_f64()),
        ] {
            report.add(&format!("{name}: {figure}"), value);
        }
        mean_ms
    }

    /// Returns the measured latencies with their weights. The first access creates the key.
    async fn replay_key(
        &self,
        traffic: &Traffic<'_, impl Store>,
        key: &str,
        sessions: &[Session],
        started: Instant,
    ) -> Vec<(f64, f64)> {
        let session_interval = Duration::from_secs(self.accesses_per_row.into()) / ACCESSES_PER_S;
        // A busy key's sessions take at most half of the longest replay.
        let room = Duration::from_secs((ACCESSES_MAX / ACCESSES_PER_S / 2).into());
        let interval = ACCESS_INTERVAL.min(room / (sessions.len() as u32 * self.accesses_per_row));
        let (mut latencies, mut at_ms) = (Vec::new(), 0);
        for session in sessions {
            let begins = Instant::now().max(started + session_interval * session.number);
            for step in 0..self.accesses_per_row {
                sleep_until(begins + interval * step).await;
                let kind = match session.kind {
                    _ if at_ms == 0 => Kind::Put,
                    RowKind::Read => Kind::Get,
                    RowKind::Write => Kind::Put,
                    RowKind::Session => Kind::of_step(step),
                };
                at_ms = session.at_ms.max(at_ms + ACCESS_INTERVAL.as_millis() as u64);
                // Boxed, or each of thousands of waiting keys would hold a request's state.
                let latency_ms = Box::pin(traffic.access_at(key, session.site, kind, at_ms)).await;
                latencies.extend(
                    self.is_measured(session)
                        .then_some((latency_ms, session.weight as f64)),
                );
            }
        }
        latencies
    }
}

/// The first of the sorted values at which the weights add up to `weight`.
fn quantile(sorted: &[(f64, f64)], weight: f64) -> f64 {
    let mut sum = 0.0;
    let found = sorted.iter().find(|(_, own)| {
        sum += own;
        sum >= weight
    });
    found.map_or(f64::NAN, |(value, _)| *value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_keeps_every_arrival_and_weighs_as_much_as_its_rows() {
        let of =
            |sessions_max| Vec::from_iter(sample("kkjkkkk".chars().zip("aaaaaba".chars()), sessions_max));
        assert_eq!(of(9), [(0, 1), (2, 1), (3, 3), (5, 1), (6, 1)]);
        assert_eq!(of(3), [(0, 1), (1, 1), (2, 1)]);
    }
}
