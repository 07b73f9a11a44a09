//! Removing the names of keys from all that a host has sampled: the access log, the archived windows, and the
//! advice that training has derived from them. The counts stay.
//!
//! An erasure on request removes all names. The automatic one removes those of deleted keys, so that training
//! can go on. A jurisdiction removes those that it confines. Files are rewritten one at a time, since the
//! controller waits for the archive.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use client::{Client, KeyRange, ReadError, ReadMode};
use futures_util::{StreamExt, TryStreamExt, stream};
use godwit_control::confined::Confined;
use godwit_control::profiler::{AccessLog, WindowArchive};
use placement::WindowId;

use super::Windows;
use crate::host::entities::MOVER_USER;
use crate::sync::lock;

const RETRY_PAUSE: Duration = Duration::from_secs(10);
const LOOKUP_DEADLINE: Duration = Duration::from_secs(10);
/// So the nearest replica answers. A key that was deleted more recently is left to the next erasure.
const LOOKUP_STALENESS: Duration = Duration::from_secs(10);
const LOOKUPS_AT_ONCE: usize = 64;
/// Bounds the memory of the keys that need no second lookup.
const KNOWN_KEYS_MAX: usize = 100_000;

/// Finds out which keys exist.
struct Lookups {
    client: Client,
    exists: BTreeMap<Vec<u8>, bool>,
}

impl Windows {
    /// Deletes the access log, and all names in windows.
    pub(crate) async fn clear_samples(&self) -> io::Result<()> {
        self.host.forget_sampled_keys();
        self.host.with_access_log(AccessLog::clear).await?;
        self.remove_advice().await?;
        if self.has_archive().await? {
            let now = self.host.cluster_now_ms() / self.host.config().profiler.real_window_ms();
            let refusing = move |archive: &mut WindowArchive| {
                archive.refuse_keys_through(WindowId(now + 1));
                Ok(())
            };
            self.with_windows(refusing).await?;
        }
        for window in self.archived().await? {
            self.with_windows(move |archive| archive.remove_keys(window, |_| true))
                .await?;
        }
        Ok(())
    }

    /// Removes the names of the keys that do not exist.
    pub(crate) async fn forget_deleted_keys(&self) -> io::Result<()> {
        let client = self.host.connect_client(LOOKUP_DEADLINE).await;
        let client = client.map_err(io::Error::other)?.with_user(MOVER_USER);
        let mut lookups = Lookups {
            client: client.with_read_mode(ReadMode::Stale(LOOKUP_STALENESS)),
            exists: BTreeMap::new(),
        };
        let mut has_forgotten = false;
        for window in self.archived().await? {
            let keys = self.with_windows(move |archive| archive.keys(window)).await?;
            let absent = lookups.absent(keys).await?;
            has_forgotten |= !absent.is_empty();
            self.with_windows(move |archive| archive.remove_keys(window, |key| absent.contains(key)))
                .await?;
        }
        if has_forgotten {
            self.remove_advice().await?;
        }
        for file in self.host.with_access_log(AccessLog::seal).await? {
            let read = file.clone();
            let keys = self.host.with_access_log(move |log| log.keys(&read)).await?;
            let absent = lookups.absent(keys).await?;
            let removing = move |log: &mut AccessLog| log.remove_keys(&file, |key| absent.contains(key));
            self.host.with_access_log(removing).await?;
        }
        Ok(())
    }

    /// Removes the confined names whenever the jurisdictions change. It also does so at each start, since a
    /// rule may have come meanwhile, or an earlier release may have run here.
    pub(crate) async fn follow_jurisdictions(self) {
        let mut maps = self.host.maps();
        loop {
            let confined = maps.borrow_and_update().confined().clone();
            if !self.has_withheld(&confined) {
                if let Err(error) = self.withhold(&confined).await {
                    tracing::warn!(%error, "the samples of accesses may still name confined keys");
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
                *lock(&self.withheld) = confined;
            }
            if maps.changed().await.is_err() {
                return;
            }
        }
    }

    /// Whether these are the jurisdictions whose names were removed last.
    pub(crate) fn has_withheld(&self, confined: &Confined) -> bool {
        *lock(&self.withheld) == *confined
    }

    async fn withhold(&self, confined: &Confined) -> io::Result<()> {
        let region = self.host.region();
        if confined.bars_any(&region) {
            self.remove_advice().await?;
            for file in self.host.with_access_log(AccessLog::seal).await? {
                let (confined, region) = (confined.clone(), region.clone());
                let is_barred = move |key: &[u8]| confined.bars(key, &region);
                self.host
                    .with_access_log(move |log| log.remove_keys(&file, is_barred))
                    .await?;
            }
        }
        // Within the regions too, since other hosts copy the windows.
        if !confined.is_empty() {
            for window in self.archived().await? {
                self.with_windows(move |archive| archive.withhold(window)).await?;
            }
        }
        Ok(())
    }

    async fn remove_advice(&self) -> io::Result<()> {
        let (disk, advice) = (self.host.disk(), self.host.advice_file());
        let removing = move || match disk.exists(&advice)? {
            true => disk.remove(&advice),
            false => Ok(()),
        };
        self.host.background(removing).await
    }

    /// An earlier run may have kept windows, even if this one does not.
    async fn has_archive(&self) -> io::Result<bool> {
        let (disk, folder) = (self.host.disk(), self.host.windows_folder());
        Ok(self.host.keeps_windows() || self.host.background(move || disk.exists(&folder)).await?)
    }

    /// Also deletes the files that a crash has left unfinished.
    async fn archived(&self) -> io::Result<Vec<WindowId>> {
        if !self.has_archive().await? {
            return Ok(Vec::new());
        }
        self.with_windows(|archive| {
            archive.remove_unfinished()?;
            Ok(archive.files().keys().copied().collect())
        })
        .await
    }
}

impl Lookups {
    async fn absent(&mut self, mut keys: BTreeSet<Vec<u8>>) -> io::Result<BTreeSet<Vec<u8>>> {
        if self.exists.len() > KNOWN_KEYS_MAX {
            self.exists.clear();
        }
        // The start of a scan, which names nothing.
        keys.remove(&Vec::new());
        let unknown = Vec::from_iter(keys.iter().filter(|key| !self.exists.contains_key(*key)).cloned());
        let client = self.client.clone();
        let lookups = stream::iter(unknown).map(move |key| look_up(client.clone(), key));
        let found: Result<Vec<_>, _> = lookups.buffer_unordered(LOOKUPS_AT_ONCE).try_collect().await;
        self.exists.extend(found.map_err(io::Error::other)?);
        keys.retain(|key| !self.exists[key]);
        Ok(keys)
    }
}

/// Returns the key, and whether it exists. It reads no value.
async fn look_up(client: Client, key: Vec<u8>) -> Result<(Vec<u8>, bool), ReadError> {
    let only = KeyRange {
        start: key.clone().into(),
        end: [&key[..], &[0]].concat().into(),
    };
    match client.scan(only, 1).keys_only().next().await {
        Ok(found) => Ok((key, found.is_some())),
        // It can be no key, as under the prefix of a collection that was created since.
        Err(ReadError::Invalid { .. } | ReadError::TooLarge { .. }) => Ok((key, false)),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ml::{AccessLogEntry, WindowCounts};
    use placement::ShardId;
    use storage::sim_disk::SimDisk;

    use super::*;
    use crate::serve::testing::{PATIENCE, Served};

    #[tokio::test(flavor = "multi_thread")]
    async fn the_automatic_erasure_forgets_the_names_of_deleted_keys_and_keeps_the_others() {
        let served = Served::start(&Arc::new(SimDisk::new(1)), |_, _| {}).await;
        served.init().await;
        let (host, windows) = (&served.host, &served.node.windows);
        let client = host.connect_client(PATIENCE).await.unwrap();
        for key in ["deleted", "kept"] {
            client.put(key, "value").await.unwrap();
            let entry = AccessLogEntry {
                timestamp_ms: 1,
                user_id: String::new(),
                data_id: key.to_owned(),
                origin: "east".to_owned(),
                op: "put".to_owned(),
                size: 1,
            };
            host.with_access_log(move |log| log.append(&entry)).await.unwrap();
        }
        let mut counts = WindowCounts::empty(WindowId(1));
        counts.keys = [(ShardId(1), "deleted"), (ShardId(1), "kept")]
            .into_iter()
            .collect();
        windows.with_windows(move |it| it.keep(&counts)).await.unwrap();
        client.delete("deleted").await.unwrap();

        windows.forget_deleted_keys().await.unwrap();
        let archived = windows.with_windows(|it| it.keys(WindowId(1))).await.unwrap();
        let logged = host.with_access_log(|log| log.seal().and_then(|files| log.keys(&files[0])));
        for keys in [archived, logged.await.unwrap()] {
            assert_eq!(keys, BTreeSet::from([b"kept".to_vec()]));
        }
        served.stop().await;
    }
}
