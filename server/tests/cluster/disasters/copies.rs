//! The copies of a range are counted truly: the last is kept, too few raise an alarm, and an intact one is not lost.

use client::proto::InitRequest;

use super::support::Site;
use crate::harness::{Cluster, until};

impl Site {
    /// One copy of each shard. The second host has the only one of the keys from `m` on, and is lost. The placement group
    /// was rebuilt from the first, which had missed that, after running `before` there.
    async fn with_a_range_on_no_host(before: Option<&str>) -> Self {
        let mut site = Self::start(1).await;
        for _ in 0..2 {
            site.join_at(0).await;
        }
        until("all vote", || {
            (0..3).all(|host| site.files(host, "s0-").len() == 1)
        })
        .await;
        site.heal().await;
        site.join_at(0).await;
        site.until_ok(0, "admin move 1 --from 1 --to 4 --wait").await;
        until("it has moved", || site.files(0, "s1-").is_empty()).await;
        site.heal().await;
        if let Some(line) = before {
            site.until_ok(0, "admin pause drain").await;
            site.until_ok(0, line).await;
        }
        site.kill(&[0]);
        if before.is_some() {
            site.until_ok(1, "admin uncordon 2").await;
        }
        site.until_ok(1, "admin split 1 --at m --wait").await;
        site.until_ok(1, "admin move 2 --from 4 --to 2 --wait").await;
        until("it has moved", || site.files(3, "s2-").is_empty()).await;
        site.write(1, "missed").await;
        site.kill(&[1, 2]);
        site.restart(&[0]);
        site.until_ok(0, "admin recover 0 --unsafe").await;
        site.until_printed(0, "admin alarms", "no host that is up has these keys")
            .await;
        site
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_may_hold_the_only_copy_leaves_only_with_unsafe() {
    let mut site = Site::with_a_range_on_no_host(None).await;
    for host in [2, 3, 4] {
        let refusal = site
            .run(0, &format!("admin decommission {host}"))
            .unwrap_err()
            .errors;
        assert!(
            refusal.contains("only copy") && refusal.contains("--unsafe"),
            "{refusal}"
        );
    }
    site.until_ok(0, "admin drain 2 --wait").await;
    site.until_ok(0, "admin decommission 3 --unsafe --wait").await;
    site.restart(&[1]);
    site.assert_holds(0, "missed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_decommission_from_before_the_recovery_does_not_drop_the_only_copy() {
    let mut site = Site::with_a_range_on_no_host(Some("admin decommission 2")).await;
    // The controller removes all empty hosts in one round.
    site.until_ok(0, "admin decommission 3 --unsafe --wait").await;
    site.restart(&[1]);
    site.assert_holds(0, "missed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_replica_is_no_copy() {
    let mut site = Site::start(3).await;
    site.until_ok(0, "admin rules set --replication-factor 2").await;
    let holders = || Vec::from_iter((0..3).filter(|host| !site.files(*host, "s1-").is_empty()));
    until("two hosts have the shard", || holders().len() == 2).await;
    let [damaged, last] = holders()[..] else {
        unreachable!()
    };
    site.heal().await;
    site.kill(&[damaged]);
    std::fs::write(&site.files(damaged, "s1-")[0], [7; 8_192]).unwrap();
    site.restart(&[damaged]);
    site.until_printed(damaged, "admin history", "damaged or missing")
        .await;
    site.kill(&[last]);
    site.until_printed(damaged, "admin hosts", " down ").await;
    let refusal = site
        .run(damaged, &format!("admin decommission {}", last + 1))
        .unwrap_err()
        .errors;
    assert!(refusal.contains("last replica"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn fewer_copies_than_the_replication_factor_fail_the_health_check() {
    let mut site = Site(Cluster::processes(1));
    site.restart(&[0]);
    let request = InitRequest {
        shards: 1,
        ..InitRequest::default()
    };
    site.0.init_as(request).await;
    site.write(0, "first").await;
    site.until_ok(0, "keyspace create tenant").await;
    site.until_printed(0, "admin alarms", "1 of 3 voters").await;
    assert!(site.run(0, "admin health").is_err());
    site.join_at(0).await;
    site.until_printed(0, "admin alarms", "2 of 3 voters").await;
    assert!(site.run(0, "admin health").is_err());
    site.until_ok(0, "admin rules set --replication-factor 2").await;
    site.until_ok(0, "admin health").await;
    site.until_ok(0, "admin rules set --replication-factor 3").await;
    site.until_printed(0, "admin alarms", "2 of 3 voters").await;
    site.join_at(0).await;
    site.until_ok(0, "admin health").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn missed_splits_do_not_count_as_lost_replicas() {
    const SPLITS: usize = 50;
    let mut site = Site::start(3).await;
    site.until_ok(0, "admin limits --dead-after 5s").await;
    site.kill(&[2]);
    site.until_printed(0, "admin hosts", " dead ").await;
    for shard in 1..=SPLITS {
        site.until_ok(0, &format!("admin split {shard} --at k{shard:03} --wait"))
            .await;
    }
    site.restart(&[2]);
    until("it has all shards", || site.files(2, "s").len() == SPLITS + 2).await;
    site.heal().await;
    let history = site.until_ok(0, "admin history --limit 1000").await;
    assert!(!history.contains("damaged or missing"), "{history}");
}
