//! What the clients of one part share: connections, key prefixes and findings.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::anyhow;
use client::{Client, ClientConfig};
use tokio::time::{Instant, sleep};

use super::lossy::losing_replies;
use crate::generate::Chance;
use crate::swarm::{Load, Part};
use crate::transactions::Findings;
use crate::workload::{Encoding, EtcdClient, PlainClient, Used};

/// Follows the first character of every key.
pub(in crate::swarm) const INFIX: &str = "/app/";
/// The first characters of keys, in order, spread over the shards.
pub(super) const PLACES: [char; 3] = ['#', 'V', 'y'];
/// With wrong clocks, a restart of all replicas may add a minute to a TTL.
pub(super) const SETTLING_MAX: Duration = Duration::from_secs(80);
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Faults can fill a short run. A part that has shown nothing by its end gets this long in the healed cluster.
const OVERTIME_MAX: Duration = Duration::from_secs(15);
/// How long entities go on moving their shards in the healed cluster.
const MIGRATING_AFTER_HEAL: Duration = Duration::from_secs(1);
const VIOLATIONS_MAX: usize = 10;

pub(in crate::swarm) struct Run<'a> {
    load: &'a Load<'a>,
    part: Part,
    chance: RefCell<Chance>,
    acknowledged: Cell<u64>,
    overtime_since: OnceCell<Instant>,
    notes: RefCell<BTreeMap<String, u64>>,
    violations: RefCell<Vec<String>>,
}

impl<'a> Run<'a> {
    /// Runs the clients of a part to their end.
    pub(in crate::swarm) async fn complete(
        load: &'a Load<'a>,
        part: Part,
        work: impl AsyncFnOnce(&Self),
    ) -> Used {
        let run = Self {
            load,
            part,
            chance: Chance::new(Chance::new(load.plan.seed).draw() ^ part as u64).into(),
            acknowledged: Cell::default(),
            overtime_since: OnceCell::new(),
            notes: RefCell::default(),
            violations: RefCell::default(),
        };
        Box::pin(work(&run)).await;
        Used {
            acknowledged: [(part, run.acknowledged.get())].into(),
            application_violations: run.violations.take(),
            transactions: Findings {
                counts: run.notes.take(),
                ..Findings::default()
            },
            ..Used::default()
        }
    }

    /// `None` if the run stops first.
    pub(super) async fn connect<const N: usize>(&self) -> Option<[Client; N]> {
        let (connect, mut clients) = (self.load.connect_for(self.part), Vec::new());
        while clients.len() < N && self.is_on() {
            let number = clients.len() as u64;
            match connect(number).await {
                Ok(client) => clients.push(self.load.plan.reader(client, number)),
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
        clients.try_into().ok()
    }

    /// For a client with all rights and sessions of its own.
    pub(super) fn config(&self) -> ClientConfig {
        let root = self.load.root.clone();
        ClientConfig {
            seed: root.seed.map(|_| self.draw()),
            ..root
        }
    }

    pub(super) fn lossy_config(&self) -> ClientConfig {
        losing_replies(self.config(), self.draw())
    }

    pub(super) async fn connect_with(&self, config: ClientConfig) -> anyhow::Result<Client> {
        Ok(self.load.plan.reader(Client::connect(config).await?, self.draw()))
    }

    /// `host` wraps around.
    pub(super) fn json_client(&self, host: usize) -> PlainClient {
        PlainClient::new(&self.load.native_plan(), Encoding::Json, host as u64)
    }

    pub(super) fn etcd_client(&self) -> EtcdClient {
        EtcdClient::new(self.load.plan, 0)
    }

    /// `None` if the run stops before an attempt succeeds.
    pub(super) async fn retry<T>(&self, attempt: impl AsyncFn() -> anyhow::Result<T>) -> Option<T> {
        while self.is_on() {
            match Box::pin(attempt()).await {
                Ok(done) => return Some(done),
                Err(error) => tracing::debug!(%error, part = %self.part, "retrying"),
            }
            sleep(RETRY_PAUSE).await;
        }
        None
    }

    pub(super) fn part(&self) -> Part {
        self.part
    }

    pub(super) fn has(&self, part: Part) -> bool {
        self.load.parts.has(part)
    }

    pub(super) fn has_true_clocks(&self) -> bool {
        self.load.has_true_clocks
    }

    fn draw(&self) -> u64 {
        self.chance.borrow_mut().draw()
    }

    pub(super) fn is_on(&self) -> bool {
        let begin_overtime = || {
            self.note("overtimes");
            Instant::now()
        };
        !self.load.stop.is_cancelled()
            || self.acknowledged.get() == 0
                && self.overtime_since.get_or_init(begin_overtime).elapsed() < OVERTIME_MAX
    }

    /// Call it before a move. A cluster has recovered at an instant without migrations, which never comes while entities
    /// keep moving their shards. So some time after the heal, this waits until the clients are told to stop.
    pub(super) async fn let_migrations_end(&self) {
        let is_due = self.load.recorder.since_heal() > Some(MIGRATING_AFTER_HEAL);
        if self.has(Part::EntityShards) && is_due && !self.load.stop.is_cancelled() {
            self.note("rests");
            self.load.stop.cancelled().await;
        }
    }

    pub(super) fn now(&self) -> Duration {
        Duration::from_nanos(self.load.recorder.now_ns())
    }

    pub(super) fn below(&self, bound: usize) -> usize {
        self.chance.borrow_mut().below(bound as u64) as usize
    }

    pub(super) async fn pause(&self, max_ms: usize) {
        sleep(Duration::from_millis(1 + self.below(max_ms) as u64)).await;
    }

    /// `place` wraps around.
    pub(super) fn key(&self, place: usize, name: impl std::fmt::Display) -> String {
        format!("{}{INFIX}{}/{name}", PLACES[place % PLACES.len()], self.part)
    }

    /// Counts an event without which the part proves nothing.
    pub(super) fn count(&self) {
        self.acknowledged.set(self.acknowledged.get() + 1);
    }

    /// Counts an event for the totals.
    pub(super) fn note(&self, event: &str) {
        *self
            .notes
            .borrow_mut()
            .entry(format!("{}-{event}", self.part))
            .or_default() += 1;
    }

    pub(super) fn report(&self, subject: &str, checked: anyhow::Result<()>) {
        let mut violations = self.violations.borrow_mut();
        if let Err(error) = checked
            && violations.len() < VIOLATIONS_MAX
        {
            violations.push(format!(
                "{} ms, {}, {subject}: {error:#}",
                self.now().as_millis(),
                self.part
            ));
        }
    }

    /// Retries what must succeed in a healed cluster.
    pub(super) async fn settle(&self, subject: &str, mut attempt: impl AsyncFnMut() -> anyhow::Result<()>) {
        let end = Instant::now() + SETTLING_MAX;
        while let Err(error) = attempt().await {
            // A schedule that runs out of time while its parts settle gets none of their reports.
            tracing::info!(part = %self.part, subject, "not settled yet: {error:#}");
            if Instant::now() >= end {
                return self.report(subject, Err(anyhow!("{SETTLING_MAX:?} after the end, {error:#}")));
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// The earliest end of a TTL that was requested at `sent`. Hosts' clocks run up to 5% fast, in whole milliseconds.
pub(super) fn earliest_end(sent: Duration, ttl: Duration) -> Duration {
    sent + ttl * 94 / 100
}
