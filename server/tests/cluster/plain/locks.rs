//! Locks and elections, shared between the SDK, gRPC, JSON and the command line.

use std::time::Duration;

use client::{Action, Client, Compare, Expect, KeyRange, LockError, Transaction, TxError};
use futures_util::future::join_all;
use godwit_plain::proto::{HeldLock, LeaderRequest, LockRequest, ProclaimRequest};
use tonic::Code;

use super::support::{assert_fails, merge, next, split, store};
use crate::command_line::Shell;
use crate::harness::{Cluster, eventually};
use crate::http::fetch;

const TTL: Duration = Duration::from_secs(600);

async fn wait_for_waiters(client: &Client, count: usize) {
    eventually("the queue has its length", || async {
        let queue = client.scan(KeyRange::prefix("l\0"), 100).collect().await.unwrap();
        (queue.len() == count).then_some(()).ok_or(format!("{queue:?}"))
    })
    .await;
}

async fn may_write(client: &Client, fence: Compare) -> bool {
    let write = Transaction::new().when(fence).then(Action::put("z", ""));
    client.transact(write).await.unwrap().succeeded
}

#[tokio::test]
async fn waiters_get_growing_tokens_in_order_through_splits_and_merges() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    let lock = client.lock("l").with_ttl(TTL);
    // As release 0.3 takes a lock.
    let old = client.lease(TTL);
    let mut token = old
        .compare_and_set("l", Expect::Absent, "")
        .await
        .unwrap()
        .revision;
    assert!(
        lock.try_acquire(Duration::from_millis(50))
            .await
            .unwrap()
            .is_none()
    );
    split(&cluster, "l\0waiter/2").await;
    let lowest = split(&cluster, "k").await;
    client.skip_revisions("l", 1_000).await.unwrap();
    let mut waiters = Vec::new();
    for count in 1..=6 {
        let lock = lock.clone();
        waiters.push(tokio::spawn(async move { lock.acquire().await.unwrap() }));
        wait_for_waiters(&client, count).await;
    }
    waiters.remove(2).abort();
    wait_for_waiters(&client, 5).await;
    old.revoke().await.unwrap();
    for (place, waiter) in waiters.into_iter().enumerate() {
        let held = tokio::time::timeout(crate::harness::PATIENCE, waiter)
            .await
            .unwrap()
            .unwrap();
        if place == 1 {
            merge(&cluster, lowest).await;
        }
        assert!(held.token() > token);
        assert!(!may_write(&client, Compare::holds_lock("l", token)).await);
        let stale = client.run(async |tx| tx.require_lock("l", token).await).await;
        assert!(matches!(stale, Err(TxError::Aborted(_))));
        held.proclaim("new").await.unwrap();
        assert!(may_write(&client, held.fence()).await);
        assert!(!client.put_if_absent("l", "").await.unwrap().applied);
        token = held.token();
    }
    client.flush().await;
    assert!(!may_write(&client, Compare::holds_lock("l", 0)).await);

    let racers = join_all((0..8).map(|_| lock.try_acquire(Duration::ZERO))).await;
    let winners = Vec::from_iter(racers.into_iter().filter_map(Result::unwrap));
    assert_eq!(winners.len(), 1);
    client.delete("l").await.unwrap();
    assert_eq!(winners[0].lost().await, LockError::NotHeld);

    // The longest name leaves no room for a waiter's key. Its holder never renews.
    let long = client.lock(vec![b'n'; 4_096]);
    let crashed = long
        .clone()
        .with_ttl(Duration::from_secs(2))
        .claim(None, None)
        .await
        .unwrap();
    assert!(Some(long.acquire().await.unwrap().token()) > crashed);
}

#[tokio::test]
async fn an_election_spans_all_apis_and_its_calls_can_be_repeated() {
    let cluster = Cluster::start(1, 1).await;
    let (mut store, client) = (store(&cluster, 0).await, cluster.client().await);
    let (sh, address) = (Shell::new(&cluster.addresses()), &cluster.hosts[0].address);
    let campaign = |id: &'static str| LockRequest {
        name: "l".into(),
        value: id.into(),
        ttl_ms: 600_000,
        wait_ms: None,
        request_id: id.into(),
    };
    let held = |token| HeldLock {
        name: "l".into(),
        token,
        ..Default::default()
    };
    let mut observed = store
        .observe(LeaderRequest {
            name: "l".into(),
            ..Default::default()
        })
        .await
        .unwrap()
        .into_inner();
    let first = store.campaign(campaign("a")).await.unwrap().get_ref().token;
    assert_eq!(store.lock(campaign("a")).await.unwrap().get_ref().token, first);
    store.lock_keep_alive(held(first)).await.unwrap();
    let short = LockRequest {
        ttl_ms: 1,
        ..campaign("b")
    };
    assert_fails(store.lock(short).await, Code::InvalidArgument, "from a second");

    let body = r#"{"name": "bA==", "ttlMs": 600000, "requestId": "b"}"#;
    // A call may run out of time before it has queued.
    eventually("a call ends in the queue", || async {
        let (status, reply) = fetch(address, "POST /v1/Lock", &[("grpc-timeout", "2S")], body).await;
        assert_eq!(status, 504, "{reply}");
        reply.contains("STILL_QUEUED").then_some(()).ok_or(reply)
    })
    .await;
    wait_for_waiters(&client, 1).await;
    sh.run(&format!("g elect proclaim l {first} a2"));
    assert_eq!(sh.run("g elect leader l"), format!("{first}\ta2\n"));
    assert!(store.resign(held(first)).await.unwrap().get_ref().released);
    sh.expect(2, "is held", "g elect campaign l --timeout 0 -- true");

    let second = store.lock(campaign("b")).await.unwrap().get_ref().token;
    assert!(!store.unlock(held(first)).await.unwrap().get_ref().released);
    assert_fails(
        store.lock_keep_alive(held(first)).await,
        Code::NotFound,
        "not held",
    );
    let stale = ProclaimRequest {
        name: "l".into(),
        token: first,
        ..Default::default()
    };
    assert_fails(store.proclaim(stale).await, Code::NotFound, "not held");
    sh.run(&format!(
        "g elect resign l {second}; g elect campaign l --value c -- true"
    ));
    sh.expect(2, "", "g elect leader l");
    for value in ["", "a", "a2", "", "b", "", "c", ""] {
        assert_eq!(next(&mut observed).await.leader.unwrap_or_default().value, value);
    }
}

#[tokio::test]
async fn writes_that_name_a_lease_grant_it_until_it_is_revoked() {
    let cluster = Cluster::start(1, 1).await;
    split(&cluster, "b").await;
    split(&cluster, "c").await;
    let client = cluster.client().await;
    let lease = client.lease(TTL);
    let id = lease.id();
    let put = async |tx: client::Tx| {
        tx.put_leased("a", "", id);
        Ok(())
    };
    client.run(put).await.unwrap();
    client
        .transact(Transaction::new().then(Action::put_leased("b", "", id)))
        .await
        .unwrap();
    client.put_leased("c", "", id).await.unwrap();
    lease.revoke().await.unwrap();
    client.run(put).await.unwrap_err();
    assert_eq!(client.scan(KeyRange::all(), 10).collect().await.unwrap(), []);
}
