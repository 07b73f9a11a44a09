//! Which groups of a host are awake, and which have changed.
//!
//! A hibernating group applies nothing. Periodic tasks therefore visit only these, and cost nothing for the rest.
//! Tasks that depend only on a group's state also skip those that are awake and have applied nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use placement::ShardId;
use tokio::sync::watch;

use crate::host::RaftHost;

/// About this many awake groups count as written in each pass, in rotation, whether or not they are.
const ROTATED: usize = 8;

/// A position in one process's sequence of changes. The default is before the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChangeCursor(pub u64);

/// What one task has seen of [`RaftHost::written_groups`].
#[derive(Debug, Default)]
pub struct WriteCursor {
    changes: ChangeCursor,
    /// The number of its last pass, among those of all tasks.
    pass: u64,
    rotation: usize,
}

/// Raised after a group's state has changed. A flag, so that applying takes no lock that groups share.
#[derive(Clone, Default)]
pub(crate) struct Written(Arc<AtomicBool>);

impl Written {
    pub(crate) fn raise(&self) {
        self.0.store(true, Ordering::Release);
    }
}

struct Awake {
    written: Written,
    /// The last pass that found the flag raised.
    pass: u64,
}

#[derive(Default)]
pub(crate) struct Activity {
    state: Mutex<State>,
    /// Rises with each change of leader, term or members.
    pub(crate) leaderships: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    awake: BTreeMap<ShardId, Awake>,
    passes: u64,
    recent_wakes: u64,
    next: u64,
    /// The latest change of each group, by its position; and the inverse.
    changes: BTreeMap<u64, ShardId>,
    positions: BTreeMap<ShardId, u64>,
    /// By host: the groups that hibernate without their member there.
    absent: BTreeMap<u64, BTreeSet<ShardId>>,
}

impl Activity {
    pub(crate) fn note_start(&self, group: ShardId, written: Written) {
        written.raise();
        self.lock().awake.insert(group, Awake { written, pass: 0 });
    }

    pub(crate) fn note_wake(&self) {
        self.lock().recent_wakes += 1;
    }

    /// A decaying count of the groups woken from hibernation: about those of the last 16 calls.
    pub(crate) fn sample_wakes(&self) -> u64 {
        let mut state = self.lock();
        state.recent_wakes = state.recent_wakes * 15 / 16;
        state.recent_wakes
    }

    pub(crate) fn note_stop(&self, group: ShardId) {
        // In this order, so that `active_groups` finds it in one of the two.
        self.note_change(group);
        self.lock().awake.remove(&group);
    }

    pub(crate) fn note_change(&self, group: ShardId) {
        let state = &mut *self.lock();
        if let Some(previous) = state.positions.insert(group, state.next) {
            state.changes.remove(&previous);
        }
        state.changes.insert(state.next, group);
        state.next += 1;
    }

    pub(crate) fn note_absent(&self, group: ShardId, host: u64) {
        self.lock().absent.entry(host).or_default().insert(group);
    }

    /// Takes a group that left out a member on a host which is reachable again.
    pub(crate) fn take_returned(&self, is_reachable: impl Fn(u64) -> bool) -> Option<ShardId> {
        let absent = &mut self.lock().absent;
        absent.retain(|_, groups| !groups.is_empty());
        absent
            .iter_mut()
            .find(|(host, _)| is_reachable(**host))?
            .1
            .pop_first()
    }

    pub(crate) fn awake(&self) -> BTreeSet<ShardId> {
        self.lock().awake.keys().copied().collect()
    }

    fn written_since(&self, cursor: &mut WriteCursor) -> BTreeSet<ShardId> {
        let state = &mut *self.lock();
        state.passes += 1;
        let since = std::mem::replace(&mut cursor.pass, state.passes);
        cursor.rotation = (cursor.rotation + 1) % state.awake.len().div_ceil(ROTATED).max(1);
        let mut written = Vec::new();
        for (place, (group, awake)) in state.awake.iter_mut().enumerate() {
            if awake.written.0.swap(false, Ordering::Acquire) {
                awake.pass = state.passes;
            }
            if awake.pass > since || place / ROTATED == cursor.rotation {
                written.push(*group);
            }
        }
        BTreeSet::from_iter(written)
    }

    fn changed_since(&self, cursor: &mut ChangeCursor) -> BTreeSet<ShardId> {
        let state = self.lock();
        let since = std::mem::replace(&mut cursor.0, state.next);
        state.changes.range(since..).map(|(_, group)| *group).collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RaftHost {
    /// The groups that were opened, closed or stopped, or got another leader, term or membership, since
    /// `cursor`. Advances the cursor.
    pub fn changed_groups(&self, cursor: &mut ChangeCursor) -> BTreeSet<ShardId> {
        self.activity().changed_since(cursor)
    }

    /// The same with all groups that are awake: every group that may have applied an entry since `cursor`.
    pub fn active_groups(&self, cursor: &mut ChangeCursor) -> BTreeSet<ShardId> {
        let mut active = self.activity().awake();
        active.extend(self.changed_groups(cursor));
        active
    }

    /// The groups that have changed, applied an entry or installed a snapshot since `cursor`. A few other awake ones
    /// are added in rotation, so that a caller eventually notices what has any other cause.
    pub fn written_groups(&self, cursor: &mut WriteCursor) -> BTreeSet<ShardId> {
        let mut written = self.activity().written_since(cursor);
        written.extend(self.changed_groups(&mut cursor.changes));
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{Cluster, until};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_group_is_active_if_it_was_awake_at_any_time_since_the_cursor() {
        let cluster = Cluster::start().await;
        let leader = cluster.leader().await;
        let (host, mut cursor) = (leader.raft_host(), ChangeCursor::default());
        for _ in 0..2 {
            cluster.write(leader).await;
            cluster.hibernates().await;
            assert_eq!(host.active_groups(&mut cursor), BTreeSet::from([leader.id()]));
            until("none is active", || {
                host.active_groups(&mut cursor).is_empty().then_some(())
            })
            .await;
        }
        host.close_group(leader.id()).await;
        assert_eq!(host.changed_groups(&mut cursor), BTreeSet::from([leader.id()]));
        cluster.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn every_task_sees_a_written_group_at_once_and_the_others_in_rotation() {
        let cluster = Cluster::start().await;
        let leader = cluster.leader().await;
        let held = leader.core().await.expect("it runs");
        let activity = leader.raft_host().activity();
        (1_000..1_100).for_each(|id| activity.note_start(ShardId(id), Written::default()));
        let mut cursors = [WriteCursor::default(), WriteCursor::default()];
        for cursor in &mut cursors {
            assert_eq!(activity.written_since(cursor), activity.awake());
        }
        let mut seen = BTreeSet::new();
        for _ in 0..=100 / ROTATED {
            cluster.write(leader).await;
            for cursor in &mut cursors {
                let written = activity.written_since(cursor);
                assert!(written.contains(&leader.id()) && written.len() <= ROTATED + 1);
                seen.extend(written);
            }
        }
        assert_eq!(seen, activity.awake());
        drop(held);
        cluster.end().await;
    }
}
