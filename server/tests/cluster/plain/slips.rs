//! A call that cannot do what its caller believes says so, on every API.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use client::entity::EntityTransaction;
use client::{Action, Compare, KeyRange, LockError, Transaction, TxError};
use godwit_plain::proto::ScanRequest;
use tonic::Code;

use super::support::{assert_fails, get, merge, split, store};
use crate::collections::create;
use crate::command_line::Shell;
use crate::harness::{Cluster, PATIENCE, until};
use crate::http::fetch;

#[track_caller]
fn says<T, E: std::fmt::Display>(outcome: Result<T, E>, cause: &str) {
    let error = outcome.err().expect(cause).to_string();
    assert!(error.contains(cause), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_ends_with_its_function() {
    let cluster = Cluster::start(1, 1).await;
    create(&cluster.admin()).await;
    let client = cluster.client().await;
    let ann = client.entity("users", "ann").unwrap();
    let leaking = client.run(async |tx| Ok((tx.entity(&ann).await?, tx)));
    let (entity, tx) = leaking.await.unwrap();
    let ended = "after its function had ended";
    says(tx.get("k").await, ended);
    says(tx.add("k", 1).await, ended);
    says(tx.scan(KeyRange::all(), 1).await, ended);
    says(tx.count(KeyRange::all()).await, ended);
    says(tx.entity(&ann).await, ended);
    says(entity.get("k").await, ended);
    says(entity.add("k", 1).await, ended);
    says(entity.put("k", "v"), ended);
    says(entity.delete("k"), ended);
    let writes: [&dyn Fn(); 4] = [
        &|| tx.put("k", "v"),
        &|| tx.delete("k"),
        &|| entity.delete_range(KeyRange::all()),
        &|| entity.destroy(),
    ];
    for write in writes {
        assert!(catch_unwind(AssertUnwindSafe(write)).is_err());
    }

    let (sender, mut leaked) = tokio::sync::mpsc::channel(1);
    let hanging = client.run(async |tx| {
        sender.send(tx).await.unwrap();
        std::future::pending::<Result<(), TxError>>().await
    });
    let cancelled = tokio::select! {
        _ = hanging => unreachable!(),
        tx = leaked.recv() => tx.unwrap(),
    };
    says(cancelled.get("k").await, ended);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_function_itself_may_not_write_through_its_client() {
    let cluster = Cluster::start(1, 1).await;
    create(&cluster.admin()).await;
    let (client, other) = (cluster.client().await, cluster.client().await);
    let (ann, within) = (
        client.entity("users", "ann").unwrap(),
        "within its transaction function",
    );
    let (entered, written) = (tokio::sync::Notify::new(), tokio::sync::Notify::new());
    let running = client.run(async |tx| {
        says(client.with_user("clone").add("k", 1).await, within);
        says(
            client
                .transact(Transaction::new().then(Action::delete("k")))
                .await,
            within,
        );
        says(Box::pin(client.run(async |_| Ok(()))).await, within);
        says(ann.put("k", "v").await, within);
        says(ann.create().await, within);
        says(client.lock("l").acquire().await, within);
        Box::pin(other.run(async |tx| {
            says(client.put("k", "v").await, within);
            tx.add("other", 1).await
        }))
        .await?;
        assert!(client.get("k").await.unwrap().pair.is_none());
        entered.notify_one();
        written.notified().await;
        tx.put("own", "");
        Ok(())
    });
    let beside = async {
        entered.notified().await;
        client.put("beside", "").await.unwrap();
        written.notify_one();
    };
    tokio::join!(Box::pin(running), beside).0.unwrap();
    assert_eq!(client.count(KeyRange::all()).await, Ok(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_reports_a_lost_lock() {
    let cluster = Cluster::start(1, 1).await;
    let (client, sh) = (cluster.client().await, Shell::new(&cluster.addresses()));
    let lock = client.lock("l");
    let first = lock.acquire().await.unwrap();
    client.delete("l").await.unwrap();
    let second = lock.acquire().await.unwrap();
    assert_eq!(first.release().await, Err(LockError::NotHeld));
    assert_eq!(second.release().await, Ok(()));
    sh.expect(1, "lost the lock", r#"g lock l -- "$G" kv delete l"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_that_only_polls_sees_its_loss() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    let held = client.lock("l").with_ttl(PATIENCE * 10).acquire().await.unwrap();
    let poll = || futures_util::FutureExt::now_or_never(held.lost());
    assert_eq!(poll(), None);
    client.delete("l").await.unwrap();
    until("the loss is seen", || poll() == Some(LockError::NotHeld)).await;
    assert_eq!(poll(), Some(LockError::NotHeld));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_that_is_polled_sees_changes_and_an_outage() {
    let mut cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    let mut observer = client.with_deadline(Duration::from_secs(5)).lock("l").observe();
    let mut poll = async || {
        let polling = async {
            loop {
                match futures_util::FutureExt::now_or_never(observer.next()) {
                    Some(leader) => return leader,
                    None => tokio::time::sleep(Duration::from_millis(5)).await,
                }
            }
        };
        tokio::time::timeout(PATIENCE, polling).await.unwrap()
    };
    assert_eq!(poll().await, Ok(None));
    let token = client
        .lock("l")
        .with_ttl(PATIENCE * 10)
        .claim(None, None)
        .await
        .unwrap();
    assert_eq!(poll().await.unwrap().map(|leader| leader.token), token);
    cluster.hosts[0].kill();
    poll().await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_reach_every_part_of_a_lease() {
    let cluster = Cluster::start(1, 1).await;
    let sh = Shell::new(&cluster.addresses());
    let lowest = split(&cluster, "m").await;
    let granted = sh.json("g kv lease grant z --ttl 10m --json");
    let id = granted["id"].as_u64().filter(|id| *id < 1 << 53).unwrap();
    assert_eq!(granted["id_text"], id.to_string());
    sh.run(&format!("for key in n z; do g kv put $key v --lease {id}; done"));
    // The lower part then lies in the middle of its shard.
    merge(&cluster, lowest).await;
    split(&cluster, "t").await;
    let client = cluster.client().await;
    let left = async || client.lease_status("n", id).await.unwrap().unwrap().left;
    crate::harness::eventually("the part has aged", || async {
        let left = left().await;
        (left < Duration::from_secs(597))
            .then_some(())
            .ok_or(format!("{left:?}"))
    })
    .await;
    let (before, began) = (left().await, Instant::now());
    assert_eq!(sh.run(&format!("g kv lease keep z {id}")), "kept\n");
    assert!(left().await + began.elapsed() > before + Duration::from_secs(2));
    assert!(
        sh.run(&format!("g kv lease status z {id}"))
            .ends_with("2 keys\nn\nz\n")
    );
    assert_eq!(
        sh.run(&format!("g kv lease revoke z {id}; g kv count")),
        "revoked\n0\n"
    );
    sh.expect(2, "", &format!("g kv lease keep z {id}"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn keep_alive_outlasts_a_shard_whose_part_has_no_keys() {
    let mut cluster = Cluster::processes(2);
    cluster.hosts[0].start("");
    let request = client::proto::InitRequest {
        shards: 1,
        split_at: Vec::new(),
        replication_factor: 1,
        hosts: 1,
    };
    cluster.init_as(request).await;
    let sh = Shell::new(&cluster.addresses()[..1]);
    sh.run("retry g kv put a v; g admin pause balance");
    cluster.hosts[1].start("");
    let (own, other, pid) = (
        &cluster.hosts[0].address,
        &cluster.hosts[1].address,
        cluster.hosts[1].pid(),
    );
    // The first sleep lets a round find the empty part, and the second outlasts two times to live.
    let script = format!(
        r#"g kv lease grant a --ttl 6s --id 7; g kv put a v --lease 7
        "$G" kv lease keep-alive a 7 &
        retry g admin split 1 --at m --wait
        retry g admin move 2 --from {own} --to {other} --wait
        sleep 3; kill -KILL {pid}; sleep 15
        g kv get a"#
    );
    sh.expect(0, "may have a part that is not renewed", &script);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_command_ends_where_it_can_be_resumed() {
    let cluster = Cluster::start(1, 1).await;
    create(&cluster.admin()).await;
    let sh = Shell::new(&cluster.addresses());
    split(&cluster, "b").await;
    sh.run(
        r#"g kv scan a c --print-snapshot 2>&1 >/dev/null | token >token
        g collection scan users --print-snapshot 2>&1 >/dev/null | token >users
        puts() { echo "{\"then\": [{\"put\": \"$1\", \"value\": \"\"}, {\"put\": \"$2\", \"value\": \"\"}]}"; }
        puts a1 a2 | g kv txn -; g kv put a3 ''; puts b1 b2 | g kv txn -; g kv put b3 ''
        puts x y | g kv txn --entity users/ann -"#,
    );
    assert_eq!(
        sh.run("g kv watch a b --snapshot $(cat token) --count 1 | cut -f3"),
        "a1\na2\n"
    );
    let resumed = sh.run(
        r#"from="--snapshot $(cat token)"
        for _ in 1 2 3 4; do
            g kv watch a c $from --count 1 2>said
            from=$(grep -o -- '--resume .*' said)
        done | cut -f3 | sort | xargs"#,
    );
    assert_eq!(resumed, "a1 a2 a3 b1 b2 b3\n");
    assert_eq!(
        sh.run("g kv watch --entity users/ann --count 1"),
        "reset\nput\tx\t\nput\ty\t\n"
    );
    let batch = sh.run("g collection watch users --snapshot $(cat users) --count 1 --print-tokens | cut -f1");
    assert_eq!(batch, "put\nput\ntoken\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_command_over_merged_shards_prints_its_token() {
    let cluster = Cluster::start(1, 1).await;
    let sh = Shell::new(&cluster.addresses());
    let lower = split(&cluster, "b").await;
    // Both writes get the same revision.
    sh.run("g kv scan a c --print-snapshot 2>&1 >/dev/null | token >token; g kv put a1 ''; g kv put b1 ''");
    merge(&cluster, lower).await;
    let resumed = sh.run(
        r#"g kv watch a c --snapshot $(cat token) --count 1 >seen 2>said
        from=$(grep -o -- '--resume .*' said)
        g kv watch a c $from --count 1 >>seen
        cut -f3 seen | sort | xargs"#,
    );
    assert_eq!(resumed, "a1 b1\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_reads_under_an_entity_say_how_to_name_it() {
    let cluster = Cluster::start(1, 1).await;
    // A whole scan reads the shard between these.
    split(&cluster, "users/ann/m").await;
    split(&cluster, "users/ann/n").await;
    create(&cluster.admin()).await;
    let (client, mut store) = (cluster.client().await, store(&cluster, 0).await);
    let (sh, advice) = (Shell::new(&cluster.addresses()), "--entity users/bob");
    client
        .entity("users", "bob")
        .unwrap()
        .put("cart", "v")
        .await
        .unwrap();
    for verb in [
        "get users/bob/cart",
        "get users/bob",
        "history users/bob/cart",
        "scan --prefix users/bob/",
        "export --prefix users/bob",
        "count --prefix users/bob/c",
        "watch --prefix users/bob/",
        "watch users/bob/cart",
    ] {
        sh.expect(1, advice, &format!("g kv {verb}"));
    }
    says(
        client.run(async |tx| tx.get("users/bob/cart").await).await,
        advice,
    );
    says(
        client
            .transact(Transaction::new().when(Compare::absent("users/bob/cart")))
            .await,
        advice,
    );
    assert_fails(
        store.get(get("users/bob/cart")).await,
        Code::InvalidArgument,
        advice,
    );
    let scan = ScanRequest {
        prefix: "users/bob/".into(),
        return_snapshot: true,
        ..Default::default()
    };
    assert_fails(store.scan(scan).await, Code::InvalidArgument, advice);
    let (status, body) = fetch(
        &cluster.hosts[0].address,
        "POST /v1/Get",
        &[],
        r#"{"key": "dXNlcnMvYm9iL2s="}"#,
    )
    .await;
    assert!(status == 400 && body.contains(advice), "{body}");

    assert_eq!(
        sh.run("g kv count; g kv count --prefix users/; g kv count --prefix users/where/"),
        "3\n3\n1\n"
    );
    client.watch(KeyRange::all(), Default::default()).await.unwrap();
    sh.expect(0, "exported 1 key", "g kv export");
}

#[tokio::test(flavor = "multi_thread")]
async fn swapped_bounds_are_refused() {
    let cluster = Cluster::start(1, 1).await;
    create(&cluster.admin()).await;
    let (client, sh) = (cluster.client().await, Shell::new(&cluster.addresses()));
    let (ann, swapped, cause) = (
        client.entity("users", "ann").unwrap(),
        || KeyRange::of("t".."a"),
        "after its end",
    );
    for verb in [
        "scan t a --reverse",
        "count t a",
        "export t a",
        "delete t --end a",
    ] {
        sh.expect(1, cause, &format!("g kv {verb}"));
        sh.expect(1, cause, &format!("g kv {verb} --entity users/ann"));
    }
    sh.expect(
        1,
        cause,
        r#"g kv txn - <<<'{"then": [{"scan": "t", "end": "a"}]}'"#,
    );
    says(
        client
            .snapshot(KeyRange::all())
            .await
            .unwrap()
            .count(swapped())
            .await,
        cause,
    );
    says(
        client.run(async |tx| tx.scan_reverse(swapped(), 1).await).await,
        cause,
    );
    says(client.run(async |tx| tx.count(swapped()).await).await, cause);
    says(
        client
            .run(async |tx| tx.entity(&ann).await?.scan(swapped(), 1).await)
            .await,
        cause,
    );
    let deleting = client.run(async |tx| {
        tx.put("k", "");
        tx.delete_range(swapped());
        Ok(())
    });
    says(deleting.await, cause);
    let in_entity = EntityTransaction::new().then_in(&ann, Action::delete_range(swapped()));
    says(client.transact_entities(in_entity).await, cause);
    assert_eq!(client.count(KeyRange::all()).await, Ok(0));
}
