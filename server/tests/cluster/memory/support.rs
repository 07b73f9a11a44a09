//! A host with little memory, and calls to any of its services with encoded messages.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::harness::{Cluster, eventually, free_address, until};
use crate::monitoring::samples;
use godwit_etcd::{Endpoint, pb};

pub(super) const MIB: usize = 1 << 20;
pub(super) const LIMIT_BYTES: usize = 384 * MIB;

pub(super) struct Small {
    pub(super) cluster: Cluster,
    pub(super) sdk: client::Client,
    etcd: String,
    monitor: String,
}

impl Small {
    pub(super) async fn start() -> Self {
        let (mut cluster, etcd) = (Cluster::processes(1), free_address());
        let host = &mut cluster.hosts[0];
        host.settings = vec![
            format!("limits.memory_bytes_max={LIMIT_BYTES}"),
            format!("etcd.listen={etcd}"),
        ];
        let monitor = host.monitor();
        cluster.launch().await;
        let small = Self {
            sdk: cluster.client().await,
            cluster,
            etcd,
            monitor,
        };
        eventually("it serves", || small.put("first", 1)).await;
        small
    }

    /// Writes a native key, and one in the keyspace.
    pub(super) async fn put(&self, key: &str, bytes: usize) -> Result<(), String> {
        let (key, value) = (Bytes::from(key.to_owned()), Bytes::from(vec![7; bytes]));
        self.sdk
            .put(key.clone(), value.clone())
            .await
            .map_err(|error| error.to_string())?;
        let put = pb::PutRequest {
            key,
            value,
            ..Default::default()
        };
        let etcd = godwit_etcd::Client::new(&self.etcd).unwrap();
        etcd.call(put).await.map(drop).map_err(|error| error.to_string())
    }

    pub(super) fn address_of(&self, path: &str) -> &str {
        match path.starts_with("/etcd") || path.starts_with("/v3") {
            true => &self.etcd,
            false => &self.cluster.hosts[0].address,
        }
    }

    pub(super) async fn connect(&self, path: &str) -> Method {
        let stream = TcpStream::connect(self.address_of(path)).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let mut builder = Builder::new(TokioExecutor::new());
        builder
            .initial_stream_window_size(64 << 10)
            .initial_connection_window_size(1 << 30);
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        Method {
            sender,
            path: path.to_owned(),
        }
    }

    /// Opens a stream of the SDK's protocol with a frame, which the host may refuse.
    pub(super) async fn send_frame(&self, frame: &[u8]) -> TcpStream {
        let mut stream = TcpStream::connect(self.address_of("")).await.unwrap();
        drop(stream.write_all(&prefixed(2, frame)).await);
        stream
    }

    pub(super) fn metric(&self, prefix: &str) -> usize {
        let series = samples(&self.monitor)
            .into_iter()
            .filter(|(name, _)| name.starts_with(prefix));
        series.map(|(_, value)| value as usize).sum()
    }

    pub(super) async fn wait_until_released(&self) {
        until("all is released", || {
            self.metric("godwit_memory_reserved_bytes") < 1 << 10
        })
        .await;
    }

    /// The highest resident size so far.
    pub(super) fn peak_bytes(&self) -> usize {
        peak_bytes(&self.cluster.hosts[0])
    }
}

pub(super) fn peak_bytes(host: &crate::harness::Host) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", host.pid())).unwrap();
    let mut words = status.split_whitespace().skip_while(|word| *word != "VmHWM:");
    words.nth(1).unwrap().parse::<usize>().unwrap() << 10
}

pub(super) fn prefixed(first: u8, message: &[u8]) -> Vec<u8> {
    [&[first], &(message.len() as u32).to_be_bytes()[..], message].concat()
}

/// One method on an HTTP/2 connection of its own.
pub(super) struct Method {
    sender: SendRequest<Full<Bytes>>,
    path: String,
}

impl Method {
    /// Starts a call at once. It ends when the future or its response is dropped.
    pub(super) fn start(
        &mut self,
        message: &[u8],
    ) -> impl Future<Output = hyper::Result<Response<Incoming>>> + use<> {
        let (content_type, body) = match self.path.contains('.') {
            true => ("application/grpc", prefixed(0, message)),
            false => ("application/json", message.to_vec()),
        };
        let request =
            Request::post(format!("http://localhost{}", self.path)).header("content-type", content_type);
        self.sender.send_request(request.body(Full::from(body)).unwrap())
    }

    /// Reads a response until it ends or has `enough` bytes. Returns their number, and the start of all its text.
    pub(super) async fn call(&mut self, message: &[u8], enough: usize) -> (usize, String) {
        let (head, mut body) = match self.start(message).await {
            Ok(response) => response.into_parts(),
            Err(error) => return (0, error.to_string()),
        };
        let (mut bytes, mut text) = (0, format!("{:?}", head.headers));
        while bytes < enough
            && let Some(Ok(frame)) = body.frame().await
        {
            bytes += frame.data_ref().map_or(0, Bytes::len);
            if bytes < 1 << 10 {
                text += &format!("{frame:?}");
            }
        }
        (bytes, text)
    }
}
