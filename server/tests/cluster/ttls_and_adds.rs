//! TTLs, adds and the limit of leases on every API.

use std::time::{Duration, Instant};

use client::{
    Action, ActionResult, Client, Compare, Feature, KeyRange, KeyValue, MutationError, Transaction,
    WatchOptions,
};
use placement::ClusterVersion;
use serde_json::{Value, json};

use super::command_line::Shell;
use super::harness::{Cluster, PATIENCE, eventually};
use super::http::fetch;
use super::reshaping::{merge, split};

const HOUR: Duration = Duration::from_secs(3_600);

pub(super) async fn expires(client: &Client, key: &'static str) {
    eventually("the key expires", || async {
        let found = client.get(key).await.map_err(|error| error.to_string())?;
        found.pair.map_or(Ok(()), |pair| Err(format!("{pair:?}")))
    })
    .await;
}

async fn read(client: &Client, key: &'static str) -> KeyValue {
    client.get(key).await.unwrap().pair.unwrap()
}

async fn post(cluster: &Cluster, method: &str, body: Value) -> Value {
    let (_, reply) = fetch(
        &cluster.hosts[0].address,
        &format!("POST /v1/{method}"),
        &[],
        &body.to_string(),
    )
    .await;
    serde_json::from_str(&reply).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_expire_on_an_idle_shard_after_a_split_a_merge_and_the_loss_of_the_home() {
    const TTL: Duration = Duration::from_secs(8);
    let mut cluster = Cluster::start(3, 1).await;
    let (client, sent) = (cluster.client().await, Instant::now());
    let mut watch = client
        .watch(KeyRange::prefix("z"), WatchOptions::default())
        .await
        .unwrap();
    for key in ["kept", "a", "z"] {
        client.put_with_ttl(key, "v", TTL).await.unwrap();
    }
    client.put("kept", "for ever").await.unwrap();
    assert_eq!(split(&cluster, 1, "m").await, "");
    assert_eq!(merge(&cluster, 1).await, "");
    Shell::new(&cluster.addresses()).run("g admin scrub");
    let home = cluster.index_of(cluster.shards().await[0].home).await;
    cluster.hosts[home].kill();
    let mut events = Vec::new();
    while events.len() < 2 {
        assert!(sent.elapsed() < 2 * PATIENCE, "{events:?}");
        events.extend(
            tokio::time::timeout(PATIENCE, watch.next())
                .await
                .unwrap()
                .unwrap()
                .events,
        );
    }
    assert!(events[0].pair.expires_at_ms > 0 && events[1].is_deletion() && sent.elapsed() >= TTL);
    expires(&client, "a").await;
    assert_eq!(read(&client, "kept").await.expires_at_ms, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_add_and_set_ttls_alike_in_one_shard_and_in_two() {
    let cluster = Cluster::start(1, 1).await;
    assert_eq!(split(&cluster, 1, "m").await, "");
    let client = cluster.client().await;
    for (timed, leased) in [("a", "b"), ("c", "x"), ("y", "d")] {
        let lease = client.lease(HOUR);
        lease.put(leased, "10").await.unwrap();
        let first = Transaction::new()
            .when(Compare::absent(timed))
            .then(Action::put_with_ttl(timed, "1", HOUR))
            .then(Action::add(leased, -3))
            .then(Action::get(leased));
        let results = client.transact(first).await.unwrap().results.unwrap();
        assert_eq!(
            Vec::from_iter(results.iter().map(ActionResult::number)),
            [None, Some(7), Some(7)]
        );
        let expires_at_ms = read(&client, timed).await.expires_at_ms;
        let overflowing = Transaction::new()
            .then(Action::add(timed, 1))
            .then(Action::add(leased, i64::MAX));
        assert!(matches!(
            client.transact(overflowing).await,
            Err(MutationError::Overflow { .. })
        ));
        let sums = client.run(|tx| async move {
            let sums = [
                tx.add(timed, 2).await?,
                tx.add(timed, 2).await?,
                tx.add(leased, 1).await?,
            ];
            tx.put_with_ttl("copy", "1", tx.get(timed).await?.unwrap().expiry());
            tx.add("copy", 4).await?;
            Ok(sums)
        });
        assert_eq!(sums.await.unwrap(), [3, 5, 8]);
        for key in [timed, "copy"] {
            let pair = read(&client, key).await;
            assert_eq!(
                (pair.number(), pair.expires_at_ms),
                (Some(5), expires_at_ms.max(1))
            );
        }
        assert_eq!(read(&client, leased).await.lease, lease.id());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn json_and_the_command_line_add_and_name_their_limits() {
    let cluster = Cluster::start_with(1, 1, &["limits.leases_max=1"]).await;
    let sh = Shell::new(&cluster.addresses());
    assert_eq!(sh.run("g kv add k --ttl 1h; g kv add k -5"), "1\n-4\n");
    let add = json!({"key": "aw==", "delta": 6, "requestId": "once"});
    for _ in 0..2 {
        assert_eq!(post(&cluster, "Add", add.clone()).await["value"], "2");
    }
    let operations = json!([{"add": {"key": "aw==", "delta": 1}}, {"put": {"key": "dA==", "ttlMs": 900_000}}, {"get": {"key": "dA=="}}]);
    assert_eq!(post(&cluster, "Features", json!({})).await["features"][0], "ttl");
    let results = &post(&cluster, "Txn", json!({"success": operations})).await["results"];
    assert_eq!(results[0]["add"]["value"], "3");
    assert_eq!(
        results[2]["get"]["pair"]["expiresAtMs"].as_str().unwrap(),
        sh.json("g kv get t --json")["pair"]["expires_at_ms"].to_string()
    );
    let done = sh
        .json(r#"g kv txn --json - <<<'{"then":[{"add":"k","delta":2},{"put":"u","value":"","ttl_ms":1}]}'"#);
    assert_eq!(done["results"][0]["value"], 5);
    expires(&cluster.client().await, "u").await;
    sh.run("g kv lease grant k --ttl-ms 900000");
    for (method, body, code, cause) in [
        ("Add", json!({"key": "dA=="}), 9, "not a number"),
        (
            "Add",
            json!({"key": "aw==", "delta": i64::MAX.to_string()}),
            11,
            "overflow",
        ),
        (
            "Put",
            json!({"key": "aw==", "ttlMs": 1, "expiresAtMs": 1}),
            3,
            "only one of",
        ),
        (
            "Put",
            json!({"key": "aw==", "ttlMs": 1, "lease": 1}),
            3,
            "only one of",
        ),
        (
            "Put",
            json!({"key": "aw==", "ttlMs": u64::MAX.to_string()}),
            3,
            "100 years",
        ),
        ("LeaseGrant", json!({"ttlMs": 1_000}), 8, "limit of 1 leases"),
    ] {
        let error = &post(&cluster, method, body).await["error"];
        assert!(
            error["code"] == code && error.to_string().contains(cause),
            "{cause}: {error}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_and_exports_keep_expiry_times() {
    let (mut source, target) = tokio::join!(Cluster::start(1, 1), Cluster::start(1, 1));
    let sh = Shell::new(&source.addresses());
    sh.run("g kv put a v --ttl 1h; g backup create full; g kv put b v --ttl 2h");
    let exported = sh.run("g kv export | tee pairs");
    assert_eq!(exported.matches("expires_at_ms").count(), 2);
    sh.run("g kv put brief v --ttl 3s; g backup create later --incremental-from full");
    source.hosts[0].kill();
    sh.run(&format!(
        "g backup create offline --from-data-dir {}",
        source.hosts[0].folder.join("data").display()
    ));
    let (client, connect) = (
        target.client().await,
        format!("export GODWIT_CONNECT={}", target.hosts[0].address),
    );
    for command in [
        "backup restore full later",
        "backup restore offline",
        "kv import pairs",
    ] {
        sh.run(&format!("{connect}; g kv delete --prefix '' --all; g {command}"));
        expires(&client, "brief").await;
        assert_eq!(sh.run(&format!("{connect}; g kv export")), exported, "{command}");
    }
    source.hosts[0].start("");
    expires(&source.client().await, "brief").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_host_lists_the_features_of_the_served_version_without_a_controller() {
    let mut cluster = Cluster::start(1, 1).await;
    // The second of two hosts has no replica of the placement group, so it learns the version only from polls.
    let second = cluster.add_host();
    cluster.hosts[second].start("");
    let address = cluster.hosts[second].address.clone();
    let all = Vec::from_iter(Feature::ALL.iter().map(|it| it.name()));
    let lists = async |features: &[&str], unconfirmed: &[&str]| {
        eventually("the host lists the features", || async {
            let listening = tokio::net::TcpStream::connect(&address).await;
            listening.map_err(|error| error.to_string())?;
            let (_, reply) = fetch(&address, "POST /v1/Features", &[], "{}").await;
            let listed: Value = serde_json::from_str(&reply).unwrap_or_default();
            let rest = listed["unconfirmed"].as_array().cloned().unwrap_or_default();
            (listed["features"] == json!(features) && rest == unconfirmed)
                .then_some(())
                .ok_or(reply)
        })
        .await;
    };
    lists(&all, &[]).await;
    cluster.hosts.iter_mut().for_each(|host| host.kill());
    cluster.hosts[second].start("");
    let served = Feature::ALL.partition_point(|it| it.cluster_version() <= ClusterVersion::SERVED_MIN.0);
    lists(&all[..served], &all[served..]).await;
    cluster.hosts[0].start("");
    lists(&all, &[]).await;
}
