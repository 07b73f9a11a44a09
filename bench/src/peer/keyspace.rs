//! Godwit through etcd's API, with the client that drives etcd.

use std::path::Path;

use anyhow::Context;
use async_trait::async_trait;
use godwit_etcd::admin::Admin;
use godwit_etcd::{Endpoint, pb};

use super::godwit::until;
use super::{Access, Cluster, Godwit, Peer, etcd};

/// As etcd is started with.
const RETENTION_MS: u64 = 300_000;

/// A Godwit cluster whose hosts all serve the default keyspace.
#[derive(Clone, Debug)]
pub struct Keyspace(pub Godwit);

impl Keyspace {
    pub(crate) async fn start_named(
        &self,
        folder: &Path,
        hosts: usize,
        names: &[String],
    ) -> anyhow::Result<Cluster> {
        let mut godwit = self.0.clone();
        godwit.settings.push(listening(names));
        let cluster = godwit.start(folder, hosts).await?;
        for name in names {
            create(&cluster, name, RETENTION_MS).await?;
        }
        Ok(cluster)
    }
}

/// The setting that gives a host a listener for each keyspace.
pub(crate) fn listening(names: &[String]) -> String {
    let listeners = Vec::from_iter(names.iter().map(|name| format!("{name}=127.0.0.1:0")));
    format!("etcd.listen={}", listeners.join(","))
}

/// Returns the keyspace's addresses, once all hosts serve it.
pub(crate) async fn create(cluster: &Cluster, name: &str, retention_ms: u64) -> anyhow::Result<Vec<String>> {
    let settings = placement::Keyspace {
        quota_bytes: etcd::QUOTA_BYTES,
        retention_ms: Some(retention_ms),
        ..placement::Keyspace::named(name)
    };
    Admin::connect(&cluster.endpoints)
        .await?
        .create(&settings)
        .await?;
    until("all hosts serve the keyspace", || endpoints_of(cluster, name)).await
}

/// The etcd addresses, in the order of the cluster's hosts.
async fn endpoints(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    endpoints_of(cluster, placement::Keyspace::DEFAULT).await
}

pub(crate) async fn endpoints_of(cluster: &Cluster, name: &str) -> anyhow::Result<Vec<String>> {
    let admin = Admin::connect(&cluster.endpoints).await?;
    let keyspace = admin.find(name).await?.context("there is no keyspace")?;
    let members = admin
        .open(keyspace.shard)
        .call(pb::MemberListRequest::default())
        .await?
        .members;
    let endpoint = |host: &String| {
        let member = members
            .iter()
            .find(|member| member.peer_ur_ls == [format!("http://{host}")])?;
        Some(member.client_ur_ls.first()?.strip_prefix("http://")?.to_owned())
    };
    cluster
        .endpoints
        .iter()
        .map(endpoint)
        .collect::<Option<_>>()
        .context("a host is not a member")
}

#[async_trait]
impl Peer for Keyspace {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn version(&self) -> anyhow::Result<String> {
        self.0.version()
    }

    async fn start(&self, folder: &Path, hosts: usize) -> anyhow::Result<Cluster> {
        self.start_named(folder, hosts, &[placement::Keyspace::DEFAULT.to_owned()])
            .await
    }

    async fn leader(&self, cluster: &Cluster) -> anyhow::Result<usize> {
        let endpoints = endpoints(cluster).await?;
        let home = etcd::leader(&endpoints).await?;
        endpoints
            .iter()
            .position(|endpoint| *endpoint == home)
            .context("the home is not a member")
    }

    async fn accesses(&self, cluster: &Cluster, connections: usize) -> anyhow::Result<Vec<Access>> {
        etcd::accesses(&endpoints(cluster).await?, connections).await
    }
}
