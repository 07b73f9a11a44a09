//! Hosts as operators see them: their state, what they take on, and what one that leaves still holds.

use std::collections::BTreeMap;

use client::proto::{Affinity, DepartureReply, HostStatus, Remnant};
use placement::{Admission, Host, HostId, HostState, Placement, Refusal};
use tonic::Status;

use crate::membership::DECOMMISSIONED;

/// Affinities shown for each host.
const AFFINITIES_MAX: usize = 8;

/// A name, not a field, so that a host which does not know it refuses it.
const UNSAFE_DECOMMISSIONING: &str = "decommissioning-unsafe";

/// What operators call each admission.
const ADMISSIONS: [(Admission, &str); 4] = [
    (Admission::Open, "open"),
    (Admission::Cordoned, "cordoned"),
    (Admission::Draining, "draining"),
    (Admission::Decommissioning, "decommissioning"),
];

/// The admission of this name.
pub(in crate::service) fn admission_named(name: &str) -> Option<Admission> {
    if name == UNSAFE_DECOMMISSIONING {
        return Some(Admission::Decommissioning);
    }
    let found = ADMISSIONS.iter().find(|(_, known)| *known == name);
    found.map(|(admission, _)| *admission)
}

/// Why the admission of this name could cost the last copy of a range, unless the name accepts that.
pub(in crate::service) fn loss_refusal(state: &Placement, host: HostId, name: &str) -> Option<Refusal> {
    placement::last_copy_refusal(state, host).filter(|_| is_guarded(name))
}

/// Whether the admission of this name gives a host up, and must not cost the last copy of a range.
pub(in crate::service) fn is_guarded(name: &str) -> bool {
    name == name_of(Admission::Decommissioning)
}

/// Whether a host is a member that does not answer.
pub(in crate::service) fn is_silent(state: &Placement, host: HostId) -> bool {
    state
        .host(host)
        .is_some_and(|it| matches!(it.state, HostState::Down | HostState::Dead))
}

fn name_of(admission: Admission) -> &'static str {
    let found = ADMISSIONS.iter().find(|(known, _)| *known == admission);
    found.map_or("", |(_, name)| name)
}

/// The hosts, but those that have left for good unless they are asked for.
pub(in crate::service) fn hosts(state: &Placement, decommissioned: bool) -> Vec<HostStatus> {
    let (hosts, mut held) = (state.hosts().values(), holdings(state));
    hosts
        .filter(|host| decommissioned || host.state != HostState::Removed)
        .map(|host| host_status(host, &mut held))
        .collect()
}

/// A refusal to let a host join; one that has left for good is told so in a word for programs.
pub(in crate::service) fn not_joined(refusal: &Refusal) -> Status {
    let mut status = Status::failed_precondition(refusal.to_string());
    if let Refusal::HostRemoved(id) = refusal {
        status.metadata_mut().insert(DECOMMISSIONED, id.0.into());
    }
    status
}

/// What a host still holds.
pub(in crate::service) fn departure(state: &Placement, host: HostId, now_ms: u64) -> DepartureReply {
    let remnant = |remnant: placement::Remnant| Remnant {
        shard_id: remnant.shard.0,
        replica_id: remnant.replica.map_or(0, |replica| replica.0),
        is_home: remnant.is_home,
        waits_for: remnant.holdup.to_string(),
    };
    DepartureReply {
        host: state
            .host(host)
            .map(|known| host_status(known, &mut holdings(state))),
        remnants: placement::remnants(state, host, now_ms)
            .into_iter()
            .map(remnant)
            .collect(),
    }
}

/// What the shards say of one host.
#[derive(Default)]
struct Holdings {
    replicas: u64,
    homes: u64,
    affinities: Vec<Affinity>,
}

fn holdings(state: &Placement) -> BTreeMap<HostId, Holdings> {
    let mut held = BTreeMap::<HostId, Holdings>::new();
    for shard in state.data_shards() {
        for replica in shard.replicas.values() {
            let own = held.entry(replica.host).or_default();
            own.replicas += 1;
            own.homes += u64::from(shard.home_host() == Some(replica.host));
        }
        for (host, &score_ppm) in state.affinity(shard.id).into_iter().flat_map(|it| &it.scores.0) {
            held.entry(*host).or_default().affinities.push(Affinity {
                shard_id: shard.id.0,
                score_ppm,
            });
        }
    }
    held
}

fn host_status(host: &Host, held: &mut BTreeMap<HostId, Holdings>) -> HostStatus {
    let Holdings {
        replicas,
        homes,
        mut affinities,
    } = held.remove(&host.id).unwrap_or_default();
    affinities.sort_by_key(|affinity| (std::cmp::Reverse(affinity.score_ppm), affinity.shard_id));
    affinities.truncate(AFFINITIES_MAX);
    HostStatus {
        host_id: host.id.0,
        address: host.address.clone(),
        zone: host.zone.0.clone(),
        region: host.region.0.clone(),
        state: state_of(host).to_owned(),
        replicas,
        homes,
        capacity_bytes: host.capacity_bytes,
        affinities,
        admission: name_of(host.admission).to_owned(),
    }
}

fn state_of(host: &Host) -> &'static str {
    match (host.state, host.admission) {
        (HostState::Up, Admission::Open) => "up",
        (HostState::Up, admission) => name_of(admission),
        (HostState::Down, _) => "down",
        (HostState::Dead, _) => "dead",
        (HostState::Removed, _) => "decommissioned",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_admission_has_one_name() {
        for (admission, name) in ADMISSIONS {
            assert_eq!(admission_named(name), Some(admission));
            assert_eq!(name_of(admission), name);
        }
        assert_eq!(admission_named("closed"), None);
    }
}
