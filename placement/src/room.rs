//! Whether a host may take a replica or a home.
//!
//! [`Room::may_take`] decides from the host's state, alarms, disk, memory and the shard's rule. Repair asks it
//! when it chooses a host, and the planner gets its limits as a view. The controller asks it again for every proposal
//! and before every copy starts, whoever chose the host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use crate::condition::{Condition, DiskSpace, Memory, Reading, Readings};
use crate::ids::{HostId, ShardId};
use crate::migration::{AbortReason, Migration, MigrationState, Proposal, ProposalKind};
use crate::model::{Admission, Host, Shard};
use crate::planner::PlacementView;
use crate::rules::Origin;
use crate::slots::MoveQueue;
use crate::state::Placement;

/// What the hosts can still take, after the copies that are planned or in progress.
pub struct Room<'a> {
    placement: &'a Placement,
    readings: &'a Readings,
    /// One accepting host for each pair of a zone and a region.
    places: Vec<&'a Host>,
    /// Counted on first use, since that visits every shard and only the choice of a host needs it.
    replica_counts: OnceLock<BTreeMap<HostId, u32>>,
    /// The destinations of the copies that were reserved before that.
    uncounted: Vec<HostId>,
    incoming_bytes: BTreeMap<HostId, u64>,
    incoming_index_bytes: BTreeMap<HostId, u64>,
    outgoing: BTreeMap<HostId, u32>,
    /// Copies that filled their destination: the shard takes more space than its size suggests.
    overflowed: BTreeSet<(ShardId, HostId)>,
}

impl<'a> Room<'a> {
    /// The room for new proposals.
    pub fn of(placement: &'a Placement, readings: &'a Readings) -> Self {
        Self::after(placement, readings, placement.active_migrations())
    }

    /// The room for a queued migration. The others in the queue do not count, or they would block each other.
    pub fn at_start(placement: &'a Placement, readings: &'a Readings) -> Self {
        let active = placement.active_migrations();
        Self::after(
            placement,
            readings,
            active.filter(|m| m.state != MigrationState::Proposed),
        )
    }

    fn after(
        placement: &'a Placement,
        readings: &'a Readings,
        counted: impl Iterator<Item = &'a Migration>,
    ) -> Self {
        let overflowed = placement.migrations().values().filter(|migration| {
            migration.state == MigrationState::Aborted && migration.abort_reason == Some(AbortReason::NoRoom)
        });
        let open = placement.hosts().values().filter(|host| host.accepts());
        let places = BTreeMap::from_iter(open.map(|host| ((&host.zone, &host.region), host)));
        let mut room = Self {
            places: places.into_values().collect(),
            placement,
            readings,
            replica_counts: OnceLock::new(),
            uncounted: Vec::new(),
            incoming_bytes: BTreeMap::new(),
            incoming_index_bytes: BTreeMap::new(),
            outgoing: BTreeMap::new(),
            overflowed: overflowed.filter_map(|m| Some((m.shard, m.dst?.host))).collect(),
        };
        for migration in counted {
            let shard = placement.shard(migration.shard);
            let from = migration
                .src
                .map(|src| src.host)
                .or_else(|| shard.filter(|_| migration.replaces_lone_voter())?.home_host());
            let to = migration.dst.filter(|_| migration.kind.copies());
            room.count(migration.shard, from, to.map(|dst| dst.host));
        }
        room
    }

    /// Whether `origin` may give `host` a replica of `shard`, or give its standby there a vote.
    ///
    /// A copy for repair, a drain or an operator only has to fit. Any other must leave a reserve. The placement
    /// group is small and no alarm stops its writes, so it may use any host that answers.
    pub fn may_take(&self, shard: &Shard, host: HostId, origin: Origin) -> bool {
        let is_required = matches!(origin, Origin::Repair | Origin::Drain | Origin::Manual)
            && !self.overflowed.contains(&(shard.id, host));
        let (worst, free): (_, fn(DiskSpace) -> u64) = match is_required {
            true => (Condition::Tight, |space| space.room_bytes),
            false => (Condition::Sound, DiskSpace::spare_bytes),
        };
        let fits = shard.replica_on(host).is_some()
            || self
                .free_disk(host, free)
                .is_none_or(|free| self.bytes_of(shard.id) <= free)
                && self
                    .free_memory(host, free)
                    .is_none_or(|free| self.arriving_index_bytes(shard.id) <= free);
        self.is_open(host)
            && (is_required || !self.reading(host).is_on_probation)
            && self.placement.may_hold(shard, host)
            && (shard.id.is_placement() || self.condition(host) <= worst && fits)
    }

    /// Adds the size of its copy to a proposal, so that it may share a slot. Copies that follow clients are
    /// paced by whole slots.
    pub fn sized(&self, mut proposal: Proposal) -> Proposal {
        let copies = matches!(
            proposal.kind,
            ProposalKind::Move { .. } | ProposalKind::Add { .. }
        );
        if copies && proposal.origin != Origin::Model && self.placement.copies_per_slot() > 1 {
            proposal.reasons.copy_bytes = self.readings.shard_bytes.get(&proposal.shard).copied();
        }
        proposal
    }

    /// Sizes the proposals, and drops those for balance that cannot soon start.
    pub fn startable(&self, proposals: impl IntoIterator<Item = Proposal>) -> Vec<Proposal> {
        let mut queue = MoveQueue::of(self.placement);
        let sized = proposals.into_iter().map(|proposal| self.sized(proposal));
        sized
            .filter(|proposal| proposal.origin != Origin::Balance || queue.admit(proposal))
            .collect()
    }

    /// Whether an automatic move may bring a home to `host`.
    pub fn may_take_home(&self, host: HostId) -> bool {
        self.is_open(host) && !self.condition(host).is_alarm() && !self.reading(host).is_on_probation
    }

    /// Whether the proposal's hosts may take what it brings. If so, it counts against later ones.
    pub fn admit(&mut self, proposal: &Proposal) -> bool {
        let Some(shard) = self.placement.shard(proposal.shard) else {
            return false;
        };
        let takes = |host| self.may_take(shard, host, proposal.origin);
        let is_admitted = match &proposal.kind {
            ProposalKind::Home { to } => self.may_take_home(*to),
            ProposalKind::Shift { voters, .. } => shard
                .standbys()
                .all(|(id, host)| !voters.contains(&id) || takes(host)),
            kind => kind.destination().is_none_or(takes),
        };
        if is_admitted {
            self.reserve(shard, &proposal.kind);
        }
        is_admitted
    }

    /// Limits the planner to what the hosts may take.
    pub fn restrict(&self, view: &mut PlacementView) {
        // The planner counts only bytes of data, so memory is converted at the cluster's ratio.
        let data: u128 = view.shards.values().map(|shard| u128::from(shard.bytes)).sum();
        let index: u64 = self.readings.index_bytes.values().sum();
        let as_data = |memory| u64::try_from((u128::from(memory) * data).checked_div(index.into())?).ok();
        for (id, host) in &mut view.hosts {
            let memory = self.free_memory(*id, DiskSpace::spare_bytes).and_then(as_data);
            host.spare_bytes = self
                .free_disk(*id, DiskSpace::spare_bytes)
                .into_iter()
                .chain(memory)
                .min();
            if host.accepts() && !self.may_take_home(*id) {
                host.admission = Admission::Cordoned;
            }
        }
    }

    /// The size of one replica; 0 if it is not known.
    pub(crate) fn bytes_of(&self, shard: ShardId) -> u64 {
        self.readings.shard_bytes.get(&shard).copied().unwrap_or(0)
    }

    /// Whether `host` is short of memory, and would gain some if `shard` left.
    pub(crate) fn sheds_for_memory(&self, shard: ShardId, host: HostId) -> bool {
        self.reading(host).memory.is_some_and(Memory::sheds) && self.index_bytes_of(shard) > 0
    }

    /// Counts a change as planned.
    pub(crate) fn reserve(&mut self, shard: &Shard, kind: &ProposalKind) {
        let (from, to) = match *kind {
            ProposalKind::Move { from, to, .. } => {
                (shard.replicas.get(&from).map(|replica| replica.host), to)
            }
            ProposalKind::Add { to } | ProposalKind::AddStandby { to } => (None, to),
            _ => return,
        };
        match self.replica_counts.get_mut() {
            Some(counts) => *counts.entry(to).or_default() += 1,
            None => self.uncounted.push(to),
        }
        self.count(shard.id, from, Some(to));
    }

    /// The worse of what is logged and what was last measured.
    pub(crate) fn condition(&self, host: HostId) -> Condition {
        let logged = self.placement.host(host).map(|host| host.condition);
        self.reading(host).condition.max(logged.unwrap_or_default())
    }

    pub(crate) fn places(&self) -> &[&'a Host] {
        &self.places
    }

    pub(crate) fn replica_counts(&self) -> &BTreeMap<HostId, u32> {
        self.replica_counts.get_or_init(|| {
            let mut counts = self.placement.replica_counts();
            for host in &self.uncounted {
                *counts.entry(*host).or_default() += 1;
            }
            counts
        })
    }

    /// How many replicas are leaving `host`.
    pub(crate) fn outgoing(&self, host: HostId) -> u32 {
        self.outgoing.get(&host).copied().unwrap_or(0)
    }

    fn count(&mut self, shard: ShardId, from: Option<HostId>, to: Option<HostId>) {
        let bytes = self.bytes_of(shard);
        if let Some(from) = from {
            *self.outgoing.entry(from).or_default() += 1;
        }
        if let Some(to) = to {
            *self.incoming_bytes.entry(to).or_default() += bytes;
            *self.incoming_index_bytes.entry(to).or_default() += self.arriving_index_bytes(shard);
        }
    }

    fn is_open(&self, host: HostId) -> bool {
        self.placement.host(host).is_some_and(Host::accepts) && !self.reading(host).is_silent
    }

    fn arriving_index_bytes(&self, shard: ShardId) -> u64 {
        let whole = self.readings.whole_index_bytes.get(&shard).copied();
        whole.unwrap_or(0).max(self.index_bytes_of(shard))
    }

    fn index_bytes_of(&self, shard: ShardId) -> u64 {
        self.readings.index_bytes.get(&shard).copied().unwrap_or(0)
    }

    fn free_disk(&self, host: HostId, free: fn(DiskSpace) -> u64) -> Option<u64> {
        let incoming = self.incoming_bytes.get(&host).copied().unwrap_or(0);
        Some(free(self.reading(host).space?).saturating_sub(incoming))
    }

    fn free_memory(&self, host: HostId, free: fn(DiskSpace) -> u64) -> Option<u64> {
        let incoming = self.incoming_index_bytes.get(&host).copied().unwrap_or(0);
        Some(free(self.reading(host).memory?.as_space()).saturating_sub(incoming))
    }

    fn reading(&self, host: HostId) -> Reading {
        self.readings.hosts.get(&host).copied().unwrap_or_default()
    }
}
