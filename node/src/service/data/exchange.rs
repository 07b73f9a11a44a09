//! One client's stream.
//!
//! A frame is spread over its shards, and each shard's part is executed in that shard's turns; answers are sent as they
//! come, as many in one frame as are ready. A client that does not read its answers stops being read.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::proto::{ClientFrame, Hello, Request, ServerFrame};
use godwit_budget::{Account, Reservation};
use godwit_net::TooManyConnections;
use tokio::io::{AsyncRead, AsyncWrite, split};
use tokio::time::Instant;
use wire::{Reader, Writer};

use super::frames;
use super::kv::KvService;
use super::replies::{Answers, Replies};
use super::spread::{Caller, spread};
use crate::host::Host;
use crate::security::{Actor, Denied};

const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
/// How often each side says something, unless the client says how often.
const SIGN_OF_LIFE: Duration = Duration::from_secs(5);
/// The bounds of what it may say.
const SIGN_OF_LIFE_MIN: Duration = Duration::from_millis(100);
const SIGN_OF_LIFE_MAX: Duration = Duration::from_secs(60);
/// A client is given up that has been silent for so many times as long.
const SILENCES_MAX: u32 = 4;
/// A client that was answered this recently is sent new map versions without having asked.
const ACTIVE: Duration = Duration::from_secs(30);
/// The shortest pause between two such frames.
const ANNOUNCE_PAUSE: Duration = Duration::from_millis(100);
/// Transactions that one client may renew.
const COMMITTING_MAX: usize = 1_024;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);

/// Serves a client's stream, of which the first byte ([`wire::CLIENT_STREAM`]) was read, until it or the host ends.
pub(crate) async fn serve(
    kv: KvService,
    admitted: Result<(), TooManyConnections>,
    actor: Result<Actor, Denied>,
    account: Account,
    stream: impl AsyncRead + AsyncWrite,
) {
    let (source, sink) = split(stream);
    let reader = Reader::new(source, kv.frame_bytes_max());
    let stop = kv.host.stop().clone();
    tokio::select! {
        ended = exchange(kv, admitted, actor, account, reader, Writer::new(sink, usize::MAX)) => {
            if let Err(error) = ended {
                tracing::debug!(%error, "a client's stream broke");
            }
        }
        () = stop.cancelled() => {}
    }
}

async fn exchange(
    kv: KvService,
    admitted: Result<(), TooManyConnections>,
    actor: Result<Actor, Denied>,
    account: Account,
    mut reader: Reader<impl AsyncRead + Unpin>,
    mut writer: Writer<impl AsyncWrite + Unpin>,
) -> io::Result<()> {
    let greeting = tokio::time::timeout(GREETING_TIMEOUT, frames::next(&mut reader, &account, || ()));
    let Some((first, memory)) = greeting.await?? else {
        return Ok(());
    };
    let hello = first.hello.unwrap_or_default();
    let every = sign_of_life(&hello);
    let admitted = match admitted {
        Ok(()) => actor
            .map_err(tonic::Status::from)
            .and_then(|actor| kv.admit(hello, actor, &account)),
        Err(full) => Err(tonic::Status::resource_exhausted(full.to_string())),
    };
    let refused = admitted.as_ref().err().map(|status| status.message().to_owned());
    let answer = ServerFrame {
        refused: refused.unwrap_or_default(),
        replies: Vec::new(),
        requests_bytes_max: kv.host.config().limits.batch_bytes_max,
        map_version: kv.host.map().version,
        clock_ms: kv.host.now_ms(),
        is_receiving: false,
    };
    writer.push(&answer).await?;
    writer.send().await?;
    let Ok(caller) = admitted else {
        return Ok(());
    };
    let (replies, answers) = Replies::channel(account.clone());
    let host = kv.host.clone();
    let answered = Mutex::new(None);
    let incoming = Incoming {
        kv,
        caller: Arc::new(caller),
        replies: replies.clone(),
    };
    let pulse = reader.pulse();
    let say = |heard: bool| {
        if heard {
            replies.sign_of_life();
        }
    };
    tokio::select! {
        ended = incoming.run(first.requests, memory, reader) => ended,
        ended = send(&host, &account, &answered, &pulse, answers, writer) => ended,
        () = announce_maps(&host, &answered, &replies) => Ok(()),
        () = wire::silence(&pulse, every, SILENCES_MAX * every, say) => Err(io::ErrorKind::TimedOut.into()),
    }
}

fn sign_of_life(hello: &Hello) -> Duration {
    match hello.sign_of_life_ms {
        0 => SIGN_OF_LIFE,
        asked => Duration::from_millis(asked.into()).clamp(SIGN_OF_LIFE_MIN, SIGN_OF_LIFE_MAX),
    }
}

/// When the client was last sent a reply.
type Answered = Mutex<Option<Instant>>;

/// Sends an active client a frame when the map changes, so that its next request goes to the new home.
async fn announce_maps(host: &Host, answered: &Answered, replies: &Replies) {
    let mut maps = host.maps();
    while maps.changed().await.is_ok() {
        let answered = *answered.lock().expect("no panic under this lock");
        if answered.is_some_and(|at| at.elapsed() < ACTIVE) {
            replies.sign_of_life();
        }
        tokio::time::sleep(ANNOUNCE_PAUSE).await;
    }
}

async fn send(
    host: &Host,
    account: &Account,
    answered: &Answered,
    pulse: &wire::Pulse,
    mut answers: Answers,
    mut writer: Writer<impl AsyncWrite + Unpin>,
) -> io::Result<()> {
    while let Some(mut frame) = answers.next_batched().await {
        frame.map_version = host.map().version;
        frame.is_receiving |= pulse.is_within_message();
        match frame.replies.is_empty() {
            true => frame.clock_ms = host.now_ms(),
            false => *answered.lock().expect("no panic under this lock") = Some(Instant::now()),
        }
        let _awaited = account.await_client();
        writer.push(&frame).await?;
        writer.send().await?;
    }
    Ok(())
}

struct Incoming {
    kv: KvService,
    caller: Arc<Caller>,
    replies: Replies,
}

impl Incoming {
    async fn run(
        mut self,
        first: Vec<Request>,
        memory: Option<Reservation>,
        mut reader: Reader<impl AsyncRead + Unpin>,
    ) -> io::Result<()> {
        self.dispatch(first, memory);
        let mut committing = Vec::new();
        while let Some((frame, memory)) = self.next_frame(&mut reader, &committing).await? {
            committing = Vec::from_iter(frame.committing.iter().copied().take(COMMITTING_MAX));
            self.replies.unread().room().await;
            if let Some(hello) = frame.hello {
                self.caller = Arc::new(
                    self.kv
                        .admit(hello, self.caller.actor.clone(), self.replies.account())
                        .map_err(io::Error::other)?,
                );
            }
            match frame.requests.is_empty() {
                true => self.replies.sign_of_life(),
                false => self.dispatch(frame.requests, memory),
            }
        }
        Ok(())
    }

    /// Renews the transactions that the last frame named, and again while the next one is arriving.
    async fn next_frame(
        &self,
        reader: &mut Reader<impl AsyncRead + Unpin>,
        committing: &[u64],
    ) -> io::Result<Option<(ClientFrame, Option<Reservation>)>> {
        let (pulse, mut bytes) = (reader.pulse(), 0);
        let mut next = std::pin::pin!(frames::next(reader, self.replies.account(), || self
            .replies
            .sign_of_life()));
        if committing.is_empty() {
            return next.await;
        }
        loop {
            if std::mem::replace(&mut bytes, pulse.received_bytes()) != bytes {
                self.kv.host.transactions().renew(committing);
            }
            if let Ok(frame) = tokio::time::timeout(RENEWAL_INTERVAL, &mut next).await {
                return frame;
            }
        }
    }

    fn dispatch(&self, requests: Vec<Request>, memory: Option<Reservation>) {
        self.replies.unread().add(requests.len());
        tracing::trace!(target: "godwit::steps", count = requests.len() as u64, "frame received");
        let host = &self.kv.host;
        for part in spread(host, memory, &self.caller, &self.replies, requests) {
            self.kv.gets.submit(host, part);
        }
    }
}
