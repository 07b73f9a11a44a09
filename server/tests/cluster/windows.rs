//! What was counted of accesses outlives the controller that collected it.

use std::collections::BTreeSet;
use std::path::PathBuf;

use client::proto::ShardStatus;
use serde_json::Value;
use tempfile::TempDir;

use super::harness::{Cluster, Host, eventually, godwit, keys, write_all};

/// A log without entries, from which a policy learns before its first forecast.
struct Log(TempDir);

impl Log {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn settings(&self) -> [String; 2] {
        let setting = |(field, name)| format!("balancer.{field}={}", self.path(name).display());
        [("history", "log.csv"), ("history_zones", "zones.csv")].map(setting)
    }

    fn write(&self) {
        let log = "timestamp_ms,user_id,data_id,origin,op,size\n";
        std::fs::write(self.path("log.csv"), log).unwrap();
        let zones = "origin,zone,region,lat,lon\nz1,z1,test,0,0\n";
        std::fs::write(self.path("zones.csv"), zones).unwrap();
    }

    fn remove(&self) {
        std::fs::remove_file(self.path("log.csv")).unwrap();
    }
}

/// The windows that a host keeps.
fn kept(host: &Host) -> BTreeSet<u64> {
    let files = std::fs::read_dir(host.folder.join("data/windows"));
    let names = files.into_iter().flatten().map(|file| file.unwrap().file_name());
    let number = |name: String| {
        name.strip_prefix("window-")?
            .strip_suffix(".json.zst")?
            .parse()
            .ok()
    };
    names
        .filter_map(|name| number(name.into_string().unwrap()))
        .collect()
}

/// Waits until windows are kept that come after the next one.
async fn wait_for_more(hosts: &[Host]) {
    let newest = || hosts.iter().filter_map(|host| kept(host).pop_last()).max();
    let begun = newest();
    eventually("windows are kept", || async {
        let now = newest();
        (now > begun.map(|begun| begun + 1))
            .then_some(())
            .ok_or(format!("{now:?} after {begun:?}"))
    })
    .await;
}

/// What the controller expects of a shard, in thousandths of an access; an error while there is none.
fn expected(cluster: &Cluster, shard: &ShardStatus) -> Result<u64, String> {
    let addresses: Vec<&str> = cluster.hosts.iter().map(|host| host.address.as_str()).collect();
    let (addresses, id) = (addresses.join(","), shard.shard_id.to_string());
    let (code, out, err) = godwit(&["--connect", &addresses, "admin", "--json", "explain", &id]);
    if code != Some(0) {
        return Err(err);
    }
    let told: Value = serde_json::from_str(&out).unwrap();
    match told["policy"].as_str() {
        Some("burn-model") => Ok(told["accesses_milli"].as_u64().unwrap()),
        _ => Err(format!("no forecast yet: {told}")),
    }
}

fn expects_accesses(cluster: &Cluster, shard: &ShardStatus) -> Result<(), String> {
    match expected(cluster, shard)? {
        0 => Err("none are".to_owned()),
        _ => Ok(()),
    }
}

/// A cluster whose only accesses are over, with its shard, the place of its controller, and the windows that were collected
/// until nothing was left to count.
async fn with_history(settings: &[&str]) -> (Cluster, ShardStatus, usize, BTreeSet<u64>) {
    let settings = [&["profiler.window_ms=1000"], settings].concat();
    let cluster = Cluster::start_with(3, 1, &settings).await;
    let shard = cluster.shards().await.remove(0);
    let client = cluster.client().await;
    eventually("accesses are expected", || async {
        write_all(&client, &keys(50), "v").await;
        expects_accesses(&cluster, &shard)
    })
    .await;
    drop(client);
    let controller = cluster.index_of(cluster.placement_group().await.home).await;
    let begun = kept(&cluster.hosts[controller]);
    let collected = eventually("two more windows are collected", || async {
        let kept = kept(&cluster.hosts[controller]);
        let more = kept.difference(&begun).count();
        (more >= 2).then_some(kept).ok_or(format!("{more} more"))
    })
    .await;
    (cluster, shard, controller, collected)
}

async fn wait_for_windows(host: &Host, wanted: &BTreeSet<u64>) {
    eventually("the windows are copied", || async {
        let lacking = wanted.difference(&kept(host)).count();
        (lacking == 0)
            .then_some(())
            .ok_or(format!("{lacking} are lacking"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_controller_expects_what_the_lost_one_had_seen() {
    let (mut cluster, shard, controller, collected) = with_history(&[]).await;
    let others: Vec<usize> = (0..3).filter(|host| *host != controller).collect();
    for other in &others {
        wait_for_windows(&cluster.hosts[*other], &collected).await;
    }
    cluster.hosts[controller].kill();
    eventually("accesses are expected", || async {
        expects_accesses(&cluster, &shard)
    })
    .await;
    // It goes on where the lost one ended.
    let last = collected.last().unwrap();
    eventually("the new controller collects windows", || async {
        let newest = others
            .iter()
            .filter_map(|other| kept(&cluster.hosts[*other]).pop_last());
        let newest = newest.max().unwrap();
        (newest > last + 2)
            .then_some(())
            .ok_or(format!("{newest} after {last}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_begins_once_what_it_learns_from_can_be_read() {
    let log = Log::new();
    let [history, zones] = log.settings();
    let settings = ["profiler.window_ms=1000", &history, &zones];
    let cluster = Cluster::start_with(3, 1, &settings).await;
    wait_for_more(&cluster.hosts).await;
    let shard = cluster.shards().await.remove(0);
    assert!(expected(&cluster, &shard).is_err(), "nothing forecasts yet");
    log.write();
    let client = cluster.client().await;
    eventually("accesses are expected", || async {
        write_all(&client, &keys(4), "v").await;
        expects_accesses(&cluster, &shard)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn windows_of_a_host_that_was_gone_are_learnt_when_it_is_back() {
    let log = Log::new();
    log.write();
    let settings = log.settings();
    let settings = settings.each_ref().map(String::as_str);
    let (mut cluster, shard, controller, collected) = with_history(&settings).await;
    let others: Vec<usize> = (0..3).filter(|host| *host != controller).collect();
    cluster.hosts.iter_mut().for_each(|host| host.kill());
    for other in &others {
        std::fs::remove_dir_all(cluster.hosts[*other].folder.join("data/windows")).unwrap();
        cluster.hosts[*other].start("");
    }
    eventually("a controller knows of no accesses", || async {
        match expected(&cluster, &shard)? {
            0 => Ok(()),
            some => Err(format!("{some} thousandths are expected")),
        }
    })
    .await;
    log.remove();
    cluster.hosts[controller].start("");
    for other in &others {
        wait_for_windows(&cluster.hosts[*other], &collected).await;
    }
    // There is more to learn from by now, but not all of it can be read: what is counted meanwhile is not lost.
    wait_for_more(&cluster.hosts).await;
    log.write();
    eventually("accesses are expected", || async {
        expects_accesses(&cluster, &shard)
    })
    .await;
}
