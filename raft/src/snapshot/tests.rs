//! Transfers of a real shard over connections that break, to receivers that are forgetful or stuck.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use openraft::vote::RaftLeaderId;
use prost::Message;
use storage::shard::command::{Mutation, OpenSession, Operation, Put};
use storage::shard::encode_batch;
use tokio::io::{AsyncReadExt, copy, duplex, split};
use tokio::time::{Instant, timeout};
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use super::delivery::{INSTALL_TIMEOUT, PROGRESS_TIMEOUT};
use super::receive::Acks;
use super::send::{Outgoing, SendError};
use crate::conformance::{Stores, test_env, test_transfers};
use crate::convert::Mark;
use crate::env::{Connecting, Connector, Env, IoStream};
use crate::host::HostIdentity;
use crate::peer::{PeerService, Peers};
use crate::proto::peer_server::{Peer, PeerServer};
use crate::proto::{SnapshotAck, SnapshotFrame};
use crate::state_machine::{Cell, FlushGate};
use crate::test_cluster::{Cluster, PATIENCE, options, until};
use crate::types::{LeaderId, LogId, Position, Vote};
use crate::{Captured, Imported, Machine, MachineFault, SnapshotCounts, SnapshotSink, SnapshotSource};

pub(super) const SHARD_BYTES: u64 = 1_000_000;

/// What a connection leads to.
#[derive(Clone)]
pub(super) enum Far {
    Sound(PeerService),
    /// The connection breaks after a tenth of the shard.
    Breaking(PeerService),
    /// The call breaks instead of bringing the outcome.
    LosingOutcome(PeerService),
    /// Answers pings, and acknowledges no more than so many messages.
    StuckAfter(usize),
    Down,
}

#[tonic::async_trait]
impl Peer for Far {
    type CopySnapshotStream = Acks;

    async fn copy_snapshot(
        &self,
        request: Request<Streaming<SnapshotFrame>>,
    ) -> Result<Response<Acks>, Status> {
        match self {
            Self::Sound(service) | Self::Breaking(service) => service.copy_snapshot(request).await,
            Self::LosingOutcome(service) => {
                let acks = service.copy_snapshot(request).await?.into_inner();
                let acks = acks.take_while(|ack| std::future::ready(ack.as_ref().unwrap().reply.is_none()));
                Ok(Response::new(acks.boxed()))
            }
            Self::StuckAfter(count) => {
                let acks = request.into_inner().take(count + 1).zip(stream::iter(0..));
                let acks = acks.map(|(_, messages)| {
                    Ok(SnapshotAck {
                        messages,
                        ..SnapshotAck::default()
                    })
                });
                Ok(Response::new(acks.chain(stream::pending()).boxed()))
            }
            Self::Down => Err(Status::unavailable("down")),
        }
    }
}

/// One end for each connection. The last is repeated.
struct Script(Vec<Far>, AtomicU64);

impl Connector for Script {
    fn connect(&self, _: String) -> Connecting {
        let end = self.0[(self.1.fetch_add(1, Relaxed) as usize).min(self.0.len() - 1)].clone();
        let bytes_max = if matches!(end, Far::Breaking(_)) {
            SHARD_BYTES / 10
        } else {
            u64::MAX
        };
        let ((near, left), (right, far)) = (duplex(1 << 12), duplex(1 << 12));
        let incoming = stream::iter([std::io::Result::Ok(far)]).chain(stream::pending());
        tokio::spawn(Server::builder().serve_with_incoming(PeerServer::new(end), incoming));
        tokio::spawn(async move {
            let (mut left, mut right) = (split(left), split(right));
            let mut requests = left.0.take(bytes_max);
            tokio::select! {
                _ = copy(&mut requests, &mut right.1) => {}
                _ = copy(&mut right.0, &mut left.1) => {}
            }
        });
        Box::pin(async { Ok(Box::new(near) as Box<dyn IoStream>) })
    }
}

/// An entry that writes [`SHARD_BYTES`].
pub(super) fn filling() -> Bytes {
    let put = |key| {
        Operation::Put(Put {
            key: vec![key].into(),
            value: vec![key; SHARD_BYTES as usize / 100].into(),
            ..Put::default()
        })
    };
    let operations = [Operation::OpenSession(OpenSession {})]
        .into_iter()
        .chain((0..100).map(put));
    let mutations = operations.zip(0..).map(|(operation, sequence)| {
        Mutation {
            session: 1,
            sequence,
            operation: Some(operation),
            ..Mutation::default()
        }
        .encode_to_vec()
        .into()
    });
    encode_batch(1, mutations)
}

/// A transfer to replica 1 from the leader of `term`.
pub(super) fn outgoing(stores: &Stores, term: u64, script: Vec<Far>) -> Outgoing {
    let (shard, applied) = (stores.shard(), Some(LogId::new(LeaderId::new(term, 2), 0)));
    shard
        .apply(Position { term, index: 0 }, Some(&filling()), true)
        .unwrap();
    shard
        .capture(
            Mark {
                applied,
                ..Mark::default()
            }
            .encode(),
        )
        .unwrap()
        .write()
        .unwrap();
    let env = Env {
        connector: Arc::new(Script(script, AtomicU64::new(0))),
        ..test_env()
    };
    let peers = Peers::new(
        HostIdentity {
            cluster_id: "c".into(),
            host: 2,
        },
        env,
    );
    peers.set_address(1, "anywhere:1".into());
    Outgoing {
        peers,
        host: 1,
        group: 1,
        from: 2,
        to: 1,
        vote: Vote::new_committed(term, 2),
        cell: Cell::open(
            shard,
            FlushGate::Open,
            test_env(),
            crate::backlog::UnsavedBudget::new(u64::MAX),
        )
        .unwrap(),
        told: Arc::default(),
        transfers: test_transfers(),
        log: stores.hub(),
        known: applied,
        keep_entries: 0,
        outlives_term: false,
    }
}

/// A host with an empty replica.
async fn receiver() -> (Cluster, PeerService) {
    let cluster = Cluster::open_hosts(1, |_, _| options()).await;
    let host = Arc::new(OnceLock::from(cluster.groups[0].raft_host().clone()));
    (cluster, PeerService { host })
}

fn counts(receiver: &Cluster) -> SnapshotCounts {
    receiver.groups[0].raft_host().snapshot_counts()
}

async fn assert_installs(outgoing: Outgoing, receiver: &Cluster) {
    let (known, before) = (outgoing.known, counts(receiver).received_bytes);
    timeout(PATIENCE, outgoing.send(&mut None))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        receiver.groups[0].registered().cell.durable().unwrap().applied,
        known
    );
    let received = counts(receiver).received_bytes - before;
    assert!(
        (SHARD_BYTES..SHARD_BYTES * 11 / 10).contains(&received),
        "{received}"
    );
    assert_eq!(counts(receiver).receiving, 0);
}

/// Starts a transfer whose sender is cut off in the middle.
async fn interrupt(stores: &Stores, term: u64, service: PeerService) {
    let outgoing = outgoing(stores, term, vec![Far::Breaking(service), Far::Down]);
    let transfers = outgoing.transfers.clone();
    tokio::spawn(async move { drop(outgoing.send(&mut None).await) });
    until("it begins", || (transfers.counts().sent_bytes > 0).then_some(())).await;
    let others = [8, 9].map(|group| Arc::new(transfers.announce(group, 1, true)));
    let both = async { (others[0].begin().await, others[1].begin().await) };
    timeout(PATIENCE, both).await.expect("it gives up its slot");
}

#[tokio::test]
async fn a_copy_arrives_although_no_connection_lasts_for_one_frame() {
    let (stores, (receiver, service)) = (Stores::new(), receiver().await);
    let script = vec![Far::Breaking(service.clone()), Far::Down, Far::Breaking(service)];
    assert_installs(outgoing(&stores, 1, script), &receiver).await;
    receiver.end().await;
}

/// A machine whose disk fails.
struct Unreadable;

fn failed<T>() -> Result<T, MachineFault> {
    Err(MachineFault::Storage("a read failed".into()))
}

impl Machine for Unreadable {
    fn apply(&self, _: Position, _: Option<&Bytes>, _: bool) -> Result<crate::Response, MachineFault> {
        failed()
    }

    fn mark(&self) -> Option<Bytes> {
        None
    }

    fn capture(&self, _: Bytes) -> Result<Box<dyn Captured>, MachineFault> {
        failed()
    }

    fn dirty_bytes(&self) -> u64 {
        0
    }

    fn export(&self) -> Result<Box<dyn SnapshotSource>, MachineFault> {
        failed()
    }

    fn begin_import(&self) -> Result<Box<dyn SnapshotSink>, MachineFault> {
        failed()
    }

    fn install(&self, _: Imported, _: Bytes) -> Result<(), MachineFault> {
        failed()
    }
}

/// A storage error would stop the sender's replica, and with the placement group's its host.
#[tokio::test]
async fn a_state_that_cannot_be_read_fails_only_its_transfer() {
    let (stores, (receiver, service)) = (Stores::new(), receiver().await);
    let budget = crate::backlog::UnsavedBudget::new(u64::MAX);
    let outgoing = Outgoing {
        cell: Cell::open(Arc::new(Unreadable), FlushGate::Open, test_env(), budget).unwrap(),
        ..outgoing(&stores, 1, vec![Far::Sound(service)])
    };
    let error = outgoing.send(&mut None).await.unwrap_err();
    assert!(error.to_string().contains("a read failed"), "{error}");
    assert!(matches!(error, SendError::Unreachable(_)), "{error}");
    receiver.end().await;
}

#[tokio::test]
async fn a_lost_outcome_is_repeated() {
    let (stores, (receiver, service)) = (Stores::new(), receiver().await);
    let script = vec![Far::LosingOutcome(service.clone()), Far::Sound(service)];
    assert_installs(outgoing(&stores, 1, script), &receiver).await;
    receiver.end().await;
}

#[tokio::test]
async fn a_copy_to_a_restarted_receiver_starts_again() {
    let (stores, (before, first), (after, second)) = (Stores::new(), receiver().await, receiver().await);
    let outgoing = outgoing(&stores, 1, vec![Far::Breaking(first), Far::Sound(second)]);
    let error = outgoing.clone().send(&mut None).await.unwrap_err();
    assert!(error.to_string().contains("no longer has"), "{error}");
    assert_installs(outgoing, &after).await;
    before.end().await;
    after.end().await;
}

#[tokio::test]
async fn an_interrupted_import_gives_way_to_a_later_leader_only() {
    let (stores, (receiver, service)) = (Stores::new(), receiver().await);
    interrupt(&stores, 2, service.clone()).await;
    let of_term = |term| outgoing(&stores, term, vec![Far::Sound(service.clone())]);
    of_term(1).send(&mut None).await.unwrap_err();
    assert_eq!(counts(&receiver).receiving, 1);
    assert_installs(of_term(3), &receiver).await;
    receiver.end().await;
}

/// As when a deposed sender follows a later checkpoint, and the receiver has not heard of the new leader.
#[tokio::test]
async fn a_takeover_installs_under_no_leader_from_before_the_state() {
    let (stores, (receiver, service)) = (Stores::new(), receiver().await);
    let outgoing = Outgoing {
        vote: Vote::new_committed(1, 2),
        outlives_term: true,
        ..outgoing(&stores, 3, vec![Far::Sound(service)])
    };
    let latest = Vote::new_committed(4, 3);
    outgoing.told.note_vote(latest);
    assert_installs(outgoing, &receiver).await;
    assert_eq!(receiver.groups[0].registered().told.vote(), Some(latest));
    receiver.end().await;
}

#[tokio::test]
async fn an_interrupted_import_ends_in_time_or_with_its_replica() {
    let (stores, (receiver, service)) = (Stores::new(), receiver().await);
    let ends = || {
        until("the import ends", || {
            (counts(&receiver).receiving == 0).then_some(())
        })
    };
    interrupt(&stores, 1, service.clone()).await;
    tokio::time::pause();
    tokio::time::sleep(PROGRESS_TIMEOUT).await;
    ends().await;
    tokio::time::resume();
    interrupt(&stores, 1, service).await;
    receiver.groups[0].raft_host().shutdown().await;
    ends().await;
}

#[tokio::test(start_paused = true)]
async fn a_stuck_receiver_times_out_although_it_answers_pings_and_then_gets_longer() {
    let stores = Stores::new();
    for (messages, limit) in [(3, PROGRESS_TIMEOUT), (1_000, INSTALL_TIMEOUT)] {
        let outgoing = outgoing(&stores, 1, vec![Far::StuckAfter(messages)]);
        for attempt in 1..=2 {
            let (began, limit) = (Instant::now(), limit * attempt);
            let error = timeout(limit + Duration::from_secs(5), outgoing.clone().send(&mut None))
                .await
                .unwrap()
                .unwrap_err();
            assert!(
                began.elapsed() >= limit && error.to_string().contains("no progress"),
                "{error}"
            );
        }
    }
}
