//! Slots for moves, counted in bytes, and the queue before them.
//!
//! A slot has [`SHARES`] shares, and a small copy takes only some. Any move may start while one share is free, so
//! small copies cannot keep a large one waiting. A limit that an operator has set counts moves, whatever their size.

use crate::ids::HostId;
use crate::migration::{Migration, MigrationState, Proposal, ProposalKind};
use crate::response::Slot;
use crate::rules::{Limits, Origin};
use crate::state::Placement;
use crate::version::ClusterVersion;

/// Outcomes of entries depend on these three, so a change needs a cluster version.
pub(crate) const SHARES: u64 = 8;
pub(crate) const SHARE_BYTES: u64 = 8 << 20;
pub(crate) const DEFAULT_SLOTS: u32 = 2;

/// The proposals that wait for slots. It admits as many as would fill the slots once more.
pub struct MoveQueue<'a> {
    placement: &'a Placement,
    waiting: Vec<(Slot, Origin, u64)>,
}

impl<'a> MoveQueue<'a> {
    /// The queue as it is logged.
    pub fn of(placement: &'a Placement) -> Self {
        let mut waiting = Vec::new();
        let waits = |m: &&Migration| {
            m.state == MigrationState::Proposed && !placement.limits.paused.contains(&m.origin)
        };
        for migration in placement.active_migrations().filter(waits) {
            let slots = placement.slots_wanted(migration).into_iter();
            waiting.extend(slots.map(|slot| (slot, migration.origin, placement.shares_of(migration))));
        }
        Self { placement, waiting }
    }

    /// Whether the proposal could start soon. If so, it counts against later ones that are no more urgent.
    pub fn admit(&mut self, proposal: &Proposal) -> bool {
        let (placement, origin) = (self.placement, proposal.origin);
        let host_of = |replica| Some(placement.shard(proposal.shard)?.replicas.get(replica)?.host);
        let slots = match &proposal.kind {
            ProposalKind::Home { .. } | ProposalKind::Shift { .. } => vec![Slot::Homes],
            ProposalKind::Move { from, to, .. } => placement.slots_between(host_of(from), Some(*to)),
            ProposalKind::Remove { from } | ProposalKind::RemoveStandby { from } => {
                placement.slots_between(host_of(from), None)
            }
            kind => placement.slots_between(None, kind.destination()),
        };
        let is_admitted = slots.iter().all(|slot| {
            let ahead = self
                .waiting
                .iter()
                .filter(|(at, by, _)| at == slot && *by <= origin);
            ahead.map(|(.., shares)| shares).sum::<u64>() < placement.shares_max(*slot, origin)
        });
        if is_admitted {
            let shares = placement.shares(proposal.reasons.copy_bytes);
            self.waiting
                .extend(slots.into_iter().map(|slot| (slot, origin, shares)));
        }
        is_admitted
    }
}

impl Placement {
    /// How many of the smallest copies fit into one slot.
    pub fn copies_per_slot(&self) -> u64 {
        let is_default = [self.limits.moves_in_max, self.limits.moves_out_max] == [DEFAULT_SLOTS; 2];
        match is_default && !self.has_move_limit && self.supports(ClusterVersion::ADOPTION) {
            true => SHARES,
            false => 1,
        }
    }

    pub(crate) fn shares_of(&self, migration: &Migration) -> u64 {
        self.shares(migration.reasons.copy_bytes.filter(|_| migration.kind.copies()))
    }

    /// The shares that `origin` may fill.
    pub(crate) fn shares_max(&self, slot: Slot, origin: Origin) -> u64 {
        let slots = match slot {
            Slot::In(_) => self.limits.moves_in_max,
            Slot::Out(_) => self.limits.moves_out_max,
            Slot::Homes => self.limits.homes_max,
        };
        u64::from(Limits::slots_for(origin, slots)) * SHARES
    }

    /// The shares that stay free if this small copy starts; 0 for any other migration.
    pub(crate) fn shares_beside(&self, migration: &Migration) -> u64 {
        let own = self.shares_of(migration);
        let free = |slot: Slot| {
            let holders = self.active_migrations().filter(|m| m.holds(slot));
            let held: u64 = holders.map(|m| self.shares_of(m)).sum();
            self.shares_max(slot, migration.origin).saturating_sub(held + own)
        };
        match own {
            SHARES => 0,
            _ => self
                .slots_wanted(migration)
                .into_iter()
                .map(free)
                .min()
                .unwrap_or(0),
        }
    }

    /// The slots that a migration needs to start.
    pub(crate) fn slots_wanted(&self, migration: &Migration) -> Vec<Slot> {
        match migration.kind.moves_home() {
            true => vec![Slot::Homes],
            false => self.slots_between(
                migration.src.map(|src| src.host),
                migration.dst.map(|dst| dst.host),
            ),
        }
    }

    fn slots_between(&self, from: Option<HostId>, to: Option<HostId>) -> Vec<Slot> {
        let out = from.filter(|host| self.is_up(*host)).map(Slot::Out);
        to.map(Slot::In).into_iter().chain(out).collect()
    }

    fn shares(&self, copy_bytes: Option<u64>) -> u64 {
        copy_bytes.map_or(SHARES, |bytes| {
            bytes
                .div_ceil(SHARE_BYTES)
                .clamp(SHARES / self.copies_per_slot(), SHARES)
        })
    }
}

impl Migration {
    pub(crate) fn holds(&self, slot: Slot) -> bool {
        match slot {
            Slot::In(host) => self.occupies_in() && self.dst.is_some_and(|dst| dst.host == host),
            Slot::Out(host) => self.occupies_out() && self.src.is_some_and(|src| src.host == host),
            Slot::Homes => self.occupies_home(),
        }
    }
}
