//! Snapshots on their way: how many at once, at what rate, and how far each has come.
//!
//! A host sends a few snapshots at once, at the rates of [`pacing`](crate::snapshot::pacing); whoever comes later waits. It receives a few at
//! once and tells others to come again. Both are waited for as long as it takes: what is told of a transfer that waits or
//! moves ([`SnapshotProgress`]) is what keeps a migration from being given up for standing still.
//!
//! The placement group's snapshot is small, and every migration waits for its entries, so it waits for nobody.
//!
//! Time is the host's own ([`HostContext::uptime`]), and a pause is one of the runtime's, so both are virtual in a
//! simulation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use placement::ShardId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::runtime::HostContext;
use crate::snapshot::failures::Failures;
use crate::snapshot::pacing::{Pacing, SnapshotRates};
use crate::snapshot::strain::UsualLatency;

/// How long a replica that was sent a snapshot, and is not held back, may go without more of the log behind it.
const CATCH_UP: Duration = Duration::from_secs(30);

/// What snapshots may take from a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotLimits {
    /// Snapshots that leave a host at once.
    pub sends_max: usize,
    /// Snapshots that a host receives at once.
    pub receives_max: usize,
    /// At what rates they leave it.
    pub rates: SnapshotRates,
    /// The least rate of a move, in percent of the bytes a second that its shard's log grows by; above 100. At 200 the writes during
    /// a copy are as many bytes as the state was at its beginning.
    pub growth_percent: u64,
}

impl Default for SnapshotLimits {
    fn default() -> Self {
        Self {
            sends_max: 2,
            receives_max: 2,
            rates: SnapshotRates::default(),
            growth_percent: 200,
        }
    }
}

/// How far the transfer of a snapshot has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotProgress {
    /// It waits for its turn, here or at the receiver.
    Waiting,
    /// It is being sent: this many bytes so far.
    Sending {
        /// Bytes of frames that the receiver has.
        bytes: u64,
    },
    /// All of it was sent, and the receiver makes it its own: the larger it is, the longer that takes.
    Installing {
        /// When it began to, by this host's uptime.
        since: Duration,
    },
}

/// What a host's snapshots have come to, since it was started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SnapshotCounts {
    /// Under way to other hosts.
    pub sending: u64,
    /// Waiting to be sent.
    pub waiting: u64,
    /// Under way to this host.
    pub receiving: u64,
    /// Bytes sent.
    pub sent_bytes: u64,
    /// Bytes received.
    pub received_bytes: u64,
    /// Transfers that were told to come again.
    pub turned_away: u64,
    /// For how long frames, and the log behind them, were held back by the rate.
    pub held_back_ms: u64,
}

/// All snapshots that leave or reach one host. A cheap handle.
#[derive(Clone)]
pub(crate) struct Transfers {
    shared: Arc<Shared>,
}

struct Shared {
    context: HostContext,
    sends: Arc<Semaphore>,
    receives: Arc<Semaphore>,
    receives_max: usize,
    growth_percent: u64,
    pacing: Mutex<Pacing>,
    under_way: Mutex<BTreeMap<Target, SnapshotProgress>>,
    /// The expected bytes of those whose checkpoint is open.
    sizes: Mutex<BTreeMap<Target, u64>>,
    /// Of each group, when a snapshot was installed last by whom it was sent to, or the log behind it held back.
    arrived: Mutex<BTreeMap<u64, Duration>>,
    failures: Mutex<Failures>,
    totals: Totals,
}

#[derive(Default)]
struct Totals {
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    turned_away: AtomicU64,
    held_back_us: AtomicU64,
}

/// The group, and the replica that is to be brought up to date.
type Target = (u64, u64);

impl Transfers {
    pub(crate) fn new(limits: SnapshotLimits, context: HostContext) -> Self {
        let shared = Shared {
            context,
            sends: Arc::new(Semaphore::new(limits.sends_max)),
            receives: Arc::new(Semaphore::new(limits.receives_max)),
            receives_max: limits.receives_max,
            growth_percent: limits.growth_percent,
            pacing: Mutex::new(Pacing::new(limits.rates)),
            under_way: Mutex::default(),
            sizes: Mutex::default(),
            arrived: Mutex::default(),
            failures: Mutex::default(),
            totals: Totals::default(),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Announces a transfer to a replica, a voter or not yet one, which waits until [`Transfer::begin`].
    pub(crate) fn announce(&self, group: u64, to: u64, is_voter: bool) -> Transfer {
        let transfer = Transfer {
            transfers: self.clone(),
            target: (group, to),
            is_voter,
        };
        transfer.note(SnapshotProgress::Waiting);
        transfer
    }

    /// The right to receive a snapshot of a group; `None` while as many as may be are received.
    pub(crate) fn receive(&self, group: u64) -> Option<Receiving> {
        if is_placement(group) {
            return Some(Receiving {
                transfers: self.clone(),
                _slot: None,
            });
        }
        let slot = self.shared.receives.clone().try_acquire_owned();
        let Ok(slot) = slot else {
            self.shared.totals.turned_away.fetch_add(1, Ordering::Relaxed);
            return None;
        };
        Some(Receiving {
            transfers: self.clone(),
            _slot: Some(slot),
        })
    }

    /// Changes the rates, and which replicas are to replace lost ones, for frames that are yet to be sent.
    pub(crate) fn set_pace(&self, rates: SnapshotRates, repairs: BTreeSet<u64>) {
        self.pacing().set(rates, repairs);
    }

    pub(crate) fn note_failure(&self, group: u64, host: u64, error: &str) {
        self.failures().record(group, host, error, self.uptime());
    }

    pub(crate) fn failures(&self) -> MutexGuard<'_, Failures> {
        self.shared.failures.lock().expect("no panic under this lock")
    }

    fn pacing(&self) -> MutexGuard<'_, Pacing> {
        self.shared.pacing.lock().expect("no panic under this lock")
    }

    /// How far the snapshot for this replica has come; `None` where there is none under way.
    pub(crate) fn progress(&self, group: u64, to: u64) -> Option<SnapshotProgress> {
        self.under_way().get(&(group, to)).copied()
    }

    /// About how many bytes that snapshot has; 0 while it waits, or if that is not known.
    pub(crate) fn expected_bytes(&self, group: u64, to: u64) -> u64 {
        self.sizes().get(&(group, to)).copied().unwrap_or(0)
    }

    fn sizes(&self) -> MutexGuard<'_, BTreeMap<Target, u64>> {
        self.shared.sizes.lock().expect("no panic under this lock")
    }

    /// Counts an entry that was proposed at `began` and is now applied.
    pub(crate) fn note_commit(&self, began: Duration, usual: &Mutex<UsualLatency>) {
        let (now, mut usual) = (self.uptime(), usual.lock().expect("no panic under this lock"));
        self.pacing()
            .strain
            .note_commit(now, now.saturating_sub(began), &mut usual);
    }

    pub(super) fn note_strained_receiver(&self) {
        self.pacing().note_strained_receiver();
    }

    /// A replica that is far behind gets more of the log. If that is kept for a snapshot's sake, it stays so.
    pub(super) fn keep_log(&self, group: u64) {
        if self.is_bringing(group) {
            self.hold_log(group);
        }
    }

    /// Keeps the group's log for another [`CATCH_UP`].
    pub(super) fn hold_log(&self, group: u64) {
        self.arrived().insert(group, self.uptime());
    }

    /// Whether the receiver has acknowledged a part of the snapshot that is under way.
    pub(super) fn has_delivered(&self, group: u64, to: u64) -> bool {
        matches!(
            self.progress(group, to),
            Some(SnapshotProgress::Sending { bytes: 1.. } | SnapshotProgress::Installing { .. })
        )
    }

    /// Whether a snapshot of the group has its turn, or has arrived so lately that its replica may still need the log behind it,
    /// or is about to be sent with another state.
    pub(crate) fn is_bringing(&self, group: u64) -> bool {
        let is_sent = |(target, progress): (&Target, &SnapshotProgress)| {
            target.0 == group && *progress != SnapshotProgress::Waiting
        };
        let arrived = self.arrived().get(&group).copied();
        let is_fresh = arrived.is_some_and(|at| self.shared.context.uptime() < at + CATCH_UP);
        is_fresh || self.under_way().iter().any(is_sent)
    }

    fn arrived(&self) -> MutexGuard<'_, BTreeMap<u64, Duration>> {
        self.shared.arrived.lock().expect("no panic under this lock")
    }

    /// A replica that is not a voter gets `bytes` of the log behind a snapshot: how long to wait before it gets more, where
    /// `least` bytes a second are what it needs.
    pub(crate) fn catches_up(&self, group: u64, to: u64, bytes: u64, least: u64) -> Duration {
        if is_placement(group) {
            return Duration::ZERO;
        }
        let now = self.uptime();
        self.arrived().insert(group, now);
        self.held_back(self.pacing().take_for_learner(now, bytes, to, least))
    }

    /// [`SnapshotLimits::growth_percent`].
    pub(crate) fn growth_percent(&self) -> u64 {
        self.shared.growth_percent
    }

    /// The time by which snapshots are paced.
    pub(crate) fn uptime(&self) -> Duration {
        self.shared.context.uptime()
    }

    /// Counts a wait.
    fn held_back(&self, wait: Duration) -> Duration {
        let wait_us = u64::try_from(wait.as_micros()).unwrap_or(u64::MAX);
        let total = &self.shared.totals.held_back_us;
        total.fetch_add(wait_us, Ordering::Relaxed);
        wait
    }

    pub(crate) fn counts(&self) -> SnapshotCounts {
        let totals = &self.shared.totals;
        let (under_way, waiting) = {
            let known = self.under_way();
            let waiting = known
                .values()
                .filter(|progress| **progress == SnapshotProgress::Waiting);
            (known.len() as u64, waiting.count() as u64)
        };
        let free = self.shared.receives.available_permits();
        SnapshotCounts {
            sending: under_way - waiting,
            waiting,
            receiving: self.shared.receives_max.saturating_sub(free) as u64,
            sent_bytes: totals.sent_bytes.load(Ordering::Relaxed),
            received_bytes: totals.received_bytes.load(Ordering::Relaxed),
            turned_away: totals.turned_away.load(Ordering::Relaxed),
            held_back_ms: totals.held_back_us.load(Ordering::Relaxed) / 1_000,
        }
    }

    fn under_way(&self) -> MutexGuard<'_, BTreeMap<Target, SnapshotProgress>> {
        self.shared.under_way.lock().expect("no panic under this lock")
    }
}

fn is_placement(group: u64) -> bool {
    group == ShardId::PLACEMENT.0
}

/// A transfer that was announced; over when it is dropped.
pub(crate) struct Transfer {
    transfers: Transfers,
    target: Target,
    is_voter: bool,
}

impl Transfer {
    /// Waits for its turn.
    pub(crate) async fn begin(self: &Arc<Self>) -> Sending {
        let mut sending = Sending {
            transfer: self.clone(),
            sent_bytes: 0,
            slot: None,
        };
        sending.hold_slot().await;
        sending
    }

    pub(super) fn note_size(&self, bytes: u64) {
        self.transfers.sizes().insert(self.target, bytes);
    }

    /// The other side has installed it.
    pub(crate) fn arrives(&self) {
        self.puts_off();
    }

    /// It is begun again at once, with a state that is known to openraft: until then no later one is taken.
    pub(crate) fn comes_again(&self) {
        self.puts_off();
    }

    fn puts_off(&self) {
        self.transfers.hold_log(self.target.0);
    }

    /// A copy that began in an earlier term has come this far.
    pub(super) fn note_awaited(&self, progress: SnapshotProgress) {
        self.note(progress);
        self.puts_off();
    }

    /// It was told to come again.
    pub(crate) fn waits(&self) {
        self.note_size(0);
        self.note(SnapshotProgress::Waiting);
    }

    fn note(&self, progress: SnapshotProgress) {
        self.transfers.under_way().insert(self.target, progress);
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.transfers.under_way().remove(&self.target);
        self.transfers.sizes().remove(&self.target);
    }
}

/// A turn to send.
pub(crate) struct Sending {
    transfer: Arc<Transfer>,
    sent_bytes: u64,
    slot: Option<OwnedSemaphorePermit>,
}

impl Sending {
    /// Waits for a slot, unless it has one.
    async fn hold_slot(&mut self) {
        if self.slot.is_none() && !is_placement(self.transfer.target.0) {
            // The semaphore is never closed.
            self.slot = self
                .transfer
                .transfers
                .shared
                .sends
                .clone()
                .acquire_owned()
                .await
                .ok();
        }
        self.transfer.note(SnapshotProgress::Sending {
            bytes: self.sent_bytes,
        });
    }

    /// Takes a slot if one is free. A resumed copy goes on without, since its receiver would not wait for a queue.
    pub(super) fn retake_slot(&mut self) {
        if self.slot.is_none() && !is_placement(self.transfer.target.0) {
            self.slot = self
                .transfer
                .transfers
                .shared
                .sends
                .clone()
                .try_acquire_owned()
                .ok();
        }
    }

    pub(super) fn release_slot(&mut self) {
        self.slot = None;
    }

    /// Counts a message, and returns how long it has to wait. A move gets no fewer than `least` bytes a second, as far
    /// as all snapshots together may.
    pub(super) fn reserve(&self, bytes: usize, least: u64) -> Duration {
        let (bytes, transfers) = (bytes as u64, &self.transfer.transfers);
        let (group, to) = self.transfer.target;
        transfers
            .shared
            .totals
            .sent_bytes
            .fetch_add(bytes, Ordering::Relaxed);
        if is_placement(group) {
            return Duration::ZERO;
        }
        let now = transfers.uptime();
        transfers.held_back(
            transfers
                .pacing()
                .take(now, bytes, to, self.transfer.is_voter, least),
        )
    }

    pub(super) fn note_delivered(&mut self, bytes: usize) {
        self.sent_bytes += bytes as u64;
        self.transfer.note(SnapshotProgress::Sending {
            bytes: self.sent_bytes,
        });
    }

    /// Bytes delivered so far.
    pub(crate) fn sent_bytes(&self) -> u64 {
        self.sent_bytes
    }

    /// The last frame was delivered.
    pub(crate) fn ends(&mut self) {
        self.release_slot();
        let since = self.transfer.transfers.uptime();
        self.transfer.note(SnapshotProgress::Installing { since });
    }
}

/// The right to receive one snapshot.
pub(crate) struct Receiving {
    transfers: Transfers,
    _slot: Option<OwnedSemaphorePermit>,
}

impl Receiving {
    /// Counts a frame.
    pub(crate) fn note(&self, bytes: usize) {
        let received = &self.transfers.shared.totals.received_bytes;
        received.fetch_add(bytes as u64, Ordering::Relaxed);
        self.transfers.pacing().strain.note_copy(self.transfers.uptime());
    }

    pub(super) fn is_strained(&self) -> bool {
        self.transfers
            .pacing()
            .strain
            .is_strained(self.transfers.uptime())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::runtime::ClockSkew;
    use crate::snapshot::pacing::BURST;

    const MIB: usize = 1 << 20;

    fn transfers(limits: SnapshotLimits) -> Transfers {
        Transfers::new(limits, HostContext::new(1, ClockSkew::default()))
    }

    fn all(bytes_per_s: u64) -> SnapshotRates {
        SnapshotRates {
            bytes_per_s,
            ..SnapshotRates::default()
        }
    }

    async fn send(transfers: Transfers, to: u64, frames: usize) {
        let transfer = Arc::new(transfers.announce(7, to, true));
        let sending = transfer.begin().await;
        for _ in 0..frames {
            tokio::time::sleep(sending.reserve(MIB, 0)).await;
        }
    }

    /// Two at once do not get twice the rate, and what the first leaves unused is not saved up.
    #[tokio::test(start_paused = true)]
    async fn all_snapshots_of_a_host_share_one_rate() {
        let transfers = transfers(SnapshotLimits {
            rates: all(10 << 20),
            ..SnapshotLimits::default()
        });
        tokio::time::sleep(Duration::from_secs(60)).await;
        let began = Instant::now();
        tokio::join!(send(transfers.clone(), 1, 50), send(transfers.clone(), 2, 50));
        let took = began.elapsed();
        let expected = Duration::from_secs(10) - BURST;
        assert!(took >= expected && took < expected + BURST, "{took:?}");
        let counts = transfers.counts();
        assert_eq!(counts.sent_bytes, 100 * MIB as u64);
        assert_eq!((counts.sending, counts.waiting), (0, 0));
        assert!(counts.held_back_ms > 9_000, "{counts:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_limit_nothing_waits_and_a_new_rate_counts_at_once() {
        let transfers = transfers(SnapshotLimits {
            rates: all(0),
            ..SnapshotLimits::default()
        });
        let began = Instant::now();
        send(transfers.clone(), 1, 1_000).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
        transfers.set_pace(all(1 << 20), BTreeSet::new());
        send(transfers.clone(), 1, 3).await;
        assert_eq!(began.elapsed(), Duration::from_secs(3) - BURST);
    }

    #[tokio::test(start_paused = true)]
    async fn the_third_snapshot_waits_for_one_of_the_first_two() {
        let transfers = transfers(SnapshotLimits::default());
        let first: Vec<_> = [1, 2, 3]
            .map(|to| Arc::new(transfers.announce(7, to, true)))
            .into();
        let (one, two) = (first[0].begin().await, first[1].begin().await);
        let early = tokio::time::timeout(Duration::from_secs(3_600), first[2].begin()).await;
        assert!(early.is_err(), "three at once");
        assert_eq!(transfers.progress(7, 3), Some(SnapshotProgress::Waiting));
        assert_eq!(transfers.counts().sending, 2);
        // The placement group's does not wait behind them.
        let placement = Arc::new(transfers.announce(ShardId::PLACEMENT.0, 9, true));
        drop(placement.begin().await);
        drop(one);
        let mut three = first[2].begin().await;
        three.note_delivered(10);
        assert_eq!(
            transfers.progress(7, 3),
            Some(SnapshotProgress::Sending { bytes: 10 })
        );
        first[0].waits();
        assert_eq!(transfers.progress(7, 1), Some(SnapshotProgress::Waiting));
        drop((two, three, first, placement));
        assert_eq!(transfers.progress(7, 3), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_is_brought_up_to_date_until_a_moment_after_its_snapshot_arrived() {
        let transfers = transfers(SnapshotLimits::default());
        let transfer = Arc::new(transfers.announce(7, 1, true));
        assert!(!transfers.is_bringing(7), "it waits for its turn");
        let mut sending = transfer.begin().await;
        assert!(transfers.is_bringing(7) && !transfers.is_bringing(8));
        sending.ends();
        let is_installing = || {
            matches!(
                transfers.progress(7, 1),
                Some(SnapshotProgress::Installing { .. })
            )
        };
        assert!(
            is_installing() && transfers.is_bringing(7),
            "it still needs the log behind it"
        );
        drop(sending);
        transfer.waits();
        assert!(!transfers.is_bringing(7), "it was turned away");
        transfer.comes_again();
        assert!(transfers.is_bringing(7), "it is begun again at once");
        transfer.arrives();
        drop(transfer);
        tokio::time::sleep(CATCH_UP - Duration::from_millis(1)).await;
        assert!(transfers.is_bringing(7));
        tokio::time::sleep(Duration::from_millis(2)).await;
        assert!(!transfers.is_bringing(7));
    }

    #[tokio::test]
    async fn who_cannot_be_received_is_told_to_come_again() {
        let transfers = transfers(SnapshotLimits {
            receives_max: 1,
            ..SnapshotLimits::default()
        });
        let receiving = transfers.receive(7).expect("the first");
        receiving.note(5);
        assert!(transfers.receive(8).is_none());
        assert!(transfers.receive(ShardId::PLACEMENT.0).is_some());
        let counts = transfers.counts();
        assert_eq!(
            (counts.receiving, counts.turned_away, counts.received_bytes),
            (1, 1, 5)
        );
        drop(receiving);
        assert!(transfers.receive(8).is_some());
    }
}
