//! The watch service: one client's stream of watches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::proto::watch_call::Call;
use client::proto::watch_server::{Watch, WatchServer};
use client::proto::{Code, WatchCall, WatchFrame, WatchReplies};
use futures_util::{StreamExt, TryStreamExt, stream};
use godwit_http::grpc::{Messages, stream_response};
use tonic::{Request, Response, Status, Streaming};

use super::kv::check_cluster;
use super::reply::problem;
use super::watch_frames::split_encoded;
use super::watch_rights::WatchRights;
use crate::host::Host;
use crate::security::Actor;
use crate::service::watch::{NotStarted, Outbox, Started, replies, start};

/// Tells clients what changes.
#[derive(Clone)]
pub(crate) struct WatchService {
    host: Host,
}

impl WatchService {
    pub(crate) fn server(host: Host) -> WatchServer<Self> {
        WatchServer::new(Self { host })
    }
}

#[godwit_rpc::service]
impl Watch for WatchService {
    type WatchStream = Messages<WatchReplies>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchFrame>>,
    ) -> Result<Response<Messages<WatchReplies>>, Status> {
        let rights = WatchRights::new(self.host.clone(), Actor::of(request.extensions()));
        let account = godwit_http::meter::account_of(request.extensions())?;
        let mut frames = request.into_inner();
        let first = frames.message().await?;
        let first = first.ok_or_else(|| Status::invalid_argument("an empty stream"))?;
        let hello = first
            .hello
            .ok_or_else(|| Status::invalid_argument("the first frame must say hello"))?;
        check_cluster(&self.host, &hello)?;
        let (outbox, outgoing) = Outbox::new(account.clone(), self.host.config().watch.queue_bytes_max);
        let watches = Watches {
            host: self.host.clone(),
            outbox,
            rights: rights.clone(),
            running: BTreeMap::new(),
            look_at: LOOK_AT_MIN,
        };
        self.host.spawn(watches.run(first.calls, frames));
        let stop = self.host.stop().clone().cancelled_owned();
        let frames = rights
            .guard(replies(outgoing).take_until(stop).boxed())
            .and_then(move |frame| split_encoded(account.clone(), frame))
            .map_ok(|frames| stream::iter(frames).map(Ok))
            .try_flatten()
            .boxed();
        Ok(stream_response(frames))
    }
}

/// So many watches are looked at for those that have ended, and then twice as many as were left.
const LOOK_AT_MIN: usize = 64;
/// How often a half-closed stream is checked for running watches.
const HALF_CLOSED_POLL: Duration = Duration::from_millis(500);

/// The watches of one stream.
struct Watches {
    host: Host,
    outbox: Outbox,
    rights: Arc<WatchRights>,
    /// By the client's numbers; some may have ended.
    running: BTreeMap<u64, Started>,
    look_at: usize,
}

impl Watches {
    async fn run(mut self, first: Vec<WatchCall>, mut frames: Streaming<WatchFrame>) {
        self.answer(first).await;
        loop {
            let frame = tokio::select! {
                frame = frames.message() => frame,
                () = self.outbox.gone() => return,
            };
            match frame {
                Ok(Some(frame)) => self.answer(frame.calls).await,
                Ok(None) => break,
                Err(_) => return,
            }
        }
        while self.running.values().any(Started::is_running) {
            if tokio::time::timeout(HALF_CLOSED_POLL, self.outbox.gone())
                .await
                .is_ok()
            {
                return;
            }
        }
    }

    async fn answer(&mut self, calls: Vec<WatchCall>) {
        for WatchCall { id, call } in calls {
            if !self.outbox.may_answer().await {
                return;
            }
            match call {
                Some(Call::Start(call)) => {
                    if let Err(NotStarted { error, oldest }) = self.start(id, call) {
                        self.outbox.ended(id, error, oldest);
                    }
                }
                Some(Call::Stop(_)) => self.stop(id),
                None => self
                    .outbox
                    .ended(id, problem(Code::Unimplemented, "an unknown call"), 0),
            }
        }
    }

    fn start(&mut self, id: u64, call: client::proto::StartWatch) -> Result<(), NotStarted> {
        if self.running.len() >= self.look_at {
            self.running.retain(|_, started| started.is_running());
            self.look_at = LOOK_AT_MIN.max(self.running.len() * 2);
        }
        let most = self.host.config().watch.watches_max;
        if self.running.len() as u64 >= most {
            let message = format!("this stream has as many watches as it may have, {most}");
            return Err(NotStarted::new(problem(Code::Overloaded, message)));
        }
        if self.running.get(&id).is_some_and(Started::is_running) {
            let message = format!("watch {id} runs already");
            return Err(NotStarted::new(problem(Code::Invalid, message)));
        }
        self.rights.admit(&call).map_err(NotStarted::new)?;
        let started = start(&self.host, &self.outbox, id, call)?;
        self.running.insert(id, started);
        Ok(())
    }

    fn stop(&mut self, id: u64) {
        if let Some(started) = self.running.remove(&id) {
            started.stop();
        }
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        for started in self.running.values() {
            started.stop();
        }
    }
}
