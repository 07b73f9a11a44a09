//! The two places where openraft waits for read leases: before it stores a vote, and before it learns of a match.
//!
//! Every vote, a candidate's own included, is stored before it counts, and every commit follows from matches. So
//! openraft needs no change: to it, a lease is a slow disk or a slow network. Heartbeats are never held.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use storage::seeded_bug;
use tokio::sync::Notify;

use super::state::{Leader, Lease, LeaseState};
use crate::runtime::HostContext;
use crate::types::{LeaderId, Vote};

impl From<&LeaderId> for Leader {
    fn from(id: &LeaderId) -> Self {
        Self {
            term: id.term,
            replica: id.node_id,
        }
    }
}

/// A replica's [`LeaseState`], shared by its tasks.
pub(crate) struct Fence {
    context: HostContext,
    state: Mutex<LeaseState>,
    /// Mirrors the state, so that appends of a group without holders take no lock.
    tracks_holders: AtomicBool,
    changed: Notify,
}

impl Fence {
    pub(crate) fn new(context: HostContext, vote: Option<Vote>) -> Self {
        let mut state = LeaseState::default();
        if let Some(vote) = vote {
            state.note_vote(vote.leader_id().into());
        }
        Self {
            context,
            state: Mutex::new(state),
            tracks_holders: AtomicBool::new(false),
            changed: Notify::new(),
        }
    }

    /// Reads the state. The time is taken under the lock, so it never goes back from one call to the next.
    pub(super) fn read<T>(&self, read: impl FnOnce(&LeaseState, Duration) -> T) -> T {
        read(&self.lock(), self.context.uptime())
    }

    pub(super) fn update<T>(&self, change: impl FnOnce(&mut LeaseState, Duration) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state, self.context.uptime());
        self.tracks_holders
            .store(state.tracks_holders(), Ordering::SeqCst);
        self.changed.notify_waiters();
        result
    }

    /// The live lease, unless the machine was suspended since it was requested.
    pub(super) fn lease(&self) -> Option<Lease> {
        let (lease, now) = self.read(|state, now| Some((state.lease(now)?, now)))?;
        (now.saturating_sub(lease.since) <= self.context.awake_for()).then_some(lease)
    }

    /// Waits until a vote may be stored. That of an elected leader decides nothing, and does not wait.
    pub(crate) async fn admit_vote(&self, vote: &Vote) {
        self.update(|state, _| state.note_vote(vote.leader_id().into()));
        if !vote.is_committed() {
            // Later promises are to this very candidate, which has won without this vote and may renew them for ever.
            self.outlast_promise_until(self.read(|state, _| state.promised_until()))
                .await;
        }
    }

    pub(crate) async fn outlast_promise(&self) {
        self.outlast_promise_until(Duration::MAX).await;
    }

    async fn outlast_promise_until(&self, latest: Duration) {
        // Seeded bug B70: replicas, a deposed leader among them, vote while a lease is out.
        if !seeded_bug::is_on("B70") {
            self.wait_until(|state| state.promised_until().min(latest)).await;
        }
    }

    /// Ends the promise to a leader that is known to have ordered a transfer.
    pub(crate) fn release(&self, leader: &LeaderId) {
        self.update(|state, _| state.release(leader.into()));
    }

    /// Ends the lease for good: the log that reads rely on may be deleted.
    pub(crate) fn close(&self) {
        self.update(|state, _| state.begin_recall());
    }

    pub(crate) fn tracks_holders(&self) -> bool {
        self.tracks_holders.load(Ordering::SeqCst)
    }

    /// Waits until a member's match may count towards a commit.
    pub(crate) async fn admit_match(&self, leader: Leader, member: u64, index: u64) {
        self.update(|state, now| state.note_match(leader, member, index, now));
        // Seeded bug B71: an entry commits without a holder.
        if !seeded_bug::is_on("B71") {
            self.wait_until(|state| state.blocked_until(leader, index)).await;
        }
    }

    /// Waits for an uptime that may change with the state.
    pub(super) async fn wait_until(&self, deadline: impl Fn(&LeaseState) -> Duration) {
        loop {
            let changed = self.changed.notified();
            let left = self.read(|state, now| deadline(state).saturating_sub(now));
            if left.is_zero() {
                return;
            }
            drop(tokio::time::timeout(left, changed).await);
        }
    }

    fn lock(&self) -> MutexGuard<'_, LeaseState> {
        self.state.lock().expect("no panic under this lock")
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::runtime::ClockSkew;

    #[tokio::test(start_paused = true)]
    async fn a_vote_waits_for_the_promise_to_the_former_leader_but_not_for_those_to_its_candidate() {
        const LEASE: Duration = Duration::from_secs(1);
        let (former, candidate) = (Vote::new_committed(1, 1), Vote::new(2, 2));
        let fence = Fence::new(HostContext::new(1, ClockSkew::default()), Some(former));
        let promise =
            |to: &Vote| fence.update(|state, now| state.promise(to.leader_id().into(), now + LEASE));
        assert!(promise(&former));
        let mut admitted = std::pin::pin!(fence.admit_vote(&candidate));
        for _ in 0..3 {
            assert_eq!(admitted.as_mut().now_or_never(), None);
            assert!(promise(&candidate) && !promise(&former));
            tokio::time::sleep(LEASE * 2 / 5).await;
        }
        assert_eq!(admitted.now_or_never(), Some(()));
    }
}
