//! The placement history of a run: what the placement log decided, and what the shards' own logs did about it, in the
//! order in which an observer outside of the cluster saw it.

use std::collections::{BTreeMap, BTreeSet};

use godwit_node::host::Host;
use placement::{MigrationId, Placement, ReplicaId, ShardId};

use super::world::SimHost;
use crate::events::{Happening, MigrationState};
use crate::placement::{MigrationKind, Placed, PlacementLine, Showing};
use crate::record::Recorder;

/// Where steps of migrations are taken down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Telling {
    /// Among the events of the history, too.
    #[default]
    History,
    /// In the placement history alone.
    PlacementOnly,
}

/// Follows the placement state of whichever host is furthest.
#[derive(Default)]
pub(super) struct Chronicle {
    applied: u64,
    rules: Option<(usize, usize, usize)>,
    hosts: BTreeMap<u64, bool>,
    shards: BTreeMap<u64, (u64, Vec<Placed>, Vec<Placed>)>,
    steps: BTreeMap<MigrationId, u64>,
    memberships: BTreeMap<ShardId, u64>,
    /// The voters that each shard's own log committed, by `conf_ver`.
    voters: BTreeMap<(ShardId, u64), BTreeSet<ReplicaId>>,
    /// The replica of each shard on each host that runs.
    present: BTreeMap<usize, Vec<(ShardId, ReplicaId)>>,
    /// The hosts whose bits the test has flipped. Only these may lose a replica.
    rotten: BTreeSet<placement::HostId>,
    damaged: BTreeMap<ShardId, Option<u64>>,
    /// Which start of each host that was.
    starts: BTreeMap<usize, u64>,
    /// Whether steps are events of the history: not any more once every key is being read for the last time, or a repair
    /// after that would seem to need another look.
    pub(super) told: Telling,
    /// The lines for [`crate::placement::check`].
    pub(super) lines: Vec<PlacementLine>,
    /// Migrations that have not ended.
    open: BTreeSet<MigrationId>,
    /// Migrations that ended as wanted.
    pub(super) done: BTreeMap<MigrationId, placement::MigrationKind>,
    /// How many of them the planner has proposed.
    pub(super) auto_moves: u64,
    /// Whether an automatic split, merge or move was proposed since this was last reset.
    pub(super) has_new_automatic: bool,
    /// Why a state was refused by its own check.
    pub(super) broken: Vec<String>,
}

impl Chronicle {
    /// Looks at all hosts after a step, in which replicas have changed on the `active` ones.
    pub(super) fn step(&mut self, hosts: &[SimHost], active: &BTreeSet<usize>, recorder: &Recorder) {
        let running: Vec<Host> = hosts.iter().filter_map(SimHost::host).collect();
        let furthest = running
            .iter()
            .filter_map(|host| Some((host.look_at_placement(Placement::applied_index)?, host)))
            .max_by_key(|(applied, _)| *applied);
        let newer = furthest.filter(|(applied, _)| *applied > self.applied);
        for host in active.iter().filter_map(|number| hosts[*number].host()) {
            self.memberships_of(&host);
        }
        for (number, host) in hosts.iter().enumerate() {
            self.replicas_of(number, host);
            if !host.may_be_damaged()
                && self.broken.is_empty()
                && host.replicas().is_some_and(|it| it.has_damaged_replica())
            {
                self.broken.push(format!(
                    "h{number} has a damaged replica, though no bit was flipped and no read has failed"
                ));
            }
            self.rotten.extend(
                host.host()
                    .filter(|_| host.may_be_damaged())
                    .map(|host| host.id()),
            );
        }
        if let Some((applied, host)) = newer {
            host.look_at_placement(|placement| self.take(placement, recorder));
            self.applied = applied;
        }
    }

    /// Whether a migration has not ended.
    pub(super) fn is_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// All faults are over, and migrations had their time.
    pub(super) fn settle(&mut self) {
        self.show(Showing::Settled);
    }

    fn show(&mut self, shows: Showing) {
        let index = self.applied;
        self.lines.push(PlacementLine { index, shows });
    }

    /// What the shards' own logs committed, which the placement log may only follow.
    fn memberships_of(&mut self, host: &Host) {
        for local in host.shards() {
            let shard = local.group.id();
            let index = local.group.vitals().membership_index;
            if index.is_none() || index <= self.memberships.get(&shard).copied() {
                continue;
            }
            let status = local.group.status();
            if let Some(index) = status.membership_index {
                self.memberships.insert(shard, index);
                if let [voters] = &status.voters[..] {
                    self.voters.insert((shard, status.stamp.conf_ver), voters.clone());
                }
                self.show(Showing::Committed {
                    shard: shard.0,
                    conf_ver: status.stamp.conf_ver,
                    replicas: status.hosts.keys().map(|replica| replica.0).collect(),
                });
            }
        }
    }

    /// A replica that was here, and is not any more although its host runs, was destroyed. On a damaged disk it may
    /// only be set aside with its file in place, so there its tombstone decides.
    fn replicas_of(&mut self, number: usize, host: &SimHost) {
        if self.starts.insert(number, host.starts()) != Some(host.starts()) {
            self.present.remove(&number);
        }
        let is_damaged = host.may_be_damaged();
        let running = host.host().filter(|host| !host.stop().is_cancelled());
        let Some((host, replicas)) = running.zip(host.replicas()) else {
            self.present.remove(&number);
            return;
        };
        let now = host.shard_replicas();
        let mut gone = self.present.insert(number, now.clone()).unwrap_or_default();
        gone.retain(|replica| !now.contains(replica));
        for (shard, replica) in gone {
            if is_damaged && !replicas.has_tombstone(replica) {
                self.present.entry(number).or_default().push((shard, replica));
                continue;
            }
            self.show(Showing::Destroyed {
                shard: shard.0,
                replica: replica.0,
            });
        }
    }

    fn take(&mut self, placement: &Placement, recorder: &Recorder) {
        self.applied = placement.applied_index();
        if let Err(violation) = placement.check() {
            self.broken.push(violation.to_string());
        }
        self.take_rules(placement);
        self.take_steps(placement, recorder);
        self.take_shards(placement);
        self.take_damage(placement);
    }

    fn take_damage(&mut self, placement: &Placement) {
        for shard in placement.shards().values() {
            let host = self
                .rotten
                .iter()
                .find(|host| shard.is_missing_on(**host))
                .map(|host| host.0);
            if self.damaged.insert(shard.id, host).flatten() != host {
                self.show(Showing::Damaged {
                    shard: shard.id.0,
                    host,
                });
            }
        }
    }

    fn take_rules(&mut self, placement: &Placement) {
        let limits = placement.limits();
        let rules = (
            placement.rules().replication_factor as usize,
            limits.moves_out_max as usize * placement.copies_per_slot() as usize,
            limits.moves_in_max as usize * placement.copies_per_slot() as usize,
        );
        if self.rules != Some(rules) {
            self.rules = Some(rules);
            self.show(Showing::Rules {
                replication_factor: rules.0,
                out_max: rules.1,
                in_max: rules.2,
            });
        }
        for host in placement.hosts().values() {
            let eligible = host.state == placement::HostState::Up;
            if self.hosts.insert(host.id.0, eligible) != Some(eligible) {
                self.show(Showing::Host {
                    host: host.id.0,
                    eligible,
                });
            }
        }
    }

    fn take_shards(&mut self, placement: &Placement) {
        for shard in placement.data_shards() {
            if let Some(committed) = self.voters.remove(&(shard.id, shard.epoch.conf_ver))
                && !shard.voters().map(|(id, _)| id).eq(committed.iter().copied())
            {
                self.broken.push(format!(
                    "{} committed the voters {committed:?}, but placement has {:?}",
                    shard.id, shard.replicas
                ));
            }
            let of_role = |role| {
                let replicas = shard
                    .replicas
                    .iter()
                    .filter(move |(_, replica)| replica.role == role);
                replicas
                    .map(|(id, replica)| placed(*id, replica.host.0))
                    .collect::<Vec<_>>()
            };
            let shape = (
                shard.epoch.conf_ver,
                of_role(placement::Role::Voter),
                [
                    of_role(placement::Role::Learner),
                    of_role(placement::Role::Standby),
                ]
                .concat(),
            );
            if self.shards.get(&shard.id.0) != Some(&shape) {
                self.shards.insert(shard.id.0, shape.clone());
                self.show(Showing::Shard {
                    shard: shard.id.0,
                    conf_ver: shape.0,
                    voters: shape.1,
                    learners: shape.2,
                });
            }
        }
    }

    fn take_steps(&mut self, placement: &Placement, recorder: &Recorder) {
        for migration in placement.migrations().values() {
            let known = self.steps.get(&migration.id).copied();
            let kind = || format!("{:?}", migration.kind).to_lowercase();
            self.has_new_automatic |=
                known.is_none() && crate::tenants::change_of(&kind(), &migration.reasons.policy).is_some();
            for step in migration.steps.iter().filter(|step| Some(step.index) > known) {
                let state = named::<_, MigrationState>(step.state);
                self.steps.insert(migration.id, step.index);
                match state.is_terminal() {
                    true => self.open.remove(&migration.id),
                    false => self.open.insert(migration.id),
                };
                if state == MigrationState::Done {
                    self.done.insert(migration.id, migration.kind);
                    self.auto_moves +=
                        u64::from(crate::auto_move::is_one(migration.origin.as_str(), &kind()));
                }
                if self.told == Telling::History {
                    recorder.event(Happening::MigrationStep {
                        migration: migration.id.0,
                        shard: migration.shard.0,
                        state,
                    });
                }
                if let Some(change) = automatic_change(placement, migration, step.index) {
                    self.show(change);
                }
                if migration.shard == ShardId::PLACEMENT {
                    continue;
                }
                if migration.kind == placement::MigrationKind::Recover && state == MigrationState::Cleaning {
                    self.show(Showing::ForcedRecovery {
                        shard: migration.shard.0,
                    });
                }
                if let Some(merge) = migration
                    .merge
                    .as_ref()
                    .filter(|_| state == MigrationState::Dissolving)
                {
                    self.show(Showing::Absorbed { shard: merge.shard.0 });
                }
                self.show(Showing::Step {
                    migration: migration.id.0,
                    shard: migration.shard.0,
                    kind: named::<_, MigrationKind>(migration.kind),
                    state,
                    src: migration.src.map(|at| placed(at.replica, at.host.0)),
                    dst: migration.dst.map(|at| placed(at.replica, at.host.0)),
                });
            }
        }
    }
}

/// The change of voters that the cluster decided on at `index`. `None` also if hosts or voters have changed since,
/// so that `placement` no longer shows what was known then.
fn automatic_change(placement: &Placement, migration: &placement::Migration, index: u64) -> Option<Showing> {
    let shard = placement.shard(migration.shard)?;
    let decision = migration
        .steps
        .iter()
        .find(|step| step.state == placement::MigrationState::Switching)?;
    let is_current =
        shard.epoch == migration.basis && placement.hosts().values().all(|host| host.changed_index < index);
    if decision.index != index || !is_current || migration.origin == placement::Origin::Manual {
        return None;
    }
    let is = |end: Option<placement::Placed>, id: ReplicaId| end.is_some_and(|end| end.replica == id);
    let after = shard.replicas.iter().filter(|(id, _)| match migration.kind {
        placement::MigrationKind::Shift => migration.voters.contains(*id),
        _ => is(migration.dst, **id) || shard.is_voter(**id) && !is(migration.src, **id),
    });
    Some(Showing::Automatic {
        shard: shard.id.0,
        before: shard.voters().map(|(_, host)| host.0).collect(),
        after: after.map(|(_, replica)| replica.host.0).collect(),
        draining: shard
            .voters()
            .filter_map(|(_, host)| placement.host(host))
            .any(|host| host.admission.leaves()),
    })
}

fn placed(replica: ReplicaId, host: u64) -> Placed {
    Placed {
        replica: replica.0,
        host,
    }
}

/// The checkers' word for a word of the placement log: they are spelled alike, and share no code.
fn named<From: serde::Serialize, To: serde::de::DeserializeOwned>(from: From) -> To {
    let named = serde_json::to_value(from).and_then(serde_json::from_value);
    named.unwrap_or_else(|e| panic!("the placement log has a word that the checkers do not know: {e}"))
}
