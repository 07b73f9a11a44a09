//! Forwarding between hosts: one framed stream to each peer for each [`Class`] of calls, shared by all keyspaces.
//!
//! A call that was never written to the stream is reported as not executed. Once written, it has an unknown
//! outcome until its reply comes.
//!
//! With each ping, the caller withdraws the calls that nobody waits for, by sending their ids without a call. That ends a
//! long read, as does the end of its stream.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::ByteStream;
use futures_util::future::OptionFuture;
use godwit_budget::Stage;
use godwit_node::host::Host;
use placement::{HostId, ShardId};
use prost::Message;
use storage::shard::admission::has_ranges;
use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tonic::Status;

use crate::error::Error;
use crate::front::{Front, lock};
use crate::home;
use crate::proto::{Answer, Failure, Forwarded, Hello, Reply, StaleRead, forwarded::Call, reply::Outcome};
use crate::store::AttemptError;

/// The largest forwarded call. Loads carry the values of an etcd whose limit was raised.
pub(crate) const CALL_BYTES_MAX: usize = 32 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const KEEPALIVE: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// A longer write would hold up the calls behind it on a slow link.
const SHORT_BYTES_MAX: usize = 32 << 10;
/// Senders wait when a queue is full.
const QUEUE: usize = 1_024;
/// Calls of one stream in progress. Further ones are refused.
const CALLS_MAX: usize = 65_536;

type Reader = wire::Reader<ReadHalf<Box<dyn ByteStream>>>;
type Writer = wire::Writer<WriteHalf<Box<dyn ByteStream>>>;
type Responder = oneshot::Sender<Option<Outcome>>;
type Pending = Mutex<HashMap<u64, Responder>>;

/// A stream's queue, with the dial epoch in which it was opened.
type Link = (u64, mpsc::Sender<Queued>);

#[derive(Default)]
pub(crate) struct Links(Mutex<HashMap<(HostId, Class), Link>>);

/// Calls that may wait for each other. A list must not delay the renewal of a lease, or a watch.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Class {
    Short,
    Bulk,
    Events,
}

impl Class {
    fn of(call: &Call) -> Self {
        match call {
            Call::Events(_) => Self::Events,
            Call::Read(op) | Call::StaleRead(StaleRead { op: Some(op), .. }) if has_ranges(op) => Self::Bulk,
            Call::Write(command) if command.encoded_len() > SHORT_BYTES_MAX => Self::Bulk,
            _ => Self::Short,
        }
    }
}

/// Whether a call may take many turns, and changes nothing.
fn is_long_read(call: &Call) -> bool {
    match call {
        Call::Read(op) | Call::StaleRead(StaleRead { op: Some(op), .. }) => has_ranges(op),
        Call::Events(_) | Call::Hash(_) | Call::Digest(_) | Call::Leases(_) | Call::TimeToLive(_) => true,
        _ => false,
    }
}

struct Queued {
    shard: ShardId,
    user_id: String,
    call: Call,
    responder: Responder,
}

impl Links {
    pub(crate) async fn call(
        &self,
        host: &Host,
        peer: HostId,
        shard: ShardId,
        user_id: &str,
        call: Call,
    ) -> Result<Answer, AttemptError> {
        let (responder, reply) = oneshot::channel();
        let queued = self
            .queue(host, peer, Class::of(&call))
            .send(Queued {
                shard,
                user_id: user_id.to_owned(),
                call,
                responder,
            })
            .await;
        queued.map_err(|_| AttemptError::NotHome(None))?;
        match reply.await.ok().flatten().ok_or(AttemptError::Unknown)? {
            Outcome::Answer(answer) => Ok(answer),
            Outcome::Failure(failure) => Err(Status::new(failure.code.into(), failure.message).into()),
            Outcome::NotHome(home) => Err(AttemptError::NotHome((home != 0).then_some(HostId(home)))),
        }
    }

    fn queue(&self, host: &Host, peer: HostId, class: Class) -> mpsc::Sender<Queued> {
        let mut links = lock(&self.0);
        let epoch = host.security().dial_epoch();
        if let Some((_, open)) = links
            .get(&(peer, class))
            .filter(|(opened, queue)| *opened == epoch && !queue.is_closed())
        {
            return open.clone();
        }
        let (sender, queue) = mpsc::channel(QUEUE);
        host.spawn(run(host.clone(), peer, queue));
        links.insert((peer, class), (epoch, sender.clone()));
        sender
    }
}

async fn run(host: Host, peer: HostId, mut queue: mpsc::Receiver<Queued>) {
    if let Err(error) = exchange(&host, peer, &mut queue).await {
        tracing::debug!(%peer, %error, "a forwarding stream failed");
    }
    queue.close();
    while let Some(unsent) = queue.recv().await {
        drop(unsent.responder.send(Some(Outcome::NotHome(0))));
    }
}

async fn exchange(host: &Host, peer: HostId, queue: &mut mpsc::Receiver<Queued>) -> io::Result<()> {
    let (reader, writer) = wire::stall_timeout(CONNECT_TIMEOUT, connect(host, peer)).await??;
    let (pending, ping, pulse) = (Pending::default(), Notify::new(), reader.pulse());
    tokio::select! {
        // Reading first notices a closed stream before more is written to it.
        biased;
        ended = receive_replies(reader, &pending) => ended,
        ended = send_calls(writer, queue, &pending, &ping) => ended,
        () = wire::silence(&pulse, KEEPALIVE, SILENCE_MAX, |_| ping.notify_one()) => {
            Err(io::ErrorKind::TimedOut.into())
        }
    }
}

async fn connect(host: &Host, peer: HostId) -> io::Result<(Reader, Writer)> {
    let address = host.map().address(peer).ok_or(io::ErrorKind::NotFound)?.address;
    let (source, mut sink) = split(
        host.connector_as(raft::Usage::Forwarded)
            .connect(&address)
            .await?,
    );
    sink.write_u8(wire::KEYSPACE_STREAM).await?;
    let (mut reader, mut writer) = (
        Reader::new(source, u32::MAX as usize),
        Writer::new(sink, usize::MAX),
    );
    let hello = Hello {
        cluster_id: host.cluster_id().unwrap_or_default(),
        to_host: peer.0,
        zone: host.config().zone.clone(),
    };
    writer.push(&hello).await?;
    writer.send().await?;
    reader
        .next::<Reply>()
        .await?
        .ok_or(io::ErrorKind::ConnectionRefused)?;
    Ok((reader, writer))
}

async fn send_calls(
    mut writer: Writer,
    queue: &mut mpsc::Receiver<Queued>,
    pending: &Pending,
    ping: &Notify,
) -> io::Result<()> {
    let (mut batch, mut id) = (Vec::new(), 0);
    loop {
        tokio::select! {
            count = queue.recv_many(&mut batch, QUEUE) => if count == 0 { break },
            () = ping.notified() => {
                for withdrawal in withdrawals(pending) {
                    writer.push(&withdrawal).await?;
                }
                writer.push(&Forwarded::default()).await?;
            }
        }
        if !lock(pending).is_empty() {
            gather(queue, &mut batch).await;
        }
        for Queued {
            shard,
            user_id,
            call,
            responder,
        } in batch.drain(..)
        {
            if !responder.is_closed() {
                id += 1;
                lock(pending).insert(id, responder);
                writer
                    .push(&Forwarded {
                        id,
                        shard: shard.0,
                        call: Some(call),
                        user_id,
                    })
                    .await?;
            }
        }
        writer.send().await?;
    }
    // A newer link has replaced this one, which stays until its calls are answered.
    while !lock(pending).is_empty() {
        writer.send_all([Forwarded::default()].into_iter()).await?;
        tokio::time::sleep(KEEPALIVE).await;
    }
    Ok(())
}

/// Forgets the calls whose callers have gone, and returns the messages that say so.
fn withdrawals(pending: &Pending) -> Vec<Forwarded> {
    let mut pending = lock(pending);
    let gone = pending.extract_if(|_, responder| responder.is_closed());
    let mut withdrawals = Vec::from_iter(gone.map(|(id, _)| Forwarded {
        id,
        ..Forwarded::default()
    }));
    // Simulations need one order.
    withdrawals.sort_unstable_by_key(|withdrawal| withdrawal.id);
    withdrawals
}

/// Lets the tasks that are ready add to a batch. tokio runs a woken task next, which would mean a system call
/// for each message.
async fn gather<T>(queue: &mut mpsc::Receiver<T>, batch: &mut Vec<T>) {
    tokio::task::yield_now().await;
    batch.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(QUEUE));
}

async fn receive_replies(mut reader: Reader, pending: &Pending) -> io::Result<()> {
    while let Some(reply) = reader.next::<Reply>().await? {
        if let Some(responder) = lock(pending).remove(&reply.id) {
            drop(responder.send(reply.outcome));
        }
    }
    Ok(())
}

/// Serves a peer's stream, whose first byte has been read.
pub(crate) async fn serve(front: Arc<Front>, stream: Box<dyn ByteStream>) {
    let (source, sink) = split(stream);
    let (reader, writer) = (Reader::new(source, CALL_BYTES_MAX), Writer::new(sink, usize::MAX));
    let (replies, queue) = mpsc::channel(QUEUE);
    let pulse = reader.pulse();
    let keepalive = |heard: bool| {
        if heard {
            drop(replies.try_send(Reply::default()));
        }
    };
    let ended = tokio::select! {
        ended = receive_calls(&front, reader, &replies) => ended,
        ended = send_replies(writer, queue) => ended,
        () = wire::silence(&pulse, KEEPALIVE, 2 * SILENCE_MAX, keepalive) => Ok(()),
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a peer's forwarding stream failed");
    }
}

async fn receive_calls(
    front: &Arc<Front>,
    mut reader: Reader,
    replies: &mpsc::Sender<Reply>,
) -> io::Result<()> {
    let hello: Hello = reader.next().await?.unwrap_or_default();
    if Some(hello.cluster_id) != front.host.cluster_id() || hello.to_host != front.host.id().0 {
        return Err(io::Error::other("it is meant for another host"));
    }
    drop(replies.send(Reply::default()).await);
    let (origin, room) = (Arc::<str>::from(hello.zone), Arc::new(Semaphore::new(CALLS_MAX)));
    // A read ends when its sender is dropped.
    let mut long_reads: BTreeMap<u64, oneshot::Sender<()>> = BTreeMap::new();
    while let Some(Forwarded {
        id,
        shard,
        call,
        user_id,
    }) = reader.next().await?
    {
        if id == 0 {
            long_reads.retain(|_, read| !read.is_closed());
            continue;
        }
        if call.is_none() {
            long_reads.remove(&id);
        }
        let (call, permit) = match (call, room.clone().try_acquire_owned()) {
            (Some(call), Ok(permit)) => (call, permit),
            (call, _) => {
                let error = call.map_or(Error::NoMessage, |_| Error::Overloaded);
                drop(replies.send(reply(id, Err(error.into()))).await);
                continue;
            }
        };
        let (store, origin, replies) = (front.store(ShardId(shard)), origin.clone(), replies.clone());
        let withdrawn = is_long_read(&call).then(|| {
            let (wanted, withdrawn) = oneshot::channel();
            long_reads.insert(id, wanted);
            withdrawn
        });
        // Every call ends by itself, so it needs no stop signal.
        drop(front.host.env().spawn(async move {
            let payer = home::Payer {
                account: store.account.current(),
                stage: Stage::Reply,
            };
            let outcome = tokio::select! {
                biased;
                outcome = home::execute(&store, payer, &origin, &user_id, &call) => outcome,
                Some(_) = OptionFuture::from(withdrawn) => return,
            };
            drop(replies.send(reply(id, outcome)).await);
            drop(permit);
        }));
    }
    Ok(())
}

fn reply(id: u64, outcome: Result<Answer, AttemptError>) -> Reply {
    let outcome = match outcome {
        Ok(answer) => Some(Outcome::Answer(answer)),
        Err(AttemptError::NotHome(home)) => Some(Outcome::NotHome(home.map_or(0, |home| home.0))),
        Err(AttemptError::Failed(error)) => Some(Outcome::Failure(Failure {
            code: error.code().into(),
            message: error.to_string(),
        })),
        Err(AttemptError::Unknown) => None,
    };
    Reply { id, outcome }
}

async fn send_replies(mut writer: Writer, mut queue: mpsc::Receiver<Reply>) -> io::Result<()> {
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, QUEUE).await > 0 {
        gather(&mut queue, &mut batch).await;
        writer.send_all(batch.drain(..)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_withdrawn_once_after_its_caller_has_gone() {
        let (pending, (awaited, _reply)) = (Pending::default(), oneshot::channel());
        lock(&pending).extend([(3, oneshot::channel().0), (2, awaited), (1, oneshot::channel().0)]);
        let withdrawn = || Vec::from_iter(withdrawals(&pending).into_iter().map(|it| (it.id, it.call)));
        assert_eq!(withdrawn(), [(1, None), (3, None)]);
        assert!(withdrawn().is_empty() && lock(&pending).contains_key(&2));
    }
}
