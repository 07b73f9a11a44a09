//! A host that joins gets its share without waiting for a window to end.

use std::path::Path;
use std::time::UNIX_EPOCH;

use super::harness::{Cluster, eventually};

/// A day, which no wait here outlasts.
const WINDOW_MS: u64 = 86_400_000;

/// The settings for a history of three windows, since a small cluster is not balanced before it has seen two.
fn settings_with_history(directory: &Path) -> [String; 3] {
    let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let rows = [3, 2, 1].map(|ago| format!("{},user,key,here,get,1\n", now_ms - ago * WINDOW_MS));
    let (history, zones) = (directory.join("history.csv"), directory.join("zones.csv"));
    let header = "timestamp_ms,user_id,data_id,origin,op,size";
    std::fs::write(&history, format!("{header}\n{}", rows.concat())).unwrap();
    std::fs::write(&zones, "origin,zone,region,lat,lon\nhere,z1,test,0,0\n").unwrap();
    [
        format!("profiler.window_ms={WINDOW_MS}"),
        format!("balancer.history={}", history.display()),
        format!("balancer.history_zones={}", zones.display()),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn balance_proposes_within_a_window_and_does_not_overshoot() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings_with_history(directory.path());
    let mut cluster = Cluster::start_with(3, 8, &settings.each_ref().map(String::as_str)).await;
    let new = cluster.add_host();
    cluster.hosts[new].settings = settings.into();
    cluster.hosts[new].start("");
    let moves = async || {
        Vec::from_iter(
            cluster
                .migrations()
                .await
                .into_iter()
                .filter(|known| known.kind == "move" && known.origin == "balance"),
        )
    };
    eventually("a quarter of the replicas have moved", || async {
        let moves = moves().await;
        let done = moves
            .iter()
            .filter(|known| known.state.eq_ignore_ascii_case("done"))
            .count();
        (done == 6).then_some(()).ok_or(format!("{moves:?}"))
    })
    .await;
}
