//! The page finds an entity, names the shards of a collection, and counts its entities.

use serde_json::json;

use super::browser::Browser;
use crate::harness::{Cluster, PATIENCE, admin, free_address};

const ID: &str = "<img src=x>";
const ENTER: char = '\u{e007}';

#[tokio::test(flavor = "multi_thread")]
async fn the_page_finds_and_counts_entities() {
    let Some(browser) = Browser::start().await else {
        return godwit_localcluster::skip_test("chromedriver is not installed");
    };
    let (mut cluster, address) = (Cluster::processes(3), free_address());
    for (host, region) in cluster.hosts.iter_mut().zip(["eu", "us", "us"]) {
        host.region = region;
    }
    cluster.hosts[0]
        .settings
        .push(format!("console.listen={address}"));
    cluster.launch().await;
    crate::collections::create(&cluster.admin()).await;
    admin(&cluster, &["pause", "all"]);
    let client = cluster.client_from("z1").await.with_deadline(PATIENCE);
    let user = client.entity("users", ID).unwrap();
    user.put("cart", "2 books").await.unwrap();
    user.pin(Some("us")).await.unwrap();
    client.flush().await;

    browser
        .post("/url", json!({"url": format!("http://{address}/")}))
        .await;
    browser.expect("#collections", &["users", "eu: 0", "us: 1"]).await;
    browser.expect("#busiest", &["users in us"]).await;
    search(&browser, &format!("users/{ID}")).await;
    browser.expect("#shard h2", &["users in us"]).await;
    browser.expect("#shard .entity", &[ID, "is in us, pinned"]).await;
    browser.screenshot("entity").await;
    assert_eq!(
        browser
            .evaluate("document.querySelectorAll('main img').length")
            .await,
        0
    );

    search(&browser, "users/where/a").await;
    browser.expect("#shard h2", &["users directory"]).await;
    search(&browser, "users/bob").await;
    browser
        .expect("#find-problem", &["there is no entity users/bob"])
        .await;
    assert_eq!(browser.evaluate("location.hash").await, "#all");
}

async fn search(browser: &Browser, query: &str) {
    browser.act("#find input", "clear", json!({})).await;
    browser
        .act("#find input", "value", json!({"text": format!("{query}{ENTER}")}))
        .await;
}
