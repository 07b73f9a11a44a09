//! What a forced recovery has superseded neither serves nor gets into a backup.

use std::time::Duration;

use client::{Client, ClientConfig};

use super::support::Site;
use crate::harness::{PATIENCE, until};

impl Site {
    /// The first host misses a split, and is recovered while the two others are down.
    async fn recovered_before_a_split() -> Self {
        let mut site = Self::start(3).await;
        site.kill(&[0]);
        site.split(1).await;
        site.write(1, "lost").await;
        site.kill(&[1, 2]);
        site.restart(&[0]);
        site.until_ok(0, "admin recover --all --unsafe").await;
        site.write(0, "recovered").await;
        site
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn decommissioned_hosts_that_wake_up_stop() {
    let mut site = Site::start(3).await;
    site.join_at(0).await;
    site.join_at(0).await;
    site.0.wait_until_settled(1).await;
    site.until_ok(0, "admin move 1 --from 2 --to 4 --wait").await;
    site.until_ok(0, "admin move 1 --from 3 --to 5 --wait").await;
    site.until_ok(0, "admin limits --dead-after 5s").await;
    site.signal(&[3, 4], "STOP");
    site.until_ok(0, "admin recover 1 --unsafe").await;
    site.until_ok(0, "admin decommission 4 --wait").await;
    site.until_ok(0, "admin decommission 5 --wait").await;
    site.signal(&[3, 4], "CONT");
    for host in &mut site.0.hosts[3..] {
        host.wait_for_end();
        assert!(host.log().contains("was decommissioned"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_takes_the_recovered_group_and_the_old_one_is_deleted() {
    let mut site = Site::recovered_before_a_split().await;
    site.kill(&[0]);
    site.rescue(&[0, 1, 2], "")
        .await
        .unwrap()
        .0
        .assert_holds(0, "recovered")
        .await;
    site.restart(&[0, 1, 2]);
    until("the old group is deleted", || {
        (1..3).all(|host| site.files(host, "s2-").is_empty())
    })
    .await;
    site.heal().await;
    site.assert_holds(1, "recovered").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_does_not_fall_back_on_the_old_group_in_silence() {
    let mut site = Site::recovered_before_a_split().await;
    site.kill(&[0]);
    site.files(0, "s1-")
        .iter()
        .for_each(|file| std::fs::write(file, "").unwrap());
    let refusal = site.rescue(&[0, 1, 2], "").await.err().unwrap();
    assert!(refusal.contains("has replaced these replicas"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_does_not_fall_back_on_the_old_placement_group_in_silence() {
    let mut site = Site::recovered_before_a_split().await;
    site.kill(&[0]);
    // First the survivor's replicas are gone, then the old placement group's too.
    for (host, prefix) in [(0, "s"), (1, "s0-"), (2, "s0-")] {
        for file in site.files(host, prefix) {
            std::fs::remove_file(file).unwrap();
        }
        let refusal = site.rescue(&[0, 1, 2], "").await.err().unwrap();
        for words in [
            r#"the keys from "m" on"#,
            "recovered placement group was not found",
        ] {
            assert!(refusal.contains(words), "{refusal}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_has_used_the_new_group_does_not_go_back() {
    let mut site = Site::recovered_before_a_split().await;
    let config = ClientConfig {
        deadline: PATIENCE,
        ..ClientConfig::new(site.0.addresses())
    };
    let client = Client::connect(config).await.unwrap();
    client.put("apple", "seen").await.unwrap();
    site.kill(&[0]);
    site.restart(&[1, 2]);
    site.assert_holds(1, "lost").await;
    let hasty = client.with_deadline(Duration::from_secs(8));
    let (read, written) = tokio::join!(hasty.get("apple"), hasty.put("apple", "astray"));
    assert!(read.is_err() && written.is_err(), "{read:?} {written:?}");
    site.assert_holds(1, "lost").await;
}
