//! The watches of fake hosts: a shard's home tells what is set there, and any other host who the home is.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use client::proto::{
    Event, StartWatch, WatchCall, WatchEnded, WatchEvents, WatchFrame, WatchReplies, WatchReply,
    WatchStarted, start_watch::From, watch_call::Call, watch_reply::Reply, watch_server::Watch,
};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::cluster::{FakeCluster, reached};

/// What is known of all watches.
#[derive(Default)]
pub(crate) struct Watches {
    /// The hosts that were asked to tell of a shard, in order.
    asked: Mutex<Vec<u64>>,
    /// How many are told something.
    running: watch::Sender<usize>,
    /// The hosts that refuse the client's credentials.
    denying: Mutex<Vec<u64>>,
}

impl Watches {
    pub(crate) fn deny_at(&self, hosts: &[u64]) {
        *self.denying.lock().unwrap() = hosts.to_vec();
    }

    pub(crate) fn asked(&self) -> Vec<u64> {
        self.asked.lock().unwrap().clone()
    }

    pub(crate) fn running(&self) -> usize {
        *self.running.borrow()
    }

    /// Waits until `count` watches are told something.
    pub(crate) async fn are_running(&self, count: usize) {
        reached(&self.running, |running| *running == count).await;
    }
}

/// Counts a watch for as long as it is told something.
struct Running(watch::Sender<usize>);

impl Running {
    fn begin(running: &watch::Sender<usize>) -> Self {
        running.send_modify(|running| *running += 1);
        Self(running.clone())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.send_modify(|running| *running -= 1);
    }
}

/// The watch service of one host.
pub(super) struct WatchService {
    pub(super) host: u64,
    pub(super) cluster: Arc<FakeCluster>,
}

type Told = Result<WatchReplies, Status>;

#[tonic::async_trait]
impl Watch for WatchService {
    type WatchStream = UnboundedReceiverStream<Told>;

    async fn watch(
        &self,
        calls: Request<Streaming<WatchFrame>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        if self.cluster.watches.denying.lock().unwrap().contains(&self.host) {
            return Err(Status::unauthenticated("no such user"));
        }
        let (client, told) = mpsc::unbounded_channel();
        let cluster = Arc::clone(&self.cluster);
        tokio::spawn(serve(self.host, cluster, calls.into_inner(), client));
        Ok(Response::new(UnboundedReceiverStream::new(told)))
    }
}

/// Starts and stops watches until the client ends the stream.
async fn serve(
    host: u64,
    cluster: Arc<FakeCluster>,
    mut calls: Streaming<WatchFrame>,
    client: mpsc::UnboundedSender<Told>,
) {
    let mut watches = BTreeMap::new();
    while let Ok(Some(frame)) = calls.message().await {
        for WatchCall { id, call } in frame.calls {
            if let Some(Call::Start(start)) = call {
                cluster.watches.asked.lock().unwrap().push(host);
                let telling = tell(host, Arc::clone(&cluster), (id, start), client.clone());
                watches.insert(id, tokio::spawn(telling));
            } else if let Some(telling) = watches.remove(&id) {
                telling.abort();
            }
        }
    }
}

/// Tells one watch what is set, for as long as the host is the shard's home.
async fn tell(
    host: u64,
    cluster: Arc<FakeCluster>,
    (id, start): (u64, StartWatch),
    client: mpsc::UnboundedSender<Told>,
) {
    let say = |reply| {
        let reply = Some(reply);
        let replies = vec![WatchReply { id, reply }];
        // The client may have gone.
        let _ = client.send(Ok(WatchReplies { replies }));
    };
    let mut activity = cluster.activity();
    let mut running = None;
    let mut after = match start.from {
        Some(From::After(after)) => Some(after),
        _ => None,
    };
    loop {
        let (pairs, revision) = match cluster.changes(host, &start, after) {
            Ok(changes) => changes,
            Err(error) => {
                let error = Some(error);
                say(Reply::Ended(WatchEnded { error, oldest: 0 }));
                return;
            }
        };
        if running.is_none() {
            running = Some(Running::begin(&cluster.watches.running));
            let revision = after.unwrap_or(revision);
            say(Reply::Started(WatchStarted { revision }));
        }
        if !pairs.is_empty() {
            let event = |pair| Event {
                pair: Some(pair),
                ..Event::default()
            };
            let events = pairs.into_iter().map(event).collect();
            say(Reply::Events(WatchEvents { events, revision }));
        }
        after = Some(revision);
        if activity.changed().await.is_err() {
            return;
        }
    }
}
