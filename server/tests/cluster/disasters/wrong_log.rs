//! A host does not start on a WAL that is foreign or older than its checkpoints, and starts once it has its own again.

use std::path::{Path, PathBuf};

use super::support::Site;
use crate::folds::metric;
use crate::harness::{contents, until};

const ANCHOR: &str = "replicas/wal.anchor";

fn copy(from: &Path, to: &Path) {
    let status = std::process::Command::new("cp")
        .arg("-a")
        .arg(from)
        .arg(to)
        .status();
    assert!(status.unwrap().success());
}

fn swap(one: &Path, other: &Path) {
    let aside = one.with_extension("aside");
    for (from, to) in [(one, &*aside), (other, one), (&aside, other)] {
        std::fs::rename(from, to).unwrap();
    }
}

impl Site {
    /// Stops the hosts once their WALs are bound.
    async fn stop_bound(&mut self, hosts: &[usize]) {
        let is_bound = |host: &usize| self.data(*host).join(ANCHOR).exists();
        until("the WALs are bound", || hosts.iter().all(is_bound)).await;
        self.kill(hosts);
    }

    /// Returns a copy of the only host's directory from before the last write, and leaves the host stopped.
    async fn with_older_copy() -> (Self, PathBuf) {
        let mut site = Self::start(1).await;
        site.stop_bound(&[0]).await;
        let older = site.data(0).with_extension("older");
        copy(&site.data(0), &older);
        site.0.hosts[0]
            .settings
            .push("checkpoint.interval_ms=200".to_owned());
        let monitor = site.0.hosts[0].monitor();
        site.restart(&[0]);
        site.write(0, "second").await;
        site.until_ok(0, "admin pause balance --reason second").await;
        let is_saved = |prefix| {
            let file = std::fs::read(&site.files(0, prefix)[0]).unwrap();
            file.windows(6).any(|bytes| bytes == b"second")
        };
        // A shard's rows reach its file before their checkpoint is committed.
        until("both groups have a checkpoint", || {
            is_saved("s0-") && is_saved("s1-") && metric(&monitor, "godwit_storage_dirty_bytes") == 0.0
        })
        .await;
        site.0.hosts[0].signal("TERM");
        site.0.hosts[0].wait_for_end();
        (site, older)
    }

    fn assert_refuses(&mut self, host: usize, words: &str) {
        self.restart(&[host]);
        assert_eq!(self.0.hosts[host].wait_for_end().code(), Some(1));
        let log = self.0.hosts[host].log();
        let last = log.lines().last().unwrap();
        assert!(last.contains(words) && last.contains("empty data"), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_wal_is_refused_whichever_volume_was_put_back() {
    let (mut site, older) = Site::with_older_copy().await;
    let data = site.data(0);
    let replicas = contents(&data.join("replicas"));

    swap(&data.join("log"), &older.join("log"));
    for _ in 0..2 {
        site.assert_refuses(0, "older than the replicas");
    }
    assert!(contents(&data.join("replicas")) == replicas);
    let refusal = site.rescue(&[0], "").await.err().unwrap();
    assert!(refusal.contains("--allow-partial"), "{refusal}");
    let (rescued, _) = site.rescue(&[0], " --allow-partial").await.unwrap();
    rescued.assert_holds(0, "second").await;
    swap(&data.join("log"), &older.join("log"));

    // Everything but the replicas.
    swap(&data, &older);
    swap(&data.join("replicas"), &older.join("replicas"));
    site.assert_refuses(0, "older than the replicas");
    swap(&data.join("replicas"), &older.join("replicas"));
    swap(&data, &older);

    site.restart(&[0]);
    site.assert_holds(0, "second").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn any_one_checkpoint_shows_an_older_wal_without_the_anchor() {
    let (mut site, older) = Site::with_older_copy().await;
    let (data, newer) = (site.data(0), site.data(0).with_extension("newer"));
    let files = ["s0-", "s1-"].map(|prefix| site.files(0, prefix).remove(0));
    std::fs::rename(&data, &newer).unwrap();
    for (shard, file) in files.iter().enumerate() {
        copy(&older, &data);
        copy(&newer.join(file.strip_prefix(&data).unwrap()), file);
        // What other groups write meanwhile must not hide it.
        for _ in 0..2 {
            site.assert_refuses(0, &format!("older than the checkpoint of shard {shard}"));
        }
        std::fs::remove_dir_all(&data).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wal_that_has_grown_is_missed_without_a_checkpoint() {
    let mut site = Site::start(1).await;
    site.stop_bound(&[0]).await;
    let (log, older) = (site.data(0).join("log"), site.data(0).with_extension("older"));
    copy(&log, &older);
    site.restart(&[0]);
    site.write(0, "second").await;
    site.0.hosts[0].signal("TERM");
    site.0.hosts[0].wait_for_end();
    swap(&log, &older);
    site.assert_refuses(0, "older than the replicas");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_parts_of_another_host_or_cluster_are_refused() {
    let (mut site, mut other) = (Site::start(2).await, Site::start(1).await);
    other.write(0, "foreign").await;
    site.stop_bound(&[0, 1]).await;
    other.stop_bound(&[0]).await;
    for (donor, part, words) in [
        (site.data(1), "log", "it belongs to host 2 of cluster"),
        (other.data(0), "log", "it belongs to host 1 of cluster"),
        (site.data(1), "replicas", "another host's WAL"),
        (other.data(0), "replicas", "another host's WAL"),
    ] {
        swap(&site.data(0).join(part), &donor.join(part));
        site.assert_refuses(0, words);
        swap(&site.data(0).join(part), &donor.join(part));
    }

    // Both clusters have a replica of shard 1 with the same id.
    swap(&site.data(0).join("log"), &other.data(0).join("log"));
    let rescued = site.rescue(&[0, 1], " --allow-partial").await.unwrap().0;
    rescued.assert_holds(0, "first").await;
    swap(&site.data(0).join("log"), &other.data(0).join("log"));

    site.restart(&[0, 1]);
    site.assert_holds(0, "first").await;
}
