//! Views of the whole ledger that must be of one instant: by transactions, snapshots and backups.

use std::path::PathBuf;
use std::time::Duration;

use client::{Client, KeyRange, KeyValue, ReadError};
use futures_util::future::try_join_all;
use godwit_backup::{self as backup, Backup, Merged, Order, Source};

use super::clients::{Actor, PLACES};
use super::ledger::{key, scan_all, violations};

/// A full backup and its incrementals.
const CHAIN_MAX: usize = 8;
/// Outlasts the locks of a dead client.
const BACKUP_DEADLINE: Duration = Duration::from_secs(6);

impl Actor<'_> {
    pub(super) async fn keep_auditing(&mut self) {
        let prefixes = PLACES.map(|place| key(place, ""));
        loop {
            self.pause(50, 500).await;
            if self.chance.permille(700) {
                drop(self.audit_snapshot().await);
            } else if let Ok(view) = self.client.run(async |tx| scan_all(&tx, &prefixes).await).await {
                self.judge("audits", &view);
            }
        }
    }

    pub(super) async fn audit_snapshot(&self) -> Result<(), ReadError> {
        let snapshot = self.client.snapshot(KeyRange::all()).await?;
        let scans = PLACES.map(|place| {
            snapshot
                .scan(KeyRange::prefix(key(place, "")), usize::MAX)
                .collect()
        });
        self.judge("cuts", &try_join_all(scans).await?.concat());
        Ok(())
    }

    /// Faults may keep a backup from being made. One that was made must be intact and consistent.
    pub(super) async fn keep_backing_up(&mut self) {
        self.client = self.client.with_deadline(BACKUP_DEADLINE);
        loop {
            let directory = tempfile::tempdir().expect("a directory for backups");
            let mut chain = Vec::new();
            while chain.len() < CHAIN_MAX {
                self.pause(100, 1_500).await;
                let folder = directory.path().join(chain.len().to_string());
                let id = self.chance.draw().to_string();
                if back_up(&self.client, folder.clone(), chain.last(), id)
                    .await
                    .is_err()
                {
                    break;
                }
                chain.push(folder);
                match restored(&chain) {
                    Ok(view) if chain.len() == 1 => self.judge("full-backups", &view),
                    Ok(view) => self.judge("incremental-backups", &view),
                    Err(error) => self.violation(format!("a backup cannot be restored: {error:#}")),
                }
            }
        }
    }

    fn judge(&self, kind: &str, view: &[KeyValue]) {
        self.count(kind);
        violations(view)
            .into_iter()
            .for_each(|what| self.violation(format!("in one of the {kind}, {what}")));
    }
}

/// Takes an online backup.
pub(crate) async fn back_up(
    client: &Client,
    folder: PathBuf,
    base: Option<&PathBuf>,
    id: String,
) -> anyhow::Result<()> {
    client.refresh_map().await?;
    let parts = client.parts_of(&KeyRange::all()).into_iter();
    let shards = Vec::from_iter(
        parts
            .map(|part| client.locate(&part.start))
            .map(|shard| (shard.shard_id, shard.range)),
    );
    let is_gapless = shards.is_sorted_by(|(_, a), (_, b)| a.end == b.start);
    anyhow::ensure!(
        is_gapless && shards.last().is_some_and(|(_, last)| last.end.is_empty()),
        "the map has changed"
    );
    let source = Source {
        client: client.clone(),
        cluster_id: "jepsen".to_owned(),
        shards,
    };
    let order = Order {
        folder,
        base: base.map(|base| Backup::open(base)).transpose()?,
        id,
        begun_ms: 0,
        piece: Duration::from_secs(1),
    };
    Box::pin(backup::create(&source, order, &drop)).await?;
    Ok(())
}

/// The pairs that a restore writes.
pub(crate) fn restored(folders: &[PathBuf]) -> anyhow::Result<Vec<KeyValue>> {
    let (chain, mut pairs) = (backup::verify(folders)?.chain, Vec::new());
    for shard in 0..chain.shards().len() {
        for pair in Merged::open(&chain, shard)? {
            pairs.push(pair?);
        }
    }
    Ok(pairs)
}
