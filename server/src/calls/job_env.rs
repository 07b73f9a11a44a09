//! What the command line gives to a backup job: the connections of `--connect`, and standard error.

use std::sync::Arc;
use std::time::Duration;

use client::{AdminClient, AdminError, Client, Confined};
use futures_util::future::LocalBoxFuture;
use godwit_etcd::admin::Admin;
use godwit_jobs::{ClusterError, Connector, Env, KeyspaceError};

use super::{confine, connect};
use crate::VerbError;
use crate::cli::ConnectArgs;
use crate::commands::keyspace;
use crate::output::to_stderr;

pub(crate) fn env_of(hosts: &ConnectArgs) -> Env {
    Env {
        cluster: Arc::new(hosts.clone()),
        progress: &tell,
    }
}

pub(crate) fn tell(line: String) {
    to_stderr(&line);
}

impl Connector for ConnectArgs {
    fn client(
        &self,
        cluster_id: Option<String>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Client, ClusterError>> {
        Box::pin(async move {
            connect::client_of(self, cluster_id, deadline)
                .await
                .map_err(for_job)
        })
    }

    fn responsive_admin(&self, upload_bytes: usize) -> LocalBoxFuture<'_, Result<AdminClient, ClusterError>> {
        Box::pin(async move {
            connect::operator_for_upload(self, upload_bytes)
                .await
                .map_err(for_job)
        })
    }

    fn admin(&self) -> Result<AdminClient, ClusterError> {
        connect::operator_of(&self.connect).map_err(for_job)
    }

    fn keyspaces(&self) -> LocalBoxFuture<'_, Result<Admin, KeyspaceError>> {
        Box::pin(keyspace::connect(self))
    }

    fn wait_until_confined(&self, keys: Confined) -> LocalBoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(async move { confine::wait(self, keys).await.map_err(for_job) })
    }

    fn explain(&self, error: AdminError) -> ClusterError {
        for_job(connect::failed(self, "godwit admin history")(error))
    }
}

fn for_job(error: VerbError) -> ClusterError {
    match error {
        VerbError::Admin {
            source: AdminError::PermissionDenied { .. },
            ..
        } => ClusterError::Denied(Box::new(error)),
        _ => ClusterError::Failed(Box::new(error)),
    }
}
