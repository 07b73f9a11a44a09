//! The retention period and the size limits change in a running cluster, and no stored key suffers.

use std::time::Duration;

use client::entity::Moved;
use client::{Action, Client, KeyRange, MutationError, ReadError, Transaction, WatchFrom, WatchOptions};

use super::support::{fill, three_regions, values};
use crate::command_line::{Shell, one_host};
use crate::harness::{Cluster, eventually};

async fn assert_refused(client: &Client, key: &str, value_bytes: usize, limit: &str) {
    let put = client.put(key.to_owned(), vec![0; value_bytes]).await;
    assert!(
        matches!(&put, Err(MutationError::TooLarge { message }) if message.contains(limit)),
        "{put:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn lowered_limits_spare_what_is_stored() {
    let (mut cluster, sh, client) = three_regions().await;
    let (long, value) = (|name: &str| format!("{name:.<200}"), vec![7; 2_000]);
    for name in ["kept", "deleted", "swapped"] {
        client.put(long(name), value.clone()).await.unwrap();
    }
    let [small, large] = [long("small"), "large".to_owned()]
        .map(|id| client.entity("users", &id[..id.len().min(100)]).unwrap());
    fill(&client, &small, 0..20, 2_000).await;
    fill(&client, &large, 0..200, 2_000).await;
    large.put(long("key"), value.clone()).await.unwrap();
    let before = [values(&small).await, values(&large).await];
    client
        .put_with_ttl(long("expires"), value.clone(), Duration::from_secs(5))
        .await
        .unwrap();

    sh.run("g admin limits --set key_bytes_max=64 --set limits.value_bytes_max=1KiB --set transaction_actions_max=8");
    assert_refused(&client, "new", 2_000, "the limit is 1024").await;
    assert_refused(&client, &long("new"), 1, "the limit is 64").await;
    assert_refused(&client, &long("swapped"), 2_000, "the limit is 1024").await;
    client.put(long("swapped"), "short").await.unwrap();
    let many = (0..9).fold(Transaction::new(), |it, n| {
        it.then(Action::put(format!("n{n}"), "v"))
    });
    let refused = client.transact(many).await;
    assert!(
        matches!(refused, Err(MutationError::TooLarge { .. })),
        "{refused:?}"
    );

    let options = WatchOptions {
        from: WatchFrom::Now,
        previous: true,
    };
    let mut watch = client
        .watch(KeyRange::prefix(long("deleted")), options)
        .await
        .unwrap();
    assert!(client.delete(long("deleted")).await.unwrap().existed);
    assert_eq!(
        crate::watches::events(&mut watch, 1).await[0].1.pair.key,
        long("deleted")
    );
    let swap = Transaction::new()
        .then(Action::get(long("kept")))
        .then(Action::delete(long("swapped")));
    client.transact(swap).await.unwrap();
    for (entity, before) in [&small, &large].into_iter().zip(&before) {
        for region in ["b", "c"] {
            assert_eq!(entity.move_to(region).await.unwrap(), Moved::Done);
        }
        entity.pin(None).await.unwrap();
        assert_eq!(&values(entity).await, before);
    }
    // This client tries the slot of its own region first.
    let near = cluster
        .client_from("z1")
        .await
        .with_deadline(crate::harness::PATIENCE);
    let moved = near.entity("users", "large").unwrap();
    moved.put(long("key"), "short").await.unwrap();
    let refused = moved.put(long("new"), "short").await.unwrap_err();
    assert!(refused.to_string().contains("key_bytes_max"), "{refused}");
    // They were copied, and have not been given shards of their own.
    assert!(
        cluster
            .shards()
            .await
            .iter()
            .all(|it| !it.start.ends_with(b"large"))
    );
    assert!(small.destroy().await.unwrap());
    eventually("the long key expires", || async {
        let pair = client.get(long("expires")).await.unwrap().pair;
        pair.map_or(Ok(()), |_| Err("it is there".to_owned()))
    })
    .await;

    // A host that replays the log, and a new replica after a split, come to the same state.
    cluster.hosts[1].kill();
    cluster.hosts[1].start("");
    let added = cluster.add_host();
    cluster.hosts[added].region = "a";
    cluster.hosts[added].start("");
    let first = client.locate(long("kept").as_bytes()).shard_id;
    sh.run(&format!(
        "retry g admin split {first} --at l --wait; retry g admin standby {first} --add 4"
    ));
    sh.run("retry g admin scrub; g backup create full");
    assert!(sh.run("g kv export").contains(&long("kept")));
    client.delete(long("kept")).await.unwrap();
    sh.run("g backup restore full --into-non-empty");
    assert_eq!(client.get(long("kept")).await.unwrap().pair.unwrap().value, value);
}

#[tokio::test(flavor = "multi_thread")]
async fn raised_limits_reach_running_clients_and_have_bounds() {
    let (cluster, sh) = one_host().await;
    let (client, large) = (cluster.client().await, vec![1; 2 << 20]);
    assert_refused(&client, "large", large.len(), "the limit is 1048576").await;
    for (setting, cause) in [
        ("value_bytes_max=8MiB", "limits.batch_bytes_max is"),
        ("value_bytes_max=1GiB", "limits.value_bytes_max is"),
        ("key_bytes_max=0", "must lie between 1 and"),
        ("retention_ms=60d", "limits.retention_ms is"),
        ("transaction_pairs_max=1", "at least 16"),
        ("transaction_bytes_max=1KiB", "limits.transaction_bytes_max is"),
        ("connections_max=9", "not a limit of the cluster"),
    ] {
        sh.expect(1, cause, &format!("g admin limits --set {setting}"));
    }
    let shown = sh.json("g admin limits --json --set value_bytes_max=2MiB --set transaction_pairs_max=20");
    assert_eq!(
        (&shown["value_bytes_max"], &shown["key_bytes_max"]),
        (&(2 << 20).into(), &4_096.into())
    );
    client.put("large", large.clone()).await.unwrap();
    sh.run(r#"seq -f '{"key":"p/%02g","value":"v"}' 21 | g kv import"#);
    let all = Transaction::new().then(Action::delete_range(KeyRange::prefix("p/")));
    let refused = client.transact(all).await.unwrap_err().to_string();
    assert!(refused.contains("more than 20 keys"), "{refused}");
    assert!(sh.run("g admin history").contains("value_bytes_max 2097152"));

    sh.run("g backup create full");
    let (other, _) = one_host().await;
    let at_other = |script: &str| format!("export GODWIT_CONNECT={}; {script}", other.addresses()[0]);
    sh.expect(1, "value_bytes_max=2097152", &at_other("g backup restore full"));
    sh.run(&at_other(
        "g admin limits --set value_bytes_max=2097152; g backup restore full",
    ));
    assert_eq!(
        other
            .client()
            .await
            .get("large")
            .await
            .unwrap()
            .pair
            .unwrap()
            .value,
        large
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_shards_follow_the_retention_period_both_ways() {
    let mut cluster = Cluster::start_with(1, 2, &["watch.progress_interval_ms=100"]).await;
    let (sh, client) = (Shell::new(&cluster.addresses()), cluster.client().await);
    let overwrite = async |key: &'static str| {
        let revision = client.put(key, "old").await.unwrap().revision;
        client.put(key, "new").await.unwrap();
        revision
    };
    let first = overwrite("a").await;
    sh.run("g admin limits --set retention_ms=500ms");
    eventually("the old version expires", || async {
        match client.get_at("a", first).await {
            Err(ReadError::Compacted { .. }) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;

    // The host's own setting counts no longer.
    sh.run("g admin limits --set retention_ms=1h");
    cluster.hosts[0].kill();
    cluster.hosts[0]
        .settings
        .push("limits.retention_ms=200".to_owned());
    cluster.hosts[0].start("");
    sh.run("retry g admin health");
    assert_eq!(sh.json("g admin limits --json")["retention_ms"], 3_600_000);
    let second = overwrite("a").await;
    let began = std::time::Instant::now();
    while began.elapsed() < Duration::from_secs(2) {
        overwrite("a").await;
    }
    assert_eq!(
        client.get_at("a", second).await.unwrap().pair.unwrap().value,
        "old"
    );
}
