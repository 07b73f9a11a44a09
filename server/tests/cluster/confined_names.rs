//! No host outside a jurisdiction stores the name of one of its keys, beyond what a boundary needs.

use std::time::Duration;

use client::{Action, Client, Transaction};
use futures_util::future::try_join_all;
use godwit_control::profiler::archived_windows;
use storage::disk::RealDisk;

use crate::command_line::Shell;
use crate::harness::{Cluster, PATIENCE, contents, eventually_within, until};

/// Ends every confined name, where no boundary needs it.
const DOMAIN: &str = "@example.org";

/// The first host is abroad. It begins as the controller, and as the home of all keys.
async fn with_host_abroad(settings: &[&str]) -> (Cluster, Shell, Client) {
    let mut cluster = Cluster::processes(4);
    for (host, region) in cluster.hosts.iter_mut().zip(["us", "eu", "eu", "eu"]) {
        host.region = region;
        let sampling = [
            "profiler.access_log_sample_ppm=1000000",
            "profiler.window_ms=1000",
        ];
        host.settings
            .extend(sampling.iter().chain(settings).map(|it| (*it).to_owned()));
    }
    cluster.launch().await;
    let (sh, client) = (Shell::new(&cluster.addresses()), cluster.client().await);
    (cluster, sh, client.with_deadline(PATIENCE))
}

fn address(number: u32) -> String {
    format!("emails/{number:03}{DOMAIN}")
}

fn windows_abroad(cluster: &Cluster) -> Vec<ml::WindowCounts> {
    let folder = cluster.hosts[0].folder.join("data/windows");
    archived_windows(&RealDisk, &folder).unwrap().collect()
}

/// The files abroad that contain `text`, and the windows there with such a key.
fn found_abroad(cluster: &Cluster, text: &str) -> Vec<String> {
    let has_text = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains(text);
    let files = contents(&cluster.hosts[0].folder).into_iter();
    let files = files.filter(|(_, content)| has_text(content));
    let windows = windows_abroad(cluster).into_iter();
    let windows = windows.filter(|it| it.keys.iter().any(|(_, key)| has_text(key)));
    let windows = windows.map(|it| format!("archived {}", it.window));
    files
        .map(|(path, _)| path.display().to_string())
        .chain(windows)
        .collect()
}

/// Runs `step` until the shards of the addresses are at least `count`.
async fn until_split(cluster: &Cluster, count: usize, step: impl AsyncFn()) {
    eventually_within(Duration::from_secs(120), "the addresses are split", || async {
        step().await;
        let shards = cluster.shards().await;
        let found = shards
            .iter()
            .filter(|it| it.start.starts_with(b"emails/"))
            .count();
        (found >= count).then_some(()).ok_or(format!("{found} shards"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_rule_removes_its_names_from_the_samples_abroad_and_leaves_the_others() {
    let (cluster, sh, client) = with_host_abroad(&[]).await;
    let is_sampled = |text: &str| {
        let found = found_abroad(&cluster, text).join(" ");
        found.contains("archived") && found.contains("access-")
    };
    // Reads leave nothing in a replica.
    eventually_within(PATIENCE, "both keys are sampled abroad", || async {
        sh.run("g admin home 1 --to 1 || true");
        try_join_all([address(1), "public-name".to_owned()].map(|key| client.get(key)))
            .await
            .unwrap();
        (is_sampled(DOMAIN) && is_sampled("public-name"))
            .then_some(())
            .ok_or(String::new())
    })
    .await;
    sh.run("g admin rules prefix emails/ --regions eu");
    assert_eq!(found_abroad(&cluster, DOMAIN), [""; 0]);
    assert!(is_sampled("public-name"));
}

#[tokio::test(flavor = "multi_thread")]
async fn confined_shards_split_by_size_and_load_and_their_names_stay_at_home() {
    let (cluster, sh, client) =
        with_host_abroad(&["shards.accesses_max_per_s=20", "shards.bytes_max=200000"]).await;
    sh.run("g admin rules prefix emails/ --regions eu");
    client.refresh_map().await.unwrap();
    // Either shard can be the one that commits, and the other keys have a replica abroad.
    let write_beside_others = async |number: u32| {
        let [own, other] = [address(number), ["a", "z"][number as usize % 2].to_owned()];
        let both = Transaction::new()
            .then(Action::put(own, "v"))
            .then(Action::put(other, "v"));
        client.transact(both).await.unwrap();
    };
    until_split(&cluster, 2, async || {
        try_join_all((0..240).map(|number| client.get(address(number % 60))))
            .await
            .unwrap();
        for number in [50, 51] {
            write_beside_others(number).await;
        }
    })
    .await;
    let large = (0..30).map(|number| client.put(format!("emails/large{number:02}{DOMAIN}"), vec![0; 10_000]));
    try_join_all(large).await.unwrap();
    eventually_within(Duration::from_secs(120), "the large values are split", || async {
        let shards = cluster.shards().await;
        let is_split = shards.iter().any(|it| it.start.starts_with(b"emails/large"));
        is_split.then_some(()).ok_or(format!("{} shards", shards.len()))
    })
    .await;

    let archived = windows_abroad(&cluster).len();
    until("further windows are archived", || {
        windows_abroad(&cluster).len() >= archived + 2
    })
    .await;
    assert_eq!(found_abroad(&cluster, DOMAIN), [""; 0]);
    let digests = Vec::from_iter((0..60).map(|number| ml::digest(address(number).as_bytes())));
    let mut touches = windows_abroad(&cluster).into_iter().flat_map(|it| it.trail);
    assert!(!touches.any(|touch| digests.contains(&touch.key)));
}
