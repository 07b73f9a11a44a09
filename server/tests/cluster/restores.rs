//! Backups after a loss: settings, streams and stopped hosts.

use std::os::unix::fs::PermissionsExt;

use super::command_line::Shell;
use super::harness::{Cluster, check_all, contents, keys, write_all};

pub(crate) async fn one_host() -> (Cluster, Shell) {
    let cluster = Cluster::start(1, 1).await;
    let shell = Shell::new(&cluster.addresses());
    (cluster, shell)
}

#[tokio::test]
async fn a_piped_chain_brings_back_rules_limits_and_boundaries() {
    let ((_source, sh), target) = tokio::join!(one_host(), Cluster::start(1, 1));
    let goal = "g admin rules set --survive zone --reads everywhere";
    sh.expect(1, "the goal is recorded, but cannot be met", goal);
    sh.run(
        "retry g admin rules together orders/
         g admin pause model; g admin window add --days mon --start 22:00 --minutes 60
         for key in a n z; do g kv put $key 1; done; g admin split 1 --at m --wait
         g backup create - >full
         g kv delete n; g kv put b 2; g admin merge 1 --wait; g admin split 1 --at c --wait
         g backup create - --incremental-from full >next",
    );
    let state = "g kv export; g admin limits --json; g admin window list | grep -o 22:00
        g admin rules | grep -o 'orders/\\|everywhere'; g admin shards --json | grep -o '\"start\":\"[a-z]*\"' | sort";
    let there = format!("export GODWIT_CONNECT={}", target.hosts[0].address);
    sh.expect(
        1,
        "cut off",
        &format!("{there}; head -c -1 full | g backup restore -"),
    );
    sh.expect(
        0,
        "model migrations are paused",
        &format!("{there}; cat full next | g backup restore -"),
    );
    assert_eq!(sh.run(&format!("{there}; {state}")), sh.run(state));
    sh.run(&format!(
        "{there}; g admin rules together orders/ --remove; g backup restore full --into-non-empty"
    ));
    assert!(!sh.run(&format!("{there}; g admin rules")).contains("orders/"));
    sh.expect(
        1,
        "not written to standard output",
        "g backup create - >/dev/full",
    );
}

#[tokio::test]
async fn a_killed_host_is_backed_up_unchanged_and_a_missing_range_is_named() {
    let ((mut source, sh), target) = tokio::join!(one_host(), Cluster::start(1, 1));
    let data = source.hosts[0].folder.join("data");
    assert_eq!(data.metadata().unwrap().permissions().mode() & 0o077, 0);
    let create = |rest: &str| format!("g backup create --from-data-dir {} {rest}", data.display());
    let pairs = sh.run(
        "{ g kv put a 1; g kv put z 1; g admin split 1 --at m --wait; retry g keyspace create shop
           g kv put y 2; g kv delete z; } >&2; g kv export",
    );
    sh.expect(1, "is in use", &create("full"));
    source.hosts[0].kill();
    let before = contents(&data);
    assert!(sh.run(&create("full")).contains("keyspace shop"));
    assert!(contents(&data) == before);
    let there = format!("export GODWIT_CONNECT={}", target.hosts[0].address);
    assert_eq!(
        sh.run(&format!("{there}; g backup restore full >&2; g kv export")),
        pairs
    );

    sh.run(&format!("rm {}/replicas/s[13]-*", data.display()));
    let lost = r#"the keys from "" to "m", keyspace shop"#;
    sh.expect(1, lost, &create("partial"));
    sh.run(&create("partial --allow-partial"));
    assert!(sh.run("g backup verify partial").contains(lost));
    sh.expect(
        1,
        lost,
        &format!("{there}; g backup restore partial --into-non-empty"),
    );
}

#[tokio::test]
async fn the_newest_of_the_stopped_replicas_is_backed_up() {
    let mut cluster = Cluster::start(3, 1).await;
    let client = cluster.client().await;
    client.put("early", "").await.unwrap();
    cluster.hosts[0].kill();
    client.put("late", "").await.unwrap();
    cluster.hosts.iter_mut().for_each(|host| host.kill());
    let sh = Shell::new(&cluster.addresses());
    let [stale, fresh] = [0, 1].map(|host| cluster.hosts[host].folder.join("data").display().to_string());
    for both in [format!("{stale},{fresh}"), format!("{fresh},{stale}")] {
        let verified = sh.json(&format!(
            "g backup create - --from-data-dir {both} | g backup verify - --json"
        ));
        assert_eq!(verified["keys"], 2);
    }
    sh.expect(
        0,
        "only a minority",
        &format!("g backup create one --from-data-dir {fresh}"),
    );
}

#[tokio::test]
async fn a_host_that_died_within_a_split_or_merge_is_backed_up_whole() {
    let (mut cluster, sh) = one_host().await;
    sh.run("g kv put a 1; g kv put z 1");
    let data = cluster.hosts[0].folder.join("data");
    let count = format!(
        "g backup create - --from-data-dir {} | g backup verify -",
        data.display()
    );
    for (point, change, shards) in [
        ("shard.split.before_write", "split 1 --at m", 2),
        ("shard.absorb.before_copy", "merge 1", 1),
    ] {
        let host = &mut cluster.hosts[0];
        host.kill();
        host.start(point);
        sh.run(&format!("retry g admin {change}"));
        host.wait_for_end();
        let verified = sh.run(&count);
        assert!(
            verified.contains(&format!("2 keys of {shards} shard")),
            "{verified}"
        );
    }
}

#[tokio::test]
async fn a_restore_writes_batches_unless_the_cluster_refuses_them() {
    let (source, sh) = one_host().await;
    let keys = keys(100);
    let pairs = write_all(&source.client().await, &keys, "v").await;
    sh.run("g backup create full");
    for (actions_max, revisions_max) in [(128, 2), (4, 100)] {
        let limit = format!("limits.transaction_actions_max={actions_max}");
        let target = Cluster::start_with(1, 2, &[&limit]).await;
        sh.run(&format!(
            "export GODWIT_CONNECT={}; g backup restore full",
            target.hosts[0].address
        ));
        let client = target.client().await;
        check_all(&client, &pairs).await;
        let mut restored = client
            .scan(client::KeyRange::all(), usize::MAX)
            .collect()
            .await
            .unwrap();
        restored.dedup_by_key(|pair| pair.mod_revision);
        assert!(restored.len() <= revisions_max, "{} revisions", restored.len());
    }
}

#[test]
fn a_hangup_removes_the_scratch_files_and_nohup_still_works() {
    let sh = Shell::new(&["127.0.0.1:1".to_owned()]);
    sh.run("mkdir scratch; mkfifo stream");
    // With the signal ignored, the command lives to find its stream empty.
    for (disposition, then, code) in [("default", ":", 129), ("ignore", "exec 3>&-", 1)] {
        let script = format!(
            r#"TMPDIR=$PWD/scratch env --{disposition}-signal=HUP "$G" backup verify - <stream &
            exec 3>stream; retry compgen -G 'scratch/*'; kill -HUP $!; {then}; wait $!"#
        );
        sh.expect(code, "", &script);
        assert_eq!(sh.run("ls scratch"), "");
    }
}

#[tokio::test]
async fn a_keyspace_without_its_region_stops_a_restore_before_any_data() {
    let mut target = Cluster::processes(1);
    target.hosts[0].region = "elsewhere";
    let ((_source, sh), ()) = tokio::join!(one_host(), target.launch());
    sh.run("g kv put a 1; retry g keyspace create shop --regions test; g backup create full");
    let there = |script: &str| format!("export GODWIT_CONNECT={}; {script}", target.hosts[0].address);
    sh.expect(
        1,
        "keyspace shop must stay in test",
        &there("g backup restore full"),
    );
    assert_eq!(sh.run(&there("g kv count")), "0\n");
    sh.run(&there(
        "g keyspace create shop --regions elsewhere; g backup restore full --widen; g kv get a",
    ));
}
