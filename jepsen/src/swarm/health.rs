//! Health checks: an outage raises an alarm, and after healing every move ends and every alarm clears.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{bail, ensure};
use bytes::Bytes;
use client::proto::{Alarm, ChangeRulesRequest, MigrationsRequest, Survive};
use client::{KeyRange, ReadError, ReadMode};
use futures_util::future::{join, join_all, try_join_all};
use tokio::time::{Instant, sleep};

use super::{Operator, Part, set_admission};
use crate::placement_change::lift_prefix_rules;

pub(super) const SILENT_OUTAGE_MAX: Duration = Duration::from_secs(30);
const PROBE_PAUSE: Duration = Duration::from_secs(1);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);
/// `MOVES` outlasts its cause by this much.
const MOVES_LINGER: Duration = Duration::from_secs(300);
/// Each look connects to every host and writes to the placement log.
const MOVES_PAUSE: Duration = Duration::from_secs(10);
/// One move may follow another.
const QUIET_PROBES: usize = 2;

/// What is probed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    RangeAt(Bytes),
    Keyspace,
}

/// Since when each target has been unserved without an alarm.
#[derive(Default)]
struct SilentOutages(BTreeMap<Target, Duration>);

impl SilentOutages {
    /// Returns a target that has been so for too long.
    fn observe(&mut self, now: Duration, mut unserved: Vec<Target>, alarms: &[Alarm]) -> Option<&Target> {
        unserved.retain(|target| !alarms.iter().any(|alarm| explains(alarm, target)));
        self.0.retain(|target, _| unserved.contains(target));
        for target in unserved {
            self.0.entry(target).or_insert(now);
        }
        self.0
            .iter()
            .find_map(|(target, since)| (now >= *since + SILENT_OUTAGE_MAX).then_some(target))
    }
}

/// Only a critical alarm that names the target does. A host can be down while all ranges are served.
fn explains(alarm: &Alarm, target: &Target) -> bool {
    let shard = alarm.shard.as_ref().filter(|_| alarm.critical);
    shard.is_some_and(|shard| match target {
        Target::Keyspace => !shard.keyspace.is_empty(),
        Target::RangeAt(key) => {
            shard.keyspace.is_empty() && shard.start <= *key && (shard.end.is_empty() || *key < shard.end)
        }
    })
}

impl Operator {
    /// Runs `work`, and probes every range and the keyspace meanwhile if the run checks health.
    pub(crate) async fn monitoring<T>(&self, work: impl Future<Output = T>) -> T {
        let probing = async {
            let Err(error) = Box::pin(self.probe()).await;
            self.found.borrow_mut().unhealthy.push(format!("{error:#}"));
            std::future::pending().await
        };
        tokio::select! {
            biased;
            done = work => done,
            never = probing, if self.parts.has(Part::Health) => never,
        }
    }

    async fn probe(&self) -> anyhow::Result<!> {
        let client = &self.connect().await?.with_read_mode(ReadMode::Index);
        let keyspace = self.keyspace();
        let (began, mut outages) = (Instant::now(), SilentOutages::default());
        loop {
            let reads = client
                .parts_of(&KeyRange::all())
                .into_iter()
                .map(|range| async move {
                    let key = range.start.max(Bytes::from_static(b"\0"));
                    client
                        .get(key.clone())
                        .await
                        .is_err()
                        .then_some(Target::RangeAt(key))
                });
            let in_keyspace = async {
                let read = keyspace.as_ref()?.get("any".to_owned(), 0).await;
                read.is_err().then_some(Target::Keyspace)
            };
            let (ranges, in_keyspace) = join(join_all(reads), in_keyspace).await;
            let mut unserved = Vec::from_iter(ranges.into_iter().flatten().chain(in_keyspace));
            let asked = self.root.endpoints.iter().filter(|_| !unserved.is_empty());
            let reports = join_all(asked.map(|address| self.admin.usage_of(address))).await;
            // Hosts that are all down can raise nothing.
            if reports.iter().all(Result::is_err) {
                unserved.clear();
            }
            let alarms = Vec::from_iter(reports.into_iter().flatten().flat_map(|report| report.alarms));
            if let Some(target) = outages.observe(began.elapsed(), unserved, &alarms) {
                bail!(
                    "{target:?} was unserved for {SILENT_OUTAGE_MAX:?} without an alarm: {}",
                    list(&alarms)
                );
            }
            self.count(Part::Health);
            sleep(PROBE_PAUSE).await;
        }
    }

    /// Waits until all hosts answer, nothing moves and no alarm is raised.
    pub(super) async fn settle(&self) -> anyhow::Result<()> {
        let (began, mut timeout, mut quiet) = (Instant::now(), SETTLE_TIMEOUT, 0);
        while quiet < QUIET_PROBES {
            let mut pause = PROBE_PAUSE;
            let outcome = self.remaining_alarms().await.and_then(|alarms| {
                if !alarms.is_empty() && alarms.iter().all(|alarm| alarm.kind == "MOVES") {
                    (timeout, pause) = (SETTLE_TIMEOUT + MOVES_LINGER, MOVES_PAUSE);
                }
                ensure!(alarms.is_empty(), "{}", list(&alarms));
                Ok(())
            });
            match outcome {
                Ok(()) => quiet += 1,
                Err(error) if began.elapsed() >= timeout => {
                    bail!("not healthy within {timeout:?}: {error:#}")
                }
                Err(error) => {
                    tracing::debug!(waited = ?began.elapsed(), "not yet healthy: {error:#}");
                    quiet = 0;
                }
            }
            if quiet < QUIET_PROBES {
                sleep(pause).await;
            }
        }
        Ok(())
    }

    /// Does what the manual asks of an operator, and fails while hosts or replicas are on their way.
    async fn remaining_alarms(&self) -> anyhow::Result<Vec<Alarm>> {
        let hosts = self.admin.hosts().await?.hosts;
        // A refusal shows below if it lasts.
        drop(self.reopen(&hosts).await);
        for host in &hosts {
            let is_replaced = hosts
                .iter()
                .any(|other| other.address == host.address && other.host_id > host.host_id);
            if host.admission == "open" && is_replaced {
                drop(set_admission(&self.admin, host.host_id, "decommissioning").await);
            }
        }
        lift_prefix_rules(&self.admin).await?;
        let reports = try_join_all(
            self.root
                .endpoints
                .iter()
                .map(|address| self.admin.usage_of(address)),
        )
        .await?;
        ensure!(
            reports.iter().any(|report| report.is_controller),
            "there is no controller"
        );
        let mut alarms = Vec::from_iter(reports.into_iter().flat_map(|report| report.alarms));
        alarms.retain(|alarm| !self.lasting_alarms.contains(&alarm.kind.as_str()));
        // A damaged replica that still runs is left to the operator. One that is set aside must be replaced.
        if self.damaged.get().is_some() {
            alarms.retain(|alarm| alarm.kind != "CORRUPT" || alarm.detail.contains("is set aside"));
        }
        if alarms.iter().any(|alarm| alarm.kind == "RULE") {
            // Each host has its own zone, so this goal can always be met.
            let request = ChangeRulesRequest {
                survive: Survive::Zone.into(),
                ..Default::default()
            };
            self.admin.change_rules(request).await?;
            self.lift_prefix_goals().await?;
        }
        let active = self
            .admin
            .migrations(MigrationsRequest {
                include_ended: false,
                limit: 3,
            })
            .await?
            .migrations;
        ensure!(
            active.is_empty(),
            "these have not ended: {active:?}; {}",
            list(&alarms)
        );
        if let Some(host) = hosts.iter().find(|host| host.state != "up") {
            bail!(
                "host {} is {} and {}; {}",
                host.host_id,
                host.state,
                host.admission,
                list(&alarms)
            );
        }
        for address in &self.root.endpoints {
            let id = self.admin.status_of(address).await?.host_id;
            ensure!(
                hosts
                    .iter()
                    .any(|host| host.host_id == id && host.admission == "open"),
                "{address} has not joined again"
            );
        }
        Ok(alarms)
    }

    /// Counts the settings whose effect shows in the healed cluster.
    pub(super) async fn count_effects(&self) -> anyhow::Result<()> {
        let client = self.connect().await?;
        for shard in self.shards().await? {
            if shard
                .replicas
                .iter()
                .filter(|replica| replica.role == "voter")
                .count()
                == 5
            {
                self.count(Part::FiveVoters);
            }
            let oldest = client.get_at(shard.start.max(Bytes::from_static(b"\0")), 1).await;
            if matches!(oldest, Err(ReadError::Compacted { .. })) {
                self.count(Part::ShortRetention);
            }
        }
        Ok(())
    }
}

fn list(alarms: &[Alarm]) -> String {
    let line = |it: &Alarm| {
        format!(
            "{} (host {}, shard {}): {}",
            it.kind, it.host_id, it.shard_id, it.detail
        )
    };
    format!("alarms {:?}", Vec::from_iter(alarms.iter().map(line)))
}

#[cfg(test)]
mod tests {
    use client::proto::AlarmShard;

    use super::*;

    #[test]
    fn only_service_or_a_critical_alarm_on_the_range_ends_a_silent_outage() {
        let alarm = |start: &'static str, critical| Alarm {
            critical,
            shard: Some(AlarmShard {
                start: start.into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let unserved = || vec![Target::RangeAt("k".into())];
        let mut of_keyspace = alarm("", true);
        assert!(!explains(&of_keyspace, &Target::Keyspace));
        of_keyspace.shard.as_mut().unwrap().keyspace = "default".to_owned();
        assert!(explains(&of_keyspace, &Target::Keyspace));
        for (midway, alarms, is_violation) in [
            (unserved(), vec![], true),
            (unserved(), vec![alarm("m", true), alarm("a", false)], true),
            (unserved(), vec![alarm("a", true)], false),
            (unserved(), vec![of_keyspace], true),
            (vec![], vec![], false),
        ] {
            let mut outages = SilentOutages::default();
            assert_eq!(outages.observe(Duration::ZERO, unserved(), &[]), None);
            assert_eq!(outages.observe(SILENT_OUTAGE_MAX / 2, midway, &alarms), None);
            assert_eq!(
                outages.observe(SILENT_OUTAGE_MAX, unserved(), &[]).is_some(),
                is_violation
            );
        }
    }
}
