// Uses every name that the docs of release 0.6.0 show for Rust. It must compile and pass, unchanged, against every later SDK.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use godwit_client::entity::{Change, CollectionFrom, EntityTransaction};
use godwit_client::proto::{SetPrefixRuleRequest, ShardsRequest, change_rights_request};
use godwit_client::tls::TlsConnector;
use godwit_client::{
    Action, AdminClient, Client, ClientConfig, Compare, Confined, Expect, Feature, KeyRange, LockError, MutationError, PendingKey, Previous,
    ReadMode, RequestOptions, TraceContext, TraceSource, Transaction, Tx, TxError, WatchError, WatchFrom, WatchItem, WatchOptions,
    WatchPosition, to_json,
};

type Outcome = Result<(), Box<dyn std::error::Error>>;

const MINUTE: Duration = Duration::from_secs(60);

struct Untraced;

impl TraceSource for Untraced {
    fn current(&self) -> Option<TraceContext> {
        None
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let mut config = ClientConfig::new(std::env::var("GODWIT_CONNECT")?.split(','));
    config.origin = "za".to_owned();
    config.user_id = "ann".to_owned();
    config.trace = Some(Arc::new(Untraced));
    assert!(config.seed.is_none());
    let ClientConfig { endpoints: _, cluster_id: _, deadline: _, retry: _, limits: _, transport: _, connector: _, clock: _, .. } = &config;
    let client = Client::connect(config).await?.with_deadline(MINUTE / 2).with_user("bob");
    assert!(client.supports(Feature::Append).await?);

    Box::pin(keys(&client)).await?;
    Box::pin(transactions(&client)).await?;
    Box::pin(watches(&client)).await?;
    Box::pin(leases_and_locks(&client)).await?;
    Box::pin(entities(&client)).await?;
    Box::pin(compaction(&client)).await?;
    Box::pin(secure()).await?;
    client.flush().await;
    Ok(())
}

async fn keys(client: &Client) -> Outcome {
    let first = client.put("user/1", "red").await?.revision;
    assert!(client.compare_and_set("user/1", Expect::Revision(first), "blue").await?.applied);
    assert!(!client.put_if_absent("user/1", "green").await?.applied);
    for mode in [ReadMode::Index, ReadMode::Lease, ReadMode::Follower] {
        let pair = client.with_read_mode(mode).get("user/1").await?.pair.ok_or("absent")?;
        assert!(pair.value == "blue" && pair.mod_revision > first);
    }
    assert!(client.with_read_mode(ReadMode::Stale(MINUTE)).get("absent").await?.pair.is_none());
    let _: fn(&Client, RequestOptions) -> Client = Client::with_options;
    assert_eq!(client.with_read_rule().get_at("user/1", first).await?.pair.ok_or("absent")?.value, "red");
    assert_eq!(client.scan_at(KeyRange::prefix("user/"), 10, first)?.collect().await?[0].value, "red");
    assert_eq!(client.history("user/1", 10, None).await?.versions.len(), 2);

    client.put_with_ttl("user/2", to_json(&[1, 2])?, 10 * MINUTE).await?;
    let fetched = client.get("user/2").await?;
    assert_eq!(fetched.json::<Vec<u8>>()?, Some(vec![1, 2]));
    let pair = fetched.pair.ok_or("absent")?;
    assert!(pair.expires_at_ms > 0 && pair.json::<Vec<u8>>()? == [1, 2]);
    client.put_with_ttl("user/3", "copy", pair.expiry()).await?;

    let mut scan = client.for_bulk().scan(KeyRange::prefix("user/"), 1_000).reverse().keys_only();
    let last = scan.next().await?.ok_or("absent")?;
    assert!(last.key == "user/3" && last.value.is_empty());
    assert_eq!(client.scan_keys(KeyRange::prefix("user/"), 10).collect().await?.len(), 3);
    assert_eq!(client.put_with("user/3", "new", Previous::Value).await?.previous.ok_or("absent")?.value, "copy");
    assert_eq!(client.delete_with("user/3", Previous::Value).await?.previous.ok_or("absent")?.value, "new");
    client.delete("user/2").await?;
    assert_eq!(client.count(KeyRange::prefix("user/")).await?, 1);
    assert_eq!(client.add("visits", 2).await?.value, 2);
    assert!(client.append("log/", "a").await? < client.append("log/", "b").await?);

    let error = client.put("", "no key").await.err().ok_or("accepted")?;
    assert!(!error.is_outcome_unknown());
    use MutationError::{Conflict, Deadline, NoLease, NoSpace, SessionExpired, Unavailable, UnknownOutcome};
    assert!(!matches!(
        error,
        UnknownOutcome { .. } | SessionExpired { .. } | Deadline { .. } | Unavailable { .. } | Conflict { .. } | NoSpace { .. } | NoLease { .. }
    ));
    Ok(())
}

async fn transactions(client: &Client) -> Outcome {
    // With four shards, these keys lie in two.
    client.put("0/job", "7").await?;
    let snapshot = client.snapshot(KeyRange::all()).await?;
    let take = async |tx: Tx| {
        let job = tx.get("0/job").await?.ok_or_else(|| TxError::abort("no such job"))?;
        tx.put("é/job", job.value.clone());
        tx.delete("0/job");
        tx.delete_range(KeyRange::prefix("log/"));
        assert_eq!((tx.scan(KeyRange::prefix("é/"), 10).await?.len(), tx.count(KeyRange::prefix("log/")).await?), (1, 0));
        assert_eq!(tx.add("visits", 1).await?, 3);
        Ok(tx.append("taken/", job.value))
    };
    let pending: PendingKey = client.run(take).await?;
    assert_eq!(client.get(pending.key().ok_or("no key")?).await?.pair.ok_or("absent")?.value, "7");
    match client.run(take).await {
        Err(TxError::Aborted(_)) => {}
        Err(error @ (TxError::Failed(_) | TxError::UnknownOutcome(_))) => return Err(error.into()),
        _ => return Err("not aborted".into()),
    }
    let reopened = client.snapshot_at(&snapshot.token(), KeyRange::prefix("0/"))?;
    assert_eq!(reopened.scan(KeyRange::all(), usize::MAX).collect().await?.len(), 1);
    assert!(snapshot.scan(KeyRange::prefix("é/"), 10).collect().await?.is_empty());

    let transfer = Transaction::new()
        .when(Compare::value("é/job", "7"))
        .when(Compare::unchanged(KeyRange::prefix("user/"), &snapshot.token()))
        .then(Action::put("account/1", "20"))
        .then(Action::add("visits", 1))
        .then(Action::delete_range(KeyRange::prefix("é/")))
        .otherwise(Action::get("account/1"));
    let outcome = client.transact(transfer).await?;
    assert!(outcome.succeeded && outcome.results.is_some());
    let (_, revisions) = client.transact_with_revisions(Transaction::new().then(Action::put("account/2", "10"))).await?;
    let (_, keys) = client.transact_with_keys(Transaction::new().then(Action::append("log/", "c"))).await?;
    assert_eq!((revisions.len(), keys.len()), (1, 1));
    Ok(())
}

async fn watches(client: &Client) -> Outcome {
    let jobs = || KeyRange::prefix("job/");
    let snapshot = client.snapshot(jobs()).await?;
    let mut watch = client.watch(jobs(), WatchOptions { from: WatchFrom::Now, previous: true }).await?;
    let saved = watch.position().to_bytes();
    client.put("job/1", "queued").await?;
    client.delete("job/1").await?;
    let mut events = Vec::new();
    while events.len() < 2 {
        events.extend(watch.next().await?.events);
    }
    assert!(events[1].is_deletion() && events[1].pair.key == "job/1" && events[1].previous.is_some() && !events[1].previous_omitted);
    assert!(watch.interruption().is_none());

    let mut options = WatchOptions::default();
    options.from = WatchFrom::Position(WatchPosition::from_bytes(&saved).ok_or("no position")?);
    let mut updates = client.watch(jobs(), options).await?.into_stream();
    while updates.next().await.ok_or("ended")??.events.is_empty() {}

    let after = || client.after_snapshot(&snapshot.token()).map(|from| WatchOptions { from, ..WatchOptions::default() });
    let mut watch = client.watch_consistent(jobs(), after()?).await?;
    while !matches!(watch.next_item().await?, WatchItem::Consistent(_)) {}
    let mut items = client.watch_consistent(jobs(), after()?).await?.into_item_stream();
    while !matches!(items.next().await.ok_or("ended")??, WatchItem::Update(_)) {}
    Ok(())
}

async fn leases_and_locks(client: &Client) -> Outcome {
    let lease = client.lease(MINUTE);
    lease.put("workers/1", "ready").await?;
    client.transact(Transaction::new().then(Action::put_leased("workers/2", "ready", lease.id()))).await?;
    assert!(tokio::time::timeout(Duration::from_millis(100), lease.keep_alive()).await.is_err());
    lease.keep().await?;
    assert_eq!(client.count(KeyRange::prefix("workers/")).await?, 2);
    lease.revoke().await?;
    assert_eq!(client.count(KeyRange::prefix("workers/")).await?, 0);

    let lock = client.lock("locks/report");
    let held = lock.acquire().await?;
    tokio::select! {
        lost = held.lost() => return Err(lost.into()),
        other = lock.try_acquire(Duration::ZERO) => assert!(other?.is_none()),
    }
    let token = held.token();
    let write = Transaction::new().when(held.fence()).when(Compare::holds_lock("locks/report", token));
    assert!(client.transact(write.then(Action::put("report", "done"))).await?.succeeded);
    client.run(async |tx| tx.require_lock("locks/report", token).await).await?;
    held.release().await?;

    let leader = lock.campaign("ann").await?;
    leader.proclaim("bob").await?;
    assert_eq!(lock.leader().await?.ok_or("no leader")?.value, "bob");
    assert!(lock.observe().next().await?.ok_or("no leader")?.token > token);
    leader.resign().await?;

    let held = lock.acquire().await?;
    client.delete("locks/report").await?;
    assert!(matches!(held.release().await, Err(LockError::NotHeld)));
    Ok(())
}

async fn entities(client: &Client) -> Outcome {
    let (teams, red) = (client.collection("teams")?, client.entity("teams", "red")?);
    red.put("name", "Red").await?;
    red.put_with_ttl("session", "s", 10 * MINUTE).await?;
    assert_eq!(teams.entity("red")?.passive().add("size", 2).await?, 2);
    assert!(red.delete("session").await?);
    assert_eq!(red.count(KeyRange::all()).await?, 2);
    red.move_to("local").await?;
    red.pin(Some("local")).await?;
    red.unpin().await?;
    assert_eq!(red.locate().await?.ok_or("absent")?.region, "local");
    red.watch().await?.next().await?;

    let snapshot = teams.snapshot().await?;
    let page = red.scan(KeyRange::prefix("inbox/"), 50).await?;
    let key = red.append("inbox/", "hello").await?;
    let mut changes = red.changes("inbox/", Some(page.resume_token)).await?;
    let batch = loop {
        let batch = changes.next().await?;
        if !batch.changes.is_empty() {
            break batch;
        }
    };
    assert!(!batch.reset && matches!(&batch.changes[..], [Change::Put(pair)] if pair.key == key));
    assert_eq!(teams.scan(Default::default(), 10, Some(&snapshot)).await?.pairs.len(), 2);
    assert!(teams.scan_all(Default::default(), u64::MAX, None)?.next().await?.is_some());
    let mut changes = teams.watch(CollectionFrom::Snapshot(snapshot)).await?;
    let mut events = Vec::new();
    while events.is_empty() {
        events = changes.next().await?;
    }
    assert!(events[0].0 == "red" && changes.lacking().is_empty());
    teams.watch(CollectionFrom::Token(changes.token())).await?;

    client.run(async |tx| tx.entity(&red).await?.put("name", "Crimson")).await?;
    let rename = EntityTransaction::new().when_in(&red, Compare::value("name", "Crimson")).then_in(&red, Action::put("name", "Ruby"));
    assert!(client.transact_entities(rename).await?.succeeded());
    assert_eq!(red.get("name").await?.ok_or("absent")?.value, "Ruby");
    assert_eq!(red.delete_range(KeyRange::prefix("inbox/")).await?, Some(1));
    assert!(red.destroy().await?);
    assert!(red.get("name").await?.is_none());
    Ok(())
}

async fn compaction(client: &Client) -> Outcome {
    let first = client.put("old", "1").await?.revision;
    client.compact("old", client.put("old", "2").await?.revision).await?;
    assert!(client.get_at("old", first).await.is_err());
    let _ = |error: WatchError| matches!(error, WatchError::Compacted { .. } | WatchError::Deadline { .. });
    Ok(())
}

async fn secure() -> Outcome {
    let (endpoint, certs) = (std::env::var("SECURE")?, std::env::var("CERTS")?);
    let config = |tls| ClientConfig::new([&endpoint]).with_tls(tls);
    let client = Client::connect(config(TlsConnector::with_password(format!("{certs}/ca.crt"), "ann", "test")?)).await?;
    assert_eq!(client.add("logins", 1).await?.value, 1);

    let admin = AdminClient::new(config(TlsConnector::with_certificate(&certs, "ann")?))?;
    assert_eq!(admin.shards(ShardsRequest::default()).await?.shards.len(), 1);
    admin.change_rights(None, change_rights_request::Change::AddRole("shop".to_owned())).await?;
    let rule = SetPrefixRuleRequest { prefix: "eu/".into(), regions: vec!["local".to_owned()], ..Default::default() };
    assert_eq!(admin.set_prefix_rule(rule).await?.refused, "");
    admin.wait_until_confined(Confined::Prefix("eu/".into()), |_| {}).await?;
    Ok(())
}
