//! Collections claim their prefixes, their entities and slots follow clients, and backups carry them.

use client::entity::Moved;
use client::proto::CollectionStatus;
use client::{Action, AdminClient, KeyRange, Transaction};
use futures_util::future::try_join_all;

use super::command_line::Shell;
use super::harness::{Cluster, admin, eventually};
use super::users::support::forge;

/// Creates the collection `users`, and waits for its slots.
pub(crate) async fn create(admin: &AdminClient) {
    eventually("the collection exists", || async {
        let refused = admin
            .create_collection("users")
            .await
            .map_err(|error| error.to_string())?
            .refused;
        (refused.is_empty() || refused.contains("already exists"))
            .then_some(())
            .ok_or(refused)
    })
    .await;
    eventually("its slots are in place", || has(admin, |users| users.ready)).await;
}

async fn has(admin: &AdminClient, holds: impl Fn(&CollectionStatus) -> bool) -> Result<(), String> {
    let reply = admin.collections().await.map_err(|error| error.to_string())?;
    reply
        .collections
        .iter()
        .any(holds)
        .then_some(())
        .ok_or(format!("{reply:?}"))
}

/// Zone z1 is in region a, and the others are in b.
pub(crate) async fn two_regions() -> Cluster {
    let mut cluster = Cluster::processes(3);
    for (host, region) in cluster.hosts.iter_mut().zip(["a", "b", "b"]) {
        host.region = region;
        host.settings.push("profiler.window_ms=4000".to_owned());
    }
    cluster.launch().await;
    create(&cluster.admin()).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collection_claims_its_prefix_until_it_is_deleted() {
    let mut cluster = Cluster::start(1, 2).await;
    let (admin, client) = (cluster.admin(), cluster.client().await);
    create(&admin).await;
    for key in ["old/1", "old/at/1", "old/b", "old/where/1", "old/z"] {
        client.put(key, "v").await.unwrap();
        assert!(
            admin
                .create_collection("old")
                .await
                .unwrap()
                .refused
                .contains("plain keys"),
            "{key}"
        );
        client.delete(key).await.unwrap();
    }
    let user = client.entity("users", "x").unwrap();
    user.put("k", "v").await.unwrap();
    assert!(
        admin
            .delete_collection("users")
            .await
            .unwrap()
            .refused
            .contains("still has entities")
    );
    assert!(
        admin
            .explain_entity("users", "y")
            .await
            .unwrap()
            .refused
            .contains("no entity")
    );

    cluster.hosts[0].kill();
    cluster.hosts[0].start("");
    cluster.wait_until_settled(2).await;
    let put = || Transaction::new().then(Action::put("users/at/000/x\0k", "w"));
    for outcome in [
        client.put("users/x", "w").await.map(drop),
        client.delete("users/where/x").await.map(drop),
        client.transact(put()).await.map(drop),
        client
            .transact(
                put()
                    .then(Action::put("\u{1}", "w"))
                    .then(Action::put("\u{ff}", "w")),
            )
            .await
            .map(drop),
        client
            .transact(Transaction::new().then(Action::delete_range(KeyRange::prefix("u"))))
            .await
            .map(drop),
    ] {
        let error = outcome.unwrap_err().to_string();
        assert!(error.contains("collection"), "{error}");
    }
    assert_eq!(user.get("k").await.unwrap().unwrap().value, "v");

    user.destroy().await.unwrap();
    assert_eq!(admin.delete_collection("users").await.unwrap().refused, "");
    assert_eq!(admin.create_collection("users").await.unwrap().refused, "");
    assert_eq!(admin.delete_collection("users").await.unwrap().refused, "");
    client.put("users/x", "plain").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_traveller_moves_its_entity_and_a_failover_moves_the_slot() {
    let cluster = two_regions().await;
    let (calls, a, b) = (
        cluster.admin(),
        cluster.client_from("z1").await,
        cluster.client_from("z2").await,
    );
    let crowd = Vec::from_iter((0..30).map(|number| number.to_string()));
    for id in crowd
        .iter()
        .map(String::as_str)
        .chain(["free", "pinned", "large"])
    {
        a.entity("users", id).unwrap().put("k", "v").await.unwrap();
    }
    a.entity("users", "pinned").unwrap().pin(None).await.unwrap();
    let large = a.entity("users", "large").unwrap();
    try_join_all((0..42).map(|key| large.put(key.to_string(), vec![0; 1 << 20])))
        .await
        .unwrap();
    let read = async |client: &client::Client, id: &str| client.entity("users", id)?.get("k").await;
    let travel_until = async |id: &str, region: &str, reason: &str| {
        eventually(reason, || async {
            for (client, id) in [(&a, "0"), (&b, "free"), (&b, "pinned"), (&b, "large")] {
                assert_eq!(read(client, id).await.unwrap().unwrap().value, "v");
            }
            let told = calls
                .explain_entity("users", id)
                .await
                .map_err(|error| error.to_string())?;
            (told.region == region && told.reason.contains(reason))
                .then_some(())
                .ok_or(format!("{told:?}"))
        })
        .await;
    };
    admin(&cluster, &["pause", "balance"]);
    travel_until("free", "a", "paused").await;
    admin(&cluster, &["resume", "balance"]);
    travel_until("free", "b", "no other region").await;
    travel_until("large", "b", "no other region").await;
    assert!(large.locate().await.unwrap().unwrap().has_own_shard());
    travel_until("pinned", "a", "pinned").await;
    eventually("its users move on", || async {
        read(&a, "large").await.unwrap();
        let told = calls.explain_entity("users", "large").await;
        let told = told.map_err(|error| error.to_string())?;
        (told.region == "a" && told.home_region == "a")
            .then_some(())
            .ok_or(told.reason)
    })
    .await;

    for (client, home) in [(&b, "b"), (&a, "a")] {
        eventually("the slot follows, and no further entity", || async {
            try_join_all(crowd.iter().map(|id| read(client, id)))
                .await
                .unwrap();
            has(&calls, |users| {
                users.ready && users.slots[0].home_region == home && users.moves == 3
            })
            .await
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_brings_back_collections_and_duplicates_no_entity() {
    let (source, target) = tokio::join!(two_regions(), Cluster::start(1, 1));
    let (sh, client) = (Shell::new(&source.addresses()), source.client_from("z2").await);
    let user = client.entity("users", "x").unwrap();
    user.put("k", "saved").await.unwrap();
    sh.run("g backup create full");
    user.put("k", "later").await.unwrap();
    assert_eq!(user.pin(Some("a")).await.unwrap(), Moved::Done);
    sh.expect(1, "unpin or delete it", "g backup restore full --into-non-empty");
    user.unpin().await.unwrap();
    sh.run("g backup restore full --into-non-empty");
    sh.run(&format!(
        "export GODWIT_CONNECT={}; g backup restore full",
        target.hosts[0].address
    ));
    for client in [source.client_from("z1").await, target.client().await] {
        let user = client.entity("users", "x").unwrap();
        assert_eq!(user.get("k").await.unwrap().unwrap().value, "saved");
        let stored = client
            .scan(KeyRange::prefix("users/at/"), 10)
            .collect()
            .await
            .unwrap();
        assert_eq!(stored.len(), 2, "one marker and one key: {stored:?}");
    }

    // A copy that a forced recovery has left is set aside. No feed would see its keys arrive in the entity.
    let surplus = [("", ""), ("\0k", "later"), ("\0new", "kept")];
    forge(&source, &client, async |raw| {
        for (key, value) in surplus {
            raw.put(format!("users/at/000/x{key}"), value).await.unwrap();
        }
    })
    .await;
    sh.expect(
        0,
        "is now the entity x~aside-",
        "g backup restore full --into-non-empty",
    );
    let stored = client.scan(KeyRange::prefix("users/at/"), 10).collect().await;
    let values = Vec::from_iter(stored.unwrap().into_iter().map(|pair| pair.value));
    assert_eq!(values, ["", "later", "kept", "", "saved"]);
    assert_eq!(user.locate().await.unwrap().unwrap().slot, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_an_entity_that_was_saved_as_deleted() {
    let cluster = Cluster::start(1, 1).await;
    create(&cluster.admin()).await;
    let (sh, client) = (Shell::new(&cluster.addresses()), cluster.client().await);
    let user = client.entity("users", "x").unwrap();
    user.put("k", "first").await.unwrap();
    user.destroy().await.unwrap();
    sh.run("g backup create full");
    user.put("k", "second").await.unwrap();
    sh.run("g backup restore full --into-non-empty");
    assert!(user.locate().await.unwrap().is_some());
    assert_eq!(user.get("k").await.unwrap().unwrap().value, "second");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_moves_nothing_in_a_collection_that_it_does_not_close() {
    let cluster = Cluster::start(1, 1).await;
    let (sh, client) = (Shell::new(&cluster.addresses()), cluster.client().await);
    client.put("k", "saved").await.unwrap();
    sh.run("g backup create full");
    create(&cluster.admin()).await;
    let surplus = [("users/at/000/x", ""), ("users/where/x", "000 deleted")];
    forge(&cluster, &client, async |raw| {
        for (key, value) in surplus {
            raw.put(key, value).await.unwrap();
        }
    })
    .await;
    sh.run("g backup restore full --into-non-empty");
    let stored = client.scan(KeyRange::prefix("users/"), 10).collect().await;
    let keys = Vec::from_iter(stored.unwrap().into_iter().map(|pair| pair.key));
    assert_eq!(keys, surplus.map(|(key, _)| key));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_is_no_access_to_an_entity() {
    let cluster = Cluster::start(1, 1).await;
    let (admin, client) = (cluster.admin(), cluster.client().await);
    create(&admin).await;
    client.entity("users", "x").unwrap().put("k", "v").await.unwrap();
    let accesses = async || {
        let users = admin.collections().await.unwrap().collections.remove(0);
        users.local_accesses + users.remote_accesses
    };
    let sh = Shell::new(&cluster.addresses());
    sh.run("g backup create full");
    let before = accesses().await;
    sh.run("g backup restore full --into-non-empty");
    assert_eq!(accesses().await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_entity_is_created_in_a_deleted_collection() {
    let cluster = Cluster::start(1, 1).await;
    let (admin, client) = (cluster.admin(), cluster.client().await);
    create(&admin).await;
    let user = client.entity("users", "x").unwrap();
    let late = client.run(async |tx| {
        let user = tx.entity(&user).await?;
        assert_eq!(admin.delete_collection("users").await.unwrap().refused, "");
        user.put("k", "v")
    });
    let error = late.await.unwrap_err().to_string();
    assert!(error.contains("there is no collection"), "{error}");
    let stored = client.scan(KeyRange::prefix("users/"), 10).collect().await;
    assert!(stored.unwrap().is_empty());
}
