//! What does not fit a host's memory is refused with its cause, except in a restore.

use std::time::Duration;

use client::entity::{Entity, EntityError, EntityTransaction};
use client::{Action, Client, KeyRange, MutationError, WatchError, WatchOptions};
use godwit_plain::proto::store_client::StoreClient;
use godwit_plain::proto::{
    EntityGetRequest, EntityScanRequest, GetRequest, Read, ReadRequest, ScanRequest, read,
};

use crate::command_line::Shell;
use crate::folds::{FOLDING, metric};
use crate::harness::{Cluster, PATIENCE, eventually, until};
use crate::monitoring::samples;

async fn entity_with(client: &Client, shell: &Shell, keys: usize, key_bytes: usize) -> Entity {
    shell.run("g collection create users");
    let entity = client.entity("users", "ann").unwrap();
    eventually("the entity is created", || async {
        entity.create().await.map_err(|error| error.to_string())
    })
    .await;
    for first in (0..keys).step_by(100) {
        let put = |number| Action::put(format!("{number:0key_bytes$}"), "v");
        let puts = (first..first + 100).fold(EntityTransaction::new(), |puts, number| {
            puts.then_in(&entity, put(number))
        });
        client.transact_entities(puts).await.unwrap();
    }
    entity
}

#[tokio::test(flavor = "multi_thread")]
async fn folded_keys_that_exceed_the_free_memory_are_deleted_only_in_parts() {
    let mut cluster = Cluster::processes(1);
    cluster.hosts[0].settings = FOLDING.map(str::to_owned).into();
    let monitor = cluster.hosts[0].monitor();
    cluster.launch().await;
    let (client, shell) = (cluster.client().await, Shell::new(&cluster.addresses()));
    let entity = entity_with(&client, &shell, 6_000, 5).await;
    shell.run(r#"for it in a b c; do seq -f '{"key": "'$it'%05g", "value": "v"}' 3000; done | g kv import"#);
    until("most keys are folded", || {
        metric(&monitor, "godwit_folded_replicas") >= 1.0
            && metric(&monitor, "godwit_index_bytes") < 400_000.0
    })
    .await;

    // Either deletion would fit an empty host of this size, but the process itself fills it.
    let host = &mut cluster.hosts[0];
    host.kill();
    host.settings.push("limits.memory_bytes_max=12MiB".to_owned());
    host.start("");
    shell.run("retry g kv get a00001; until g admin alarms | grep NOMEMORY; do sleep 0.1; done");
    match entity.destroy().await {
        Err(EntityError::Write(MutationError::TooLarge { message })) => {
            assert!(message.contains("has free for them"), "{message}");
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(entity.count(KeyRange::all()).await.unwrap(), 6_000);
    assert_eq!(shell.json("g kv delete --prefix a --json")["deleted"], 3_000);
    assert_eq!(client.count(KeyRange::prefix("a")).await.unwrap(), 0);
    assert_eq!(client.count(KeyRange::prefix("b")).await.unwrap(), 3_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_must_fit_a_folded_voter_although_the_home_is_whole() {
    let mut cluster = Cluster::processes(3);
    for host in &mut cluster.hosts {
        let whole = FOLDING.into_iter().filter(|it| !it.starts_with("index."));
        host.settings = whole
            .chain(["balancer.enabled=false"])
            .map(str::to_owned)
            .collect();
    }
    cluster.hosts[2].settings.push("index.bytes_max=1".to_owned());
    let monitor = cluster.hosts[2].monitor();
    cluster.launch().await;
    let (client, shell) = (cluster.client().await, Shell::new(&cluster.addresses()[..2]));
    let entity = entity_with(&client, &shell, 6_000, 5).await;
    until("one voter has folded the keys", || {
        metric(&monitor, "godwit_folded_replicas") >= 1.0
            && metric(&monitor, "godwit_index_bytes") < 200_000.0
    })
    .await;

    let small = &mut cluster.hosts[2];
    small.kill();
    small.settings.push("limits.memory_bytes_max=12MiB".to_owned());
    shell.run("retry g kv get --entity users/ann 00001");
    small.start("");
    // A comparison that fails keeps the keys, should the voter not answer in time.
    let guarded = EntityTransaction::new()
        .when_in(&entity, client::Compare::exists("absent"))
        .then_in(&entity, Action::delete_range(KeyRange::all()));
    eventually("the small voter refuses", || async {
        match client.transact_entities(guarded.clone()).await {
            Err(EntityError::Write(MutationError::TooLarge { message })) if message.contains("has free") => {
                Ok(())
            }
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    cluster.hosts[2].kill();
    eventually("a voter that is down is passed over", || async {
        entity
            .delete_range(KeyRange::all())
            .await
            .map_err(|error| error.to_string())
    })
    .await;
    assert_eq!(entity.count(KeyRange::all()).await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_of_an_entity_have_room_before_they_have_an_answer() {
    let mut cluster = Cluster::processes(3);
    let monitor = cluster.hosts[0].monitor();
    cluster.launch().await;
    let (client, shell) = (cluster.client().await, Shell::new(&cluster.addresses()));
    entity_with(&client, &shell, 0, 0).await;
    let address = format!("http://{}", cluster.hosts[0].address);
    let mut getter = StoreClient::connect(address).await.unwrap();
    let mut scanner = getter.clone();
    cluster.hosts[1..].iter_mut().for_each(|host| host.kill());
    let get = EntityGetRequest {
        entity: "users/ann".to_owned(),
        key: "k".into(),
        ..Default::default()
    };
    let scan = EntityScanRequest {
        entity: "users/ann".to_owned(),
        ..Default::default()
    };
    let getting = tokio::spawn(async move { while getter.entity_get(get.clone()).await.is_err() {} });
    let scanning = tokio::spawn(async move { while scanner.entity_scan(scan.clone()).await.is_err() {} });
    until("both have reserved, and only a little", || {
        let reserved =
            |name: &str| name.starts_with("godwit_memory_reserved_bytes") && name.contains("response");
        let mut samples = samples(&monitor).into_iter();
        samples.any(|(name, bytes)| reserved(&name) && (270_000.0..300_000.0).contains(&bytes))
    })
    .await;
    getting.abort();
    scanning.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_get_and_read_have_room_before_they_have_an_answer() {
    let mut cluster = Cluster::processes(3);
    let monitor = cluster.hosts[0].monitor();
    cluster.launch().await;
    cluster.client().await.put("k", "v").await.unwrap();
    let address = format!("http://{}", cluster.hosts[0].address);
    let mut getter = StoreClient::connect(address).await.unwrap();
    let mut reader = getter.clone();
    let get = GetRequest {
        key: "k".into(),
        ..Default::default()
    };
    let scan = read::Kind::Scan(ScanRequest {
        prefix: "k".into(),
        ..Default::default()
    });
    let read = ReadRequest {
        reads: vec![Read {
            kind: Some(scan),
            ..Default::default()
        }],
        ..Default::default()
    };
    eventually("the host reads", || async {
        let answer = reader.clone().read(read.clone()).await;
        answer.map(drop).map_err(|status| status.to_string())
    })
    .await;
    cluster.hosts[1..].iter_mut().for_each(|host| host.kill());
    let getting = tokio::spawn(async move {
        loop {
            drop(getter.get(get.clone()).await);
        }
    });
    let reading = tokio::spawn(async move {
        loop {
            drop(reader.read(read.clone()).await);
        }
    });
    until("both have reserved, and only a little", || {
        let reserved =
            |name: &str| name.starts_with("godwit_memory_reserved_bytes") && name.contains("response");
        let mut samples = samples(&monitor).into_iter();
        samples.any(|(name, bytes)| reserved(&name) && (270_000.0..300_000.0).contains(&bytes))
    })
    .await;
    getting.abort();
    reading.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_exceeds_the_share_at_which_other_writes_end() {
    let settings = [
        "limits.memory_bytes_max=128MiB",
        "index.bytes_max=1073741824",
        "balancer.enabled=false",
    ];
    let cluster = Cluster::start_with(1, 1, &settings).await;
    let (client, shell) = (cluster.client().await, Shell::new(&cluster.addresses()));
    client.put("saved", vec![7; 40_000]).await.unwrap();
    shell.run("g backup create backup; g kv delete saved");
    let (hasty, mut keys) = (client.with_deadline(Duration::from_secs(1)), 0_u32..);
    // Memory that comes free may let the keys grow again, which would let any restore pass.
    let mut is_at_share = async || {
        let put = |number: u32| Action::put(format!("{number:04000}"), "");
        let puts = keys.by_ref().take(50).map(put);
        let written = hasty
            .transact(puts.fold(client::Transaction::new(), |all, it| all.then(it)))
            .await;
        written.is_err_and(|error| error.to_string().contains("their share"))
    };
    let restored_at_share = async {
        loop {
            while !is_at_share().await {}
            shell.run("g backup restore backup --prefix saved");
            assert!(client.delete("saved").await.unwrap().existed);
            if is_at_share().await {
                break;
            }
        }
    };
    tokio::time::timeout(4 * PATIENCE, restored_at_share)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_at_a_revision_whose_events_exceed_the_limit() {
    let cluster = Cluster::start_with(1, 1, &["limits.memory_bytes_max=512MiB"]).await;
    let (client, shell) = (cluster.client().await, Shell::new(&cluster.addresses()));
    let entity = entity_with(&client, &shell, 8_500, 4_000).await;
    let watching = client.watch(KeyRange::prefix("users/"), WatchOptions::default());
    let mut watch = watching.await.unwrap();
    assert!(entity.destroy().await.unwrap());
    let ended = async {
        loop {
            if let Err(error) = watch.next().await {
                return error;
            }
        }
    };
    match tokio::time::timeout(PATIENCE, ended).await.unwrap() {
        WatchError::Invalid { message } => assert!(message.contains("one revision exceed"), "{message}"),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_list_of_keyspaces_marks_sums_that_lack_a_host() {
    let mut cluster = Cluster::start(3, 1).await;
    let shell = Shell::new(&cluster.addresses()[..2]);
    let whole = shell.run("g keyspace create shop >&2; g keyspace list");
    assert!(whole.contains("shop") && !whole.contains(">="), "{whole}");
    cluster.hosts[2].kill();
    let partial = "until g keyspace list | grep '>='; do sleep 0.1; done";
    shell.expect(0, "the sums lack host", partial);
    let listed = shell.json("g keyspace list --json");
    assert_eq!(listed["silent_hosts"].as_array().map(Vec::len), Some(1));
}
