//! What a host learns from the controller's polls, whether or not it has a placement replica.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use client::proto::BalancerStatus;
use godwit_control::proto::ObserveRequest;
use placement::ClusterVersion;
use prost::Message;

use crate::host::Host;
use crate::sync;

/// Polls come five times a second. This is longer than a change of controller takes.
const SILENCE_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Polled {
    last: Mutex<LastPoll>,
    controller_address: Mutex<String>,
    /// An encoded [`BalancerStatus`], or nothing.
    status: Mutex<Bytes>,
}

#[derive(Default, Clone, Copy)]
struct LastPoll {
    /// This host's uptime.
    at: Duration,
    clock_ms: u64,
    cluster_version: u32,
}

impl Host {
    pub(crate) fn note_poll(&self, request: &ObserveRequest) {
        sync::lock(&self.shared.cluster.polled.controller_address).clone_from(&request.from_address);
        sync::lock(&self.shared.cluster.polled.status).clone_from(&request.balancer);
        let mut last = self.last_poll();
        *last = LastPoll {
            at: self.uptime(),
            clock_ms: request.clock_ms,
            cluster_version: request.cluster_version.max(last.cluster_version),
        };
    }

    /// A cluster version that is known to be active.
    pub fn cluster_version(&self) -> ClusterVersion {
        let applied = self.look_at_placement(|state| state.versions().active);
        applied
            .unwrap_or(ClusterVersion::FIRST)
            .max(ClusterVersion(self.last_poll().cluster_version))
    }

    /// The time by which the controller judges deadlines. It is ahead of this host's if any member's clock is.
    pub(crate) fn cluster_now_ms(&self) -> u64 {
        let last = *self.last_poll();
        let controller_ms = last.clock_ms + self.uptime().saturating_sub(last.at).as_millis() as u64;
        let logged_ms = self.look_at_placement(|state| state.now_ms()).unwrap_or(0);
        self.now_ms().max(controller_ms).max(logged_ms)
    }

    /// Whether no controller has polled this host lately.
    pub(crate) fn is_unobserved(&self) -> bool {
        self.uptime() > self.last_poll().at + SILENCE_MAX
    }

    /// The status that came with the last poll, unless that controller may be gone.
    pub(crate) fn balancer_status(&self) -> Option<BalancerStatus> {
        let encoded = sync::lock(&self.shared.cluster.polled.status).clone();
        let is_current = !encoded.is_empty() && !self.is_unobserved();
        BalancerStatus::decode(is_current.then_some(encoded)?).ok()
    }

    /// Where the last poll came from.
    pub(crate) fn controller_address(&self) -> Option<String> {
        let address = sync::lock(&self.shared.cluster.polled.controller_address).clone();
        Some(address).filter(|address| !address.is_empty())
    }

    fn last_poll(&self) -> MutexGuard<'_, LastPoll> {
        sync::lock(&self.shared.cluster.polled.last)
    }
}
