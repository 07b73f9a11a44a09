//! The page shows the goals of prefixes, and the shards that one region's loss would stop for the others.

use std::time::Duration;

use serde_json::json;
use tokio::task::JoinSet;

use super::browser::Browser;
use crate::harness::{Cluster, admin, free_address};

#[tokio::test(flavor = "multi_thread")]
async fn the_page_lists_a_shared_shard_that_depends_on_one_region() {
    let Some(browser) = Browser::start().await else {
        return;
    };
    let (mut cluster, address) = (Cluster::processes(3), free_address());
    for (host, region) in cluster.hosts.iter_mut().zip(["eu", "us", "us"]) {
        host.region = region;
        host.settings.push("profiler.window_ms=4000".to_owned());
    }
    cluster.hosts[0]
        .settings
        .push(format!("console.listen={address}"));
    cluster.launch().await;
    admin(&cluster, &["rules", "prefix", "email/", "--survive", "zone"]);
    let mut load = JoinSet::new();
    for origin in ["z1", "z2"] {
        let client = cluster.client_from(origin).await;
        load.spawn(async move {
            loop {
                drop(client.get("email/ann").await);
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
    }
    browser
        .post("/url", json!({"url": format!("http://{address}/")}))
        .await;
    let texts = [
        "Keys under email/ must survive the loss of a zone",
        "would stop 1 shard that several regions use",
        "eu, us",
        "add hosts in a third region",
    ];
    browser.expect("#rules", &texts).await;
}
