//! What Kubernetes asks of a store beyond puts and gets, and what an idle keyspace costs.
//!
//! Both stores get fresh clusters and the same client. Lists and watches are spread over all three members.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use godwit_etcd::admin::Admin;
use godwit_etcd::pb::{self, request_op::Request, watch_request::RequestUnion};
use godwit_etcd::{Client, Endpoint, Status};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{HOSTS, Options, in_folder};
use crate::median::median;
use crate::peer::{Cluster, Etcd, Keyspace, Peer};

/// The page size of kubectl and of Kubernetes' reflectors.
const PAGE_KEYS: i64 = 500;
const WATCHERS: usize = 1_000;
const WATCHED_PUTS: usize = 50;
const CONNECTIONS: usize = 15;
const IDLE_KEYSPACES: usize = 100;
/// Long enough for groups to hibernate, and for checkpoints to end.
const SETTLE: Duration = Duration::from_secs(15);

/// One figure of both stores. Lower is better.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Scenario {
    /// What was measured, with its unit.
    pub name: String,
    /// Godwit's median.
    pub godwit: f64,
    /// The peer's.
    pub peer: f64,
}

pub(super) async fn measure(
    options: &Options,
    godwit: &Keyspace,
    etcd: &Etcd,
) -> anyhow::Result<Vec<Scenario>> {
    let matrix = &options.matrix;
    let directory = tempfile::tempdir_in(&options.folder)?;
    let own = godwit
        .start(&in_folder(directory.path(), "godwit")?, HOSTS)
        .await?;
    let peer = etcd.start(&in_folder(directory.path(), "etcd")?, HOSTS).await?;
    let memory = Scenario {
        name: "anonymous KiB per host of an idle keyspace, and of an idle etcd".to_owned(),
        godwit: idle_keyspace_kib(&own).await?,
        peer: kib_per_host(&peer)?,
    };
    let stores = [connect(godwit, &own).await?, connect(etcd, &peer).await?];
    for clients in &stores {
        fill(
            &clients[0],
            matrix.key_count,
            *matrix.value_bytes.first().context("no value size")?,
        )
        .await?;
    }
    sleep(SETTLE).await;
    let name = format!("ms to list {} keys in pages of {PAGE_KEYS}", matrix.key_count);
    let listed = alternate(name, matrix.rounds, async |side| {
        list_ms(&stores[side], matrix.key_count).await
    })
    .await?;
    let name = format!("ms from a put until {WATCHERS} watchers have it");
    let watched = alternate(name, matrix.rounds, async |side| fan_out_ms(&stores[side]).await).await?;
    Ok(vec![listed, watched, memory])
}

async fn alternate(
    name: String,
    rounds: u64,
    run: impl AsyncFn(usize) -> anyhow::Result<f64>,
) -> anyhow::Result<Scenario> {
    let mut samples = [Vec::new(), Vec::new()];
    for round in 0..rounds {
        for side in if round % 2 == 0 { [0, 1] } else { [1, 0] } {
            samples[side].push(run(side).await.with_context(|| name.clone())?);
        }
    }
    let [godwit, peer] = samples.map(median);
    Ok(Scenario { name, godwit, peer })
}

async fn connect(peer: &dyn Peer, cluster: &Cluster) -> anyhow::Result<Vec<Client>> {
    let members = peer.accesses(cluster, CONNECTIONS).await?.remove(0).endpoints;
    members
        .iter()
        .cycle()
        .take(CONNECTIONS)
        .map(|member| Ok(Client::new(member)?))
        .collect()
}

fn put(key: String, value: &[u8]) -> pb::PutRequest {
    pb::PutRequest {
        key: key.into(),
        value: value.to_vec().into(),
        ..Default::default()
    }
}

async fn fill(client: &Client, keys: u64, value_bytes: usize) -> Result<(), Status> {
    let value = vec![b'v'; value_bytes];
    let op = |number| {
        // Keys are not written in their order, so neighbours are apart on disk.
        let key = format!("/registry/pods/{:03}/pod-{number}", number % 997);
        pb::RequestOp {
            request: Some(Request::RequestPut(put(key, &value))),
        }
    };
    let batches = stream::iter(0..keys)
        .map(op)
        .chunks(((1 << 20) / value_bytes.max(1)).clamp(1, 100));
    let written = batches.map(|success| {
        client.call(pb::TxnRequest {
            success,
            ..Default::default()
        })
    });
    written.buffer_unordered(4).map_ok(drop).try_collect().await
}

/// The mean of one list through each member.
async fn list_ms(clients: &[Client], keys: u64) -> anyhow::Result<f64> {
    let started = Instant::now();
    for client in &clients[..HOSTS] {
        let mut request = pb::RangeRequest {
            key: "/registry/".into(),
            range_end: "/registry0".into(),
            limit: PAGE_KEYS,
            ..Default::default()
        };
        let mut listed = 0;
        loop {
            let page = client.call(request.clone()).await?;
            listed += page.kvs.len() as u64;
            let Some(last) = page.kvs.last().filter(|_| page.more) else {
                break;
            };
            request.key = [&last.key[..], &[0]].concat().into();
            request.revision = page.header.unwrap_or_default().revision;
        }
        ensure!(listed == keys, "{listed} of {keys} keys were listed");
    }
    Ok(started.elapsed().as_secs_f64() * 1e3 / HOSTS as f64)
}

/// Each watcher has a stream of its own, and all watch the same key.
async fn fan_out_ms(clients: &[Client]) -> anyhow::Result<f64> {
    let mut watchers = try_join_all(clients.iter().cycle().take(WATCHERS).map(watch)).await?;
    let mut samples = Vec::new();
    for client in clients.iter().cycle().take(WATCHED_PUTS) {
        let started = Instant::now();
        client.call(put("watched".to_owned(), &[b'v'; 256])).await?;
        for watcher in &mut watchers {
            let response = watcher.try_next().await?.context("a watch ended")?;
            ensure!(response.events.len() == 1, "a watcher got {response:?}");
        }
        samples.push(started.elapsed().as_secs_f64() * 1e3);
    }
    Ok(median(samples))
}

async fn watch(client: &Client) -> anyhow::Result<BoxStream<'static, Result<pb::WatchResponse, Status>>> {
    let create = RequestUnion::CreateRequest(pb::WatchCreateRequest {
        key: "watched".into(),
        ..Default::default()
    });
    let mut responses = client
        .stream(stream::iter([pb::WatchRequest {
            request_union: Some(create),
        }]))
        .await?;
    ensure!(
        responses.try_next().await?.is_some_and(|first| !first.canceled),
        "a watch was refused"
    );
    Ok(responses)
}

/// Every host has a replica of each, with one key.
async fn idle_keyspace_kib(cluster: &Cluster) -> anyhow::Result<f64> {
    let admin = Admin::connect(&cluster.endpoints).await?;
    sleep(SETTLE).await;
    let before = kib_per_host(cluster)?;
    let create = async |number| {
        let created = admin
            .create(&placement::Keyspace::named(&format!("idle{number}")))
            .await?;
        admin
            .open(created.shard)
            .call(put("key".to_owned(), b"value"))
            .await
            .map(drop)
    };
    stream::iter(0..IDLE_KEYSPACES)
        .map(create)
        .buffer_unordered(4)
        .try_collect::<()>()
        .await?;
    sleep(SETTLE).await;
    Ok((kib_per_host(cluster)? - before) / IDLE_KEYSPACES as f64)
}

fn kib_per_host(cluster: &Cluster) -> anyhow::Result<f64> {
    Ok(cluster.usage()?.anonymous_bytes as f64 / 1024.0 / HOSTS as f64)
}
