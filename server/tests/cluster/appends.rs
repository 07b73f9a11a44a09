//! Appends through the SDK, JSON and the command line. The Python package's tests cover gRPC.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use client::{Action, Client, Compare, KeyRange, MutationError, Transaction, WatchOptions};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::command_line::Shell;
use crate::entity_apis::two_regions;
use crate::harness::{Cluster, PATIENCE, eventually};
use crate::http::fetch;
use crate::reshaping::{merge, split};

/// A key that a cluster would append whose clock is so many days ahead.
fn ahead(prefix: &str, days: u64) -> String {
    let unix_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 + days * 86_400_000;
    format!("{prefix}~{:016x}", unix_ms << 16)
}

async fn stored(client: &Client, prefix: &'static str) -> Vec<(Bytes, Bytes)> {
    let pairs = client.scan(KeyRange::prefix(prefix), usize::MAX).collect().await;
    Vec::from_iter(pairs.unwrap().into_iter().map(|pair| (pair.key, pair.value)))
}

/// Appends a key, checks that it follows `last`, and deletes it again.
async fn pass_through(client: &Client, last: &mut Bytes) {
    let key = client.append("q/", "v").await.unwrap();
    assert!(key > *last && key.len() == last.len(), "{key:?} after {last:?}");
    assert!(client.delete(key.clone()).await.unwrap().existed);
    *last = key;
}

async fn post(cluster: &Cluster, host: usize, method: &str, request: &Value) -> Value {
    let (line, body) = (format!("POST /v1/{method}"), request.to_string());
    eventually("the host serves", || async {
        match fetch(&cluster.hosts[host].address, &line, &[], &body).await {
            (503, cause) => Err(cause),
            (_, body) => Ok(serde_json::from_str(&body).unwrap()),
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_queue_keeps_its_order_through_splits_merges_restarts_and_restores() {
    let mut cluster = Cluster::start(1, 1).await;
    let (client, sh) = (cluster.client().await, Shell::new(&cluster.addresses()));
    let mut last = Bytes::from(ahead("q/", 1));
    client.put(ahead("photo", 3), "ordinary").await.unwrap();
    let first = client.append("q/", "").await.unwrap();
    assert!(first < last, "an ordinary put counts: {first:?}");
    let importer = client.with_user(Client::IMPORT_USER);
    for key in [last.clone(), "q/name".into(), "q/~7fffffffffffffff".into()] {
        importer.put(key.clone(), "imported").await.unwrap();
        client.delete(key).await.unwrap();
    }
    pass_through(&client, &mut last).await;
    assert!(last < ahead("q/", 2), "an absurd number counts: {last:?}");

    assert_eq!(split(&cluster, 1, str::from_utf8(&last).unwrap()).await, "");
    pass_through(&client, &mut last).await;
    last = ahead("q/", 2).into();
    let row = json!({"key": str::from_utf8(&last).unwrap(), "value": "imported"});
    sh.run(&format!("g kv import <<<'{row}'"));
    client.delete(last.clone()).await.unwrap();
    assert_eq!(merge(&cluster, 1).await, "");
    pass_through(&client, &mut last).await;

    sh.run("g admin scrub");
    cluster.hosts[0].kill();
    cluster.hosts[0].start("");
    cluster.wait_until_settled(1).await;
    let client = cluster.client().await;
    pass_through(&client, &mut last).await;

    let (whole, part) = tokio::join!(Cluster::start(1, 2), Cluster::start(1, 1));
    // Another tenant's import raises the floor as far as a key can.
    let foreign = ahead("other/", 36_525);
    let importer = client.with_user(Client::IMPORT_USER);
    importer.put(foreign.clone(), "").await.unwrap();
    client.delete(foreign).await.unwrap();
    pass_through(&client, &mut last).await;
    assert!(last > ahead("q/", 36_524), "{last:?}");
    sh.run("g backup create full");
    for (target, flags) in [(&whole, ""), (&part, "--prefix q/")] {
        let address = &target.hosts[0].address;
        sh.run(&format!(
            "export GODWIT_CONNECT={address}; g backup restore full {flags}"
        ));
        pass_through(&target.client().await, &mut last.clone()).await;
    }

    assert_eq!(split(&cluster, 1, "q/~f").await, "");
    let refused = client.append("q/", "v").await.unwrap_err();
    assert!(refused.to_string().contains("merge it"), "{refused}");
    assert_eq!(merge(&cluster, 1).await, "");
    pass_through(&client, &mut last).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_over_shards_append_without_conflicts_and_watchers_see_puts_in_order() {
    let cluster = Cluster::start(1, 1).await;
    assert_eq!(split(&cluster, 1, "m").await, "");
    let client = &cluster.client().await;
    let watching = client.watch(KeyRange::prefix("z/"), WatchOptions::default());
    let mut watch = watching.await.unwrap();
    let runs = &std::sync::atomic::AtomicU32::new(0);
    let written = join_all((0..10).map(|writer| async move {
        let running = client.run(|tx| async move {
            runs.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            tx.put(format!("x{writer}"), "");
            let appends = [("a/", 0), ("z/", 1), ("z/", 2), ("a/", 3)];
            Ok(appends.map(|(prefix, at)| (tx.append(prefix, format!("{writer}.{at}")), at)))
        });
        let pending = running.await.unwrap();
        let pairs = pending.map(|(key, at)| (key.key().unwrap(), Bytes::from(format!("{writer}.{at}"))));
        assert!(pairs[0].0 < pairs[3].0 && pairs[1].0 < pairs[2].0, "{pairs:?}");
        pairs
    }))
    .await;
    assert_eq!(runs.load(std::sync::atomic::Ordering::Relaxed), 10);
    let mut written = written.concat();
    written.sort();
    assert_eq!(
        [stored(client, "a/").await, stored(client, "z/").await].concat(),
        written
    );
    let mut watched = Vec::new();
    while watched.len() < 20 {
        let update = tokio::time::timeout(PATIENCE, watch.next())
            .await
            .unwrap()
            .unwrap();
        watched.extend(update.events.into_iter().map(|it| (it.pair.key, it.pair.value)));
    }
    assert_eq!(watched, written[20..]);

    // Each scans the prefix, so only one can find it empty.
    join_all((0..4).map(|_| async move {
        let first = client.run(|tx| async move {
            tx.append("b/", "");
            if tx.scan(KeyRange::prefix("y/"), 1).await?.is_empty() {
                tx.append("y/", "first");
            }
            Ok(())
        });
        first.await.unwrap();
    }))
    .await;
    assert_eq!(
        (stored(client, "b/").await.len(), stored(client, "y/").await.len()),
        (4, 1)
    );

    for other in ["a", "zz"] {
        let replace = Transaction::new()
            .when(Compare::exists(other))
            .then(Action::append("a/", "not taken"))
            .otherwise(Action::delete_range(KeyRange::prefix("z/")))
            .otherwise(Action::append_with_ttl("z/", "only", Duration::from_secs(900)));
        let (done, keys) = client.transact_with_keys(replace).await.unwrap();
        assert!(!done.succeeded && keys[0] > written[39].0);
        assert_eq!(
            stored(client, "z/").await,
            [(keys[0].clone(), Bytes::from("only"))]
        );
        assert!(
            client
                .get(keys[0].clone())
                .await
                .unwrap()
                .pair
                .unwrap()
                .expires_at_ms
                > 0
        );
    }
    let dropped = client.run(|tx| async move {
        let pending = tx.append("z/", "dropped");
        tx.delete_range(KeyRange::prefix("z/"));
        Ok(pending)
    });
    assert_eq!(dropped.await.unwrap().key(), None);
    assert_eq!(stored(client, "z/").await.len(), 0);

    let late_deletion = Transaction::new()
        .then(Action::append("z/", ""))
        .then(Action::delete_range(KeyRange::prefix("z/")));
    assert!(matches!(
        client.transact(late_deletion).await,
        Err(MutationError::Invalid { .. })
    ));
    assert!(matches!(
        client.append("", "").await,
        Err(MutationError::Invalid { .. })
    ));
    assert_eq!(client.append("k".repeat(4_079), "").await.unwrap().len(), 4_096);
    assert!(matches!(
        client.append("k".repeat(4_080), "").await,
        Err(MutationError::TooLarge { .. })
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_return_the_same_keys_after_entities_have_moved() {
    let (cluster, sh) = two_regions().await;
    let client = cluster.client().await;
    let (ann, bob) = (
        client.entity("users", "ann").unwrap(),
        client.entity("users", "bob").unwrap(),
    );
    // The prefix is "q/".
    let single = json!({"entity": "users/ann", "prefix": "cS8=", "value": "MQ==", "requestId": "single"});
    let plain = json!({"prefix": "cS8=", "requestId": "plain"});
    let append = |entity: &str| json!({"entity": entity, "operation": {"append": {"prefix": "cS8="}}});
    let list = ["users/ann", "users/bob", "", "users/bob"].map(append);
    let together = json!({"success": list[..2], "requestId": "together"});
    let apart = json!({"success": list, "requestId": "apart"});
    let send_all = async |host| {
        let mut keys = vec![
            post(&cluster, host, "EntityAppend", &single).await["key"].clone(),
            post(&cluster, host, "Append", &plain).await["key"].clone(),
        ];
        for request in [&together, &apart] {
            let answer = post(&cluster, host, "EntityTxn", request).await;
            keys.extend(
                answer["appendedKeys"]
                    .as_array()
                    .unwrap_or_else(|| panic!("{answer}"))
                    .clone(),
            );
        }
        keys
    };
    post(&cluster, 0, "EntityCreate", &json!({"entity": "users/bob"})).await;
    let first = send_all(0).await;
    assert!(
        first.len() == 8 && first.iter().all(Value::is_string),
        "{first:?}"
    );
    for entity in [&bob, &ann] {
        entity.move_to("eu").await.unwrap();
        assert_eq!(send_all(1).await, first);
    }
    let keys_of = async |entity: &str| {
        let page = post(&cluster, 0, "EntityScan", &json!({"entity": entity})).await;
        Vec::from_iter(
            page["pairs"]
                .as_array()
                .unwrap()
                .iter()
                .map(|pair| pair["key"].clone()),
        )
    };
    assert_eq!(
        keys_of("users/ann").await,
        [0_usize, 2, 4].map(|at| first[at].clone())
    );
    assert_eq!(
        keys_of("users/bob").await,
        [3_usize, 5, 7].map(|at| first[at].clone())
    );
    assert_eq!(stored(&client, "q/").await.len(), 2);

    let imported = ahead("q/", 1);
    let importer = client
        .with_user(Client::IMPORT_USER)
        .entity("users", "ann")
        .unwrap();
    importer.put(imported.clone(), "").await.unwrap();
    ann.delete_range(KeyRange::all()).await.unwrap();
    ann.move_to("us").await.unwrap();
    let printed = sh.run("g kv append q/ hello --entity users/ann");
    assert!(*printed.trim() > *imported, "{printed} after {imported}");
    assert_eq!(
        ann.get(printed.trim().to_owned()).await.unwrap().unwrap().value,
        "hello"
    );
    let document =
        r#"{"then":[{"append":"p/","value":"1"},{"entity":"users/ann","append":"q/","value":"2"}]}"#;
    let keys = &sh.json(&format!("g kv txn --json - <<<'{document}'"))["appended_keys"];
    assert!(keys[1].as_str().unwrap() > printed.trim(), "{keys}");
    assert!(sh.run("g kv append p/ 3 --ttl 1h").trim() > keys[0].as_str().unwrap());
    let text = sh.run(r#"g kv txn - <<<'{"then":[{"append":"p/","value":"4"}]}'"#);
    assert!(text.contains("appended \"p/~"), "{text}");
    sh.expect(1, "belongs to a collection", "g kv append users/ann/ v");
    let refusal = post(&cluster, 0, "Append", &json!({"value": "MQ=="})).await;
    assert!(
        refusal["error"]["message"].as_str().unwrap().contains("prefix"),
        "{refusal}"
    );
}
