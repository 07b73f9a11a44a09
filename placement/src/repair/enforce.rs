//! The next step that brings a shard closer to its rule, and where a new voter goes.
//!
//! Each step removes a bound from the shard's range, lowers the misfit of its voters, or brings the home
//! or a voter nearer to its region at no higher misfit. So enforcement ends.

use std::collections::BTreeSet;

use super::needs::Need;
use crate::command::SHARDS_MAX;
use crate::fit::Misfit;
use crate::ids::{HostId, Region, ReplicaId};
use crate::migration::{MigrationKind, ProposalKind};
use crate::model::{Host, HostState, Shard};
use crate::room::Room;
use crate::rules::Origin;
use crate::state::Placement;
use crate::version::ClusterVersion;

pub(super) fn enforce(placement: &Placement, shard: &Shard, room: &Room) -> Option<Need> {
    let bound = match placement.bound_within(&shard.range) {
        Some(at) if placement.is_end_of_own_shard(&at) => "an entity gets a shard of its own",
        _ => "a slot or a prefix rule begins or ends within the shard",
    };
    let (kind, text) = (split_at_bound(placement, shard).zip(Some(bound)))
        .or_else(|| improve_fit(placement, shard, room).zip(Some("the voters are not where the rules ask")))
        .or_else(|| bring_home(placement, shard, room).zip(Some("the home is not in its preferred region")))
        .or_else(|| gather(placement, shard, room).zip(Some("the quorum follows its entity")))?;
    Some(Need {
        origin: Origin::Rule,
        kind,
        text: text.to_owned(),
    })
}

/// Removes a standby that may not stay. The planner adds another if that pays.
pub(super) fn drop_standby(placement: &Placement, shard: &Shard, room: &Room) -> Option<Need> {
    let max = placement.intent().standbys_max() as usize;
    shard.standbys().enumerate().find_map(|(number, (from, host))| {
        let (origin, why) = match placement.host(host)? {
            host if host.is_lost() => (Origin::Repair, "its host is dead"),
            // The shard would be busy until the host confirms the deletion.
            host if host.state == HostState::Down => return None,
            host if host.admission.leaves() => (Origin::Drain, "its host is draining"),
            _ if !placement.may_hold(shard, host) => (Origin::Rule, "its region may not hold the shard"),
            _ if room.condition(host).sheds() => (Origin::Rule, "its host is short of disk space"),
            _ if room.sheds_for_memory(shard.id, host) => (Origin::Rule, "its host is short of memory"),
            _ if number >= max => (Origin::Rule, "the shard has too many"),
            _ => return None,
        };
        Some(Need {
            origin,
            kind: ProposalKind::RemoveStandby { from },
            text: format!("standby on {host}: {why}"),
        })
    })
}

/// The best host for a voter in place of `from`, or for one more: by fit, then one with space to spare, then a
/// standby, which needs no copy.
pub(super) fn best_host(
    placement: &Placement,
    shard: &Shard,
    from: Option<ReplicaId>,
    room: &Room,
    origin: Origin,
) -> Option<HostId> {
    best_host_among(placement, shard, from, room, |host| {
        room.may_take(shard, host.id, origin)
    })
}

/// A shift if `to` has a standby, else a move.
pub(super) fn replace_voter(
    placement: &Placement,
    shard: &Shard,
    from: ReplicaId,
    to: HostId,
) -> ProposalKind {
    // A shift needs a voter that stays. So the standby goes, and the next round moves the lone voter.
    if let Some(standby) = shard
        .replica_on(to)
        .filter(|_| shard.voter_count() == 1 && placement.are_all_up(&shard.voter_hosts()))
    {
        return ProposalKind::RemoveStandby { from: standby };
    }
    promote(placement, shard, Some(from), to).unwrap_or(ProposalKind::Move {
        from,
        to,
        take_home: false,
    })
}

/// A shift if `to` has a standby, else a new replica.
pub(super) fn add_voter(placement: &Placement, shard: &Shard, to: HostId) -> ProposalKind {
    promote(placement, shard, None, to).unwrap_or(ProposalKind::Add { to })
}

fn promote(
    placement: &Placement,
    shard: &Shard,
    from: Option<ReplicaId>,
    to: HostId,
) -> Option<ProposalKind> {
    let standby = shard.replica_on(to)?;
    let staying = shard.voters().map(|(id, _)| id).filter(|id| Some(*id) != from);
    let voters: BTreeSet<ReplicaId> = staying.chain([standby]).collect();
    let home = shard
        .home_host()
        .filter(|home| shard.hosts_of(&voters).contains(home) && placement.is_up(*home));
    Some(ProposalKind::Shift {
        voters,
        to: home.unwrap_or(to),
    })
}

fn best_host_among(
    placement: &Placement,
    shard: &Shard,
    from: Option<ReplicaId>,
    room: &Room,
    is_eligible: impl Fn(&Host) -> bool,
) -> Option<HostId> {
    let staying = hosts_after(shard, from, None);
    let has_standby = |host: &Host| shard.standbys().any(|(_, on)| on == host.id);
    let is_free =
        |host: &&Host| (shard.replica_on(host.id).is_none() || has_standby(host)) && is_eligible(host);
    // A standby that cannot catch up must not hold a repair back for ever.
    let avoids_standbys = shard.standbys().next().is_some() && last_shift_failed(placement, shard);
    let best = placement.hosts().values().filter(is_free).min_by_key(|host| {
        let misfit = || placement.misfit(shard, &hosts_after(shard, from, Some(host.id)));
        (
            avoids_standbys && has_standby(host),
            placement.supports(ClusterVersion::STANDBYS).then(misfit),
            room.condition(host.id),
            !room.may_take(shard, host.id, Origin::Balance),
            !has_standby(host),
            placement.crowding(host, &staying, room.replica_counts()),
        )
    });
    best.map(|host| host.id)
}

fn last_shift_failed(placement: &Placement, shard: &Shard) -> bool {
    let last = placement
        .migrations()
        .values()
        .rev()
        .find(|migration| migration.shard == shard.id);
    last.is_some_and(|last| {
        last.kind == MigrationKind::Shift && last.origin <= Origin::Drain && last.abort_reason.is_some()
    })
}

pub(super) fn hosts_after(shard: &Shard, from: Option<ReplicaId>, to: Option<HostId>) -> Vec<HostId> {
    shard
        .voters()
        .filter(|(id, _)| Some(*id) != from)
        .map(|(_, host)| host)
        .chain(to)
        .collect()
}

fn split_at_bound(placement: &Placement, shard: &Shard) -> Option<ProposalKind> {
    let at = placement.bound_within(&shard.range)?;
    (placement.shards().len() <= SHARDS_MAX).then_some(ProposalKind::Split { at })
}

fn improve_fit(placement: &Placement, shard: &Shard, room: &Room) -> Option<ProposalKind> {
    let (rule, before) = (
        placement.rule_of(shard),
        placement.misfit(shard, &shard.voter_hosts()),
    );
    let spreads =
        rule.survive.is_none() && before != Misfit::default() && has_emptier_region(placement, shard, room);
    if !spreads && !rule.demands(before, Misfit::default()) {
        return None;
    }
    let steps = shard.voters().filter_map(|(from, _)| {
        // With too few zones no shard fits, and each would search all hosts in every round.
        let fits_better =
            |host: HostId| placement.misfit(shard, &hosts_after(shard, Some(from), Some(host))) < before;
        room.places().iter().find(|host| fits_better(host.id))?;
        let to = best_host(placement, shard, Some(from), room, Origin::Rule)?;
        let after = placement.misfit(shard, &hosts_after(shard, Some(from), Some(to)));
        (rule.demands(before, after) || spreads && after < before && after.is_within(before)).then_some((
            after,
            shard.route_home() == Some(from),
            from,
            to,
        ))
    });
    let (.., from, to) = steps.min()?;
    Some(match shard.voter_count() {
        1 => add_voter(placement, shard, to),
        _ => replace_voter(placement, shard, from, to),
    })
}

/// Whether a voter could move to a region that has fewer. Without a goal that is optional, and waits for all voters.
fn has_emptier_region(placement: &Placement, shard: &Shard, room: &Room) -> bool {
    let voters = shard.voter_hosts();
    let regions = Vec::from_iter(
        voters
            .iter()
            .filter_map(|host| Some(&placement.host(*host)?.region)),
    );
    let count = |region: &Region| regions.iter().filter(|other| **other == region).count();
    let most = regions.iter().copied().map(count).max().unwrap_or(0);
    let mut hosts = room.places().iter();
    placement.are_all_up(&voters) && hosts.any(|host| count(&host.region) + 1 < most)
}

fn bring_home(placement: &Placement, shard: &Shard, room: &Room) -> Option<ProposalKind> {
    let region = placement.rule_of(shard).home?;
    if placement.may_lead(shard, shard.home_host()?) || !placement.can_move_voter(shard) {
        return None;
    }
    let voters = shard.voters().filter_map(|(_, host)| placement.host(host));
    let there = Vec::from_iter(voters.filter(|host| host.region == *region));
    if !there.is_empty() {
        return there
            .iter()
            .find(|host| room.may_take_home(host.id))
            .map(|host| ProposalKind::Home { to: host.id });
    }
    bring_voter(placement, shard, region, room)
}

/// Reactions gather a slot's quorum, but an entity must not depend on the region that it has left even while it is idle.
fn gather(placement: &Placement, shard: &Shard, room: &Room) -> Option<ProposalKind> {
    let region = placement.gathers_in(shard)?;
    // Seeded bug B179: the quorum of an entity's own shard stays behind.
    bring_voter(placement, shard, region, room).filter(|_| !crate::seeded_bug::is_on("B179"))
}

/// Replaces a voter outside `region` by one in it.
fn bring_voter(placement: &Placement, shard: &Shard, region: &Region, room: &Room) -> Option<ProposalKind> {
    if !placement.are_mostly_up(&shard.voter_hosts()) {
        return None;
    }
    let before = placement.misfit(shard, &shard.voter_hosts());
    let is_away = |host: HostId| placement.host(host).is_none_or(|host| host.region != *region);
    let away = shard.voters().filter(|(_, host)| is_away(*host));
    let steps = away.filter_map(|(from, _)| {
        let to = best_host_among(placement, shard, Some(from), room, |host| {
            host.region == *region && room.may_take(shard, host.id, Origin::Rule)
        })?;
        let after = placement.misfit(shard, &hosts_after(shard, Some(from), Some(to)));
        after
            .is_within(before)
            .then_some((after, shard.route_home() == Some(from), from, to))
    });
    let (.., from, to) = steps.min()?;
    Some(replace_voter(placement, shard, from, to))
}
