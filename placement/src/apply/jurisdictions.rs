//! The guard against widening a jurisdiction by accident.
//!
//! It compares where each key may be before and after a command, so it does not matter which rule the command names.
//! It also refuses a new rule that would leave keys out. [`Command::Widen`] waives the first check and
//! [`Command::KeepExceptions`] the second, so that a command which only narrows cannot undo a concurrent narrowing.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::jurisdiction::{listed, widened};
use crate::state::Stamp;
use crate::{
    Command, HostId, KeyRange, Keyspace, KeyspaceChange, Placement, PrefixRule, Refusal, Region, Shard,
};

/// The jurisdiction that a command would widen or remove, or the keys that a new one would leave out.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Widening {
    #[error(
        "this would let the keys at \"{}\" leave {}; if that is intended, change their rule with `godwit admin rules` \
         and --widen", .0.escape_ascii(), listed(.1)
    )]
    Keys(Vec<u8>, BTreeSet<Region>),
    #[error(
        "this would let keyspace {} leave {}; if that is intended, use `godwit keyspace create` or `update` with \
         --widen, or `import` if the keyspace is new",
        .0, listed(.1)
    )]
    Keyspace(String, BTreeSet<Region>),
    #[error(
        "it holds keys that must stay in {}, and is now in region {}. Start it in its former region and drain it \
         first, or start it with --widen", listed(.1), .0
    )]
    Host(Region, BTreeSet<Region>),
    #[error(
        "the keys with the prefix \"{}\" would not be confined, since their own rule allows {}. Narrow or remove that \
         rule first, or keep it as an exception with --widen", .0.escape_ascii(), listed(.1)
    )]
    ExceptKeys(Vec<u8>, BTreeSet<Region>),
    #[error(
        "keyspace {} would not be confined, since its own rule allows {}. Narrow that first with `godwit keyspace \
         update`, or keep it as an exception with --widen", .0, listed(.1)
    )]
    ExceptKeyspace(String, BTreeSet<Region>),
}

impl Placement {
    /// Whether a command leaves all keys within the regions that they are confined to.
    ///
    /// # Errors
    /// [`Refusal::Widens`]. A command that is invalid otherwise passes.
    pub fn check_jurisdictions(&self, command: &Command) -> Result<(), Refusal> {
        let widening = self
            .widening_by(command)
            .or_else(|| self.exception_left_by(command));
        widening.map_or(Ok(()), |widening| Err(Refusal::Widens(widening)))
    }

    fn widening_by(&self, command: &Command) -> Option<Widening> {
        match command {
            Command::By { command, .. } | Command::KeepExceptions(command) => self.widening_by(command),
            Command::ChangeRules { change, now_ms, .. } => {
                let after = self.intent.changed(change, *now_ms).ok()?;
                self.intent.widened_by(&after)
            }
            Command::RestorePolicy { policy, now_ms } => {
                let (mut after, index, now_ms) = (self.clone(), self.applied_index, *now_ms);
                drop(after.restore_policy(Stamp { index, now_ms }, (**policy).clone()));
                self.intent.widened_by(&after.intent)
            }
            Command::ChangeKeyspace { change, .. } => self.keyspace_widened_by(change),
            Command::JoinHost { host_id, host, .. } => {
                let mut known = self.hosts.values();
                let known = known.find(|it| it.id == *host_id || it.token == host.token);
                let moved = known.filter(|known| known.region != host.region);
                moved.and_then(|known| self.carried_abroad(known.id, &known.region, &host.region))
            }
            _ => None,
        }
    }

    fn exception_left_by(&self, command: &Command) -> Option<Widening> {
        match command {
            Command::By { command, .. } | Command::Widen(command) => self.exception_left_by(command),
            Command::ChangeRules { change, now_ms, .. } if self.intent.changed(change, *now_ms).is_ok() => {
                self.exception_to(change.set_prefix.as_ref()?)
            }
            _ => None,
        }
    }

    /// The most specific rule decides, so new regions would not confine the keys that an earlier one lets go elsewhere.
    fn exception_to(&self, rule: &PrefixRule) -> Option<Widening> {
        let known = self.intent.rule_for(&rule.prefix);
        if rule.regions.is_empty() || known.is_some_and(|known| known.regions == rule.regions) {
            return None;
        }
        if let Some(longer) = self.intent.prefixes().iter().find(|it| it.is_exception_to(rule)) {
            return Some(Widening::ExceptKeys(
                longer.prefix.clone(),
                longer.regions.clone(),
            ));
        }
        let mut covered = self.keyspaces().filter(|_| rule.prefix.is_empty());
        let (_, keyspace) = covered.find(|(_, it)| !it.regions.is_subset(&rule.regions))?;
        Some(Widening::ExceptKeyspace(
            keyspace.name.clone(),
            keyspace.regions.clone(),
        ))
    }

    /// A keyspace is bound by its own rule and by that of the one which it replaces, now or after an import. A new one is
    /// bound by the cluster's, also if it is filled from elsewhere.
    fn keyspace_widened_by(&self, change: &KeyspaceChange) -> Option<Widening> {
        let (own, after) = match change {
            KeyspaceChange::Create(keyspace) => (None, keyspace),
            KeyspaceChange::Update { shard, keyspace, .. } => (Some(*shard), keyspace),
            KeyspaceChange::Drop(_) => return None,
        };
        let name = Keyspace::final_name(&after.name);
        let cluster = self.intent.rule_at(&[]);
        let bound = self
            .keyspaces()
            .filter(|(shard, it)| Some(shard.id) == own || it.name == name);
        let mut before = Vec::from_iter(bound.map(|(_, it)| it.rule(cluster).regions));
        if before.is_empty() {
            before.push(cluster.regions);
        }
        let left = before
            .into_iter()
            .find_map(|it| widened(it, after.rule(cluster).regions));
        left.map(|regions| Widening::Keyspace(name.to_owned(), regions))
    }

    /// A host takes its replicas along to its new region.
    fn carried_abroad(&self, host: HostId, from: &Region, to: &Region) -> Option<Widening> {
        let is_held = |shard: &&Shard| {
            let active = shard.active.and_then(|id| self.migration(id));
            shard.replica_on(host).is_some() || active.is_some_and(|it| it.touches(host))
        };
        let held = self.data_shards().filter(is_held);
        let mut jurisdictions = held.flat_map(|shard| self.jurisdictions_of(shard, &KeyRange::full()));
        let left = jurisdictions.find(|regions| regions.contains(from) && !regions.contains(to));
        left.map(|regions| Widening::Host(to.clone(), regions.clone()))
    }
}
