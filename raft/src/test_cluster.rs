//! For tests: one group on three hosts of this process, whose streams can be slowed, silenced and ended.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join;
use futures_util::{StreamExt, stream};
use placement::{HostId, ReplicaId, ShardId};
use storage::shard::encode_batch;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex, split};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;

use crate::config::RaftOptions;
use crate::conformance::{Stores, test_env};
use crate::env::{Connecting, Connector, Env, IoStream};
use crate::group::Group;
use crate::host::{HostIdentity, RaftHost, StartGroup};
use crate::peer::{PeerService, serve_peer};

const GROUP: ShardId = ShardId(1);
const HOSTS: u64 = 3;
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Requests,
    Replies,
}

/// Hosts reach each other by their number; one that is missing is down.
#[derive(Clone, Default)]
struct Net {
    peers: Arc<Mutex<BTreeMap<String, Peer>>>,
    /// How long bytes are under way, at least.
    delay: Arc<Mutex<Duration>>,
    /// Bytes a second of each stream.
    rate: Arc<Mutex<Option<u32>>>,
    /// The host to which bytes only trickle.
    slow: Arc<Mutex<Option<String>>>,
    held: watch::Sender<Option<Direction>>,
    carries_snapshots: Arc<AtomicBool>,
}

impl Net {
    /// Carries one direction of a stream to its end.
    async fn carry(
        &self,
        address: &str,
        direction: Direction,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut bytes = Vec::with_capacity(1 << 16);
        while from.read_buf(&mut bytes).await? > 0 {
            drop(
                self.held
                    .subscribe()
                    .wait_for(|held| *held != Some(direction))
                    .await,
            );
            let delay = *self.delay.lock().unwrap();
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            let is_slow = self.slow.lock().unwrap().as_deref() == Some(address);
            let rate = is_slow.then_some(100_000).or(*self.rate.lock().unwrap());
            if let Some(rate) = rate {
                tokio::time::sleep(Duration::from_secs(bytes.len() as u64) / rate).await;
            }
            to.write_all(&bytes).await?;
            bytes.clear();
        }
        to.shutdown().await
    }
}

#[derive(Clone)]
struct Peer {
    host: Arc<OnceLock<RaftHost>>,
    /// Cancelled: its streams end, and nothing comes through new ones.
    silence: CancellationToken,
    /// Cancelled: the streams to it are closed.
    killed: CancellationToken,
}

/// How one host reaches the others.
struct Way {
    net: Net,
    silence: CancellationToken,
}

impl Connector for Way {
    fn connect(&self, address: String) -> Connecting {
        let peer = self.net.peers.lock().unwrap().get(&address).cloned();
        let (net, own_silence) = (self.net.clone(), self.silence.clone());
        Box::pin(async move {
            let Peer {
                host,
                silence,
                killed,
            } = peer.ok_or(io::ErrorKind::ConnectionRefused)?;
            let (near, left) = duplex(1 << 20);
            let (right, mut far) = duplex(1 << 20);
            tokio::spawn(async move {
                let (left, right) = (split(left), split(right));
                let carrying = try_join(
                    net.carry(&address, Direction::Requests, left.0, right.1),
                    net.carry(&address, Direction::Replies, right.0, left.1),
                );
                // In this order, so that nothing passes that was sent after the cut.
                tokio::select! {
                    biased;
                    () = killed.cancelled() => {}
                    () = silence.cancelled() => {}
                    () = own_silence.cancelled() => {}
                    _ = carrying => {}
                }
            });
            tokio::spawn(async move {
                if far.read_u8().await.is_ok() {
                    serve_peer(&host, far).await;
                }
            });
            Ok(Box::new(near) as Box<dyn IoStream>)
        })
    }

    fn connect_for_snapshot(&self, address: String) -> Connecting {
        let peer = self.net.peers.lock().unwrap().get(&address).cloned();
        let Some(peer) = peer.filter(|_| self.net.carries_snapshots.load(Ordering::Relaxed)) else {
            return self.connect(address);
        };
        let (near, far) = duplex(1 << 20);
        let incoming = stream::iter([io::Result::Ok(far)]).chain(stream::pending());
        tokio::spawn(Server::builder().serve_with_incoming(PeerService::server(peer.host), incoming));
        Box::pin(async { Ok(Box::new(near) as Box<dyn IoStream>) })
    }
}

/// One group on three hosts.
pub(crate) struct Cluster {
    net: Net,
    pub(crate) stores: Vec<Stores>,
    pub(crate) groups: Vec<Group>,
}

pub(crate) fn options() -> RaftOptions {
    RaftOptions {
        heartbeat: Duration::from_millis(100),
        election_min: Duration::from_millis(500),
        election_max: Duration::from_millis(800),
        hibernate_after: Duration::from_millis(300),
        ..RaftOptions::default()
    }
}

/// With a lease that the pauses of a busy machine do not outlast.
pub(crate) fn roomy_options() -> RaftOptions {
    RaftOptions {
        election_min: Duration::from_secs(2),
        election_max: Duration::from_secs(2),
        ..RaftOptions::default()
    }
}

impl Cluster {
    pub(crate) async fn start() -> Self {
        Self::start_with(options()).await
    }

    pub(crate) async fn start_with(options: RaftOptions) -> Self {
        Self::start_each(|_, _| options.clone()).await
    }

    /// With the options, and the changes to its environment, that `configure` chooses for each host.
    pub(crate) async fn start_each(configure: impl Fn(u64, &mut Env) -> RaftOptions) -> Self {
        Self::start_hosts(HOSTS, configure).await
    }

    /// The same with `hosts` voters.
    pub(crate) async fn start_hosts(hosts: u64, configure: impl Fn(u64, &mut Env) -> RaftOptions) -> Self {
        let cluster = Self::open_hosts(hosts, configure).await;
        cluster.groups[0]
            .initialize(&cluster.members())
            .await
            .expect("a new group");
        // A new leader refuses what comes before a quorum has answered it.
        while cluster.leader().await.propose(Bytes::new()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        // A quorum commits without the slowest follower, which may not have heard of the group yet.
        let knows_leader = |group: &Group| group.leader_host().is_some();
        until("all know the leader", || {
            cluster.groups.iter().all(knows_leader).then_some(())
        })
        .await;
        cluster
    }

    /// Hosts whose replicas are empty.
    pub(crate) async fn open_hosts(hosts: u64, configure: impl Fn(u64, &mut Env) -> RaftOptions) -> Self {
        let net = Net::default();
        let (mut stores, mut groups) = (Vec::new(), Vec::new());
        for number in 1..=hosts {
            let store = Stores::new();
            let silence = CancellationToken::new();
            let way = Way {
                net: net.clone(),
                silence: silence.clone(),
            };
            let mut env = Env {
                connector: Arc::new(way),
                ..test_env()
            };
            let identity = HostIdentity {
                cluster_id: "c".into(),
                host: number,
            };
            let host = RaftHost::new(identity, configure(number, &mut env), env, store.hub());
            for peer in 1..=hosts {
                host.set_address(HostId(peer), peer.to_string());
            }
            let start = StartGroup {
                group: GROUP,
                replica: ReplicaId(number),
                machine: store.shard(),
            };
            let group = host.open_group(start).await.expect("it opens");
            assert!(!group.is_voter(), "an empty replica has no vote");
            let host = Arc::new(OnceLock::from(host));
            let killed = CancellationToken::new();
            let peer = Peer {
                host,
                silence,
                killed,
            };
            net.peers.lock().unwrap().insert(number.to_string(), peer);
            stores.push(store);
            groups.push(group);
        }
        Self { net, stores, groups }
    }

    pub(crate) fn members(&self) -> BTreeMap<ReplicaId, HostId> {
        self.groups
            .iter()
            .map(|group| (group.replica(), HostId(group.replica().0)))
            .collect()
    }

    /// The leader and two followers.
    pub(crate) async fn by_role(&self) -> [&Group; 3] {
        let leader = self.leader().await;
        let mut others = self
            .groups
            .iter()
            .filter(|group| group.replica() != leader.replica());
        [leader, others.next().unwrap(), others.next().unwrap()]
    }

    /// Waits until one leads, as far as it knows.
    pub(crate) async fn leader(&self) -> &Group {
        let leads = |group: &&Group| group.is_leader() && group.failure().is_none();
        until("one leads", || self.groups.iter().find(leads)).await
    }

    pub(crate) async fn write(&self, group: &Group) -> u64 {
        let nothing: [Bytes; 0] = [];
        let writing = group.propose(encode_batch(1, nothing));
        let written = tokio::time::timeout(PATIENCE, writing).await.expect("in time");
        written.expect("it is committed").0.term
    }

    pub(crate) async fn hibernates(&self) {
        let sleep = || self.groups.iter().all(Group::hibernates).then_some(());
        until("all hibernate", sleep).await;
    }

    /// Waits until the group hibernates, and its leader's lease has run out.
    pub(crate) async fn hibernates_beyond_lease(&self) {
        let is_over = |group: &Group| {
            let ago = group.registered().core.acknowledged_ago();
            group.hibernates() && ago.is_none_or(|ago| ago > group.raft_host().lease())
        };
        until("the lease is over", || {
            self.groups.iter().all(is_over).then_some(())
        })
        .await;
    }

    /// From now on bytes take so long from host to host, and up to twice as long behind others.
    pub(crate) fn delay(&self, by: Duration) {
        *self.net.delay.lock().unwrap() = by;
    }

    /// From now on each stream carries so many bytes a second.
    pub(crate) fn limit_rate(&self, rate: u32) {
        *self.net.rate.lock().unwrap() = Some(rate);
    }

    /// From now on each stream to this replica's host carries 100 kB a second.
    pub(crate) fn slow_down(&self, group: &Group) {
        *self.net.slow.lock().unwrap() = Some(group.raft_host().identity().host.to_string());
    }

    /// From now on snapshots arrive, untouched by the faults of this network.
    pub(crate) fn carry_snapshots(&self) {
        self.net.carries_snapshots.store(true, Ordering::Relaxed);
    }

    /// Established streams go on.
    pub(crate) fn refuse_connections(&self) {
        self.net.peers.lock().unwrap().clear();
    }

    /// Holds back one direction of all streams, and lets the other go on.
    pub(crate) fn hold(&self, direction: Option<Direction>) {
        self.net.held.send_replace(direction);
    }

    /// Lets nothing more come through the streams of a host, which keeps running.
    pub(crate) fn silence(&self, group: &Group) {
        let host = group.raft_host().identity().host;
        self.net.peers.lock().unwrap()[&host.to_string()].silence.cancel();
    }

    /// Lets new streams reach a host that was silenced. Those that it opens itself stay silent.
    pub(crate) fn accept_again(&self, group: &Group) {
        let host = group.raft_host().identity().host.to_string();
        self.net.peers.lock().unwrap().get_mut(&host).unwrap().silence = CancellationToken::new();
    }

    /// Ends a host's streams and takes no more.
    pub(crate) async fn lose(&mut self, group: &Group) {
        let host = group.raft_host().identity().host;
        self.net.peers.lock().unwrap().remove(&host.to_string());
        self.groups.retain(|other| other.replica() != group.replica());
        group.raft_host().shutdown().await;
    }

    /// Like [`Self::lose`], and closes the streams that others have opened to it, as the end of a process does.
    pub(crate) async fn kill(&mut self, group: &Group) {
        let host = group.raft_host().identity().host;
        self.net.peers.lock().unwrap()[&host.to_string()].killed.cancel();
        self.lose(group).await;
    }

    pub(crate) async fn end(self) {
        for group in &self.groups {
            group.raft_host().shutdown().await;
        }
        drop(self.stores);
    }
}

pub(crate) async fn until<T>(what: &str, mut seen: impl FnMut() -> Option<T>) -> T {
    let waiting = async {
        loop {
            if let Some(seen) = seen() {
                return seen;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let seen = tokio::time::timeout(PATIENCE, waiting).await;
    seen.unwrap_or_else(|_| panic!("not in time: {what}"))
}
