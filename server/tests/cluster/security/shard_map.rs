//! The shard map shows a caller no entity's id beyond its rights.

use std::time::Duration;

use client::entity::Moved;
use client::proto::kv_client::KvClient;
use client::proto::{Request, ShardMapRequest, UnaryRequest, request};
use client::{Client, KeyRange};

use super::support::{Secure, channel};
use crate::harness::{eventually, free_address};

/// `acme` has a shard of its own, between those of `abe` and `eve`. Also returns root's client and the
/// console's address.
async fn with_large_tenant() -> (Secure, Client, String) {
    let (mut secure, console) = (Secure::describe(2), free_address());
    secure.cluster.hosts[1].region = "far";
    secure.cluster.hosts[0]
        .settings
        .push(format!("console.listen={console}"));
    let secure = secure.start().await;
    secure.until_ok("collection create teams").await;
    let root = secure.client(secure.tls("client.root")).await;
    for id in ["abe", "acme", "eve"] {
        let team = root.entity("teams", id).unwrap();
        team.put("k", "v").await.unwrap();
        team.move_to("test").await.unwrap();
    }
    let acme = root.entity("teams", "acme").unwrap().copying_at_most(0);
    assert_eq!(acme.move_to("far").await, Ok(Moved::Done));
    eventually("acme is split off", || async {
        let shards = secure.run("admin shards")?;
        (shards.matches("acme").count() >= 4).then_some(()).ok_or(shards)
    })
    .await;
    (secure, root, console)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_reply_shows_a_tenant_or_a_viewer_the_id_of_another() {
    let (secure, root, console) = with_large_tenant().await;
    secure.add_user("eve", &["readwrite teams/eve", "readwrite --prefix z/"]);
    secure.add_user("viewer", &[]);
    secure.add_user("operator", &[]);
    root.refresh_map().await.unwrap();
    let shards = ["teams/at/000/abe", "teams/at/001/abe"].map(|key| root.locate(key.as_bytes()).shard_id);
    for (stem, may_see) in [
        ("client.root", true),
        ("client.eve", false),
        ("client.viewer", false),
    ] {
        let mut kv = KvClient::new(channel(secure.address(), secure.tls(stem)));
        let map = kv.shard_map(ShardMapRequest::default()).await.unwrap();
        assert_eq!(format!("{map:?}").contains("acme"), may_see, "{stem}: {map:?}");
        let mut refusals = String::new();
        for shard_id in shards {
            let outdated = Request {
                shard_id,
                r#gen: u64::MAX,
                op: Some(request::Op::Get(client::proto::Get {
                    key: "z/".into(),
                    revision: 0,
                })),
                ..Request::default()
            };
            let call = kv.call(UnaryRequest {
                hello: None,
                request: Some(outdated),
            });
            refusals += &format!("{:?}", call.await.unwrap());
        }
        assert_eq!(refusals.contains("acme"), may_see, "{stem}: {refusals}");
    }
    for user in ["viewer", "operator"] {
        for verb in ["shards", "history", "migrations", "status", "hot", "rules"] {
            let shown = secure.ok(&format!("--login {user} admin {verb} --json"));
            assert!(
                !shown.contains("acme") && !shown.contains(&hex::encode("acme")),
                "{shown}"
            );
        }
    }
    let page = eventually("the console has the shards", || async {
        let (_, page) = secure
            .https("client.viewer", &console, "GET /api/heat/0/0/99", &[])
            .await;
        page.contains("teams/at/00").then_some(page.clone()).ok_or(page)
    });
    assert!(!page.await.contains("acme"));

    // All of her own keys are served, also under a lease that spans her side of the hidden shard.
    let eve = secure.client(secure.tls("client.eve")).await;
    let team = eve.entity("teams", "eve").unwrap();
    team.put("k", "w").await.unwrap();
    assert_eq!(team.move_to("far").await, Ok(Moved::Done));
    assert_eq!(team.scan(KeyRange::all(), 0).await.unwrap().pairs[0].value, "w");
    let lease = eve.lease(Duration::from_secs(60));
    lease.put("z/lock", "held").await.unwrap();
    lease.keep().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_gains_rights_reaches_the_shards_that_were_hidden_from_it() {
    let (secure, root, _) = with_large_tenant().await;
    secure.add_user("eve", &["readwrite teams/eve"]);
    let mut clients = Vec::new();
    for _ in 0..5 {
        clients.push(secure.client(secure.tls("client.eve")).await);
    }
    secure.ok("role grant eve readwrite --prefix teams/");
    let teams = || KeyRange::prefix("teams/");
    let stored = root.count(teams()).await.unwrap();
    assert_eq!(
        clients[0].scan(teams(), 99).collect().await.unwrap().len() as u64,
        stored
    );
    let snapshot = clients[1].snapshot(teams()).await.unwrap();
    assert_eq!(snapshot.count(teams()).await.unwrap(), stored);
    let acme = |client: usize| clients[client].entity("teams", "acme").unwrap();
    assert_eq!(acme(2).get("k").await.unwrap().unwrap().value, "v");
    assert_eq!(acme(3).scan(KeyRange::all(), 0).await.unwrap().pairs.len(), 1);
    acme(4).put("k", "w").await.unwrap();
}
