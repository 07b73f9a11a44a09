//! Entities that cannot be copied move with a shard of their own.

use std::time::Duration;

use bytes::Bytes;
use client::entity::{Entity, Moved};
use client::proto::ShardStatus;
use client::{Client, KeyRange};
use futures_util::{StreamExt, stream};

use super::support::{fill, three_regions};
use crate::collections::create;
use crate::command_line::Shell;
use crate::harness::{Cluster, PATIENCE, eventually};

/// An entity of one key, which its handle will not copy.
async fn team(client: &Client, id: &str) -> Entity {
    let team = client.entity("users", id).unwrap().copying_at_most(0);
    team.put("k", "v").await.unwrap();
    team
}

/// The shards that begin at an end of the entity.
async fn shards_at(cluster: &Cluster, id: &str) -> Vec<ShardStatus> {
    let mut shards = cluster.shards().await;
    let start = |shard: &ShardStatus| String::from_utf8_lossy(&shard.start).into_owned();
    shards.retain(|shard| start(shard).trim_end_matches('\x01').ends_with(&format!("/{id}")));
    shards
}

async fn until_led_in(cluster: &Cluster, id: &str, region: &str) {
    eventually("the shard arrives", || async {
        let told = cluster.admin().explain_entity("users", id).await;
        let told = told.map_err(|error| error.to_string())?;
        let has_arrived =
            told.region == region && told.home_region == region && !told.reason.contains("its way");
        has_arrived.then_some(()).ok_or(format!("{told:?}"))
    })
    .await;
}

async fn until_merged(cluster: &Cluster, id: &str) {
    eventually("the shard is merged back", || async {
        let shards = shards_at(cluster, id).await;
        shards.is_empty().then_some(()).ok_or(format!("{shards:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_entity_takes_its_quorum_along_and_outlasts_the_region_of_its_slot() {
    let mut cluster = Cluster::processes(5);
    for (host, region) in cluster.hosts.iter_mut().zip(["a", "a", "b", "b", "c"]) {
        host.region = region;
    }
    cluster.launch().await;
    let sh = Shell::new(&cluster.addresses());
    sh.run("g admin rules set --survive zone; g admin pause balance; g admin pause model");
    create(&cluster.admin()).await;
    let team = team(&cluster.client_from("z1").await.with_deadline(PATIENCE), "acme").await;
    let warm = cluster.client_from("z3").await.with_deadline(PATIENCE);
    warm.entity("users", "acme").unwrap().get("k").await.unwrap();
    // Whichever voters the slot began with, one of these regions has fewer than two.
    for region in ["b", "a", "b"] {
        assert_eq!(team.pin(Some(region)).await, Ok(Moved::Done));
        until_led_in(&cluster, "acme", region).await;
    }

    cluster.hosts[..2].iter_mut().for_each(|host| host.kill());
    for client in [warm, cluster.client_from("z4").await.with_deadline(PATIENCE)] {
        let team = client.entity("users", "acme").unwrap();
        team.add("posts", 1).await.unwrap();
        let read = client
            .run(async |tx| tx.entity(&team).await?.get("k").await)
            .await;
        assert_eq!(read.unwrap().unwrap().value, "v");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_is_moved_once_and_ends_with_a_copy_or_a_deletion() {
    let (cluster, sh, client) = three_regions().await;
    let (acme, beta) = (team(&client, "acme").await, team(&client, "beta").await);
    let first = Bytes::from_static(&[7; 24]);
    assert_eq!(acme.move_once("b", first.clone()).await, Ok(Moved::Done));
    assert_eq!(acme.move_to("b").await, Ok(Moved::AlreadyThere));
    assert_eq!(acme.pin(Some("c")).await, Ok(Moved::Done));
    assert_eq!(acme.move_once("b", first).await, Ok(Moved::Done));
    assert_eq!(beta.move_to("b").await, Ok(Moved::Done));
    let place = acme.locate().await.unwrap().unwrap();
    assert_eq!((place.slot, &*place.region, place.is_pinned), (0, "c", true));
    assert_eq!(acme.move_between(2, 1).await, Ok(Moved::Pinned));
    until_led_in(&cluster, "acme", "c").await;
    assert!(sh.run("g collection explain users/acme").contains("its own"));
    assert_eq!(
        client.collection("users").unwrap().count_by_slot().await,
        Ok(vec![0, 1, 1])
    );
    assert_eq!(
        sh.json("g collection list --json")["collections"][0]["own_shards"],
        2
    );
    let shard = shards_at(&cluster, "acme")
        .await
        .into_iter()
        .map(|it| it.shard_id)
        .min()
        .unwrap();
    sh.expect(1, "", &format!("g admin merge {shard}"));

    let small = client.entity("users", "acme").unwrap();
    assert_eq!(small.move_to("b").await, Ok(Moved::Done));
    let place = small.locate().await.unwrap().unwrap();
    assert_eq!(
        (place.slot, place.has_own_shard(), place.is_pinned),
        (1, false, true)
    );
    assert_eq!(beta.destroy().await, Ok(true));
    until_merged(&cluster, "acme").await;
    until_merged(&cluster, "beta").await;
    assert_eq!(small.get("k").await.unwrap().unwrap().value, "v");
    assert_eq!(
        sh.json("g collection list --json")["collections"][0]["own_shards"],
        0
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_brings_back_the_region_and_the_pin() {
    let ((source, sh, client), mut target) = (three_regions().await, Cluster::processes(3));
    let acme = team(&client, "acme").await;
    assert_eq!(acme.pin(Some("b")).await, Ok(Moved::Done));
    until_led_in(&source, "acme", "b").await;
    sh.run("g backup create full");
    assert_eq!(acme.pin(Some("c")).await, Ok(Moved::Done));
    sh.run("g backup restore full --into-non-empty");
    until_led_in(&source, "acme", "b").await;
    drop(source);

    for (host, region) in target.hosts.iter_mut().zip(super::support::REGIONS) {
        host.region = region;
    }
    target.launch().await;
    let address = &target.hosts[0].address;
    sh.run(&format!("export GODWIT_CONNECT={address}; g backup restore full"));
    until_led_in(&target, "acme", "b").await;
    let restored = target.client().await.entity("users", "acme").unwrap();
    assert!(restored.locate().await.unwrap().unwrap().is_pinned);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collection_gets_its_share_of_own_shards_and_then_an_alarm() {
    let (cluster, sh, client) = three_regions().await;
    create(&cluster.admin()).await;
    // So that no shard is split.
    sh.run("g admin pause rule");
    let teams = stream::iter(0..placement::OWN_SHARDS_SHARE).map(|number| {
        let client = &client;
        async move {
            let team = team(client, &number.to_string()).await;
            let mut moving = Box::pin(team.move_to("b"));
            // It would wait for the shard.
            loop {
                if let Ok(moved) = tokio::time::timeout(Duration::from_millis(100), &mut moving).await {
                    return moved.unwrap();
                }
                if team.locate().await.unwrap().unwrap().has_own_shard() {
                    return Moved::Done;
                }
            }
        }
    });
    let outcomes: Vec<Moved> = teams.buffer_unordered(16).collect().await;
    assert_eq!(outcomes, [Moved::Done; placement::OWN_SHARDS_SHARE]);
    sh.run("until { g admin alarms || true; } | grep OWNSHARDS; do sleep 0.1; done");
    assert_eq!(
        team(&client, "late").await.move_to("b").await,
        Ok(Moved::TooLarge)
    );
    assert!(sh.run("g collection list").contains("gets no more"));
}

#[tokio::test(flavor = "multi_thread")]
async fn small_limits_do_not_stop_a_copy() {
    let mut cluster = Cluster::processes(2);
    for (host, region) in cluster.hosts.iter_mut().zip(["a", "b"]) {
        host.region = region;
        host.settings.push("limits.value_bytes_max=1024".to_owned());
        host.settings
            .push("limits.transaction_actions_max=123".to_owned());
    }
    cluster.launch().await;
    create(&cluster.admin()).await;
    let client = cluster.client_from("z1").await.with_deadline(PATIENCE);
    let ann = client.entity("users", "ann").unwrap().passive();
    fill(&client, &ann, 0..1_000, 100).await;
    assert_eq!(ann.pin(Some("b")).await, Ok(Moved::Done));
    assert_eq!(ann.locate().await.unwrap().unwrap().slot, 1);
    assert_eq!(ann.count(KeyRange::all()).await, Ok(1_000));
    // The default limit would let these keys travel in the transaction.
    let bob = client.entity("users", "bob").unwrap().passive();
    fill(&client, &bob, 0..124, 1).await;
    assert_eq!(bob.pin(Some("b")).await, Ok(Moved::Done));
    let place = bob.locate().await.unwrap().unwrap();
    assert_eq!((place.slot, place.has_own_shard()), (1, false));
    assert_eq!(bob.count(KeyRange::all()).await, Ok(124));
    let error = ann.put("k", vec![0; 1_025]).await.unwrap_err().to_string();
    assert!(error.contains("value_bytes_max"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entity_with_too_many_request_ids_for_a_copy_keeps_them_in_its_own_shard() {
    let (_cluster, _sh, client) = three_regions().await;
    let acme = client.entity("users", "acme").unwrap();
    acme.create().await.unwrap();
    let add = async |number: u32| {
        let put = client::proto::Put {
            key: "n".into(),
            add: Some(1),
            ..Default::default()
        };
        let id = [&number.to_be_bytes()[..], &[0; 20]].concat();
        let op = client::proto::mutation::Op::Put(put);
        acme.execute(op, id.into()).await.unwrap().sum
    };
    stream::iter(0..16_400)
        .map(&add)
        .buffer_unordered(256)
        .count()
        .await;
    assert_eq!(acme.move_to("b").await, Ok(Moved::Done));
    assert!(acme.locate().await.unwrap().unwrap().has_own_shard());
    add(0).await;
    assert_eq!(add(16_400).await, Some(16_401));
}
