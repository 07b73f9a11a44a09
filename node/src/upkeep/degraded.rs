//! The DEGRADED alarm, and what a host does while it serves much worse than its peers.
//!
//! The evidence comes from its peers' probes ([`RaftHost::degradation`]), from the replicas that it has refused, and from
//! its disk (`stall`). The response is the same for all: it hands over its homes, declines new ones and holds no read
//! lease. A degraded peer declines too, so nothing moves while all hosts are equally bad.
//!
//! A handover needs a follower that has every entry, which a link that loses full packets prevents. If its peers blame
//! it, the host then withdraws for long enough that they elect other leaders.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft::{DiskHealth, Group, RaftHost, Symptom};
use tokio::time::{sleep, timeout};

use super::homes::hand_over;
use crate::host::{AlarmKind, Host};
use crate::metrics::cpu_time;
use crate::replicas::{ReplicaError, check_descriptors};
use crate::sync::lock;

/// The controller asks for a missing replica every five seconds.
const REFUSAL_LIFE: Duration = Duration::from_secs(12);
/// Homes stay after a single refusal.
const REFUSAL_GRACE: Duration = Duration::from_secs(3);
const CPU_WINDOW: Duration = Duration::from_secs(1);
const HANDOVER_PAUSE_MIN: Duration = Duration::from_millis(250);
/// Over a link that loses full packets, handovers fail only at their timeouts.
const LOSSY_HANDOVER_MAX: Duration = Duration::from_secs(3);
/// Attempts wake hibernating groups, and are futile while the other hosts are degraded too.
const HANDOVER_PAUSE_MAX: Duration = Duration::from_secs(16);

/// What other tasks contribute to the judgment. Times are uptimes.
#[derive(Clone, Default)]
pub(crate) struct Service(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    refusal: Option<Refusal>,
    withdrawn_until: Duration,
    evidence: Option<String>,
}

struct Refusal {
    first: Duration,
    last: Duration,
    evidence: String,
}

impl Service {
    /// Records the outcome of an order to create a replica. Only a refusal that any replica would get counts.
    pub(crate) fn note_creation(&self, outcome: &Result<(), ReplicaError>, now: Duration) {
        match outcome {
            Ok(()) => lock(&self.0).refusal = None,
            Err(
                error @ (ReplicaError::OpenFiles(_) | ReplicaError::Narrow { .. } | ReplicaError::Create(_)),
            ) => {
                let refusal = &mut lock(&self.0).refusal;
                *refusal = Some(Refusal {
                    first: refusal.as_ref().map_or(now, |earlier| earlier.first),
                    last: now,
                    evidence: format!("it refuses new replicas: {error}"),
                });
            }
            Err(_) => {}
        }
    }

    /// The detail of the DEGRADED alarm, while it is raised.
    pub(crate) fn evidence(&self) -> Option<String> {
        lock(&self.0).evidence.clone()
    }
}

/// Combines the evidence into the health by which the host's Raft groups act.
pub(super) struct Judge {
    /// The uptime and the CPU time at the start of the window.
    cpu_sample: (Duration, Duration),
}

impl Judge {
    pub(super) fn new(host: &Host) -> Self {
        Self {
            cpu_sample: (host.uptime(), cpu_time()),
        }
    }

    pub(super) fn update(&mut self, host: &Host, service: &Service, disk: DiskHealth) {
        let (Some(raft), now) = (host.raft(), host.uptime()) else {
            return;
        };
        if now >= self.cpu_sample.0 + CPU_WINDOW {
            let (since, used) = std::mem::replace(&mut self.cpu_sample, (now, cpu_time()));
            let cores = self
                .cpu_sample
                .1
                .saturating_sub(used)
                .div_duration_f64(now - since);
            // A host that counts as busy is not starved.
            raft.set_cpu_use(if host.config().emulation.ample_cpu {
                f64::INFINITY
            } else {
                cores
            });
        }
        let blame = raft.degradation().map(|blame| blame.to_string());
        // The controller sends a degraded host no more orders, so refusals end before their cause does.
        let has_refused = lock(&service.0).refusal.is_some();
        if has_refused && let refusal @ Err(_) = check_descriptors(host) {
            service.note_creation(&refusal, now);
        }
        let mut state = lock(&service.0);
        state
            .refusal
            .take_if(|refusal| now >= refusal.last + REFUSAL_LIFE);
        let keeps_refusing = state
            .refusal
            .as_ref()
            .is_some_and(|refusal| refusal.last >= refusal.first + REFUSAL_GRACE);
        raft.set_disk_health(disk.max(match blame.is_some() || keeps_refusing {
            _ if now < state.withdrawn_until => DiskHealth::Hung,
            true => DiskHealth::Slow,
            false => DiskHealth::Sound,
        }));
        state.evidence = blame.or_else(|| Some(state.refusal.as_ref()?.evidence.clone()));
        host.set_alarm(AlarmKind::Degraded, state.evidence.clone());
    }
}

pub(crate) async fn resign_while_degraded(host: Host, service: Service) {
    let Some(raft) = host.raft() else { return };
    let mut pause = HANDOVER_PAUSE_MIN;
    loop {
        sleep(pause).await;
        if raft.disk_health() != DiskHealth::Slow || !raft.groups().iter().any(Group::is_leader) {
            pause = HANDOVER_PAUSE_MIN;
            continue;
        }
        match raft.degradation().map(|blame| blame.symptom) {
            Some(Symptom::LosesPackets) => drop(timeout(LOSSY_HANDOVER_MAX, hand_over(&host)).await),
            _ => hand_over(&host).await,
        }
        pause = HANDOVER_PAUSE_MAX.min(pause * 2);
        if raft.degradation().is_some() && leads_without_need(&host, raft) {
            let length = Duration::from_millis(host.config().raft.election_max_ms) * 2;
            tracing::warn!(
                ?length,
                "degraded, and unable to hand over: withdrawing from all groups"
            );
            lock(&service.0).withdrawn_until = host.uptime() + length;
            pause = HANDOVER_PAUSE_MAX;
        }
    }
}

/// Whether the host leads a group whose other voters could elect a leader.
fn leads_without_need(host: &Host, raft: &RaftHost) -> bool {
    let mut down = raft.unresponsive_peers();
    // Behind such a link every peer can seem unresponsive, but those that blame this host are up.
    let accusers = raft.degradation().map(|blame| blame.accusers).unwrap_or_default();
    down.retain(|peer| !accusers.contains(peer));
    down.extend(host.recorded_as_down().unwrap_or_default());
    let mut led = raft.groups().into_iter().filter(Group::is_leader);
    led.any(|group| {
        let status = group.status();
        status.voters.iter().all(|voters| {
            let hosts = voters.iter().filter_map(|voter| status.hosts.get(voter));
            2 * hosts.filter(|id| **id != host.id() && !down.contains(id)).count() > voters.len()
        })
    })
}
