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
    pub(crate) async fn start_retaining(
        &self,
        folder: &Path,
        hosts: usize,
        retention_ms: u64,
    ) -> anyhow::Result<Cluster> {
        let mut godwit = self.0.clone();
        godwit.settings.push("etcd.listen=127.0.0.1:0".to_owned());
        let cluster = godwit.start(folder, hosts).await?;
        let settings = placement::Keyspace {
            quota_bytes: etcd::QUOTA_BYTES,
            retention_ms: Some(retention_ms),
            ..placement::Keyspace::named(placement::Keyspace::DEFAULT)
        };
        Admin::connect(&cluster.endpoints)
            .await?
            .create(&settings)
            .await?;
        until("all hosts serve the keyspace", || endpoints(&cluster)).await?;
        Ok(cluster)
    }
}

/// The etcd addresses, in the order of the cluster's hosts.
pub(crate) async fn endpoints(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let admin = Admin::connect(&cluster.endpoints).await?;
    let keyspace = admin
        .find(placement::Keyspace::DEFAULT)
        .await?
        .context("there is no keyspace")?;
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
        self.start_retaining(folder, hosts, RETENTION_MS).await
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
