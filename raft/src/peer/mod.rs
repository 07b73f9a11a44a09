//! How hosts reach each other: all groups share a main stream and two for bulk to each peer (`route`). Snapshots have their own.
//!
//! `link` is the outgoing side, `incoming` the other, `wire` what lies between them, `network` what openraft sees,
//! `service` the gRPC endpoint of [`crate::snapshot`].
//! A message lost with its connection is reported to the caller at once, never waited for.

mod batch;
mod health;
mod incoming;
pub(crate) mod link;
#[cfg(test)]
mod message_tests;
pub(crate) mod network;
pub(crate) mod pipeline;
pub(crate) mod route;
mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::time::Duration;

pub use incoming::serve_peer;
pub(crate) use link::{CallError, Link};
pub(crate) use network::NetworkFactory;
use route::Streams;
pub use service::PeerService;
use tokio::sync::watch;

use crate::disk_health::DiskHealth;
use crate::env::Env;
use crate::host::HostIdentity;
use crate::lease::drift::Drift;
use crate::proto;

/// The version of the peer protocol; hosts of another version are refused.
pub(crate) const PROTOCOL: u32 = 2;
/// The largest message a peer accepts. A longer one breaks the stream, which all groups share.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The longest command that may be proposed, in bytes: a message to a peer carries it, with room for what surrounds it.
pub const COMMAND_BYTES_MAX: usize = MESSAGE_BYTES_MAX - (4 << 20);

/// Every peer's address and link.
#[derive(Clone)]
pub(crate) struct Peers {
    shared: Arc<PeersShared>,
}

struct PeersShared {
    identity: HostIdentity,
    env: Env,
    addresses: RwLock<BTreeMap<u64, String>>,
    links: RwLock<BTreeMap<u64, Arc<Streams>>>,
    /// Hosts to which a stream has ended, or that were silent on it.
    lost: Mutex<BTreeSet<u64>>,
    /// The leader lease that each peer promised in its latest greeting, in milliseconds.
    leases_ms: RwLock<BTreeMap<u64, u64>>,
    requests: AtomicU64,
    disk_healths: watch::Sender<DiskHealth>,
    drift: Mutex<Drift>,
}

impl Peers {
    pub(crate) fn new(identity: HostIdentity, env: Env) -> Self {
        let shared = PeersShared {
            identity,
            env,
            addresses: RwLock::default(),
            links: RwLock::default(),
            lost: Mutex::default(),
            leases_ms: RwLock::default(),
            requests: AtomicU64::new(0),
            disk_healths: watch::Sender::default(),
            drift: Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    pub(crate) fn env(&self) -> &Env {
        &self.shared.env
    }

    pub(crate) fn disk_healths(&self) -> &watch::Sender<DiskHealth> {
        &self.shared.disk_healths
    }

    pub(crate) fn set_address(&self, host: u64, address: String) {
        self.shared
            .addresses
            .write()
            .expect("no panic under this lock")
            .insert(host, address);
    }

    pub(crate) fn forget_address(&self, host: u64) {
        let mut addresses = self.shared.addresses.write().expect("no panic under this lock");
        addresses.remove(&host);
        drop(addresses);
        let mut links = self.shared.links.write().expect("no panic under this lock");
        links.remove(&host);
    }

    pub(crate) fn address(&self, host: u64) -> Option<String> {
        self.shared
            .addresses
            .read()
            .expect("no panic under this lock")
            .get(&host)
            .cloned()
    }

    /// The main link to a host; opened at its first use.
    pub(crate) fn link(&self, host: u64) -> Link {
        self.streams(host).main.clone()
    }

    /// A new stream to a host, which ends with its last handle or its first failure.
    pub(crate) fn open_for_probes(&self, host: u64) -> Link {
        Link::open(self.clone(), host, link::Purpose::Probe)
    }

    fn streams(&self, host: u64) -> Arc<Streams> {
        if let Some(streams) = self
            .shared
            .links
            .read()
            .expect("no panic under this lock")
            .get(&host)
        {
            return streams.clone();
        }
        let mut links = self.shared.links.write().expect("no panic under this lock");
        links
            .entry(host)
            .or_insert_with(|| Arc::new(Streams::open(self.clone(), host)))
            .clone()
    }

    pub(crate) fn is_connected(&self, host: u64) -> bool {
        let links = self.shared.links.read().expect("no panic under this lock");
        links.get(&host).is_some_and(|to| to.main.is_connected())
    }

    pub(crate) fn is_connected_since(&self, host: u64, at: tokio::time::Instant) -> bool {
        let links = self.shared.links.read().expect("no panic under this lock");
        links.get(&host).is_some_and(|to| to.main.is_connected_since(at))
    }

    fn responds_within(&self, host: u64, limit: Duration) -> bool {
        let links = self.shared.links.read().expect("no panic under this lock");
        links.get(&host).is_some_and(|to| to.main.responds_within(limit))
    }

    /// False for a host that was never dialed.
    pub(crate) fn is_disconnected(&self, host: u64) -> bool {
        let links = self.shared.links.read().expect("no panic under this lock");
        links.get(&host).is_some_and(|to| !to.main.is_connected())
    }

    pub(crate) fn unresponsive(&self, limit: Duration) -> BTreeSet<placement::HostId> {
        let links = self.shared.links.read().expect("no panic under this lock");
        let silent = links.iter().filter(|(_, to)| !to.main.responds_within(limit));
        silent.map(|(host, _)| placement::HostId(*host)).collect()
    }

    pub(crate) fn requests(&self) -> u64 {
        self.shared.requests.load(Ordering::Relaxed)
    }

    fn note_requests(&self, count: usize) {
        self.shared.requests.fetch_add(count as u64, Ordering::Relaxed);
    }

    pub(crate) fn drift(&self) -> MutexGuard<'_, Drift> {
        self.shared.drift.lock().expect("no panic under this lock")
    }

    fn note_greeting(&self, host: u64, lease_ms: u64) {
        self.drift().note_connected(host, self.env().context.uptime());
        self.shared
            .leases_ms
            .write()
            .expect("no panic under this lock")
            .insert(host, lease_ms);
    }

    /// The shortest lease that any peer has promised.
    pub(crate) fn shortest_lease(&self) -> Option<Duration> {
        let leases_ms = self.shared.leases_ms.read().expect("no panic under this lock");
        leases_ms
            .values()
            .copied()
            .filter(|lease_ms| *lease_ms > 0)
            .min()
            .map(Duration::from_millis)
    }

    fn lose(&self, host: u64) {
        let mut lost = self.shared.lost.lock().expect("no panic under this lock");
        lost.insert(host);
    }

    /// The hosts that were lost since the last call.
    pub(crate) fn take_lost(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.shared.lost.lock().expect("no panic under this lock"))
    }

    /// Ends every link; later calls fail.
    pub(crate) fn close(&self) {
        self.shared
            .links
            .write()
            .expect("no panic under this lock")
            .clear();
    }

    pub(crate) fn hello(&self, to_host: u64) -> proto::Hello {
        proto::Hello {
            cluster_id: self.shared.identity.cluster_id.clone(),
            from_host: self.shared.identity.host,
            to_host,
            protocol: PROTOCOL,
            is_bulk: false,
        }
    }
}
