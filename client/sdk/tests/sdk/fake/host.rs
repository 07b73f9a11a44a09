//! One fake host on a free loopback port: streams of clients, and a gRPC server for the rest.

use std::{
    io,
    sync::{Arc, Mutex},
};

use client::proto::{
    ClientFrame, Code, Error, Hello, Reply, ServerFrame, ShardMapReply, ShardMapRequest, UnaryRequest,
    kv_server::{Kv, KvServer},
    reply,
    watch_server::WatchServer,
};
use futures_util::{Stream, StreamExt};
use tokio::{
    io::{AsyncReadExt, AsyncWrite},
    net::{TcpListener, TcpStream, tcp::OwnedReadHalf},
    sync::watch,
    task::JoinHandle,
};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status, transport::Server};
use wire::{CLIENT_STREAM, Reader, Writer};

use super::{
    cluster::{CLUSTER_ID, FakeCluster, Reaction, reached},
    watches::WatchService,
};

pub(crate) struct FakeHost {
    pub(crate) address: String,
    stop: watch::Sender<bool>,
    held: Arc<Mutex<Held>>,
    hellos: Arc<Mutex<Vec<Hello>>>,
    streams: watch::Sender<usize>,
    server: JoinHandle<()>,
}

/// Replies that are kept back until there are `until` of them, and then sent last first.
#[derive(Default)]
struct Held {
    until: usize,
    replies: Vec<Reply>,
    /// The most that were kept back at once.
    most: usize,
}

#[derive(Clone)]
struct Service {
    id: u64,
    cluster: Arc<FakeCluster>,
    stop: watch::Receiver<bool>,
    held: Arc<Mutex<Held>>,
    hellos: Arc<Mutex<Vec<Hello>>>,
    /// How many streams are open.
    streams: watch::Sender<usize>,
}

impl FakeHost {
    pub(crate) async fn start(id: u64, cluster: Arc<FakeCluster>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let stop = watch::Sender::new(false);
        let (held, hellos, streams) = (Arc::default(), Arc::default(), watch::Sender::new(0));
        let service = Service {
            id,
            cluster,
            stop: stop.subscribe(),
            held: Arc::clone(&held),
            hellos: Arc::clone(&hellos),
            streams: streams.clone(),
        };
        let watches = WatchServer::new(WatchService {
            host: id,
            cluster: Arc::clone(&service.cluster),
        });
        let mut stopped = stop.subscribe();
        let server = tokio::spawn(async move {
            let stopped = async move { drop(stopped.wait_for(|stop| *stop).await) };
            let incoming = without_clients(listener, service.clone());
            let kv = KvServer::new(service).max_decoding_message_size(usize::MAX);
            Server::builder()
                .add_service(kv)
                .add_service(watches)
                .serve_with_incoming_shutdown(incoming, stopped)
                .await
                .unwrap();
        });
        Self {
            address,
            stop,
            held,
            hellos,
            streams,
            server,
        }
    }

    /// Ends all streams without answering, and closes the port.
    pub(crate) async fn kill(self) {
        self.stop.send_replace(true);
        self.server.await.unwrap();
    }

    /// From now on replies are sent `count` at a time, the last first.
    pub(crate) fn hold_until(&self, count: usize) {
        self.held.lock().unwrap().until = count;
    }

    pub(crate) fn most_held(&self) -> usize {
        self.held.lock().unwrap().most
    }

    /// Waits until there are `count` open streams.
    pub(crate) async fn has_streams(&self, count: usize) {
        reached(&self.streams, |open| *open == count).await;
    }

    pub(crate) fn hellos(&self) -> Vec<Hello> {
        self.hellos.lock().unwrap().clone()
    }
}

impl Service {
    /// Serves a client's stream to its end.
    async fn exchange(self, stream: TcpStream) {
        let streams = self.streams.clone();
        streams.send_modify(|open| *open += 1);
        let (source, sink) = stream.into_split();
        let (reader, mut writer) = (Reader::new(source, usize::MAX), Writer::new(sink, usize::MAX));
        let mut stop = self.stop.clone();
        tokio::select! {
            // The client may have closed the stream.
            _ = self.serve(reader, &mut writer) => {}
            _ = stop.wait_for(|stop| *stop) => {}
        }
        streams.send_modify(|open| *open -= 1);
    }

    /// Processes frames until the client or a fault ends the stream.
    async fn serve(
        &self,
        mut frames: Reader<OwnedReadHalf>,
        replies: &mut Writer<impl AsyncWrite + Unpin>,
    ) -> io::Result<()> {
        let mut refuses = false;
        while let Some(frame) = frames.next::<ClientFrame>().await? {
            if let Some(hello) = frame.hello {
                refuses = !hello.cluster_id.is_empty() && hello.cluster_id != CLUSTER_ID;
                self.hellos.lock().unwrap().push(hello);
            }
            match frame.requests.len() {
                0 => send(Vec::new(), self.cluster.clock_ms(), replies).await?,
                requests => self.cluster.note_frame(requests),
            }
            for request in frame.requests {
                let reaction = match refuses {
                    true => Reaction::Reply(wrong_cluster(request.id)),
                    false => self.cluster.process(self.id, request),
                };
                match reaction {
                    Reaction::Reply(reply) => {
                        for reply in self.ready_with(reply).into_iter().rev() {
                            send(vec![reply], 0, replies).await?;
                        }
                    }
                    Reaction::Silence => {}
                    Reaction::EndStream => return Ok(()),
                }
            }
        }
        Ok(())
    }

    /// The replies to send now that there is one more.
    fn ready_with(&self, reply: Reply) -> Vec<Reply> {
        let mut held = self.held.lock().unwrap();
        held.replies.push(reply);
        held.most = held.most.max(held.replies.len());
        match held.replies.len() < held.until {
            true => Vec::new(),
            false => std::mem::take(&mut held.replies),
        }
    }
}

async fn send(
    replies: Vec<Reply>,
    clock_ms: u64,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> io::Result<()> {
    let frame = ServerFrame {
        replies,
        clock_ms,
        ..ServerFrame::default()
    };
    writer.push(&frame).await?;
    writer.send().await
}

/// The connections that speak HTTP/2; streams of clients are served at once.
fn without_clients(listener: TcpListener, service: Service) -> impl Stream<Item = io::Result<TcpStream>> {
    let sorted = TcpListenerStream::new(listener).map(move |accepted| {
        let service = service.clone();
        async move {
            let mut stream = accepted.unwrap();
            let mut first = [0];
            if stream.peek(&mut first).await.unwrap_or(0) == 0 || first[0] != CLIENT_STREAM {
                return Some(Ok(stream));
            }
            stream.read_u8().await.unwrap();
            tokio::spawn(service.exchange(stream));
            None
        }
    });
    // A connection that is silent, like that of a hedged request that was given up, must not hold up the next.
    sorted.buffer_unordered(1_024).filter_map(std::future::ready)
}

fn wrong_cluster(id: u64) -> Reply {
    let error = Error {
        code: Code::WrongCluster.into(),
        ..Error::default()
    };
    Reply {
        id,
        revision: 0,
        result: Some(reply::Result::Error(error)),
    }
}

#[tonic::async_trait]
impl Kv for Service {
    async fn call(&self, request: Request<UnaryRequest>) -> Result<Response<Reply>, Status> {
        let request = request.into_inner().request.unwrap_or_default();
        match self.cluster.process(self.id, request) {
            Reaction::Reply(reply) => Ok(Response::new(reply)),
            Reaction::Silence => std::future::pending().await,
            Reaction::EndStream => Err(Status::unavailable("the script says so")),
        }
    }

    async fn reserve_shard(
        &self,
        _: Request<client::proto::ReserveShardRequest>,
    ) -> Result<Response<client::proto::ReserveShardReply>, Status> {
        Err(Status::unimplemented("the fake has no entities"))
    }

    async fn shard_map(&self, _: Request<ShardMapRequest>) -> Result<Response<ShardMapReply>, Status> {
        if self.cluster.keeps_map(self.id) {
            std::future::pending::<()>().await;
        }
        let mut response = Response::new(self.cluster.map());
        let version = self.cluster.cluster_version().into();
        response
            .metadata_mut()
            .insert(client::grpc::ANNOUNCED_VERSION_HEADER, version);
        Ok(response)
    }
}
