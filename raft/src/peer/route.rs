//! Traffic classes: which of three streams to a peer carries a group's appends.
//!
//! Whatever is written to a TCP stream delays all that follows. The main stream, which has the heartbeats, votes and
//! reads of all groups, therefore takes only a few bytes of appends. A group with more in flight uses the bulk stream,
//! or the catch-up stream if the entries are committed: a backlog must not delay what writers wait for.
//!
//! A sender changes streams only while it has nothing in flight. An append that overtook another would conflict at an
//! index that is then acknowledged, and openraft would take that for a follower that has lost entries.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::link::Purpose;
use super::pipeline::{command_bytes, last_of};
use super::{Link, Peers};
use crate::types::TypeConfig;

/// Bytes of entries in flight on the main stream. A sender may hold as many as remain free, so that large
/// senders leave before small ones.
const MAIN_BYTES_MAX: usize = 96 << 10;
/// With this much in flight, the bulk stream is opened ahead of its use.
const OPEN_BYTES: usize = MAIN_BYTES_MAX / 8;
/// Bytes in flight on the catch-up stream. Both hosts hold them in memory, however many groups are behind.
const CATCH_UP_BYTES_MAX: usize = 8 << 20;
/// About what an entry takes beside its command.
const ENTRY_BYTES: usize = 16;
/// How long a sender stays on the bulk stream after it last needed it. Each change costs up to a round trip.
const LINGER: Duration = Duration::from_secs(5);

type Append = AppendEntriesRequest<TypeConfig>;

/// The streams to one peer.
pub(super) struct Streams {
    pub(super) main: Link,
    bulk: OnceLock<Link>,
    catch_up: OnceLock<Link>,
    main_bytes: AtomicUsize,
    catch_up_room: Arc<Semaphore>,
}

impl Streams {
    pub(super) fn open(peers: Peers, host: u64) -> Self {
        Self {
            main: Link::open(peers, host, Purpose::Main),
            bulk: OnceLock::new(),
            catch_up: OnceLock::new(),
            main_bytes: AtomicUsize::new(0),
            catch_up_room: Arc::new(Semaphore::new(CATCH_UP_BYTES_MAX)),
        }
    }

    /// Whether the peer is alive but takes no further connection. Heartbeats would then keep a leader that cannot
    /// replicate, unless the main stream carries everything.
    fn lacks_bulk(&self) -> bool {
        let opened = self.bulk.get().into_iter().chain(self.catch_up.get());
        opened
            .filter_map(Link::failed_at)
            .any(|at| self.main.is_connected_since(at))
    }
}

/// One sender's choice of stream.
pub(crate) struct Route {
    peers: Peers,
    host: u64,
    streams: Arc<Streams>,
    state: Mutex<State>,
    drained: Notify,
}

#[derive(Default)]
struct State {
    current: Purpose,
    appends: usize,
    bytes: usize,
    needed_bulk_at: Option<Instant>,
    lagged_at: Option<Instant>,
    /// On the catch-up stream, for the append that was admitted last.
    room: Option<OwnedSemaphorePermit>,
}

impl Route {
    pub(crate) fn new(peers: Peers, host: u64) -> Self {
        Self {
            streams: peers.streams(host),
            peers,
            host,
            state: Mutex::default(),
            drained: Notify::new(),
        }
    }

    /// Passes an append on once the sender is on the right stream for it.
    pub(crate) async fn admit(&self, append: Append) -> Append {
        if !append.entries.is_empty() {
            let wanted = self.choose(&append);
            while !self.try_change(wanted) {
                self.drained.notified().await;
            }
            if wanted == Purpose::CatchUp {
                let bytes = entry_bytes(&append).min(CATCH_UP_BYTES_MAX) as u32;
                let room = self.streams.catch_up_room.clone().acquire_many_owned(bytes).await;
                self.lock().room = room.ok();
            }
        } else if self.streams.lacks_bulk() {
            self.try_change(Purpose::Main);
        }
        append
    }

    /// Counts an append as in flight on the current stream.
    pub(crate) fn occupy(&self, append: &Append) -> Slot<'_> {
        let (mut state, bytes) = (self.lock(), entry_bytes(append));
        state.appends += 1;
        state.bytes += bytes;
        if state.current == Purpose::Main {
            self.streams.main_bytes.fetch_add(bytes, Relaxed);
        }
        Slot {
            route: self,
            purpose: state.current,
            bytes,
            _room: state.room.take(),
        }
    }

    fn choose(&self, append: &Append) -> Purpose {
        let (mut state, bytes) = (self.lock(), entry_bytes(append));
        let own = state.bytes + bytes;
        let total = self.streams.main_bytes.load(Relaxed)
            + match state.current {
                Purpose::Main => bytes,
                Purpose::Bulk | Purpose::CatchUp | Purpose::Probe => own,
            };
        if total > OPEN_BYTES {
            self.link(Purpose::Bulk);
        }
        if own + total > MAIN_BYTES_MAX {
            state.needed_bulk_at = Some(Instant::now());
            if last_of(append) <= append.leader_commit {
                state.lagged_at = state.needed_bulk_at;
            }
        }
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| at.elapsed() < LINGER);
        if !is_recent(state.needed_bulk_at) || self.streams.lacks_bulk() {
            Purpose::Main
        } else if is_recent(state.lagged_at) {
            Purpose::CatchUp
        } else {
            Purpose::Bulk
        }
    }

    fn try_change(&self, wanted: Purpose) -> bool {
        let mut state = self.lock();
        if state.appends == 0 {
            state.current = wanted;
        }
        state.current == wanted
    }

    fn link(&self, purpose: Purpose) -> &Link {
        let open = || Link::open(self.peers.clone(), self.host, purpose);
        match purpose {
            Purpose::Main | Purpose::Probe => &self.streams.main,
            Purpose::Bulk => self.streams.bulk.get_or_init(open),
            Purpose::CatchUp => self.streams.catch_up.get_or_init(open),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An append in flight. It must be held until the reply has come or is no longer wanted.
pub(crate) struct Slot<'a> {
    route: &'a Route,
    purpose: Purpose,
    bytes: usize,
    _room: Option<OwnedSemaphorePermit>,
}

impl Slot<'_> {
    pub(super) fn is_bulk(&self) -> bool {
        self.purpose != Purpose::Main
    }

    pub(super) fn is_catching_up(&self) -> bool {
        self.purpose == Purpose::CatchUp
    }

    pub(crate) fn link(&self) -> &Link {
        self.route.link(self.purpose)
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        if self.purpose == Purpose::Main {
            self.route.streams.main_bytes.fetch_sub(self.bytes, Relaxed);
        }
        let mut state = self.route.lock();
        state.appends -= 1;
        state.bytes -= self.bytes;
        if state.appends == 0 {
            self.route.drained.notify_one();
        }
    }
}

fn entry_bytes(append: &Append) -> usize {
    command_bytes(append) + append.entries.len() * ENTRY_BYTES
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::FutureExt;
    use openraft::vote::RaftLeaderId;

    use super::*;
    use crate::conformance::test_env;
    use crate::host::HostIdentity;
    use crate::proto;
    use crate::test_cluster::{Cluster, PATIENCE, roomy_options, until};
    use crate::types::{Command, Entry, LeaderId, LogId, Payload, Vote};

    fn append(bytes: usize) -> Append {
        let payload = Payload {
            command: Some(Command(vec![0; bytes].into())),
            ..Payload::default()
        };
        let log_id = LogId::new(LeaderId::new(1, 1), 1);
        Append {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: vec![Entry { log_id, payload }],
            leader_commit: None,
        }
    }

    fn large_command() -> Bytes {
        storage::shard::encode_batch(1, [Bytes::from(vec![0; 1 << 20])])
    }

    /// `None` if it has to wait.
    fn send(route: &Route, bytes: usize) -> Option<Slot<'_>> {
        Some(route.occupy(&route.admit(append(bytes)).now_or_never()?))
    }

    #[tokio::test(start_paused = true)]
    async fn large_senders_leave_the_main_stream_and_never_overtake_themselves() {
        let peers = Peers::new(
            HostIdentity {
                cluster_id: "c".into(),
                host: 1,
            },
            test_env(),
        );
        let [a, b, c] = [(); 3].map(|()| Route::new(peers.clone(), 2));
        let purpose = |route, bytes| send(route, bytes).map(|slot| slot.purpose);
        let on_main = send(&a, 40_000);
        assert_eq!(purpose(&b, 40_000), Some(Purpose::Bulk));
        assert_eq!(purpose(&c, 100), Some(Purpose::Main));
        assert_eq!(purpose(&a, 40_000), None);
        drop(on_main);
        let on_bulk = send(&a, 100);
        assert_eq!(purpose(&a, 100), Some(Purpose::Bulk));
        tokio::time::advance(LINGER).await;
        assert_eq!(purpose(&a, 100), None);
        drop(on_bulk);
        assert_eq!(purpose(&a, 40_000), Some(Purpose::Main));

        let mut backlog = append(500_000);
        backlog.leader_commit = last_of(&backlog);
        assert_eq!(c.occupy(&c.admit(backlog).await).purpose, Purpose::CatchUp);
        assert_eq!(purpose(&b, 500_000), Some(Purpose::Bulk));
    }

    #[tokio::test(start_paused = true)]
    async fn groups_that_catch_up_share_the_bytes_in_flight_and_hold_up_no_writer() {
        let identity = HostIdentity {
            cluster_id: "c".into(),
            host: 1,
        };
        let peers = Peers::new(identity, test_env());
        let [a, b, writer] = [(); 3].map(|()| Route::new(peers.clone(), 2));
        let backlog = || {
            let mut append = append(CATCH_UP_BYTES_MAX * 2 / 3);
            append.leader_commit = last_of(&append);
            append
        };
        let first = a.occupy(&a.admit(backlog()).await);
        let mut second = std::pin::pin!(b.admit(backlog()));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(send(&writer, CATCH_UP_BYTES_MAX).is_some());
        drop(first);
        assert!(second.now_or_never().is_some());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_entry_that_travels_for_several_leases_commits_and_holds_up_no_read() {
        let cluster = Cluster::start_with(roomy_options()).await;
        let leader = cluster.leader().await;
        let term = cluster.write(leader).await;
        cluster.limit_rate(200_000);
        let writer = leader.clone();
        let large = tokio::spawn(async move { writer.propose(large_command()).await });
        let began = Instant::now();
        while !large.is_finished() {
            assert!(began.elapsed() < PATIENCE, "it is sent again and again");
            leader.read_index().await.expect("a quorum answers");
            assert!(cluster.groups.iter().all(crate::Group::is_in_contact));
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        large.await.unwrap().expect("it is committed");
        assert_eq!(cluster.write(leader).await, term, "no election");
        cluster.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_main_stream_carries_everything_if_no_other_can_be_opened() {
        let cluster = Cluster::start_with(roomy_options()).await;
        let leader = cluster.leader().await;
        cluster.refuse_connections();
        let written = tokio::time::timeout(PATIENCE, leader.propose(large_command())).await;
        written.expect("in time").expect("it is committed");
        cluster.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_group_stays_awake_while_a_commit_waits_on_the_bulk_stream() {
        let cluster = Cluster::start_with(crate::RaftOptions {
            hibernate_after: Duration::from_millis(500),
            ..roomy_options()
        })
        .await;
        let [leader, a, b] = cluster.by_role().await;
        leader.propose(large_command()).await.expect("it is committed");
        cluster.hibernates().await;
        cluster.limit_rate(300_000);
        cluster.delay(Duration::from_millis(100));
        let (writer, before) = (leader.clone(), leader.status().last_index);
        let write = tokio::spawn(async move { writer.propose(Bytes::new()).await });
        let is_sent =
            || leader.status().last_index > before && leader.registered().core.cadence().has_bulk_in_flight();
        until("the entry is sent", || is_sent().then_some(())).await;
        // Another group's entries come between that entry and its commit.
        let others = [a, b].map(|follower| {
            let entry = proto::Entry {
                command: Some(large_command()),
                ..Default::default()
            };
            let body = proto::message::Body::Append(proto::Append {
                entries: vec![entry],
                ..Default::default()
            });
            let route = Route::new(leader.raft_host().peers().clone(), follower.replica().0);
            route
                .link(Purpose::Bulk)
                .start(proto::Message {
                    group: 7,
                    body: Some(body),
                    ..Default::default()
                })
                .unwrap()
        });
        let (at, _) = write.await.unwrap().expect("it is committed");
        tokio::select! {
            biased;
            _ = futures_util::future::select_all(others) => {}
            () = cluster.hibernates() => panic!("the order has overtaken the commit"),
        }
        cluster.hibernates().await;
        assert_eq!(leader.status().term, at.term, "no election");
        cluster.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_empty_append_leaves_a_bulk_stream_that_cannot_be_opened() {
        let cluster = Cluster::start_with(roomy_options()).await;
        let [leader, follower, _] = cluster.by_role().await;
        let route = Route::new(leader.raft_host().peers().clone(), follower.replica().0);
        route.streams.main.connected().await;
        cluster.refuse_connections();
        route.try_change(Purpose::Bulk);
        route.link(Purpose::Bulk);
        until("connecting fails", || route.streams.lacks_bulk().then_some(())).await;
        let empty = Append {
            entries: Vec::new(),
            ..append(0)
        };
        assert!(!route.occupy(&route.admit(empty).await).is_bulk());
        cluster.end().await;
    }
}
