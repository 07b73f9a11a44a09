//! The state machine, procedure, repair and planner at the controller's default pace, on hosts that never fail.
//! Only migrating shards are simulated and nothing is audited per entry, so it can be large.

use std::collections::{BTreeMap, BTreeSet};

use placement::planner::quorum::{self, Conditions, Observed, Phases, PlacementCopy, QuorumInput, Traffic};
use placement::planner::{
    Counted, Forecast, Mode, PlanCosts, PlanMemory, PlanOptions, PlannedMove, RttMatrix,
};
use placement::{
    Action, Admission, Bootstrap, Command, HostId, KeyRange, LagSample, LeaderView, Limits, Membership,
    MigrationId, NewHost, Observation, Partition, Placement, REACTIVE_POLICY, Readings, Room, Rules,
    SPREAD_POLICY, Shard, ShardId, Work, Zone, encode, next_actions, repairs_within,
};

use crate::cluster::new_host;
use crate::following::zone;
use crate::geo::raise;

/// What every order and every entry of a migration takes.
const STEP_MS: u64 = 100;
/// A quarter of the default rate, for each sender.
const COPY_BYTES_PER_MS: u64 = 16 << 10;

pub(crate) struct Fleet {
    pub(crate) state: Placement,
    pub(crate) readings: Readings,
    pub(crate) now_ms: u64,
    /// Reads per second, all from `origin`.
    pub(crate) rates: BTreeMap<ShardId, u64>,
    pub(crate) origin: Zone,
    pub(crate) forecast: Forecast,
    pub(crate) phases: Phases,
    pub(crate) mode: Mode,
    pub(crate) copied_bytes: u64,
    pub(crate) entry_bytes_max: usize,
    pub(crate) active_max: usize,
    pub(crate) estimate_max: Work,
    zones: u64,
    traffic: Traffic,
    memory: PlanMemory,
    /// Each migrating group, and when its copy ends.
    groups: BTreeMap<MigrationId, (Observation, u64)>,
    sends_until_ms: BTreeMap<HostId, u64>,
}

impl Fleet {
    /// One region, with shards of between half of `bytes_max` and all of it.
    pub(crate) fn new(hosts: u64, zones: u64, shards: u32, bytes_max: u64) -> Self {
        let mut fleet = Self {
            state: Placement::default(),
            readings: Readings::default(),
            now_ms: 0,
            rates: BTreeMap::new(),
            origin: "other".into(),
            forecast: Forecast::default(),
            phases: Phases::default(),
            mode: Mode::Upkeep,
            copied_bytes: 0,
            entry_bytes_max: 0,
            active_max: 0,
            estimate_max: Work::default(),
            zones,
            traffic: Traffic::new(2_500),
            memory: PlanMemory::default(),
            groups: BTreeMap::new(),
            sends_until_ms: BTreeMap::new(),
        };
        fleet.apply(Command::Bootstrap(Bootstrap {
            cluster_id: "test".to_owned(),
            host: fleet.next_host(),
            rules: Rules::default(),
            limits: Limits {
                home_dwell_windows: 2,
                ..Limits::default()
            },
            partition: Partition::Count(1),
            hosts_before_create: hosts as u32,
            shard_limits: BTreeMap::new(),
            now_ms: 0,
        }));
        // No command creates more than `SHARDS_MAX` shards.
        let key = |at: u32| (1..shards).contains(&at).then(|| at.to_be_bytes().to_vec());
        let ranges = (0..shards).map(|at| KeyRange {
            start: key(at).unwrap_or_default(),
            end: key(at + 1),
        });
        let mut state = serde_json::json!(fleet.state);
        state["pending"]["ranges"] = serde_json::json!(Vec::from_iter(ranges));
        fleet.state = serde_json::from_str(&state.to_string()).expect("a state");
        fleet.join(hosts - 1);
        fleet.apply(raise(u64::MAX));
        fleet.apply(Command::TakeControl {
            host: HostId(1),
            now_ms: 0,
        });
        for shard in (1..=shards.into()).map(ShardId) {
            fleet.apply(Command::ShardReady { shard, now_ms: 0 });
            fleet
                .readings
                .shard_bytes
                .insert(shard, bytes_max / 32 * (16 + shard.0 * 7 % 17));
            fleet.rates.insert(shard, 20);
        }
        fleet
    }

    fn next_host(&self) -> NewHost {
        let host = new_host(self.state.hosts().len() as u64 + 1, self.zones);
        NewHost {
            region: "g".into(),
            capacity_bytes: 1 << 42,
            ..host
        }
    }

    pub(crate) fn join(&mut self, hosts: u64) {
        for _ in 0..hosts {
            self.apply(Command::JoinHost {
                host_id: HostId(0),
                host: self.next_host(),
                now_ms: self.now_ms,
            });
        }
    }

    pub(crate) fn drain(&mut self, host: u64) {
        self.apply(Command::SetAdmission {
            host: HostId(host),
            admission: Admission::Draining,
            now_ms: self.now_ms,
        });
    }

    /// As after splits, which leave all homes where the first one was.
    pub(crate) fn gather_homes(&mut self) {
        for shard in Vec::from_iter(self.rates.keys().copied()) {
            let replica = self.state.shards()[&shard]
                .replica_on(HostId(1))
                .expect("three hosts");
            self.apply(Command::ObserveHome {
                shard,
                replica,
                raft_term: 1,
                now_ms: self.now_ms,
            });
        }
    }

    pub(crate) fn apply(&mut self, command: Command) {
        self.entry_bytes_max = self
            .entry_bytes_max
            .max(encode(&command).expect("commands encode").len());
        let response = self.state.apply(self.state.applied_index() + 1, command.clone());
        response
            .into_result()
            .unwrap_or_else(|refusal| panic!("{command:?}: {refusal}"));
    }

    pub(crate) fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 1_000 / STEP_MS {
            self.now_ms += STEP_MS;
            if self.now_ms.is_multiple_of(600) {
                self.repair();
            }
            if self.now_ms.is_multiple_of(5_000) {
                self.poll();
            }
            if self.now_ms.is_multiple_of(2_000) {
                self.rebalance();
            }
            if self.now_ms.is_multiple_of(300_000) {
                self.apply(Command::CloseWindow {
                    window: self.state.window(),
                    now_ms: self.now_ms,
                });
                self.forecast.window = self.state.window();
            }
            self.step();
        }
    }

    pub(crate) fn repair(&mut self) {
        for proposal in repairs_within(&self.state, &self.readings, self.now_ms) {
            self.apply(Command::Propose(proposal));
        }
    }

    pub(crate) fn poll(&mut self) {
        self.traffic = self
            .traffic
            .after(&self.state, 5_000, |shard| self.rates.get(&shard.id).copied());
        let counted = |reads| Counted {
            reads,
            writes: 0,
            origins: [(self.origin.clone(), reads)].into(),
        };
        let shards = self
            .rates
            .iter()
            .map(|(id, per_s)| (*id, counted(per_s * 5)))
            .collect();
        let observed = Observed {
            now_ms: self.now_ms,
            span_ms: 5_000,
            shards,
        };
        let moves = self.judge(self.copy(), |input, memory| {
            quorum::react(input, memory, &observed)
        });
        self.propose(&moves, REACTIVE_POLICY);
        let moves = self.judge(self.copy().for_spreading(), |input, _| quorum::relieve(input));
        self.propose(&moves, SPREAD_POLICY);
    }

    pub(crate) fn rebalance(&mut self) {
        let (moves, left) = self.judge(self.copy().for_spreading(), |input, memory| {
            quorum::rebalance(input, memory)
        });
        self.estimate_max = std::cmp::max_by_key(self.estimate_max, left, |work| work.bytes);
        self.propose(&moves, SPREAD_POLICY);
    }

    pub(crate) fn copy(&self) -> PlacementCopy {
        PlacementCopy::of(&self.state, &self.readings.shard_bytes)
    }

    pub(crate) fn judge<T>(
        &mut self,
        copy: PlacementCopy,
        judge: impl FnOnce(&QuorumInput, &mut PlanMemory) -> T,
    ) -> T {
        let pairs = (1..=self.zones).flat_map(|a| (1..=self.zones).map(move |b| (a, b)));
        let conditions = Conditions {
            forecast: &self.forecast,
            phases: &self.phases,
            traffic: Some(&self.traffic),
            rtt: &RttMatrix::from_iter(
                pairs.map(|(a, b)| (zone(a), zone(b), if a == b { 500 } else { 2_000 })),
            ),
            costs: &PlanCosts::for_window(300_000),
            options: &PlanOptions {
                mode: self.mode,
                fair_share_max_ppm: None,
                ..PlanOptions::default()
            },
        };
        copy.judge(conditions, |input| judge(input, &mut self.memory))
    }

    pub(crate) fn propose(&mut self, moves: &[PlannedMove], policy: &str) {
        let proposals = moves
            .iter()
            .map(|it| it.proposal(policy, self.state.window(), self.now_ms, self.now_ms + 120_000));
        for proposal in Room::of(&self.state, &self.readings).startable(proposals) {
            self.apply(Command::Propose(proposal));
        }
    }

    /// One action for each migration.
    pub(crate) fn step(&mut self) {
        let active = Vec::from_iter(self.state.active_migrations().cloned());
        self.active_max = self.active_max.max(active.len());
        let mut groups = std::mem::take(&mut self.groups);
        for migration in active {
            let shard = &self.state.shards()[&migration.shard];
            let (mut seen, mut copied_ms) = groups
                .remove(&migration.id)
                .unwrap_or_else(|| (group_of(shard), 0));
            if self.now_ms.is_multiple_of(200) {
                report(&mut seen, self.now_ms, copied_ms);
            }
            match next_actions(
                &self.state,
                &migration,
                &seen,
                self.state.controller_term(),
                self.now_ms,
            )
            .remove(0)
            {
                Action::Propose(command) => self.apply(*command),
                order => {
                    if let (Action::AddLearner { .. }, Some(leader)) = (&order, &seen.leader) {
                        let bytes = self.readings.shard_bytes.get(&shard.id).copied().unwrap_or(0);
                        let until_ms = self.sends_until_ms.entry(leader.host).or_default();
                        *until_ms = self.now_ms.max(*until_ms) + bytes / COPY_BYTES_PER_MS;
                        (copied_ms, self.copied_bytes) = (*until_ms, self.copied_bytes + bytes);
                    }
                    obey(&mut seen, shard, migration.id, &order);
                }
            }
            self.groups.insert(migration.id, (seen, copied_ms));
        }
    }
}

fn group_of(shard: &Shard) -> Observation {
    let leader = LeaderView {
        replica: shard.route_home().expect("a home"),
        host: shard.home_host().expect("a home"),
        raft_term: shard.observed.map_or(1, |seen| seen.raft_term + 1),
        membership: Membership {
            log_index: shard.membership_index,
            voters: vec![shard.voters().map(|(id, _)| id).collect()],
            learners: BTreeSet::from_iter(shard.standbys().map(|(id, _)| id)),
            conf_ver: shard.epoch.conf_ver,
            migration: None,
        },
        generation: shard.epoch.generation,
        progress: BTreeMap::new(),
    };
    Observation {
        shard: shard.id,
        sampled_ms: 0,
        leader: Some(leader),
        led_ms: 0,
        other_leader: None,
        hosts: BTreeMap::new(),
    }
}

fn report(seen: &mut Observation, at_ms: u64, copied_ms: u64) {
    let leader = seen.leader.as_mut().expect("a leader");
    seen.sampled_ms = at_ms;
    for member in leader.membership.members() {
        let progress = leader.progress.entry(member).or_default();
        let lag_entries = if at_ms < copied_ms { 10_000 } else { 0 };
        progress.samples.push(LagSample {
            at_ms,
            raft_term: leader.raft_term,
            lag_entries,
        });
        (progress.advanced_ms, progress.snapshot_in_flight) = (at_ms, Some(at_ms < copied_ms));
    }
}

fn obey(seen: &mut Observation, shard: &Shard, migration: MigrationId, order: &Action) {
    let leader = seen.leader.as_mut().expect("a leader");
    let members = &mut leader.membership;
    members.log_index += 1;
    match *order {
        Action::CreateReplica { host, replica } => {
            seen.hosts.entry(host).or_default().replicas.extend([replica])
        }
        Action::DestroyReplica { host, replica } => {
            seen.hosts.entry(host).or_default().tombstones.extend([replica])
        }
        Action::AddLearner { replica, .. } => members.learners.extend([replica]),
        Action::RemoveReplica { replica } => members.learners.retain(|id| *id != replica),
        Action::TransferLeader { to } => {
            (leader.replica, leader.host) = (to, shard.replicas[&to].host);
            leader.raft_term += 1;
        }
        Action::Switch {
            add,
            demote,
            conf_ver,
            ..
        } => {
            let changed = BTreeSet::from_iter(add.into_iter().chain(demote));
            (members.voters[0], members.learners) =
                (&members.voters[0] ^ &changed, &members.learners ^ &changed);
            (members.conf_ver, members.migration) = (conf_ver, Some(migration));
        }
        Action::Wait { .. } => {}
        _ => panic!("not simulated: {order:?}"),
    }
}
