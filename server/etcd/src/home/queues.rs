//! Batching: waiting writes share a log entry, and waiting reads a ReadIndex.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use godwit_node::host::Host;
use godwit_node::keyspace::{Lane, Outcomes, Turn};
use placement::{HostId, ReplicaId, ShardId};
use raft::{ProposeError, ReadError};
use storage::shard::keyspace::Applied;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::error::Error;
use crate::front::lock;
use crate::store::{AttemptError, REQUEST_TIMEOUT, Store};

const ENTRY_BYTES_MAX: u64 = 4 << 20;
/// Memory of a waiting write beside its command, roughly.
const WRITE_OVERHEAD_BYTES: usize = 1 << 10;
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
const ELECTION_WAIT: Duration = Duration::from_millis(200);
/// Batches in progress when the quorum is in other regions. With a near one, a single batch grows instead.
const PIPELINE_FAR: usize = 64;

#[derive(Default)]
pub(crate) struct Queues {
    writes: Arc<Lane<(Bytes, Responder<Applied>)>>,
    reads: Arc<Lane<Responder<()>>>,
}

/// Dropped if the outcome is unknown.
type Responder<T> = oneshot::Sender<Result<T, NotLeader>>;

#[derive(Clone, Copy)]
struct NotLeader(Option<(ReplicaId, HostId)>);

impl Store {
    /// Commits and applies an encoded command.
    pub(super) async fn commit(&self, command: Bytes) -> Result<Applied, AttemptError> {
        let bytes = u32::try_from(command.len() + WRITE_OVERHEAD_BYTES).map_err(|_| Error::TooLarge)?;
        let _room = self
            .front
            .write_bytes
            .try_acquire_many(bytes)
            .map_err(|_| Error::Overloaded)?;
        let (responder, outcome) = oneshot::channel();
        if let Some(turn) = self.queues.writes.push((command, responder), self.pipeline()) {
            self.front
                .host
                .spawn(commit_batches(self.front.host.clone(), self.shard, turn));
        }
        timeout(REQUEST_TIMEOUT, self.outcome(outcome))
            .await
            .map_err(|_| AttemptError::Unknown)?
    }

    /// Waits until this replica may serve a linearizable read.
    pub(super) async fn confirm(&self) -> Result<(), AttemptError> {
        let (responder, outcome) = oneshot::channel();
        if let Some(turn) = self.queues.reads.push(responder, self.pipeline()) {
            self.front
                .host
                .spawn(confirm_batches(self.front.host.clone(), self.shard, turn));
        }
        self.outcome(outcome).await
    }

    fn pipeline(&self) -> usize {
        let host = &self.front.host;
        if host.map().has_quorum_near(self.shard, host.id()) {
            1
        } else {
            PIPELINE_FAR
        }
    }

    async fn outcome<T>(&self, outcome: oneshot::Receiver<Result<T, NotLeader>>) -> Result<T, AttemptError> {
        let leader = match outcome.await.map_err(|_| AttemptError::Unknown)? {
            Ok(done) => return Ok(done),
            Err(NotLeader(leader)) => leader.map(|(_, host)| host),
        };
        if let (None, Some(local)) = (leader, self.front.host.shard(self.shard)) {
            Box::pin(local.group.wait_for_leader(ELECTION_WAIT)).await;
        }
        Err(AttemptError::NotHome(leader))
    }
}

async fn commit_batches(host: Host, shard: ShardId, mut turn: Turn<(Bytes, Responder<Applied>)>) {
    while let Some(mut batch) = turn.take(ENTRY_BYTES_MAX, |(command, _)| command.len() as u64) {
        batch.retain(|(_, responder)| !responder.is_closed());
        if batch.is_empty() {
            continue;
        }
        let (commands, responders): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let responders = responders.into_iter();
        match propose(&host, shard, commands).await {
            Ok(outcomes) => responders
                .zip(outcomes)
                .for_each(|(to, applied)| drop(to.send(Ok(applied)))),
            Err(refusal) => responders.for_each(|to| drop(to.send(Err(refusal)))),
        }
    }
}

/// The commands' outcomes; none if they are unknown.
async fn propose(host: &Host, shard: ShardId, commands: Vec<Bytes>) -> Result<Vec<Applied>, NotLeader> {
    let local = host.shard(shard).ok_or(NotLeader(None))?;
    // A leader that is cut off would append the entry, and leave its outcome unknown.
    if local.group.is_leader() && !host.has_quorum(shard) {
        read_index(host, shard).await?;
    }
    let entry = local
        .rules(host)
        .encode_entry(local.next_timestamp_ms(host), commands);
    match timeout(REQUEST_TIMEOUT, local.group.propose(entry)).await {
        Ok(Ok((_, response))) => Ok(std::mem::take(&mut lock(
            &response.take::<Outcomes>().unwrap_or_default(),
        ))),
        Ok(Err(ProposeError::NotLeader { leader })) => Err(NotLeader(leader)),
        Ok(Err(ProposeError::Stopped(_))) => Err(NotLeader(None)),
        Ok(Err(ProposeError::Unknown(_))) | Err(_) => Ok(Vec::new()),
    }
}

async fn confirm_batches(host: Host, shard: ShardId, mut turn: Turn<Responder<()>>) {
    while let Some(batch) = turn.take(u64::MAX, |_| 0) {
        let confirmed = read_index(&host, shard).await;
        for responder in batch {
            let _ = responder.send(confirmed);
        }
    }
}

async fn read_index(host: &Host, shard: ShardId) -> Result<(), NotLeader> {
    let group = host.shard(shard).ok_or(NotLeader(None))?.group;
    match timeout(CONFIRM_TIMEOUT, group.read_index()).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(ReadError::NotLeader { leader })) => Err(NotLeader(leader)),
        Ok(Err(_)) | Err(_) => Err(NotLeader(None)),
    }
}
