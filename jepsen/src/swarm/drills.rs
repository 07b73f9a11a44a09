//! Drills: forced recovery, offline backup and restore, on the cluster that the faults have left.
//!
//! They may lose writes or undo them, so they follow the history's last reads, and are checked against the contents.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use client::{Client, KeyRange, KeyValue};
use futures_util::future::try_join_all;
use server::backup::{self, RestoreOptions};

use super::contents::{Expected, Pairs};
use super::operator::retry;
use super::{Disaster, KEYSPACE_PREFIX, Operator, Part};
use crate::{transactions, workload};

pub(super) const DEADLINE: Duration = Duration::from_secs(10);

/// What a drill does to machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Kill,
    Start,
    Hang,
    Wake,
    /// Starts a new host on an empty disk.
    Replace,
}

/// The machines of a cluster, numbered from 0.
pub(crate) trait Machines {
    async fn order(&self, order: Order, machines: &[usize]) -> anyhow::Result<()>;
    /// The data directory of a killed host, or a copy of it at `scratch`.
    fn data_directory(&self, machine: usize, scratch: &Path) -> anyhow::Result<PathBuf>;
    /// The `godwit` command.
    fn godwit(&self) -> anyhow::Result<Command>;
}

pub(super) struct Drill<'a, M> {
    pub(super) operator: &'a Operator,
    pub(super) machines: &'a M,
    pub(super) client: Client,
    pub(super) expected: Expected,
}

impl Operator {
    /// Checks the health of the healed cluster, and runs the drills.
    pub(crate) async fn conclude(&self, machines: &impl Machines, disaster: Disaster) {
        if let Err(error) = Box::pin(self.settle()).await {
            return self.found.borrow_mut().unhealthy.push(format!("{error:#}"));
        }
        // What cannot be counted shows as a mechanism that did not run.
        drop(Box::pin(self.count_effects()).await);
        if self.parts.has_drills()
            && let Err(error) = Box::pin(self.drill(machines, disaster)).await
        {
            self.found.borrow_mut().failed_drills.push(format!("{error:#}"));
        }
    }

    async fn drill(&self, machines: &impl Machines, disaster: Disaster) -> anyhow::Result<()> {
        let client = self.connect().await?.with_deadline(DEADLINE);
        let expected = Expected::exactly(self.contents(&client).await?);
        let mut drill = Drill {
            operator: self,
            machines,
            client,
            expected,
        };
        drill.write("before", |_| false).await?;
        if self.parts.has(Part::ForcedRecovery) {
            Box::pin(drill.suffer(disaster))
                .await
                .with_context(|| format!("{disaster:?}"))?;
        }
        if self.parts.has(Part::OfflineBackup) {
            let directory = tempfile::tempdir()?;
            let backup = drill.back_up(&self.all_machines(), directory.path()).await?;
            self.settle().await.context("after the offline backup")?;
            if self.parts.has(Part::Restore) {
                Box::pin(drill.restore(backup)).await.context("restore")?;
            }
            drill
                .check()
                .await
                .context("after the offline backup and any restore")?;
        }
        Ok(())
    }

    async fn contents(&self, client: &Client) -> anyhow::Result<Pairs> {
        let mut pairs = retry(async || Ok(client.scan(KeyRange::all(), usize::MAX).collect().await?)).await?;
        if self.parts.has(Part::Keyspace) {
            pairs.extend(
                retry(async || Ok(workload::scan_keyspace(&self.plan, self.below(1 << 16)).await?)).await?,
            );
        }
        Ok(lasting(pairs))
    }
}

impl<M: Machines> Drill<'_, M> {
    /// Writes the keys of a stage.
    pub(super) async fn write(
        &mut self,
        stage: &'static str,
        may_be_lost: impl Fn(&Bytes) -> bool,
    ) -> anyhow::Result<()> {
        let client = &self.client;
        let puts = keys_of(stage).map(|key| retry(async move || Ok(client.put(key.clone(), stage).await?)));
        try_join_all(puts)
            .await
            .with_context(|| format!("writing {stage:?}"))?;
        for key in keys_of(stage) {
            match may_be_lost(&key) {
                true => self.expected.allow(key, stage.into()),
                false => self.expected.require(key, stage.into()),
            }
        }
        Ok(())
    }

    pub(super) async fn check(&mut self) -> anyhow::Result<()> {
        self.expected.check(self.operator.contents(&self.client).await?)
    }

    /// Kills the `running` hosts, backs up the directories of all, and starts the former again.
    pub(super) async fn back_up(&self, running: &[usize], scratch: &Path) -> anyhow::Result<PathBuf> {
        self.machines.order(Order::Kill, running).await?;
        let (mut command, backup) = (self.machines.godwit()?, scratch.join("backup"));
        command.args(["backup", "create"]).arg(&backup);
        for machine in self.operator.all_machines() {
            let directory = self
                .machines
                .data_directory(machine, &scratch.join(machine.to_string()))?;
            command.arg("--from-data-dir").arg(directory);
        }
        // Blocking, so that no simulated time passes.
        let output = command.output()?;
        ensure!(
            output.status.success(),
            "no offline backup: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        let saved = lasting(transactions::restored(std::slice::from_ref(&backup))?);
        self.expected
            .without_prefix(KEYSPACE_PREFIX)
            .check(saved)
            .context("in the offline backup")?;
        self.operator.count(Part::OfflineBackup);
        self.machines.order(Order::Start, running).await?;
        Ok(backup)
    }

    async fn restore(&self, backup: PathBuf) -> anyhow::Result<()> {
        try_join_all(keys_of("before").map(|key| self.client.delete(key))).await?;
        let options = RestoreOptions {
            into_non_empty: true,
            skip_leased: true,
        };
        backup::restore(&self.client, &backup::verify(&[backup])?.chain, options, &drop).await?;
        self.operator.count(Part::Restore);
        Ok(())
    }
}

/// Keys all over the key space: half of them the stage's own, and half overwritten by every stage.
pub(super) fn keys_of(stage: &str) -> impl Iterator<Item = Bytes> {
    let places = ('"'..='~').step_by(10);
    places.flat_map(move |place| [stage, "shared"].map(|name| format!("{place}/drill-{name}").into()))
}

/// Keys with a lease or a TTL may expire at any time.
fn lasting(pairs: Vec<KeyValue>) -> Pairs {
    pairs
        .into_iter()
        .filter(|pair| pair.lease == 0 && pair.expires_at_ms == 0)
        .map(|pair| (pair.key, pair.value))
        .collect()
}
