//! The rules that a plan must keep, and the copies that it must reckon with.

use std::collections::BTreeMap;

use super::traffic::Traffic;
use crate::fit::ShardRule;
use crate::ids::{HostId, ShardId};
use crate::intent::{Intent, Survival};
use crate::state::Placement;

/// What the planner needs of the placement state beside the hosts and shards.
#[derive(Clone, Debug)]
pub struct Goals<'a> {
    survive: Option<Survival>,
    pub(super) rules: BTreeMap<ShardId, ShardRule<'a>>,
    pub(super) standbys_max: usize,
    /// Copies that are queued or in progress, with their destinations.
    pub(super) copies: Vec<(ShardId, HostId)>,
    /// The source and the destination of those that are for balance.
    pub(super) balancing: BTreeMap<ShardId, [HostId; 2]>,
    /// Where homes are on their way to.
    pub(super) homes: BTreeMap<ShardId, HostId>,
    pub(super) traffic: Option<&'a Traffic>,
    /// Each host's accesses per second once those homes have arrived.
    pub(super) served: BTreeMap<HostId, u64>,
    /// The mean size of each shard's writes, by which its standbys pay. A missing shard's are small.
    pub write_bytes: BTreeMap<ShardId, u64>,
}

impl<'a> Goals<'a> {
    /// The goals of a cluster.
    pub fn of(placement: &'a Placement) -> Self {
        let rules = placement
            .data_shards()
            .map(|shard| (shard.id, placement.rule_of(shard)));
        Self {
            rules: rules.collect(),
            ..Self::without_shard_rules(placement)
        }
    }

    pub(super) fn without_shard_rules(placement: &Placement) -> Self {
        let copying = placement
            .active_migrations()
            .filter(|migration| migration.kind.copies());
        Self {
            homes: placement
                .active_migrations()
                .filter(|m| m.kind.moves_home() || m.take_home)
                .filter_map(|m| Some((m.shard, m.dst?.host)))
                .collect(),
            standbys_max: placement.intent().standbys_max() as usize,
            balancing: placement
                .active_migrations()
                .filter(|migration| migration.is_balancing())
                .filter_map(|m| Some((m.shard, [m.src?.host, m.dst?.host])))
                .collect(),
            copies: copying
                .filter_map(|migration| Some((migration.shard, migration.dst?.host)))
                .collect(),
            ..Self::surviving(placement.intent().survive())
        }
    }

    /// The goals of a cluster that has no rule but this survival goal.
    pub fn surviving(survive: Option<Survival>) -> Self {
        Self {
            survive,
            rules: BTreeMap::new(),
            standbys_max: Intent::default().standbys_max() as usize,
            balancing: BTreeMap::new(),
            copies: Vec::new(),
            homes: BTreeMap::new(),
            traffic: None,
            served: BTreeMap::new(),
            write_bytes: BTreeMap::new(),
        }
    }

    /// The same where these shards have goals of their own.
    #[must_use]
    pub fn with_shard_goals(mut self, goals: &BTreeMap<ShardId, Survival>) -> Self {
        for (shard, goal) in goals {
            self.rules.entry(*shard).or_default().survive = Some(*goal);
        }
        self
    }

    /// The rule that a shard would have if the cluster's goal were `zone`.
    pub(super) fn rule_under_zone(&self, shard: ShardId) -> ShardRule<'a> {
        let rule = self.rule(shard);
        let own = rule.survive.filter(|goal| Some(*goal) != self.survive);
        ShardRule {
            survive: own.or(Some(Survival::Zone)),
            ..rule
        }
    }

    /// A shard's rule.
    pub fn rule(&self, shard: ShardId) -> ShardRule<'a> {
        let own = self.rules.get(&shard).copied().unwrap_or_default();
        ShardRule {
            survive: own.survive.or(self.survive),
            ..own
        }
    }
}
