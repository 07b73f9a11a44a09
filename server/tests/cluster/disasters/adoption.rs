//! Shards that were not recovered are adopted, whatever the survivor of the placement group has missed.

use super::support::Site;
use crate::harness::until;

impl Site {
    /// Loses `others`, and rebuilds the placement group on the first host, which has been down.
    async fn rebuild_without(&mut self, others: &[usize]) {
        self.write(1, "missed").await;
        self.kill(others);
        self.restart(&[0]);
        self.until_ok(0, "admin recover 0 --unsafe").await;
        self.until_printed(0, "admin alarms", "UNAVAILABLE").await;
    }

    /// Repair replaces the first host, which is down, by one that it never hears of.
    async fn replace_first_unseen(&mut self) {
        self.kill(&[0]);
        self.join_at(1).await;
        self.until_ok(1, "admin limits --dead-after 5s").await;
        until("it is repaired", || self.files(3, "s").len() == 2).await;
        self.0.wait_until_settled(1).await;
    }

    /// A host is given up at once only if it is known to be down.
    async fn decommission_first(&self) {
        self.until_printed(1, "admin hosts", " down ").await;
        self.until_ok(1, "admin decommission 1 --wait --timeout 30").await;
    }

    /// Splits shard 1, and moves both halves from the first host, which is down, to one that it never hears of.
    async fn split_and_move_unseen(&mut self) {
        self.until_ok(0, "admin split 1 --at m --wait").await;
        self.kill(&[0]);
        self.join_at(1).await;
        self.decommission_first().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missed_split_is_adopted() {
    let mut site = Site::start(3).await;
    site.kill(&[0]);
    site.split(1).await;
    site.rebuild_without(&[1, 2]).await;
    site.restart(&[1, 2]);
    site.assert_holds(0, "missed").await;
    site.write(0, "later").await;
    site.heal().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missed_merge_on_a_host_that_joined_unseen_is_adopted() {
    let mut site = Site::start(3).await;
    site.split_and_move_unseen().await;
    site.until_ok(1, "admin merge 1 --wait").await;
    site.rebuild_without(&[1, 2, 3]).await;
    site.restart(&[1, 2, 3]);
    site.assert_holds(0, "missed").await;
    site.heal().await;
    until("the merged shard is deleted", || site.files(0, "s2-").is_empty()).await;
    site.until_ok(0, "admin decommission 2 --wait --timeout 30").await;
    site.heal().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_that_absorbed_a_recovered_range_keeps_only_its_own_keys() {
    let mut site = Site::start(3).await;
    site.split_and_move_unseen().await;
    site.until_ok(1, "admin merge 1 --wait").await;
    site.rebuild_without(&[1, 2, 3]).await;
    site.until_ok(0, "admin recover 2 --unsafe").await;
    site.until_ok(0, "kv put zebra recovered").await;
    site.restart(&[1, 2, 3]);
    site.assert_values(0, ["missed", "recovered"]).await;
    site.heal().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_has_the_range_that_a_replaced_group_absorbed() {
    let mut site = Site::start(3).await;
    site.split_and_move_unseen().await;
    site.until_ok(1, "admin merge 1 --wait").await;
    site.rebuild_without(&[1, 2, 3]).await;
    site.until_ok(0, "admin recover 1 --unsafe").await;
    site.until_ok(0, "kv put apple recovered").await;
    site.kill(&[0]);
    // The second time, the WAL of the recovered group counts as damaged.
    for is_damaged in [false, true] {
        if is_damaged {
            std::fs::remove_file(site.data(0).join("log/log.guard")).unwrap();
        }
        let refusal = site.rescue(&[0, 1, 2, 3], "").await.err().unwrap();
        assert!(
            refusal.contains(r#""m" on (the cluster has replaced"#),
            "{refusal}"
        );
        assert_eq!(refusal.contains(r#"to "m""#), is_damaged, "{refusal}");
        let (restored, _) = site.rescue(&[0, 1, 2, 3], " --allow-partial").await.unwrap();
        restored.assert_values(0, ["recovered", "missed"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_finds_a_merge_that_only_damaged_wals_hold() {
    let mut site = Site::start(3).await;
    site.split_and_move_unseen().await;
    site.kill(&[3]);
    let lagging = site.data(3).with_extension("lagging");
    let mut copy = std::process::Command::new("cp");
    copy.arg("-r").arg(site.data(3)).arg(&lagging);
    assert!(copy.status().unwrap().success());
    site.restart(&[3]);
    site.until_ok(1, "admin merge 1 --wait").await;
    site.rebuild_without(&[1, 2, 3]).await;
    site.until_ok(0, "admin recover 1 --unsafe").await;
    site.until_ok(0, "kv put apple recovered").await;
    site.kill(&[0]);
    std::fs::remove_dir_all(site.data(3)).unwrap();
    std::fs::rename(lagging, site.data(3)).unwrap();
    for host in [1, 2] {
        std::fs::remove_file(site.data(host).join("log/log.guard")).unwrap();
    }
    let (restored, printed) = site.rescue(&[0, 1, 2, 3], " --allow-partial").await.unwrap();
    restored.assert_values(0, ["recovered", "missed"]).await;
    assert!(printed.mentions("the cluster has replaced"), "{printed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_that_missed_a_split_is_recovered_without_the_half_that_was_found() {
    let mut site = Site::start(3).await;
    site.until_ok(0, "admin scrub").await;
    site.kill(&[0]);
    site.split(1).await;
    site.join_at(1).await;
    site.decommission_first().await;
    site.join_at(1).await;
    site.until_ok(1, "admin move 2 --from 3 --to 5 --wait").await;
    site.until_printed(1, "admin home 2 --to 5 --wait", "the home already")
        .await;
    site.rebuild_without(&[1, 2, 3, 4]).await;
    site.0.hosts[4].join = Some(site.0.hosts[0].address.clone());
    site.restart(&[4]);
    site.until_printed(0, "admin history --shard 2", "adopted").await;
    site.until_ok(0, "admin recover --all --unsafe").await;
    let pairs = site.until_ok(0, "kv scan").await;
    assert_eq!(
        Vec::from_iter(pairs.split_whitespace()),
        ["apple", "first", "zebra", "missed"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_host_that_the_survivor_never_heard_of_takes_part_in_the_recovery() {
    let mut site = Site::start(3).await;
    site.replace_first_unseen().await;
    site.write(1, "missed").await;
    site.until_ok(1, "admin scrub").await;
    site.kill(&[1, 2]);
    site.restart(&[0]);
    site.until_ok(0, "admin recover --all --unsafe").await;
    site.assert_holds(3, "missed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_survivors_removed_replica_makes_way_for_a_new_one() {
    let mut site = Site::start(3).await;
    site.replace_first_unseen().await;
    let old = site.files(0, "s1-");
    site.rebuild_without(&[1, 2, 3]).await;
    site.restart(&[1]);
    site.until_printed(0, "admin history --shard 1", "adopted").await;
    site.until_ok(0, "admin recover 1 --unsafe").await;
    until("it has a new replica", || {
        site.files(0, "s1-").iter().any(|file| !old.contains(file))
    })
    .await;
    site.restart(&[2]);
    site.heal().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merge_that_is_applied_but_not_checkpointed_is_recovered() {
    let mut site = Site::start(3).await;
    site.until_ok(0, "admin split 1 --at m --wait").await;
    // Only the two others control the cluster, and end before the merge is cleaned up.
    site.kill(&[0, 1, 2]);
    site.0.hosts[1..]
        .iter_mut()
        .for_each(|host| host.start("controller.leave_absorbing.before"));
    site.until_ok(1, "admin limits --dead-after 6m").await;
    site.restart(&[0]);
    site.heal().await;
    // As the home, the survivor has applied the merge before the controller hears of it.
    site.until_printed(0, "admin home 1 --to 1 --wait", "the home already")
        .await;
    site.until_ok(0, "admin merge 1").await;
    let began = std::time::Instant::now();
    while site.0.hosts[1].runs() && site.0.hosts[2].runs() {
        assert!(
            began.elapsed() < crate::harness::PATIENCE,
            "the merge does not get there"
        );
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    site.kill(&[1, 2]);
    site.until_ok(0, "admin recover 0 --unsafe").await;
    site.until_ok(0, "admin recover 1 --unsafe").await;
    site.assert_holds(0, "first").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missed_keyspace_raises_an_alarm_and_can_be_saved() {
    let mut site = Site::start(3).await;
    site.replace_first_unseen().await;
    site.until_ok(1, "keyspace create new").await;
    site.0.wait_until_settled(1).await;
    site.until_ok(1, "admin scrub --shard 2").await;
    site.rebuild_without(&[1, 2, 3]).await;
    site.restart(&[1, 2, 3]);
    for host in 1..4 {
        site.until_printed(
            0,
            "admin alarms --json",
            site.files(host, "s2-")[0].to_str().unwrap(),
        )
        .await;
    }
    site.kill(&[0, 1, 2, 3]);
    let (restored, _) = site.rescue(&[0, 1, 2, 3], "").await.unwrap();
    restored.until_printed(0, "keyspace list", "lost-2").await;
    (1..4).for_each(|host| std::fs::remove_file(&site.files(host, "s2-")[0]).unwrap());
    site.restart(&[0, 1, 2, 3]);
    site.heal().await;
}
