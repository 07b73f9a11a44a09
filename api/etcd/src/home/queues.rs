//! Batching: waiting writes share a log entry, and waiting reads a ReadIndex.

use std::ops::ControlFlow::{Break, Continue};
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use godwit_budget::{Account, Stage};
use godwit_node::host::Host;
use godwit_node::keyspace::{CONFIRM_TIMEOUT, ELECTION_WAIT, Lane, Outcomes, Turn, commit_batch, turns_max};
use placement::{HostId, ReplicaId, ShardId};
use raft::{ProposeError, ReadError};
use storage::shard::admission::Workload;
use storage::shard::keyspace::{self, Applied};
use storage::shard::{Rules, from_memory};
use storage::slice::Slice;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::codec::encode;
use crate::error::Error;
use crate::front::lock;
use crate::pb::Command;
use crate::store::{AttemptError, REQUEST_TIMEOUT, Store};

const ENTRY_BYTES_MAX: u64 = 4 << 20;
/// Memory of a waiting write beside its command, roughly.
const WRITE_OVERHEAD_BYTES: usize = 1 << 10;

#[derive(Default)]
pub(crate) struct Queues {
    writes: Arc<Lane<Queued>>,
    reads: Arc<Lane<Responder<()>>>,
}

/// A command, encoded and decoded, and who waits for it. The call pays for the decoded form, which ends with it.
type Queued = (Bytes, Weak<Command>, Responder<Applied>);

/// Dropped if the outcome is unknown.
type Responder<T> = oneshot::Sender<Result<T, NotLeader>>;

#[derive(Clone, Copy)]
struct NotLeader(Option<(ReplicaId, HostId)>);

impl Store {
    /// Commits and applies a command.
    pub(super) async fn commit(&self, account: &Account, command: &Command) -> Result<Applied, AttemptError> {
        let (host, decoded, command) = (&self.front.host, Arc::new(command.clone()), encode(command));
        let room = account.wait_for(Stage::Request, command.len() + WRITE_OVERHEAD_BYTES);
        let room = timeout(REQUEST_TIMEOUT, room)
            .await
            .map_err(|_| Error::Overloaded)?;
        // The command stays queued if its call is cancelled.
        let command = godwit_budget::with_guard(command, room);
        let (responder, outcome) = oneshot::channel();
        let queued = (command, Arc::downgrade(&decoded), responder);
        if let Some(turn) = self.queues.writes.push(queued, turns_max(host, self.shard)) {
            host.spawn(commit_batches(
                host.clone(),
                self.account.current().clone(),
                self.shard,
                turn,
            ));
        }
        let mut outcome = pin!(receive(outcome));
        if let Ok(outcome) = timeout(REQUEST_TIMEOUT, &mut outcome).await {
            return outcome;
        }
        let group = host.shard(self.shard).ok_or(AttemptError::Unknown)?.group;
        let late = group.commit_timeout(Duration::ZERO, outcome, || ()).await;
        late.map_err(|_| AttemptError::Unknown)?
    }

    /// Waits until this replica may serve a linearizable read.
    pub(super) async fn confirm(&self) -> Result<(), AttemptError> {
        let (responder, outcome) = oneshot::channel();
        let host = &self.front.host;
        if let Some(turn) = self.queues.reads.push(responder, turns_max(host, self.shard)) {
            host.spawn(confirm_batches(host.clone(), self.shard, turn));
        }
        let confirmed = receive(outcome).await;
        if let Err(AttemptError::NotHome(None)) = confirmed
            && let Some(local) = host.shard(self.shard)
        {
            Box::pin(local.group.wait_for_leader(ELECTION_WAIT)).await;
        }
        confirmed
    }
}

async fn receive<T>(outcome: oneshot::Receiver<Result<T, NotLeader>>) -> Result<T, AttemptError> {
    let outcome = outcome.await.map_err(|_| AttemptError::Unknown)?;
    outcome.map_err(|NotLeader(leader)| AttemptError::NotHome(leader.map(|(_, host)| host)))
}

async fn commit_batches(host: Host, account: Account, shard: ShardId, mut turn: Turn<Queued>) {
    while let Some(batch) = turn.take(ENTRY_BYTES_MAX, |(command, ..)| command.len() as u64) {
        let mut waiting = batch.into_iter();
        while waiting.len() > 0 {
            commit_entry(&host, &account, shard, &mut waiting).await;
        }
    }
}

/// Commits as many of the waiting commands as one entry has room for.
async fn commit_entry(
    host: &Host,
    account: &Account,
    shard: ShardId,
    waiting: &mut std::vec::IntoIter<Queued>,
) {
    let Some(local) = host.shard(shard) else {
        return waiting.for_each(|(.., to)| drop(to.send(Err(NotLeader(None)))));
    };
    let mut workload = Workload::new(&local.store);
    let (mut commands, mut responders) = (Vec::new(), Vec::new());
    while !workload.is_full()
        && let Some((command, decoded, responder)) = waiting.next()
    {
        let Some(decoded) = decoded.upgrade() else {
            continue;
        };
        let added;
        (workload, added) = add_command(host, account, workload, decoded).await;
        match added {
            Ok(()) => {
                commands.push(command);
                responders.push(responder);
            }
            Err(error) => drop(responder.send(Ok(Applied {
                revision: local.store.revision(),
                effect: Err(error),
            }))),
        }
    }
    if commands.is_empty() {
        return;
    }
    let (group, stamp_ms) = (&local.group, local.next_timestamp_ms(host));
    let entry = Rules::V8.encode_entry(stamp_ms, commands);
    let commit = pin!(commit_batch::<Outcomes>(host, group, entry, None));
    let leader = match group.commit_timeout(REQUEST_TIMEOUT, commit, || ()).await {
        Ok(Ok(outcomes)) => {
            let outcomes = responders.into_iter().zip(std::mem::take(&mut *lock(&outcomes)));
            return outcomes.for_each(|(to, applied)| drop(to.send(Ok(applied))));
        }
        Ok(Err(ProposeError::NotLeader { leader })) => leader,
        Ok(Err(ProposeError::Stopped(_))) => None,
        Ok(Err(ProposeError::Unknown(_))) | Err(_) => return,
    };
    for responder in responders {
        drop(responder.send(Err(NotLeader(leader))));
    }
}

/// Long ranges are walked in the keyspace's turns.
async fn add_command(
    host: &Host,
    account: &Account,
    mut workload: Workload,
    command: Arc<Command>,
) -> (Workload, Result<(), keyspace::Error>) {
    let mut walks = workload.begin_command(&command);
    let short = from_memory(|| workload.add_command(&mut walks, &mut Slice::default()));
    if let Some(added) = short.flatten() {
        return (workload, added);
    }
    let mut workload = Some(workload);
    let step = move |slice: &mut Slice| {
        let added = workload.as_mut().and_then(|it| it.add_command(&mut walks, slice));
        let done = added.and_then(|added| Some((workload.take()?, added)));
        done.map_or(Continue(()), Break)
    };
    host.sliced(account, step).await
}

async fn confirm_batches(host: Host, shard: ShardId, mut turn: Turn<Responder<()>>) {
    while let Some(batch) = turn.take(u64::MAX, |_| 0) {
        let confirmed = match host.shard(shard).map(|local| local.group) {
            Some(group) if host.map().allows_leases(shard) => confirm(Box::pin(group.read_at_home())).await,
            Some(group) => confirm(group.read_index()).await,
            None => Err(NotLeader(None)),
        };
        for responder in batch {
            let _ = responder.send(confirmed);
        }
    }
}

async fn confirm(leadership: impl Future<Output = Result<(), ReadError>>) -> Result<(), NotLeader> {
    match timeout(CONFIRM_TIMEOUT, leadership).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(ReadError::NotLeader { leader })) => Err(NotLeader(leader)),
        Ok(Err(_)) | Err(_) => Err(NotLeader(None)),
    }
}
