//! A session that is opened by its first write still executes that write once.

use std::sync::Arc;

use client::{Client, MutationError};

use crate::fake::{FakeCluster, FakeHost, Fault};

const NOW_MS: u64 = 1_000_000;

/// A client that has heard the host's clock.
async fn greeted() -> (Arc<FakeCluster>, Vec<FakeHost>, Client) {
    let (cluster, hosts) = FakeCluster::start(1, &[]).await;
    cluster.set_clock(NOW_MS);
    let client = cluster.client().await;
    client.get("k").await.unwrap();
    (cluster, hosts, client)
}

#[tokio::test]
async fn a_lost_first_write_is_retried_and_runs_once() {
    for fault in [
        Fault::DropBefore,
        Fault::DropAfter,
        Fault::UnknownBefore,
        Fault::UnknownAfter,
    ] {
        let (cluster, _hosts, client) = greeted().await;
        cluster.inject(fault);
        client.put("k", "1").await.unwrap();
        assert_eq!(cluster.version_of("k"), 1);
        client.put("k", "2").await.unwrap();
        assert!(!cluster.seen().iter().any(|seen| seen.opens_session()));
        let sent: Vec<_> = cluster
            .mutations()
            .iter()
            .map(|seen| seen.request.open_session_ms)
            .collect();
        assert_eq!(sent, [sent[0], sent[0], 0]);
        assert_eq!(client.stats().sessions_opened, 1);
    }
}

#[tokio::test]
async fn a_retry_after_a_lost_reply_and_an_eviction_does_not_reopen_the_session() {
    let (cluster, _hosts, client) = greeted().await;
    cluster.inject(Fault::DropAfterAndForget);
    let error = client.put("k", "1").await.unwrap_err();
    assert!(matches!(error, MutationError::SessionExpired { .. }), "{error}");
    assert_eq!(cluster.version_of("k"), 1);
}

#[tokio::test]
async fn a_missing_or_skewed_clock_leads_to_an_explicit_session() {
    for clock_ms in [0, NOW_MS / 2, NOW_MS * 2] {
        let (cluster, _hosts, client) = greeted().await;
        cluster.set_clock(clock_ms);
        client.put("k", "1").await.unwrap();
        assert_eq!(cluster.version_of("k"), 1);
        let opening = cluster.seen().into_iter().find(|seen| seen.opens_session());
        assert_ne!(opening.unwrap().identity().0, cluster.mutations()[0].identity().0);
    }
}
