//! Damage costs only what is damaged.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::support::Site;
use crate::harness::until;

/// Zeroes `length` bytes around each copy of `needle`, in place. Returns whether there was one.
fn erase(path: &Path, needle: &str, length: usize) -> bool {
    let (image, file) = (
        std::fs::read(path).unwrap(),
        std::fs::File::options().write(true).open(path).unwrap(),
    );
    let found = Vec::from_iter(
        (0..image.len()).filter(|at| image[*at] != 0 && image[*at..].starts_with(needle.as_bytes())),
    );
    found.iter().for_each(|at| {
        file.write_all_at(&vec![0; length], (at - at % length) as u64)
            .unwrap()
    });
    !found.is_empty()
}

impl Site {
    fn erase_in_wal(&self, host: usize, needle: &str, length: usize) {
        let mut segments = std::fs::read_dir(self.data(host).join("log")).unwrap().flatten();
        assert!(segments.any(|file| erase(&file.path(), needle, length)));
    }

    fn overwrite(&self, host: usize, prefix: &str) -> PathBuf {
        let file = self.files(host, prefix).remove(0);
        std::fs::write(&file, [7; 8_192]).unwrap();
        file
    }

    /// Gives shard 1 a voter on a fourth host, which reads large rows from its file each time.
    async fn move_to_an_uncached_host(&mut self) {
        self.join_at(0).await;
        self.kill(&[3]);
        let uncached = [
            "checkpoint.row_cache_bytes=0",
            "checkpoint.cache_bytes=65536",
            "checkpoint.interval_ms=100",
        ];
        self.0.hosts[3].settings.extend(uncached.map(str::to_owned));
        self.restart(&[3]);
        self.until_ok(0, "admin move 1 --from 3 --to 4 --wait").await;
    }

    async fn until_replaced(&self, host: usize, prefix: &str, old: &Path) {
        until(
            "it is replaced",
            || matches!(&self.files(host, prefix)[..], [new] if new != old),
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_replicas_are_named_kept_and_replaced_on_their_own_host() {
    let mut site = Site::start(3).await;
    site.until_ok(0, "admin split 1 --at m --wait").await;
    site.until_ok(0, "admin split 2 --at zz --wait").await;
    site.until_ok(0, "kv put zebra in-the-wal").await;
    site.write(0, "last").await;
    site.until_ok(0, "admin scrub").await;
    site.kill(&[2]);
    let old = ["s0-", "s1-", "s2-", "s3-"].map(|prefix| (prefix, site.files(2, prefix).remove(0)));
    site.overwrite(2, "s0-");
    let file = site.overwrite(2, "s1-");
    site.erase_in_wal(2, "in-the-wal", 1);
    std::fs::remove_file(&old[3].1).unwrap();
    site.restart(&[2]);
    site.until_printed(0, "admin alarms --json", file.to_str().unwrap())
        .await;
    for (prefix, file) in &old {
        site.until_replaced(2, prefix, file).await;
    }
    site.heal().await;
    assert!(file.with_extension("damaged").exists());
    site.kill(&[0]);
    site.assert_holds(2, "last").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_with_two_damaged_replicas_raises_an_alarm_and_can_be_recovered() {
    let mut site = Site::start(3).await;
    site.until_ok(0, "admin split 1 --at m --wait").await;
    site.kill(&[1, 2]);
    site.overwrite(1, "s1-");
    site.overwrite(2, "s1-");
    site.restart(&[1, 2]);
    site.until_ok(1, "kv put zebra first").await;
    site.until_printed(0, "admin alarms", "without a usable replica")
        .await;
    site.until_ok(0, "admin pause repair").await;
    site.until_ok(0, "admin recover 1 --unsafe").await;
    site.assert_holds(0, "first").await;
    let answer = site.run(0, "admin can-stop 1 --json").unwrap_err().output;
    assert_eq!(
        serde_json::from_str::<serde_json::Value>(&answer).unwrap()["waiting_helps"],
        true
    );
    site.until_ok(0, "admin resume repair").await;
    site.assert_holds(0, "first").await;
    site.heal().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_home_that_reads_a_damaged_row_is_replaced_without_a_restart() {
    let mut site = Site::start(3).await;
    // Larger than the page cache.
    site.write(0, &format!("in-the-file{}", "x".repeat(100_000)))
        .await;
    site.move_to_an_uncached_host().await;
    site.until_printed(0, "admin home 1 --to 4 --wait", "the home already")
        .await;
    let file = site.files(3, "s1-").remove(0);
    until("a read meets the damage", || {
        erase(&file, "in-the-file", 1);
        drop(site.run(0, "kv scan"));
        site.0.hosts[3].log().contains("is set aside")
    })
    .await;
    site.until_printed(0, "kv get apple", "in-the-file").await;
    site.heal().await;
    assert!(file.with_extension("damaged").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_that_a_split_or_a_merge_finds_does_not_stop_the_host() {
    for is_merge in [false, true] {
        let mut site = Site::start(3).await;
        let value = format!("in-the-file{}", "x".repeat(100_000));
        site.until_ok(0, &format!("kv put zebra {value}")).await;
        site.move_to_an_uncached_host().await;
        site.until_printed(0, "admin home 1 --to 1 --wait", "the home already")
            .await;
        let (damaged, command) = if is_merge {
            site.until_ok(0, "admin split 1 --at m --wait").await;
            until("it is split", || site.files(3, "s2-").len() == 1).await;
            ("s2-", "admin merge 1 --wait")
        } else {
            ("s1-", "admin split 1 --at m --wait")
        };
        let [lower, damaged] = ["s1-", damaged].map(|prefix| site.files(3, prefix).remove(0));
        until("the row is in the file", || erase(&damaged, "in-the-file", 1)).await;
        site.until_ok(0, command).await;
        until("the replica is set aside", || {
            lower.with_extension("damaged").exists()
        })
        .await;
        site.heal().await;
        site.until_printed(3, "kv get zebra", &value).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merge_keeps_the_only_copy_of_its_source_while_the_target_is_lost() {
    let mut site = Site::start(1).await;
    site.until_ok(0, "admin split 1 --at m --wait").await;
    site.kill(&[0]);
    site.0.hosts[0].start("controller.leave_absorbing.after");
    site.write(0, "last").await;
    site.0.wait_until_settled(2).await;
    // The host may end before it answers.
    drop(site.run(0, "admin merge 1"));
    site.0.hosts[0].wait_for_end();
    let target = site.files(0, "s1-").remove(0);
    let intact = std::fs::read(&target).unwrap();
    for is_removed in [false, true] {
        site.overwrite(0, "s1-");
        if is_removed {
            std::fs::remove_file(&target).unwrap();
        }
        site.restart(&[0]);
        site.until_printed(0, "admin alarms", "without a usable replica")
            .await;
        // Time for several orders to destroy the source.
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        assert_eq!(site.files(0, "s2-").len(), 1);
        site.kill(&[0]);
    }
    std::fs::write(&target, intact).unwrap();
    site.restart(&[0]);
    site.assert_holds(0, "last").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merge_ends_although_the_standby_of_a_lone_voter_has_lost_the_target() {
    let mut site = Site::start(1).await;
    site.join_at(0).await;
    site.kill(&[1]);
    site.0.hosts[1].start("shard.absorb.before_copy");
    site.until_ok(0, "admin standby 1 --add 2").await;
    site.until_ok(0, "admin split 1 --at m --wait").await;
    until("the standby has both shards", || site.files(1, "s2-").len() == 1).await;
    site.until_ok(0, "admin merge 1").await;
    site.0.hosts[1].wait_for_end();
    std::fs::remove_file(site.files(1, "s1-").remove(0)).unwrap();
    site.restart(&[1]);
    until("the source is destroyed", || site.files(1, "s2-").is_empty()).await;
    site.0.wait_until_settled(1).await;
    site.assert_holds(0, "first").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_aborts_when_its_learner_is_damaged() {
    let mut site = Site::start(3).await;
    // A shard that was split off is always copied by snapshot.
    site.until_ok(0, "admin split 1 --at m --wait").await;
    site.join_at(0).await;
    site.kill(&[3]);
    site.0.hosts[3].start("shard.import.before_finish");
    site.write(3, "last").await;
    let follower = site.0.shards().await[1].home % 3 + 1;
    site.until_ok(0, &format!("admin move 2 --from {follower} --to 4"))
        .await;
    site.0.hosts[3].wait_for_end();
    site.overwrite(3, "s2-");
    site.restart(&[3]);
    let migrations = site.0.migrations().await;
    let moving = migrations.iter().find(|it| it.shard_id == 2 && it.kind == "move");
    let ended = site.0.wait_for(moving.unwrap().migration_id).await;
    assert!(ended.reason.ends_with("DestinationLost"), "{ended:?}");
    site.heal().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partial_backup_has_all_that_precedes_the_damage_in_a_wal() {
    // One record's payload, and a whole page.
    for length in [1, 4_096] {
        let mut site = Site::start(1).await;
        site.write(0, "before").await;
        let padding = "x".repeat(5_000);
        site.until_ok(0, &format!("kv put apple {padding}needle")).await;
        site.write(0, &padding).await;
        site.kill(&[0]);
        site.erase_in_wal(0, "needle", length);
        let refusal = site.rescue(&[0], "").await.err().unwrap();
        assert!(refusal.contains("--allow-partial"), "{refusal}");
        let (restored, printed) = site.rescue(&[0], " --allow-partial").await.unwrap();
        assert!(printed.mentions("any writes after revision 4"), "{printed:?}");
        restored.assert_holds(0, "before").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_damaged_wal_of_three_costs_a_backup_nothing() {
    let mut site = Site::start(3).await;
    site.write(0, "needle").await;
    site.write(0, "last").await;
    site.until_ok(0, "admin scrub").await;
    site.kill(&[0, 1, 2]);
    site.erase_in_wal(0, "needle", 4_096);
    site.rescue(&[0, 1, 2], "")
        .await
        .unwrap()
        .0
        .assert_holds(0, "last")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_small_files_cost_a_backup_no_keys() {
    let mut site = Site::start(3).await;
    site.until_ok(0, "admin scrub").await;
    site.kill(&[0, 1, 2]);
    for name in ["auth", "peers"] {
        std::fs::write(site.data(0).join(name), [7; 100]).unwrap();
    }
    // A directory that is named twice is still a minority.
    let refusal = site.rescue(&[0, 0], "").await.err().unwrap();
    for words in ["data/peers is damaged", "only a minority", "--allow-partial"] {
        assert!(refusal.contains(words), "{refusal}");
    }
    for (hosts, flags) in [(&[0][..], " --allow-partial"), (&[0, 1], "")] {
        let (restored, _) = site.rescue(hosts, flags).await.unwrap();
        restored.assert_holds(0, "first").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_does_not_trust_replicas_whose_fences_are_lost() {
    let mut site = Site::start(3).await;
    site.until_ok(0, "admin scrub").await;
    site.kill(&[0, 1, 2]);
    std::fs::write(site.data(0).join("orders"), [7; 100]).unwrap();
    let refusal = site.rescue(&[0, 1, 2], "").await.err().unwrap();
    for words in ["data/orders is damaged", "may be superseded", "--allow-partial"] {
        assert!(refusal.contains(words), "{refusal}");
    }
    for (hosts, flags) in [(&[0][..], " --allow-partial"), (&[1, 2], "")] {
        let (restored, _) = site.rescue(hosts, flags).await.unwrap();
        restored.assert_holds(0, "first").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_small_files_do_not_bring_a_dropped_keyspace_back() {
    let mut site = Site::start(3).await;
    site.until_ok(0, "keyspace create old").await;
    site.0.wait_until_settled(1).await;
    site.until_ok(0, "admin scrub --shard 2").await;
    site.kill(&[0]);
    site.until_ok(1, "keyspace drop old --yes").await;
    site.kill(&[1, 2]);
    for name in ["auth", "peers"] {
        std::fs::write(site.data(0).join(name), [7; 100]).unwrap();
    }
    let (restored, _) = site.rescue(&[0, 1, 2], "").await.unwrap();
    let listed = restored.until_ok(0, "keyspace list").await;
    assert!(!listed.contains("lost-2") && !listed.contains("old"), "{listed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lower_replication_factor_keeps_the_intact_copy() {
    let mut site = Site::start(3).await;
    site.move_to_an_uncached_host().await;
    site.until_printed(0, "admin home 1 --to 4 --wait", "the home already")
        .await;
    site.until_ok(0, "admin rules set --replication-factor 2").await;
    let copies = || (0..4).filter(|host| !site.files(*host, "s1-").is_empty()).count();
    until("two copies are left", || copies() == 2).await;
    let value = "precious".repeat(12_000);
    site.until_ok(0, &format!("kv put large {value}")).await;
    let file = site.files(3, "s1-").remove(0);
    until("the home finds its copy damaged", || {
        erase(&file, "precious", 1);
        site.run(0, "admin scrub").is_err()
            && site
                .run(0, "admin alarms")
                .is_ok_and(|it| it.output.contains("CORRUPT"))
    })
    .await;
    site.until_ok(0, "admin rules set --replication-factor 1").await;
    until("one copy is left", || copies() == 1).await;
    assert!(site.until_ok(0, "kv get large").await.trim() == value);
}
