//! Starts tenants on either store, and describes their load.

use std::path::Path;

use tempfile::TempDir;

use crate::geo::StoreName;
use crate::load::{self, Load, Measured, Pace};
use crate::measurement::MeasurementArgs;
use crate::peer::{Access, Cluster, Etcd, Godwit, Keyspace, Peer, Route, keyspace};
use crate::process::Usage;
use crate::workload::{Keys, Kind, Workload};

pub(super) const CLIENTS: usize = 64;

/// The programs that are measured, and the place for their data.
pub struct Setup<'a> {
    pub(super) godwit: Godwit,
    pub(super) etcd: Etcd,
    measurement: &'a MeasurementArgs,
}

/// One cluster with a keyspace for each tenant, or an etcd for each.
pub(super) struct Running {
    pub(super) clusters: Vec<Cluster>,
    store: StoreName,
    _directory: TempDir,
}

impl<'a> Setup<'a> {
    pub(crate) fn new(etcd: Option<&Path>, measurement: &'a MeasurementArgs) -> anyhow::Result<Self> {
        Ok(Self {
            godwit: measurement.godwit(1)?,
            etcd: Etcd::find(etcd)?,
            measurement,
        })
    }

    pub(super) async fn start(
        &self,
        store: StoreName,
        tenants: usize,
        hosts: usize,
    ) -> anyhow::Result<Running> {
        let directory = self.measurement.scratch()?;
        let (names, mut clusters) = (Vec::from_iter((0..tenants).map(name_of)), Vec::new());
        match store {
            StoreName::Godwit => {
                let peer = Keyspace(self.godwit.clone());
                clusters.push(peer.start_named(directory.path(), hosts, &names).await?);
            }
            StoreName::Etcd => {
                for name in names {
                    clusters.push(self.etcd.start(&directory.path().join(name), hosts).await?);
                }
            }
        }
        Ok(Running {
            clusters,
            store,
            _directory: directory,
        })
    }
}

impl Running {
    pub(super) async fn endpoints(&self, tenant: usize) -> anyhow::Result<Vec<String>> {
        match self.store {
            StoreName::Godwit => keyspace::endpoints_of(&self.clusters[0], &name_of(tenant)).await,
            StoreName::Etcd => Ok(self.clusters[tenant].endpoints.clone()),
        }
    }

    pub(super) fn usage(&self) -> anyhow::Result<Usage> {
        self.clusters
            .iter()
            .try_fold(Usage::default(), |sum, cluster| Ok(sum + cluster.usage()?))
    }

    pub(super) async fn run(&self, load: Load) -> anyhow::Result<(Measured, Usage)> {
        load::run(&load, || self.usage()).await
    }

    pub(super) async fn fill(&self, tenant: usize, dataset: Dataset) -> anyhow::Result<()> {
        let load = dataset.load(
            &self.endpoints(tenant).await?,
            Kind::Put,
            Pace::Fill { clients: CLIENTS },
            0,
        );
        let (measured, _) = self.run(load).await?;
        measured.first_failure.map_or(Ok(()), |failure| {
            Err(anyhow::anyhow!("filling failed: {failure}"))
        })
    }
}

pub(super) fn name_of(tenant: usize) -> String {
    format!("t{tenant}")
}

/// The keys of one tenant.
#[derive(Clone, Copy)]
pub(super) struct Dataset {
    pub(super) megabytes: u32,
    pub(super) value_bytes: u32,
}

impl Dataset {
    /// Uniform over the keys, with one connection to each endpoint.
    pub(super) fn load(self, endpoints: &[String], kind: Kind, pace: Pace, seconds: u32) -> Load {
        Load {
            access: Access {
                route: Route::Etcd,
                endpoints: endpoints.to_vec(),
                connections: endpoints.len(),
                certs_dir: None,
            },
            workload: Workload {
                kind,
                keys: Keys::Uniform,
                key_count: (u64::from(self.megabytes) * 1_000_000).div_ceil(self.value_bytes.into()),
                value_bytes: self.value_bytes as usize,
            },
            pace,
            warm_up_s: 1.0,
            seconds: seconds.into(),
            seed: 1,
        }
    }
}
