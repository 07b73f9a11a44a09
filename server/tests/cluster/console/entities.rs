//! The page finds an entity, names the shards of a collection, and counts its entities, also while a region is down.

use client::proto::MoveReplicaRequest;
use serde_json::json;

use super::browser::Browser;
use crate::harness::{Cluster, PATIENCE, admin, eventually, free_address, godwit};

const ID: &str = "<img src=x>";
const ENTER: char = '\u{e007}';

#[tokio::test(flavor = "multi_thread")]
async fn the_page_finds_and_counts_entities() {
    let Some(browser) = Browser::start().await else {
        return;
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

    // A second answer within the same shard comes into view too.
    for query in [" users/bob", "  users/bob"] {
        search(&browser, query).await;
        browser
            .expect("#shard .found", &[query, "plain key", "Did you mean users/bob?"])
            .await;
        assert_eq!(browser.evaluate("scrollY").await, 0);
        browser.evaluate("scrollTo(0, 900)").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entity_is_followed_and_still_found_while_its_region_is_down() {
    let Some(browser) = Browser::start().await else {
        return;
    };
    let (mut cluster, address) = (Cluster::processes(3), free_address());
    // Only the home at which she arrives knows of her move, so `ap` has no second host for the home to move to yet.
    for (host, region) in cluster.hosts.iter_mut().zip(["eu", "us", "ap"]) {
        host.region = region;
        host.settings.push("profiler.window_ms=4000".to_owned());
    }
    cluster.hosts[0]
        .settings
        .push(format!("console.listen={address}"));
    cluster.launch().await;
    admin(&cluster, &["rules", "set", "--survive", "zone"]);
    crate::collections::create(&cluster.admin()).await;
    eventually("the hosts are balanced", || async {
        let status = cluster
            .admin()
            .status()
            .await
            .map_err(|error| error.to_string())?;
        let is_planned = status.balancer.as_ref().is_none_or(|it| !it.backlog.is_empty());
        (status.migrations_active == 0 && !is_planned)
            .then_some(())
            .ok_or(format!("{status:?}"))
    })
    .await;
    browser
        .post("/url", json!({"url": format!("http://{address}/")}))
        .await;

    let mut anns = Vec::new();
    for zone in ["z1", "z3"] {
        let client = cluster.client_from(zone).await.with_deadline(PATIENCE);
        anns.push(client.entity("users", "ann").unwrap());
    }
    anns[0].put("cart", "2 books").await.unwrap();
    eventually("she moves, and the page has priced her accesses", || async {
        anns[1].put("cart", "3 books").await.unwrap();
        let region = anns[1].locate().await.unwrap().unwrap().region;
        let waits = browser
            .evaluate("document.getElementById('waits').innerText")
            .await
            .to_string();
        (region == "ap" && waits.contains("With all homes in"))
            .then_some(())
            .ok_or(waits)
    })
    .await;
    browser
        .expect("#followed", &["An entity of users moved from eu to ap"])
        .await;
    // The page shows one answer to a search, and the home hears of a move separately.
    eventually("her home has heard of the move", || async {
        let found = cluster.admin().explain_entity("users", "ann").await;
        let reason = found.map_err(|error| error.to_string())?.reason;
        reason.contains("it moved from").then_some(()).ok_or(reason)
    })
    .await;
    search(&browser, "users/ann").await;
    browser
        .expect(
            "#shard .entity",
            &["is in ap", "It moved from eu", "accesses from this region"],
        )
        .await;

    let accesses = async || {
        let listed = cluster.admin().collections().await.unwrap().collections.remove(0);
        listed.local_accesses + listed.remote_accesses
    };
    let before = accesses().await;
    search(&browser, "users/ann").await;
    browser.expect("#shard .entity", &["is in ap"]).await;
    assert_eq!(accesses().await, before, "a search is no access");

    admin(&cluster, &["pause", "balance"]);
    admin(&cluster, &["pause", "model"]);
    add_host_in_ap(&mut cluster).await;
    gather_quorum_in_ap(&cluster).await;
    cluster.hosts[2].kill();
    cluster.hosts[3].kill();
    browser.expect(".alarm", &["unavailable", "users in ap"]).await;
    search(&browser, "users/ann").await;
    browser
        .expect("#shard .entity", &["is in ap", "It is unavailable"])
        .await;
    browser
        .expect("#collections", &["lack what is new at host", "counted"])
        .await;
    browser.screenshot("region-down").await;
    let connect = &cluster.hosts[0].address;
    let (code, out, error) = godwit(&["collection", "--connect", connect, "explain", "users/ann"]);
    assert!(
        code == Some(0) && out.contains(" ap") && out.contains("it is unavailable"),
        "{out}{error}"
    );
}

async fn add_host_in_ap(cluster: &mut Cluster) {
    let new = cluster.add_host();
    cluster.hosts[new].region = "ap";
    cluster.hosts[new].settings = cluster.hosts[2].settings.clone();
    cluster.hosts[new].start("");
    eventually("it has joined", || async {
        let hosts = cluster
            .admin()
            .hosts()
            .await
            .map_err(|error| error.to_string())?
            .hosts;
        (hosts.len() == cluster.hosts.len())
            .then_some(())
            .ok_or(format!("{hosts:?}"))
    })
    .await;
}

/// Gives both hosts of `ap` a vote in its slot, which is the first. The directory must keep its quorum elsewhere.
async fn gather_quorum_in_ap(cluster: &Cluster) {
    let admin = cluster.admin();
    eventually("the slot of `ap` has two voters there", || async {
        let hosts = admin.hosts().await.map_err(|error| error.to_string())?.hosts;
        let shards = cluster.shards().await;
        let directory = shards
            .iter()
            .find(|shard| shard.start == "users/at/003/")
            .unwrap();
        let is_ap = |id: u64| hosts.iter().any(|it| it.host_id == id && it.region == "ap");
        let voters = directory.replicas.iter().filter(|it| it.role == "voter");
        if voters.filter(|it| is_ap(it.host_id)).count() > 1 {
            return Err(format!("{directory:?}"));
        }
        let slot = shards
            .iter()
            .find(|shard| shard.start == "users/at/000/")
            .unwrap();
        let votes = |id| {
            slot.replicas
                .iter()
                .any(|it| it.host_id == id && it.role == "voter")
        };
        let host = |is_in_ap, is_voter| {
            let mut hosts = hosts.iter();
            hosts.find(|it| (it.region == "ap") == is_in_ap && votes(it.host_id) == is_voter)
        };
        let Some((to, from)) = host(true, false).zip(host(false, true)) else {
            return (slot.migration_id == 0).then_some(()).ok_or(format!("{slot:?}"));
        };
        let request = MoveReplicaRequest {
            shard_id: slot.shard_id,
            from_host: from.host_id,
            to_host: to.host_id,
            reason: String::new(),
        };
        Err(format!("{:?}", admin.move_replica(request).await))
    })
    .await;
}

async fn search(browser: &Browser, query: &str) {
    browser.act("#find input", "clear", json!({})).await;
    browser
        .act("#find input", "value", json!({"text": format!("{query}{ENTER}")}))
        .await;
}
