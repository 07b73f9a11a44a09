//! The fault `read-error`: reads of shards' files fail on one host, which must not end of it.
//!
//! That the shards serve again, and that no replica stays set aside, is checked after the heal as for any
//! fault. In a script without other faults, an [`Outage`] checks both the alarm and the service meanwhile.

use std::time::Duration;

use super::links::name;
use super::world::{SimHost, World};

const SHARD_FILES: &str = "/data/replicas/s";
/// A fault of this length fails every read until it ends. A shorter one fails one read, whenever that comes.
const LASTING_MIN: Duration = Duration::from_secs(2);
/// From a failed read until its replica is set aside, and the others have a leader.
const FAILOVER_MAX: Duration = Duration::from_secs(8);

/// A lasting fault whose failover has not been seen yet.
struct Outage {
    /// The host's failed reads before it.
    failed_before: u64,
    first_failure: Option<Duration>,
}

/// The host whose reads fail. It is the same for a whole schedule, so that every shard keeps a quorum.
pub(super) struct ReadErrors {
    pub(super) host: usize,
    /// Its failed reads at the last step.
    seen: u64,
    /// The same at the last strike, until that has failed one.
    struck_at: Option<u64>,
    /// The number of its present start, and its failed reads before that.
    start: (u64, u64),
    /// The last start that another fault was allowed to end.
    excused_start: Option<u64>,
    outage: Option<Outage>,
}

impl ReadErrors {
    /// Chooses the first host from `first` on that leads a shard.
    pub(super) fn aimed(first: usize, world: &World<'_>) -> Option<Self> {
        let leads = |number: &usize| {
            let host = world.hosts[*number].host();
            host.is_some_and(|host| host.shards().iter().any(|local| local.group.is_leader()))
        };
        let host = (first..world.hosts.len()).chain(0..first).find(leads)?;
        Some(Self {
            host,
            seen: 0,
            struck_at: None,
            outage: None,
            start: (world.hosts[host].starts(), 0),
            // An earlier fault may have left it with a file that takes no more writes.
            excused_start: (world.hosts[host].disk.stats().writes_failed > 0)
                .then(|| world.hosts[host].starts()),
        })
    }

    pub(super) fn begin(&mut self, length: Duration, world: &World<'_>) {
        let host = &world.hosts[self.host];
        // These shards are small enough to be served from their caches. One that fails here fails its next
        // checkpoint.
        for local in host.host().map(|host| host.shards()).unwrap_or_default() {
            drop(local.store.empty_cache());
        }
        let count = if length < LASTING_MIN { 1 } else { u64::MAX };
        host.disk.fail_reads(SHARD_FILES, count);
        self.struck_at = Some(self.seen);
        self.outage = (length >= LASTING_MIN).then_some(Outage {
            failed_before: self.seen,
            first_failure: None,
        });
    }

    /// Ends a fault of this length.
    pub(super) fn end(&mut self, length: Duration, world: &World<'_>) {
        if length >= LASTING_MIN {
            self.lift(world);
            self.outage = None;
        }
    }

    pub(super) fn lift(&self, world: &World<'_>) {
        world.hosts[self.host].disk.fail_reads(SHARD_FILES, 0);
    }

    /// Whether the last strike has just failed its first read.
    pub(super) fn has_struck(&mut self) -> bool {
        let seen = self.seen;
        self.struck_at.take_if(|before| *before < seen).is_some()
    }

    /// Returns a violation if a lasting fault has no failover in time. Other faults could prevent one.
    pub(super) fn observe_outage(&mut self, now: Duration, world: &World<'_>) -> Option<String> {
        let mut outage = self.outage.take()?;
        let lacking = self.lack_of_failover(world)?;
        if self.seen > outage.failed_before && now > *outage.first_failure.get_or_insert(now) + FAILOVER_MAX {
            let host = name(self.host);
            return Some(format!(
                "{FAILOVER_MAX:?} after a failed read on {host}, {lacking}"
            ));
        }
        self.outage = Some(outage);
        None
    }

    /// `None` if the host has set a replica aside, which is what raises `CORRUPT`, and each shard that it
    /// lacks has a leader that has committed an entry.
    fn lack_of_failover(&self, world: &World<'_>) -> Option<String> {
        let struck = &world.hosts[self.host];
        if !struck.replicas().is_some_and(|it| it.has_damaged_replica()) {
            return Some("no replica is set aside".to_owned());
        }
        let own = struck.host()?.shards();
        let running = world.hosts.iter().filter_map(SimHost::host);
        let all = Vec::from_iter(running.flat_map(|host| host.shards()));
        let led = all.iter().filter(|it| it.group.established_term().is_some());
        let fine = Vec::from_iter(led.chain(own.iter()).map(|it| it.group.id()));
        let shard = all.iter().map(|it| it.group.id()).find(|id| !fine.contains(id))?;
        Some(format!("shard {shard} has no leader"))
    }

    /// Returns a violation if the host has ended after a failed read. `is_down`: another fault may end it.
    pub(super) fn observe(&mut self, host: &SimHost, is_down: bool) -> Option<String> {
        let starts = host.starts();
        if starts != self.start.0 {
            self.start = (starts, self.seen);
        }
        self.seen = host.disk.stats().reads_failed;
        if is_down || host.disk.is_doomed() {
            self.excused_start = Some(starts);
        }
        let reason = host.ended().filter(|_| self.seen > self.start.1)?;
        (self.excused_start.replace(starts) != Some(starts))
            .then(|| format!("{} has ended after a failed read: {reason}", name(self.host)))
    }
}
