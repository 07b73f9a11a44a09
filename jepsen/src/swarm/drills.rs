//! Drills: forced recovery, offline backup and restore, on the cluster that the faults have left.
//!
//! They may lose writes or undo them, so they follow the history's last reads, and are checked against the contents.
//! Writers of their own run meanwhile, and hosts crash during a recovery and a restore. A restore is interrupted and
//! repeated, and no other client may see any of its writes before it has finished.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use client::proto::BeginRestoreRequest;
use client::{Client, KeyRange, KeyValue, ReadMode};
use futures_util::future::{join, join_all, try_join_all};
use godwit_backup::{self as backup, Chain, Fence, RestoreOptions, Selection};
use storage::disk::Disk;
use tokio::time::{sleep, timeout};

use super::contents::{Expected, Pairs};
use super::drill_entities::{DrillEntities, is_of_drill_entity};
use super::operator::retry;
use super::{Disaster, KEYSPACE_PREFIX, Operator, Part};
use crate::transactions;
use crate::workload::EtcdClient;

pub(super) const DEADLINE: Duration = Duration::from_secs(10);
const WRITERS: usize = 3;
/// Longer than an unused shard of an entity waits for its merge.
const QUIET_S: u32 = 27;
const MERGING_S_MAX: u32 = 180;
const WRITE_PAUSE: Duration = Duration::from_millis(200);
/// A writer does not wait for a lost shard, so that the others get writes too.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest time to a crash, and from there to the restart.
const CRASH_MS_MAX: u64 = 500;
/// How long another client tries to read a key that is being restored.
const PEEK_DEADLINE: Duration = Duration::from_millis(100);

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
    /// A machine's disk, and the data directory on it. Its host may be running.
    fn disk(&self, machine: usize) -> (&dyn Disk, PathBuf);
    /// The `godwit` command.
    fn godwit(&self) -> anyhow::Result<Command>;
}

pub(super) struct Drill<'a, M> {
    pub(super) operator: &'a Operator,
    pub(super) machines: &'a M,
    pub(super) client: Client,
    keyspace: Option<EtcdClient>,
    pub(super) expected: RefCell<Expected>,
    pub(super) entities: Option<DrillEntities>,
}

impl Operator {
    /// Checks the health of the healed cluster, and runs the drills.
    pub(crate) async fn conclude(&self, machines: &impl Machines, disaster: Disaster) {
        if let Err(error) = Box::pin(self.settle()).await {
            return self.found.borrow_mut().unhealthy.push(format!("{error:#}"));
        }
        if let Err(error) = Box::pin(self.finish_confining(machines)).await {
            return self.found.borrow_mut().unhealthy.push(format!("{error:#}"));
        }
        if self.parts.has(Part::Erasure)
            && let Err(error) = Box::pin(self.erase_everywhere(machines)).await
        {
            let finding = format!("no erasure completes: {error:#}");
            self.found.borrow_mut().unhealthy.push(finding);
        }
        // What cannot be counted shows as a mechanism that did not run.
        drop(Box::pin(self.count_effects()).await);
        if self.parts.has_drills()
            && let Err(error) = Box::pin(self.drill(machines, disaster)).await
        {
            self.found.borrow_mut().failed_drills.push(format!("{error:#}"));
        }
    }

    /// Shards that entities have given up merge back for a while, and a forced recovery refuses an interrupted merge.
    async fn await_lasting_shards(&self) {
        let (mut known, mut quiet_s) = (Vec::new(), 0);
        for _ in 0..MERGING_S_MAX {
            let shards = self.shards().await.unwrap_or_default().into_iter();
            let epochs =
                Vec::from_iter(shards.map(|it| (it.shard_id, it.r#gen, it.conf_ver, it.migration_id)));
            quiet_s = if epochs == known { quiet_s + 1 } else { 0 };
            if quiet_s == QUIET_S {
                return;
            }
            known = epochs;
            sleep(Duration::from_secs(1)).await;
        }
    }

    async fn drill(&self, machines: &impl Machines, disaster: Disaster) -> anyhow::Result<()> {
        if self.parts.has(Part::EntityShards) {
            Box::pin(self.await_lasting_shards()).await;
        }
        // Its replicas must not be the last ones of a shard.
        if let Some(machine) = self.damaged.take() {
            machines.order(Order::Replace, &[machine]).await?;
            self.settle()
                .await
                .context("after the damaged disk was replaced")?;
        }
        let client = self.connect().await?.with_deadline(DEADLINE);
        let expected = Expected::exactly(self.contents(&client).await?);
        let drill = Drill {
            operator: self,
            machines,
            client,
            keyspace: self.keyspace(),
            expected: expected.into(),
            entities: Box::pin(DrillEntities::create(self)).await?,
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
                drill
                    .under_load(|_| false, drill.restore(backup))
                    .await
                    .context("restore")?;
            }
            drill
                .check()
                .await
                .context("after the offline backup and any restore")?;
        }
        if self.parts.has(Part::Restore) && drill.entities.is_some() {
            Box::pin(drill.restore_beside_feeds())
                .await
                .context("a restore beside feeds")?;
        }
        Ok(())
    }

    async fn contents(&self, client: &Client) -> anyhow::Result<Pairs> {
        let mut pairs = retry(async || Ok(client.scan(KeyRange::all(), usize::MAX).collect().await?)).await?;
        if let Some(keyspace) = self.keyspace() {
            pairs.extend(retry(async || Ok(keyspace.scan(KeyRange::prefix(KEYSPACE_PREFIX)).await?)).await?);
        }
        Ok(lasting(pairs))
    }
}

impl<M: Machines> Drill<'_, M> {
    /// Writes the keys of a stage.
    pub(super) async fn write(
        &self,
        stage: &'static str,
        may_be_lost: impl Fn(&Bytes) -> bool,
    ) -> anyhow::Result<()> {
        let client = &self.client;
        let puts = keys_of(stage).map(|key| retry(async move || Ok(client.put(key.clone(), stage).await?)));
        try_join_all(puts)
            .await
            .with_context(|| format!("writing {stage:?}"))?;
        keys_of(stage).for_each(|key| self.note_acknowledged(key, stage, &may_be_lost));
        Ok(())
    }

    /// Runs `step` while new keys are written, all over the key space and in the keyspace.
    pub(super) async fn under_load<T>(
        &self,
        may_be_lost: impl Fn(&Bytes) -> bool,
        step: impl Future<Output = T>,
    ) -> T {
        let writers = join_all((0..WRITERS).map(|_| self.keep_writing(&may_be_lost)));
        tokio::select! {
            biased;
            done = Box::pin(step) => done,
            _ = writers => unreachable!("writers do not end"),
        }
    }

    async fn keep_writing(&self, may_be_lost: impl Fn(&Bytes) -> bool) {
        const VALUE: &str = "load";
        let below = |bound| self.operator.below(bound);
        loop {
            let keyspace = self.keyspace.as_ref().filter(|_| below(3) == 0);
            let prefix = keyspace.map_or("", |_| KEYSPACE_PREFIX);
            let place = char::from(b'!' + below(u64::from(b'~' - b'!')) as u8);
            let key = format!("{prefix}{place}/drill-{:x}", below(u64::MAX));
            self.expected.borrow_mut().begin(key.clone().into(), VALUE.into());
            let is_acknowledged = match keyspace {
                Some(keyspace) => keyspace.put(key.clone(), VALUE.to_owned(), 0).await.is_ok(),
                None => matches!(
                    timeout(WRITE_TIMEOUT, self.client.put(key.clone(), VALUE)).await,
                    Ok(Ok(_))
                ),
            };
            tracing::debug!(key, is_acknowledged, "a drill's write");
            if is_acknowledged {
                self.note_acknowledged(key.into(), VALUE, &may_be_lost);
            }
            sleep(WRITE_PAUSE).await;
        }
    }

    fn note_acknowledged(&self, key: Bytes, value: &'static str, may_be_lost: impl Fn(&Bytes) -> bool) {
        match may_be_lost(&key) {
            true => self.expected.borrow_mut().allow(key, value.into()),
            false => self.expected.borrow_mut().require(key, value.into()),
        }
    }

    pub(super) async fn check(&self) -> anyhow::Result<()> {
        // First, so that the comparison sees what a repair has done to other entities.
        if let Some(entities) = &self.entities {
            Box::pin(entities.check()).await?;
        }
        let found = self.operator.contents(&self.client).await?;
        self.expected.borrow_mut().check(found)
    }

    /// Kills one of these machines soon, and starts it again.
    pub(super) async fn crash_one_of(&self, machines: &[usize]) -> anyhow::Result<()> {
        let victim = [machines[self.operator.below(machines.len() as u64) as usize]];
        self.order_soon(Order::Kill, &victim).await?;
        self.order_soon(Order::Start, &victim).await
    }

    async fn order_soon(&self, order: Order, machines: &[usize]) -> anyhow::Result<()> {
        sleep(Duration::from_millis(self.operator.below(CRASH_MS_MAX))).await;
        self.machines.order(order, machines).await
    }

    /// Kills the `running` hosts, backs up the directories of all, and starts the former again.
    pub(super) async fn back_up(&self, running: &[usize], scratch: &Path) -> anyhow::Result<PathBuf> {
        self.under_load(|_| false, self.order_soon(Order::Kill, running))
            .await?;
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
            .borrow()
            .without_prefix(KEYSPACE_PREFIX)
            .check(saved)
            .context("in the offline backup")?;
        self.operator.count(Part::OfflineBackup);
        self.machines.order(Order::Start, running).await?;
        Ok(backup)
    }

    async fn restore(&self, backup: PathBuf) -> anyhow::Result<()> {
        try_join_all(keys_of("before").map(|key| self.client.delete(key))).await?;
        let chain = backup::verify(&[backup])?.chain;
        let peeking = async {
            loop {
                self.peek().await?;
                sleep(PEEK_DEADLINE).await;
            }
        };
        let restoring = async {
            tokio::select! {
                biased;
                fence = self.restore_twice(&chain) => fence,
                seen = peeking => seen,
            }
        };
        let (fence, crashed) = join(restoring, self.crash_one_of(&self.operator.all_machines())).await;
        let fence = crashed.and(fence)?;
        self.peek().await?;
        retry(async || Ok(fence.finish().await?)).await?;
        self.operator.count(Part::Restore);
        Ok(())
    }

    /// Interrupts a restore at some point, and repeats it. What it wrote stays closed.
    async fn restore_twice(&self, chain: &Chain) -> anyhow::Result<Fence> {
        let (into_non_empty, skip_leased) = (true, true);
        let options = RestoreOptions {
            into_non_empty,
            skip_leased,
        };
        let all = Selection {
            part: backup::Part::Prefix(Bytes::new()),
            newer: backup::NewerKeys::Keep,
            skip_leased,
        };
        let request = BeginRestoreRequest {
            backup_id: chain.latest().manifest.id.clone(),
            ranges: backup::written_ranges(chain, &all)?,
            ..BeginRestoreRequest::default()
        };
        let begin = || Fence::begin(&self.operator.admin, &self.client, request.clone());
        let first = retry(async || Ok(begin().await?)).await?;
        let life = Duration::from_millis(self.operator.below(CRASH_MS_MAX));
        drop(timeout(life, Box::pin(backup::restore(&first, chain, options, &drop))).await);
        self.peek().await?;
        retry(async || {
            let fence = begin().await?;
            backup::restore(&fence, chain, options, &drop).await?;
            Ok(fence)
        })
        .await
    }

    /// Fails if another client gets one of the deleted keys from any replica.
    async fn peek(&self) -> anyhow::Result<()> {
        let client = self.client.with_deadline(PEEK_DEADLINE);
        let peek = async |key: Bytes| {
            let mode = [ReadMode::Index, ReadMode::Follower][self.operator.below(2) as usize];
            let found = client.with_read_mode(mode).get(key.clone()).await;
            ensure!(
                !found.is_ok_and(|found| found.pair.is_some()),
                "another client read {key:?} from an unfinished restore"
            );
            Ok(())
        };
        try_join_all(keys_of("before").map(peek)).await.map(drop)
    }
}

/// Keys all over the key space: half of them the stage's own, and half overwritten by every stage.
pub(super) fn keys_of(stage: &str) -> impl Iterator<Item = Bytes> {
    let places = ('"'..='~').step_by(10);
    places.flat_map(move |place| [stage, "shared"].map(|name| format!("{place}/drill-{name}").into()))
}

/// Keys with a lease or a TTL may expire at any time, and the drill's entities have their own check.
fn lasting(pairs: Vec<KeyValue>) -> Pairs {
    pairs
        .into_iter()
        .filter(|pair| pair.lease == 0 && pair.expires_at_ms == 0 && !is_of_drill_entity(&pair.key))
        .map(|pair| (pair.key, pair.value))
        .collect()
}
