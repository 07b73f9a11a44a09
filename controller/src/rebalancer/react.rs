//! Runs the reactive rule ([`quorum::react`]) between the ends of windows.
//!
//! The controller polls the hosts' running totals and takes their differences, so a request pays nothing for it.
//! The rule always runs under the default policy. Under the others it stands in while their own moves are only recorded.

use std::collections::BTreeMap;
use std::time::Duration;

use client::Traffic;
use client::proto::RegionBytes;
use futures_util::future::join_all;
use godwit_control::proto::{AccessTotal, AccessTotalsReply, AccessTotalsRequest};
use godwit_control::sync::lock_unpoisoned as lock;
use placement::planner::leases::Served;
use placement::planner::quorum::{self, Observed, Phases, PlacementCopy, QuorumInput, REACTION_INTERVAL_MS};
use placement::planner::{Counted, Forecast, Mix, Mode, PlannedMove, ServedMix};
use placement::{
    Command, HostId, HostState, MigrationId, Origin, Proposal, REACTIVE_POLICY, ReadRule, Shard, ShardId,
    Survival, WindowId, Zone,
};
use prost::Message;

use super::Rebalancer;
use super::error::BalanceError;
use crate::collections::Deserted;
use crate::config::{PolicyName, follows_windows};
use crate::models::forecast;
use crate::partitioner::HotReplies;

/// Short windows shorten the interval, so that a reaction falls into the window whose load caused it.
const ROUNDS_PER_WINDOW_MIN: u64 = 4;
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The interval after a step, since a quorum follows its clients in several.
const STEP_INTERVAL: Duration = Duration::from_secs(2);

/// What one host has served of a shard, for one origin, since the last poll.
pub(super) struct Polled {
    served: Served,
    /// Those among the reads that follow a read rule with leases.
    rule_reads: u64,
    /// Those among the reads that waited for no quorum.
    quorumless_reads: u64,
}

impl Polled {
    /// With only the reads that a holder could serve. Under `index` that is all of them, since no client can
    /// follow the rule whose gain is being estimated.
    pub(super) fn for_leases(&self, rule: ReadRule) -> Served {
        let reads = match rule {
            ReadRule::Index => self.served.reads,
            ReadRule::Local | ReadRule::Everywhere => self.rule_reads,
        };
        Served {
            reads,
            ..self.served.clone()
        }
    }

    /// The accesses by what they waited for. The shard's home is `home`, and was `earlier` at the previous poll.
    pub(super) fn mix(&self, home: HostId, earlier: Option<HostId>) -> ServedMix<'_> {
        let Served {
            host,
            shard,
            reads,
            writes,
            ref origin,
        } = self.served;
        let was_home = host == home || Some(host) == earlier || writes > 0;
        let quorumless = self.quorumless_reads.max(self.rule_reads).min(reads);
        let near_reads = if was_home {
            self.rule_reads.min(quorumless)
        } else {
            quorumless
        };
        ServedMix {
            shard,
            host,
            home: if was_home { host } else { home },
            origin,
            mix: Mix {
                writes,
                quorum_reads: reads - quorumless,
                home_reads: quorumless - near_reads,
                near_reads,
            },
        }
    }

    pub(super) fn shard(&self) -> ShardId {
        self.served.shard
    }
}

/// The reads, rule reads, quorumless reads and writes that one host last reported, by shard and origin.
#[derive(Default)]
struct Baseline(Option<BTreeMap<(u64, String), [u64; 4]>>);

impl Baseline {
    /// The accesses since the last report. The first one yields none: its totals may be days old.
    fn advance(&mut self, host: HostId, totals: Vec<AccessTotal>) -> Vec<Polled> {
        let row = |it: AccessTotal| {
            (
                (it.shard_id, it.origin),
                [it.reads, it.rule_reads, it.quorumless_reads, it.writes],
            )
        };
        let before = self.0.replace(totals.into_iter().map(row).collect());
        let mut polled = Vec::new();
        let Some((before, now)) = before.zip(self.0.as_ref()) else {
            return polled;
        };
        for (key, totals) in now {
            // A total that has fallen began again at zero, after a restart or with a new replica.
            let has_risen = |base: &&[u64; 4]| base.iter().zip(totals).all(|(base, total)| base <= total);
            let base = before.get(key).filter(has_risen).unwrap_or(&[0; 4]);
            let [reads, rule_reads, quorumless_reads, writes] =
                std::array::from_fn(|at| totals[at] - base[at]);
            if reads + writes > 0 {
                let served = Served {
                    host,
                    shard: ShardId(key.0),
                    origin: Zone(key.1.clone()),
                    reads,
                    writes,
                };
                polled.push(Polled {
                    served,
                    rule_reads,
                    quorumless_reads,
                });
            }
        }
        polled
    }
}

/// What one poll leaves for the next.
#[derive(Default)]
struct PollMemory {
    baselines: BTreeMap<HostId, Baseline>,
    /// This host's uptime at each host's last reply.
    replied: BTreeMap<HostId, Duration>,
    /// What each host last reported.
    traffic: BTreeMap<HostId, Traffic>,
}

/// The replies to one poll.
#[derive(Default)]
struct Poll {
    served: Vec<Polled>,
    /// The real time that each host's counts cover. It is longer after a missed poll.
    spans_ms: BTreeMap<HostId, u64>,
    samples: HotReplies,
    deserted: Deserted,
    traffic: Traffic,
}

impl Rebalancer {
    /// Reacts to the accesses of each poll. Read leases and the account come from the same polls.
    pub(crate) async fn react(self) {
        let (config, profiler) = (&self.term.config().balancer, &self.term.config().profiler);
        let interval_ms = REACTION_INTERVAL_MS.min(profiler.real_window_ms() / ROUNDS_PER_WINDOW_MIN);
        let interval = Duration::from_millis(interval_ms).max(INTERVAL_MIN);
        if !config.enabled {
            return Box::pin(self.only_account(interval)).await;
        }
        let (mut memory, mut since_ms) = (PollMemory::default(), self.workload_ms());
        let mut polled = self.term.uptime();
        loop {
            let (poll, now_ms) = (self.poll_accesses(&mut memory).await, self.workload_ms());
            let observed = Observed {
                now_ms,
                span_ms: now_ms.saturating_sub(std::mem::replace(&mut since_ms, now_ms)),
                shards: self.served_at_home(&poll.served),
            };
            let span = self.term.uptime().saturating_sub(polled);
            polled += span;
            self.collections.rehome_slots(&observed, &poll.deserted).await;
            let (
                Poll {
                    served,
                    spans_ms,
                    samples,
                    traffic,
                    ..
                },
                span_ms,
            ) = (poll, span.as_millis() as u64);
            let planning = move |this: &Self| {
                // The first poll only sets the baselines.
                if !spans_ms.is_empty() {
                    this.account(&served, traffic, span, observed.span_ms);
                }
                this.observer.measure_traffic(&observed, &spans_ms, span_ms);
                this.partitioner.split_hot(samples);
                // An unusable file of distances has its own alarm.
                let proposals = this.react_and_relieve(&observed).unwrap_or_default();
                let mut planner = lock(&this.memory);
                let obstacles = quorum::take_obstacles(&this.term.state(), &mut planner);
                (proposals, obstacles, served)
            };
            let (proposals, obstacles, served) = self.term.off_runtime(&self, planning).await;
            let has_cancelled = self.cancel_obstacles(obstacles).await;
            let has_stepped = !self.migrator.propose_all(proposals).await.is_empty() || has_cancelled;
            self.place_leases(&served, span_ms).await;
            tokio::time::sleep(if has_stepped {
                interval.min(STEP_INTERVAL)
            } else {
                interval
            })
            .await;
        }
    }

    /// Without the balancer, it polls only while some shard has the goal `zone`, to name those at risk.
    async fn only_account(&self, interval: Duration) {
        let (mut memory, mut polled) = (PollMemory::default(), self.term.uptime());
        let mut since_ms = self.workload_ms();
        loop {
            tokio::time::sleep(interval).await;
            if !self.has_zone_goal() {
                memory = PollMemory::default();
                self.term.published().account = None;
                continue;
            }
            let (poll, now_ms) = (self.poll_accesses(&mut memory).await, self.workload_ms());
            let span_ms = now_ms.saturating_sub(std::mem::replace(&mut since_ms, now_ms));
            let span = self.term.uptime().saturating_sub(polled);
            polled += span;
            if !poll.spans_ms.is_empty() {
                let (served, traffic) = (poll.served, poll.traffic);
                let accounting = move |this: &Self| this.account(&served, traffic, span, span_ms);
                self.term.off_runtime(self, accounting).await;
            }
        }
    }

    fn has_zone_goal(&self) -> bool {
        let state = self.term.state();
        let mut goals = state.data_shards().map(|shard| state.rule_of(shard).survive);
        goals.any(|goal| goal == Some(Survival::Zone))
    }

    fn react_and_relieve(&self, observed: &Observed) -> Result<Vec<Proposal>, BalanceError> {
        let mut copy = self.copy_placement();
        let mut proposals = self.reactions(&copy, observed)?;
        if self.term.may_spread() {
            for proposal in &proposals {
                copy.view
                    .shards
                    .entry(proposal.shard)
                    .and_modify(|shard| shard.busy = true);
            }
            let (moves, window) = self.judge_observed(&copy.for_spreading(), quorum::relieve)?;
            proposals.extend(self.spreading(&moves, window));
        }
        Ok(proposals)
    }

    /// Calls the planner without a forecast. Returns its moves and the open window.
    fn judge_observed(
        &self,
        copy: &PlacementCopy,
        judge: impl FnOnce(&QuorumInput<'_>) -> Vec<PlannedMove>,
    ) -> Result<(Vec<PlannedMove>, WindowId), BalanceError> {
        let window = self.term.state().window();
        let open = Forecast {
            window,
            ..Forecast::default()
        };
        let options = forecast::plan_options(
            PolicyName::BurnModel,
            Mode::HomesAndReplicas,
            self.lease_reads_ppm(),
        );
        Ok((
            self.judge_with(copy, &options, &open, &Phases::default(), judge)?,
            window,
        ))
    }

    /// Cancels the copies for balance that reactions wait for. Returns whether there were any.
    async fn cancel_obstacles(&self, obstacles: Vec<MigrationId>) -> bool {
        let may_react = self
            .reacting_origin()
            .is_some_and(|origin| self.term.may_propose(origin));
        if !may_react || obstacles.is_empty() {
            return false;
        }
        for migration in obstacles {
            tracing::info!(%migration, "cancelling a copy for balance, since the shard's clients have moved");
            let now_ms = self.term.now_ms();
            self.term.write(&Command::Cancel { migration, now_ms }).await;
        }
        true
    }

    fn reactions(&self, copy: &PlacementCopy, observed: &Observed) -> Result<Vec<Proposal>, BalanceError> {
        let Some(origin) = self.reacting_origin() else {
            lock(&self.memory).forget_evidence();
            return Ok(Vec::new());
        };
        let (moves, window) = self.judge_observed(copy, |input| {
            quorum::react(input, &mut lock(&self.memory), observed)
        })?;
        if !self.term.may_propose(origin) {
            return Ok(Vec::new());
        }
        let proposal = |planned: &PlannedMove| Proposal {
            origin,
            ..self.proposal(planned, REACTIVE_POLICY, window)
        };
        Ok(moves.iter().map(proposal).collect())
    }

    /// Who proposes reactions, if there are to be any. As a part of the default policy they are paused with it.
    fn reacting_origin(&self) -> Option<Origin> {
        let policy = self.term.policy().filter(|policy| follows_windows(*policy))?;
        if self.term.state().is_shadowed(Origin::Model, policy.as_str()) {
            // The slow average is for operators who want no quick moves.
            return (policy != PolicyName::EwmaHysteresis).then_some(Origin::Balance);
        }
        (policy == PolicyName::BurnModel).then_some(Origin::Model)
    }

    async fn poll_accesses(&self, memory: &mut PollMemory) -> Poll {
        let PollMemory {
            baselines,
            replied,
            traffic,
        } = memory;
        let hosts: BTreeMap<HostId, String> = {
            let state = self.term.state();
            let up = state.hosts().values().filter(|host| host.state == HostState::Up);
            up.map(|host| (host.id, host.address.clone())).collect()
        };
        baselines.retain(|host, _| hosts.contains_key(host));
        replied.retain(|host, _| hosts.contains_key(host));
        traffic.retain(|host, _| hosts.contains_key(host));
        let now = self.term.uptime();
        let replies = join_all(hosts.iter().map(|(host, address)| {
            self.access_totals(*host, address, self.partitioner.shards_to_sample(*host))
        }))
        .await;
        let mut poll = Poll::default();
        for (host, reply) in hosts.into_keys().zip(replies) {
            let Some(reply) = reply else { continue };
            poll.served
                .extend(baselines.entry(host).or_default().advance(host, reply.totals));
            if let Some(before) = replied.insert(host, now) {
                poll.spans_ms
                    .insert(host, now.saturating_sub(before).as_millis() as u64);
            }
            let rows = reply
                .traffic
                .into_iter()
                .filter_map(|row| RegionBytes::decode(row).ok());
            let reported = Traffic::of(&Vec::from_iter(rows));
            if let Some(earlier) = traffic.insert(host, reported.clone()) {
                poll.traffic.merge(&reported.since(&earlier));
            }
            poll.deserted.insert(host, reply.deserted_slots);
            poll.samples.add(&reply.samples, &reply.cuts);
        }
        poll
    }

    /// `None` for a host that does not answer.
    async fn access_totals(
        &self,
        host: HostId,
        address: &str,
        (sample_shards, cut_orders): (Vec<u64>, Vec<u8>),
    ) -> Option<AccessTotalsReply> {
        let request = AccessTotalsRequest {
            cluster_id: self.term.hosts().cluster_id()?,
            to_host: host.0,
            sample_shards,
            cut_orders: cut_orders.into(),
        };
        let mut control = self.term.hosts().control(address).ok()?;
        // A host that takes longer has its accesses counted in a later round.
        let reply =
            wire::stall_timeout(self.observer.poll_timeout(host), control.access_totals(request)).await;
        Some(reply.ok()?.ok()?.into_inner())
    }

    /// What an earlier home or a follower served is no evidence against the present home.
    fn served_at_home(&self, polled: &[Polled]) -> BTreeMap<ShardId, Counted> {
        let (state, mut shards) = (self.term.state(), BTreeMap::<ShardId, Counted>::new());
        for Polled { served, .. } in polled {
            if state.shard(served.shard).and_then(Shard::home_host) == Some(served.host) {
                let counted = shards.entry(served.shard).or_default();
                counted.reads += served.reads;
                counted.writes += served.writes;
                counted
                    .origins
                    .insert(served.origin.clone(), served.reads + served.writes);
            }
        }
        shards
    }

    pub(super) fn workload_ms(&self) -> u64 {
        self.term.config().profiler.workload_ms(self.term.now_ms())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_access_counts_once_also_over_a_restart() {
        let mut baseline = Baseline::default();
        let news = [900, 930, 930, 7, 10].map(|reads| {
            let total = AccessTotal {
                shard_id: 1,
                origin: "east".to_owned(),
                reads,
                ..AccessTotal::default()
            };
            baseline
                .advance(HostId(1), vec![total])
                .pop()
                .map(|polled| polled.served.reads)
        });
        assert_eq!(news, [None, Some(30), None, Some(7), Some(3)]);
    }

    #[test]
    fn under_a_rule_with_leases_only_the_reads_that_follow_it_earn_one() {
        let mut baseline = Baseline::default();
        baseline.advance(HostId(1), Vec::new());
        let total = AccessTotal {
            reads: 10,
            rule_reads: 4,
            ..AccessTotal::default()
        };
        let polled = baseline.advance(HostId(1), vec![total]);
        let reads = [ReadRule::Index, ReadRule::Local].map(|rule| polled[0].for_leases(rule).reads);
        assert_eq!(reads, [10, 4]);
    }
}
