//! Holds clients back while this host may have missed a change of the rights: after its start, and after a pause of
//! its process or machine.
//!
//! The gate opens once the placement group's quorum has confirmed the rights, or has been out of reach for
//! [`PATIENCE`], since a region that is cut off must serve on. It holds the bytes of clients' connections, so it covers
//! every protocol and the streams that are open already. Calls between hosts, and probes, pass.
//!
//! Calls run on behind the closed gate, and queue output that the old rights allow. If the rights turn out to have
//! changed, the connections from before the pause are therefore ended.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use raft::HostContext;
use storage::seeded_bug;
use tokio::time::{sleep, timeout};

use super::replicate::{HOST_TIMEOUT, POLL_INTERVAL, confirm_anywhere};
use super::{Connection, Denied, Security, lock};
use crate::host::Host;

const PULSE_INTERVAL: Duration = Duration::from_millis(500);
/// Below [`HOST_TIMEOUT`], for which a change of the rights waits for each host.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// Outlasts an election, which the restart of the placement group's leader causes.
const PATIENCE: Duration = Duration::from_secs(5);
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(250);
const WAIT_PAUSE: Duration = Duration::from_millis(10);

pub(super) struct Gate {
    context: HostContext,
    is_settled: AtomicBool,
    /// When this process was last seen to run, by a clock that counts suspends; `u64::MAX` before it is watched.
    pulse_ms: AtomicU64,
    /// The newest revision of the rights that was enforced while the gate was open; `u64::MAX` before it first settles.
    revision_served: AtomicU64,
    held: Mutex<Vec<Weak<Connection>>>,
}

impl Gate {
    pub(super) fn new(context: HostContext) -> Arc<Self> {
        Arc::new(Self {
            context,
            is_settled: true.into(),
            pulse_ms: u64::MAX.into(),
            revision_served: u64::MAX.into(),
            held: Mutex::default(),
        })
    }

    /// After a pause, a client's request may run before the task that watches for pauses.
    fn is_open(&self) -> bool {
        !self.has_paused() && self.is_settled.load(SeqCst)
    }

    fn has_paused(&self) -> bool {
        let pulse_ms = self.pulse_ms.load(SeqCst);
        let silence = Duration::from_millis(self.now_ms().saturating_sub(pulse_ms));
        silence > PAUSE_MIN
    }

    fn now_ms(&self) -> u64 {
        self.context.boot_time().as_millis() as u64
    }

    /// Whether a connection must wait. If so, it is woken when the gate opens.
    pub(super) fn holds(&self, connection: &Arc<Connection>) -> bool {
        if self.is_open() {
            return false;
        }
        let mut held = lock(&self.held);
        if !connection.is_held.swap(true, SeqCst) {
            held.push(Arc::downgrade(connection));
        }
        !self.is_open()
    }

    /// For a request on a connection whose bytes are not held. The new rights may end that connection.
    pub(super) async fn pass(&self, connection: &Connection) -> Result<(), Denied> {
        while !self.is_open() {
            sleep(WAIT_PAUSE).await;
        }
        connection.require_open()
    }

    /// To be called before new rights are enforced.
    pub(super) fn note_revision(&self, revision: u64) {
        if self.is_open() {
            self.revision_served.fetch_max(revision, SeqCst);
        }
    }

    fn open(&self) {
        // Whoever is woken waits in `holds` for this lock, and then finds the gate open.
        let mut held = lock(&self.held);
        for connection in held.drain(..).filter_map(|held| held.upgrade()) {
            connection.is_held.store(false, SeqCst);
            connection.release();
        }
        self.is_settled.store(true, SeqCst);
    }

    async fn until_paused(&self) {
        loop {
            sleep(PULSE_INTERVAL).await;
            let now_ms = self.now_ms();
            // Seeded bug B111: a host that wakes from a pause trusts the rights that it had.
            if self.has_paused() && !seeded_bug::is_on("B111") {
                return;
            }
            self.pulse_ms.store(now_ms, SeqCst);
            // A connection may have taken a silence that was barely too short for a pause.
            if self.is_settled.load(SeqCst) {
                self.open();
            }
        }
    }
}

impl Security {
    /// Holds clients back until [`keep_gate`] has done its work. A host that has lost its rights refuses them instead.
    pub(crate) fn close_gate(&self) {
        self.gate.is_settled.store(self.has_lost_rights(), SeqCst);
    }
}

/// Opens the gate after the start and after each pause.
pub(crate) async fn keep_gate(host: Host) {
    let security = host.security();
    loop {
        security.close_gate();
        security.gate.pulse_ms.store(security.gate.now_ms(), SeqCst);
        tokio::select! {
            biased;
            () = security.gate.until_paused() => {}
            () = settle(&host) => {}
        }
    }
}

/// Opens the gate, and then catches up as soon as a quorum that was out of reach is back. Never returns.
async fn settle(host: &Host) {
    let (security, mut confirming) = (host.security(), Box::pin(confirm(host)));
    // Seeded bug B110: a host that restarts serves by its stored rights.
    let is_hasty = security.has_lost_rights() || seeded_bug::is_on("B110");
    let is_confirmed = !is_hasty && timeout(PATIENCE, &mut confirming).await.is_ok();
    let revision = security.rights().auth.revision;
    if security.gate.revision_served.swap(revision, SeqCst) < revision {
        security.connections.close_admitted();
    }
    security.gate.open();
    if !is_confirmed && !is_hasty {
        tracing::warn!("the placement group is out of reach; serving by the rights that this host knew");
        confirming.await;
    }
    loop {
        sleep(POLL_INTERVAL).await;
        if security.rights().auth.revision > 0 && host.misses_controller() {
            confirm(host).await;
        }
    }
}

/// Attempts overlap, so that a silent host does not delay the first one after an election.
async fn confirm(host: &Host) {
    let turns = stream::iter([()]).chain(stream::repeat(()).then(|()| sleep(ATTEMPT_INTERVAL)));
    let attempts = turns.map(|()| timeout(HOST_TIMEOUT, confirm_anywhere(host.clone())));
    let mut outcomes = attempts.buffer_unordered(usize::MAX).boxed();
    while !matches!(outcomes.next().await, Some(Ok(Ok(())))) {}
}
