//! The page in a browser, while a shard moves and hosts die.

use std::time::Duration;

use client::proto::{InitRequest, MoveReplicaRequest};
use serde_json::json;
use tokio::task::JoinSet;

use super::browser::Browser;
use crate::harness::{Cluster, eventually, free_address};

const MARKUP: &str = "<img/src=x>";
const VALUE: &str = "a-secret-value";
const ENTER: char = '\u{e007}';

#[tokio::test(flavor = "multi_thread")]
async fn the_page_follows_a_move_and_the_loss_of_hosts() {
    let Some(browser) = Browser::start().await else {
        return;
    };
    let (mut cluster, address) = (Cluster::processes(3), free_address());
    cluster.hosts[0]
        .settings
        .push(format!("console.listen={address}"));
    cluster.hosts.iter_mut().for_each(|host| host.start(""));
    let split_at = vec![MARKUP.into(), "m".into()];
    cluster
        .init_as(InitRequest {
            shards: 3,
            split_at,
            replication_factor: 3,
            hosts: 3,
        })
        .await;
    cluster.wait_until_settled(3).await;
    let mut load = JoinSet::new();
    for (origin, key) in [("z2", "a"), (MARKUP, "x")] {
        let client = cluster.client_from(origin).await;
        load.spawn(async move {
            loop {
                drop(client.put(key, VALUE).await);
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        });
    }
    browser
        .post("/url", json!({"url": format!("http://{address}/")}))
        .await;
    explore(&browser).await;
    move_replica(&browser, &mut cluster).await;
    assert_eq!(
        browser
            .evaluate("document.querySelectorAll('main img').length")
            .await,
        0
    );
    assert!(
        !browser
            .evaluate("document.body.textContent")
            .await
            .to_string()
            .contains(VALUE)
    );
    assert_eq!(
        browser.post("/se/log", json!({"type": "browser"})).await,
        json!([])
    );

    cluster.hosts[1].kill();
    browser
        .expect(".host", &[&cluster.hosts[1].address, "down"])
        .await;
    browser
        .expect("#summary", &["3 of 4", "with a voter missing"])
        .await;
    browser.expect("#freshness", &["Live"]).await;
    browser
        .expect("#alarms", &["1 host down", "under-replicated"])
        .await;
    browser.expect("#events", &["is down."]).await;
    browser.screenshot("host-down").await;
    cluster.hosts[2].kill();
    cluster.hosts[3].kill();
    browser.expect("#stale", &["No quorum", "Last confirmed"]).await;
    browser
        .expect(
            "#alarms",
            &["no controller", "3 shards unavailable", MARKUP, "admin recover"],
        )
        .await;
    browser.screenshot("no-quorum").await;
    cluster.hosts[0].kill();
    browser.expect("#stale", &["does not answer"]).await;
}

async fn explore(browser: &Browser) {
    browser.expect("#summary", &["3 of 3"]).await;
    browser.expect("#alarms", &["No alarms."]).await;
    browser.expect("#requests .name", &["p99", "s"]).await;
    browser.expect(".host", &["cores", "Memory", "Disk"]).await;
    browser.expect("#rules", &["3 voters"]).await;
    browser.expect("#flows", &["z2", MARKUP]).await;
    browser.expect("#model", &["is in charge"]).await;
    browser
        .act("#find input", "value", json!({"text": format!("\\x78y{ENTER}")}))
        .await;
    browser.expect("#shard h2", &["Shard 3"]).await;
    browser.act("#heat", "click", json!({})).await;
    browser
        .expect("#shard", &["Shard 2", MARKUP, "home", "100%", "Gain per window"])
        .await;
}

/// The target is suspended, which holds the migration in its first step.
async fn move_replica(browser: &Browser, cluster: &mut Cluster) {
    let target = cluster.add_host();
    cluster.hosts[target].start("");
    // A move starts only to a host that has answered the controller's poll, which brings the balancer's status.
    let admin = cluster.admin_of(&[target]);
    eventually("the controller has polled the new host", || async {
        let status = admin.status().await.map_err(|e| e.to_string())?;
        status.balancer.ok_or("not yet".to_owned())
    })
    .await;
    browser.expect("#summary", &["4 of 4"]).await;
    cluster.hosts[target].signal("STOP");
    let request = MoveReplicaRequest {
        shard_id: 2,
        from_host: 1,
        to_host: 4,
        reason: MARKUP.into(),
    };
    assert_eq!(cluster.admin().move_replica(request).await.unwrap().refused, "");
    browser
        .expect(".migration", &["Shard 2 replica move", MARKUP, "…"])
        .await;
    browser.screenshot("moving").await;
    cluster.hosts[target].signal("CONT");
    browser
        .expect(
            ".migration",
            &[MARKUP, "Adding", "Catching up", "Switching", "Done"],
        )
        .await;
    browser.expect("#shard tr", &["Host 4", "up"]).await;
}
