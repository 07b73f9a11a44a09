//! A grant names an entity wherever it is stored, and the mover works under TLS.

use std::sync::Arc;

use client::{AdminClient, Client, ClientConfig, KeyRange};

use super::support::{Secure, refused};
use crate::harness::{PATIENCE, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn grants_follow_an_entity_that_the_hosts_move() {
    let mut secure = Secure::describe(3);
    secure.cluster.hosts[2].region = "far";
    for host in &mut secure.cluster.hosts {
        host.settings
            .retain(|setting| setting != "balancer.enabled=false");
    }
    let secure = secure.start().await;
    // The first range also contains `users/at/`, where all entities are stored.
    secure.add_user(
        "ann",
        &["readwrite users/a users/b", "read users/rob", "write users/log"],
    );
    let config = |stem, origin: &str| ClientConfig {
        connector: Arc::new(secure.tls(stem)),
        origin: origin.to_owned(),
        deadline: PATIENCE,
        ..ClientConfig::new([secure.address()])
    };
    let admin = AdminClient::new(config("client.root", "z1")).unwrap();
    let early = Client::connect(config("client.ann", "z1")).await.unwrap();
    let watch = |range| early.watch(range, Default::default());
    let mut older_watch = watch(KeyRange::prefix("users/a")).await.unwrap();
    crate::collections::create(&admin).await;
    let root = Client::connect(config("client.root", "z1")).await.unwrap();
    for id in ["ann", "bob", "rob", "log"] {
        root.entity("users", id).unwrap().put("k", "v").await.unwrap();
    }
    let ended = loop {
        match older_watch.next().await {
            Ok(update) => assert!(update.events.is_empty()),
            ended => break ended,
        }
    };
    refused(ended, "read access");
    let locator = KeyRange {
        start: "users/where/log".into(),
        end: "users/where/log\0".into(),
    };
    refused(watch(locator).await, "no read access");

    secure.fails(
        "role grant ann read --prefix users/bob/",
        "the single key users/bob",
    );

    let ann = Client::connect(config("client.ann", "z3")).await.unwrap();
    let entity = |id| ann.entity("users", id).unwrap();
    entity("amy").put("k", "v").await.unwrap();
    entity("log").put("k", "v").await.unwrap();
    entity("rob").get("k").await.unwrap().unwrap();
    refused(entity("bob").get("k").await, "users/bob");
    refused(entity("log").get("k").await, "no read access");
    refused(entity("rob").put("k", "w").await, "no write access");
    refused(entity("rob").move_to("far").await, "no write access");
    let reserve = async |id: &str| {
        let channel = super::support::channel(secure.address(), secure.tls("client.ann"));
        let request = client::proto::ReserveShardRequest {
            collection: "users".into(),
            id: id.into(),
            slot: 0,
        };
        client::proto::kv_client::KvClient::new(channel)
            .reserve_shard(request)
            .await
    };
    assert_eq!(
        reserve("rob").await.unwrap_err().code(),
        tonic::Code::PermissionDenied
    );
    let large = entity("amy").copying_at_most(0);
    assert_eq!(large.move_to("test").await, Ok(client::entity::Moved::Done));
    assert!(large.locate().await.unwrap().unwrap().has_own_shard());
    refused(ann.get("users/amy/k").await, "--entity users/amy");
    refused(ann.get("users/at/001/bob\0k").await, "users/bob");
    refused(
        ann.scan(KeyRange::prefix("users/at/"), 10).collect().await,
        "no read access",
    );

    eventually("the entity follows", || async {
        entity("ann").put("k", "w").await.unwrap();
        let told = admin
            .explain_entity("users", "ann")
            .await
            .map_err(|error| error.to_string())?;
        (told.home_region == "far").then_some(()).ok_or(told.reason)
    })
    .await;
    assert_eq!(entity("ann").get("k").await.unwrap().unwrap().value, "w");

    for id in ["bob", "log"] {
        let page = root.entity("users", id).unwrap().scan(KeyRange::all(), 1).await;
        for from in [None, Some(page.unwrap().resume_token)] {
            refused(entity(id).changes("", from).await, "no read access");
        }
    }
    let (mut robs, mut amys) = (
        entity("rob").changes("k", None).await.unwrap(),
        entity("amy").changes("k", None).await.unwrap(),
    );
    let rob = root.entity("users", "rob").unwrap();
    rob.move_to("far").await.unwrap();
    rob.put("k", "moved").await.unwrap();
    while robs.next().await.unwrap().changes.is_empty() {}
    secure.ok("role revoke ann users/rob");
    for _ in 0..2 {
        let ended = loop {
            match robs.next().await {
                Ok(batch) => assert!(batch.changes.is_empty() && !batch.reset),
                ended => break ended,
            }
        };
        refused(ended, "read access");
    }
    entity("amy").put("k", "still").await.unwrap();
    while amys.next().await.unwrap().changes.is_empty() {}
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_needs_write_access_to_its_rows_alone() {
    let secure = Secure::describe(1).start().await;
    secure.until_ok("collection create users").await;
    secure.add_user("ann", &["write a", "write c", "write users/a", "write users/c"]);
    for (header, row, exported) in [("key,value", "ID,v", 2), ("entity,key,value", "users/ID,k,v", 4)] {
        let write = |ids: &[&str]| {
            let rows = Vec::from_iter(ids.iter().map(|id| row.replace("ID", id))).join("\n");
            std::fs::write(secure.certs.0.join("rows"), format!("{header}\n{rows}\n")).unwrap();
        };
        write(&["c", "a", "b"]);
        secure.fails("--login ann kv import rows", "(line 4)");
        assert_eq!(secure.ok("kv export").lines().count(), exported);
        write(&["c", "a"]);
        assert_eq!(secure.ok("--login ann kv import rows"), "imported 2 rows\n");
    }
}
