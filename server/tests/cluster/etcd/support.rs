//! A cluster with etcd listeners, and short ways to make requests.

use futures_util::stream::{BoxStream, StreamExt};
use godwit_etcd::pb::{self, watch_request::RequestUnion};
use godwit_etcd::{Client, Endpoint, Status};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::harness::{Cluster, PATIENCE, eventually, free_address, godwit};

pub(super) struct Served {
    pub(super) cluster: Cluster,
    /// Each host's listener for `default`.
    pub(super) addresses: Vec<String>,
    /// A client of the keyspace `other`, which does not exist at first.
    pub(super) other: Client,
}

impl Served {
    pub(super) async fn start(hosts: usize, settings: &[&str]) -> Self {
        Self::start_on(Cluster::processes(hosts), settings).await
    }

    pub(super) async fn start_on(mut cluster: Cluster, settings: &[&str]) -> Self {
        let hosts = cluster.hosts.len();
        let (addresses, other) = (Vec::from_iter((0..hosts).map(|_| free_address())), free_address());
        let mut also = Some(format!(",other={other}"));
        for (host, address) in cluster.hosts.iter_mut().zip(&addresses) {
            host.settings = settings.iter().map(|setting| (*setting).to_owned()).collect();
            host.settings.push(format!(
                "etcd.listen={address}{}",
                also.take().unwrap_or_default()
            ));
            host.start("");
        }
        cluster.init(1).await;
        cluster.wait_until_settled(1).await;
        for address in &addresses {
            wait_until_served(&Client::new(address).unwrap()).await;
        }
        Self {
            cluster,
            addresses,
            other: Client::new(&other).unwrap(),
        }
    }

    pub(super) fn client(&self, host: usize) -> Client {
        Client::new(&self.addresses[host]).unwrap()
    }

    /// Runs the binary, and returns its JSON or its error.
    pub(super) fn run(&self, line: &str) -> Result<Value, String> {
        let line = format!("{line} --json --connect {}", self.cluster.addresses().join(","));
        match godwit(&Vec::from_iter(line.split(' '))) {
            (Some(0), output, _) => Ok(serde_json::from_str(&output).unwrap()),
            (_, _, errors) => Err(errors),
        }
    }

    pub(super) fn assert_refuses(&self, line: &str, cause: &str) {
        let errors = self.run(line).unwrap_err();
        assert!(errors.contains(cause), "{line}: {errors}");
    }

    pub(super) fn keyspaces(&self) -> Vec<Value> {
        self.run("keyspace list").unwrap()["keyspaces"]
            .as_array()
            .unwrap()
            .clone()
    }
}

pub(super) async fn wait_until_served(client: &Client) {
    eventually("it serves", || async {
        client.call(get("any")).await.map_err(|status| status.to_string())
    })
    .await;
}

pub(super) fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..Default::default()
    }
}

pub(super) fn get(key: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.to_owned().into(),
        ..Default::default()
    }
}

pub(super) fn all_events() -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        prev_kv: true,
        ..Default::default()
    }
}

pub(super) fn op(request: pb::request_op::Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

/// Returns the revision.
pub(super) async fn write(client: &Client, key: &str, value: &str) -> i64 {
    client
        .call(put(key, value))
        .await
        .unwrap()
        .header
        .unwrap()
        .revision
}

pub(super) async fn grant(client: &Client, id: i64, ttl: i64) -> i64 {
    client.call(pb::LeaseGrantRequest { id, ttl }).await.unwrap().id
}

/// The revision and all pairs.
pub(super) async fn contents(client: &Client) -> (i64, Vec<pb::KeyValue>) {
    let response = client
        .call(pb::RangeRequest {
            range_end: "\0".into(),
            ..get("\0")
        })
        .await
        .unwrap();
    (response.header.unwrap().revision, response.kvs)
}

pub(super) async fn wait_for_keys(client: &Client, count: usize) {
    eventually("the number of keys", || async {
        let (_, pairs) = contents(client).await;
        (pairs.len() == count).then_some(()).ok_or(format!("{pairs:?}"))
    })
    .await;
}

pub(super) struct Watch {
    requests: mpsc::UnboundedSender<RequestUnion>,
    responses: BoxStream<'static, Result<pb::WatchResponse, Status>>,
}

impl Watch {
    pub(super) async fn open(client: &Client, create: pb::WatchCreateRequest) -> Self {
        let (requests, queue) = mpsc::unbounded_channel();
        requests.send(RequestUnion::CreateRequest(create)).unwrap();
        let queue = UnboundedReceiverStream::new(queue).map(|request| pb::WatchRequest {
            request_union: Some(request),
        });
        let mut watch = Self {
            requests,
            responses: client.stream(queue).await.unwrap(),
        };
        assert!(watch.next().await.unwrap().created);
        watch
    }

    pub(super) fn send(&self, request: RequestUnion) {
        self.requests.send(request).unwrap();
    }

    pub(super) async fn next(&mut self) -> Result<pb::WatchResponse, Status> {
        tokio::time::timeout(PATIENCE, self.responses.next())
            .await
            .unwrap()
            .unwrap()
    }

    /// The events up to a revision that has one.
    pub(super) async fn events_through(&mut self, revision: i64) -> Vec<pb::Event> {
        let mut events = Vec::new();
        while revisions(&events[events.len().saturating_sub(1)..]) != [revision] {
            let response = self.next().await.unwrap();
            assert!(!response.events.is_empty(), "{response:?}");
            events.extend(response.events);
        }
        events
    }
}

pub(super) fn revisions(events: &[pb::Event]) -> Vec<i64> {
    events
        .iter()
        .map(|event| event.kv.as_ref().unwrap().mod_revision)
        .collect()
}
