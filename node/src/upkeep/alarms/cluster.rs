//! Alarms about the cluster: hosts that are down, groups that lack voters, and unmet rules.

use client::proto::{Alarm, AlarmScope};
use controller::Discrepancy;
use placement::{HostId, OWN_SHARDS_MAX, OWN_SHARDS_SHARE, Placement, ShardId, unmet_rules};

use crate::host::{AlarmKind, Host, Liveness};

/// Empty on a host that leaves the report to the controller.
pub(super) fn alarms(host: &Host) -> Vec<Alarm> {
    if host.leads_placement() {
        let liveness = host.liveness();
        let mut alarms = survey(host, &liveness);
        alarms.extend(placement_group(host, &liveness));
        add_reports(host, &liveness, &mut alarms);
        alarms.extend(host.look_at_placement(|state| shard_cap(host, state)).flatten());
        alarms.extend(host.look_at_placement(own_shards).flatten());
        let now_ms = host.cluster_now_ms();
        alarms.extend(
            host.look_at_placement(|state| aborted_moves(state, now_ms))
                .unwrap_or_default(),
        );
        return alarms;
    }
    if !host.misses_controller() {
        return Vec::new();
    }
    let detail = format!("host {} reaches no quorum of the placement group", host.id().0);
    let mut alarms = survey(host, &host.liveness());
    alarms.push(AlarmKind::NoController.of(ShardId::PLACEMENT, detail));
    for alarm in &mut alarms {
        alarm.set_scope(AlarmScope::Unconfirmed);
    }
    alarms
}

/// Adds what only the controller has heard. A degraded host raises its own alarm too, which may not reach an operator.
fn add_reports(host: &Host, liveness: &Liveness, alarms: &mut Vec<Alarm>) {
    let (map, reports) = (host.map(), host.reports());
    for (id, evidence) in &reports.degraded {
        if *id != host.id() && map.hosts.contains_key(id) && !liveness.down.contains(id) {
            alarms.push(Alarm {
                scope: AlarmScope::Cluster.into(),
                ..AlarmKind::Degraded.at(*id, evidence.clone())
            });
        }
    }
    for (shard, reason) in &reports.unstarted {
        let alarm = AlarmKind::Unavailable.of(*shard, format!("the shard has not started: {reason}"));
        if !alarms
            .iter()
            .any(|known| known.shard_id == shard.0 && known.kind == alarm.kind)
        {
            alarms.push(alarm);
        }
    }
}

/// One alarm for each rule that cannot be met, naming the first of its shards.
pub(crate) fn rule_alarms(state: &Placement) -> Vec<Alarm> {
    let unmet = unmet_rules(state).into_iter().map(|(rule, shards)| {
        let detail = format!(
            "{rule} ({} of {} shards)",
            shards.len(),
            state.data_shards().count()
        );
        Alarm {
            host_id: state.controller().map_or(0, |controller| controller.host.0),
            since_ms: state.intent().changed_ms().unwrap_or(state.now_ms()),
            ..AlarmKind::Rule.of(shards.first().copied().unwrap_or(ShardId::PLACEMENT), detail)
        }
    });
    unmet.collect()
}

fn shard_cap(host: &Host, state: &Placement) -> Option<Alarm> {
    let (count, max) = (
        state.native_shards().count() as u64,
        host.config().shards.shards_max(state),
    );
    let detail = format!("there are {count} shards, and splits stop at {max}");
    (count >= max).then(|| AlarmKind::ShardCap.of(ShardId::PLACEMENT, detail))
}

fn own_shards(state: &Placement) -> Option<Alarm> {
    let taken = state.own_shards().count();
    let detail = format!("{taken} entities have a shard of their own, of {OWN_SHARDS_MAX} at most");
    (taken >= OWN_SHARDS_SHARE).then(|| AlarmKind::OwnShards.of(ShardId::PLACEMENT, detail))
}

fn aborted_moves(state: &Placement, now_ms: u64) -> Vec<Alarm> {
    let alarms = state
        .repeated_aborts(now_ms)
        .into_iter()
        .filter_map(|(last, count)| {
            let to = last
                .dst
                .map(|dst| format!(" to host {}", dst.host.0))
                .unwrap_or_default();
            let cause = last.abort_reason?;
            let detail = format!(
                "{count} migrations in a row were aborted, the last one{to} with the cause {cause:?}"
            );
            Some(AlarmKind::Moves.of(last.shard, detail))
        });
    alarms.collect()
}

fn survey(host: &Host, liveness: &Liveness) -> Vec<Alarm> {
    let map = host.map();
    let down = liveness.down.iter().filter_map(|id| {
        let at = map.hosts.get(id)?;
        let detail = format!(
            "{} in zone {}, region {}, does not answer",
            at.address, at.zone, at.region
        );
        Some(AlarmKind::HostDown.at(*id, detail))
    });
    let wanted = host.look_at_placement(|state| match storage::seeded_bug::is_on("B133") {
        // Seeded bug B133: too few hosts excuse too few copies.
        true => {
            let hosts = state.hosts().values().filter(|host| host.stays()).count();
            hosts.min(state.rules().replication_factor as usize)
        }
        false => state.rules().replication_factor as usize,
    });
    let shards = map.routes().filter_map(|route| {
        group(
            ShardId(route.shard_id),
            &route.hosts,
            wanted.unwrap_or(0),
            liveness,
        )
    });
    let rules = host.look_at_placement(rule_alarms).unwrap_or_default();
    down.chain(shards).chain(rules).chain(restores(host)).collect()
}

fn restores(host: &Host) -> Option<Alarm> {
    // The map follows the state only after a pause.
    let restores = host.look_at_placement(|state| state.restores().clone());
    let unfinished = restores.unwrap_or_else(|| host.map().restores.clone()).unfinished;
    let each = unfinished.iter().map(|(id, restore)| restore.title(*id));
    let detail = format!("unfinished: {}", Vec::from_iter(each).join(", "));
    (!unfinished.is_empty()).then(|| AlarmKind::Restoring.of(ShardId::PLACEMENT, detail))
}

fn placement_group(host: &Host, liveness: &Liveness) -> Option<Alarm> {
    let mut alarm = host.look_at_placement(|state| {
        let shard = state.shard(ShardId::PLACEMENT)?;
        let voters = Vec::from_iter(shard.voters().map(|(_, host)| host.0));
        // It grows from three to five only where that is safe.
        group(
            shard.id,
            &voters,
            state.voters_wanted(shard).min(3) as usize,
            liveness,
        )
    })??;
    alarm.detail.insert_str(0, "the placement group: ");
    Some(alarm)
}

fn group(shard: ShardId, voters: &[u64], wanted: usize, liveness: &Liveness) -> Option<Alarm> {
    if let Some(cause) = unroutable(shard, voters, liveness) {
        return Some(AlarmKind::Unavailable.of(shard, cause.to_owned()));
    }
    let hosts = voters.iter().copied().map(HostId);
    let mut missing = Vec::from_iter(hosts.filter(|host| !liveness.is_live(shard, *host)));
    missing.sort();
    let kind = match liveness.has_majority(shard, voters) {
        true if missing.is_empty() && voters.len() >= wanted => return None,
        true => AlarmKind::UnderReplicated,
        // Seeded bug B85: a lost quorum raises no alarm.
        false if storage::seeded_bug::is_on("B85") => return None,
        false => AlarmKind::Unavailable,
    };
    let (down, cut_off): (Vec<_>, Vec<_>) =
        missing.into_iter().partition(|host| liveness.down.contains(host));
    let (absent, cut_off): (Vec<_>, Vec<_>) = cut_off
        .into_iter()
        .partition(|host| liveness.has(shard, Discrepancy::Absent(*host)));
    let up = voters.len() - down.len() - absent.len();
    let mut detail = format!("{up} of {} voters up", voters.len().max(wanted));
    detail += &clause("down", &down);
    detail += &clause("without a usable replica", &absent);
    // Otherwise the hosts that are down explain it.
    if 2 * up > voters.len() {
        detail += &clause("out of contact", &cut_off);
    }
    Some(kind.of(shard, detail))
}

/// Why a shard is not served, where its voters do not explain that.
fn unroutable(shard: ShardId, voters: &[u64], liveness: &Liveness) -> Option<&'static str> {
    if voters == [0] {
        Some("no host that is up has these keys")
    } else if !liveness.has_majority(shard, voters) {
        None
    } else if liveness.has(shard, Discrepancy::RangeAhead) {
        Some("its replicas have a split or merge that is not in the shard map")
    } else {
        liveness
            .has(shard, Discrepancy::Unconfirmed)
            .then_some("no leader has reported since the forced recovery")
    }
}

fn clause(state: &str, hosts: &[HostId]) -> String {
    let ids = Vec::from_iter(hosts.iter().map(|host| host.0.to_string())).join(", ");
    match hosts.len() {
        0 => String::new(),
        1 => format!("; host {ids} is {state}"),
        _ => format!("; hosts {ids} are {state}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(voters: &[u64], down: &[u64], cut_off: &[u64]) -> String {
        let liveness = Liveness {
            discrepancies: Default::default(),
            down: down.iter().copied().map(HostId).collect(),
            cut_off: cut_off
                .iter()
                .map(|host| (HostId(*host), [ShardId(7)].into()))
                .collect(),
        };
        let alarm = group(ShardId(7), voters, 3, &liveness);
        alarm.map_or_else(String::new, |alarm| format!("{}: {}", alarm.kind, alarm.detail))
    }

    #[test]
    fn hosts_that_are_up_do_not_hide_a_range_that_is_not_served() {
        let [first, second] = [1, 2].map(|host| Discrepancy::Absent(HostId(host)));
        for (found, kind) in [
            (vec![first], "UNDERREPLICATED"),
            (vec![first, second], "UNAVAILABLE"),
            (vec![Discrepancy::RangeAhead], "UNAVAILABLE"),
            (vec![Discrepancy::Unconfirmed], "UNAVAILABLE"),
        ] {
            let liveness = Liveness {
                discrepancies: found.into_iter().map(|it| (ShardId(7), it)).collect(),
                down: Default::default(),
                cut_off: Default::default(),
            };
            assert_eq!(group(ShardId(7), &[1, 2, 3], 3, &liveness).unwrap().kind, kind);
        }
    }

    #[test]
    fn a_voter_counts_only_if_it_is_up_and_in_contact() {
        for (found, expected) in [
            (verdict(&[1, 2, 3], &[4], &[5]), ""),
            (verdict(&[1, 2], &[], &[]), "UNDERREPLICATED: 2 of 3 voters up"),
            (
                verdict(&[1, 2, 3], &[], &[3]),
                "UNDERREPLICATED: 3 of 3 voters up; host 3 is out of contact",
            ),
            (
                verdict(&[1, 2, 3], &[], &[2, 3]),
                "UNAVAILABLE: 3 of 3 voters up; hosts 2, 3 are out of contact",
            ),
            (
                verdict(&[4, 3, 2, 1], &[3, 4], &[1]),
                "UNAVAILABLE: 2 of 4 voters up; hosts 3, 4 are down",
            ),
        ] {
            assert_eq!(found, expected);
        }
    }
}
