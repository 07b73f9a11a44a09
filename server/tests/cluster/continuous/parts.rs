//! A part of a backup returns into a live cluster, and nothing else changes.

use client::entity::Moved;
use serde_json::Value;

use crate::collections::two_regions;
use crate::command_line::{Shell, one_host};
use crate::harness::Cluster;

fn counts(answer: &Value) -> [u64; 5] {
    ["added", "changed", "deleted", "unchanged", "others"].map(|name| answer[name].as_u64().unwrap())
}

#[tokio::test]
async fn a_prefix_returns_and_its_neighbors_keep_their_writes() {
    let (_cluster, sh) = one_host().await;
    let good = sh.run(
        r#"{ seq -f '{"key":"p/%g","value":"good"}' 300 | g kv import; g kv put p/ttl 1 --ttl 1h
           g kv put p 1; g kv put p0 1; g backup create full; } >&2; g kv export --prefix p/"#,
    );
    sh.run(
        r#"seq -f '{"key":"p/%g","value":"bad"}' 101 500 | g kv import; g kv delete p/1; g kv put p/ttl 1
           g kv put p 2; g kv delete p0; retry g admin split 1 --at p/2 --wait"#,
    );
    let restore = |flags: &str| counts(&sh.json(&format!("g backup restore full --json {flags}")));
    let bad = sh.run("g kv export");
    assert_eq!(restore("--prefix p/ --exact --dry-run"), [1, 201, 200, 99, 0]);
    assert_eq!(restore("--dry-run"), [2, 202, 0, 99, 200]);
    sh.expect(0, "needs --into-non-empty", "g backup restore full --dry-run");
    assert!(sh.run("g backup list full").starts_with("a single backup"));
    sh.expect(1, "--into-non-empty", "g backup restore full --exact");
    sh.expect(64, "--prefix", "g backup restore full --exact --prefix ''");
    sh.expect(1, "has no keyspace", "g backup restore full --keyspace shop");
    let undecided = "g backup restore full --prefix p/";
    sh.expect(
        0,
        "needs --exact or --keep-newer",
        &format!("{undecided} --dry-run"),
    );
    for flags in ["", "--into-non-empty"] {
        sh.expect(1, "the backup lacks (200)", &format!("{undecided} {flags}"));
    }
    sh.expect(64, "--exact", &format!("{undecided} --keep-newer --exact"));
    assert!(sh.run("g kv export") == bad);

    assert_eq!(restore("--hex --prefix 702f --keep-newer"), [1, 201, 0, 99, 200]);
    // As after an interruption, only what is left is written.
    assert_eq!(restore("--prefix p/ --exact"), [0, 0, 200, 301, 0]);
    assert!(sh.run("g kv export --prefix p/") == good);
    assert_eq!(sh.run("g kv get p; g kv count --prefix p0"), "2\n0\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn entities_return_wherever_they_have_moved() {
    let cluster = two_regions().await;
    let (sh, client) = (Shell::new(&cluster.addresses()), cluster.client_from("z2").await);
    let [moved, destroyed, newer] = ["x", "xx", "y"].map(|id| client.entity("users", id).unwrap());
    for user in [&moved, &destroyed] {
        user.put("k", "saved").await.unwrap();
    }
    destroyed.pin(Some("b")).await.unwrap();
    let stored = "g kv scan --prefix users/";
    let saved = sh.run(&format!("g backup create full >&2; {stored}"));
    for user in [&moved, &newer] {
        user.put("k", "bad").await.unwrap();
        user.put("extra", "bad").await.unwrap();
    }
    assert_eq!(moved.pin(Some("a")).await.unwrap(), Moved::Done);
    destroyed.destroy().await.unwrap();

    let restore = |flags: &str| counts(&sh.json(&format!("g backup restore full --json {flags}")));
    assert_eq!(restore("--entity users/xx --dry-run"), [1, 0, 0, 0, 0]);
    assert_eq!(destroyed.locate().await.unwrap(), None);
    for part in ["--entity users/x", "--entity users/y", "--prefix users/"] {
        sh.expect(1, "--keep-newer", &format!("g backup restore full {part}"));
    }
    assert_eq!(moved.get("k").await.unwrap().unwrap().value, "bad");
    assert_eq!(restore("--entity users/x --keep-newer"), [0, 1, 0, 0, 1]);
    assert_eq!(restore("--entity users/x --exact"), [0, 0, 1, 1, 0]);
    assert_eq!(restore("--entity users/xx"), [1, 0, 0, 0, 0]);
    for (user, region) in [(&moved, "a"), (&destroyed, "b")] {
        let place = user.locate().await.unwrap().unwrap();
        assert_eq!((&*place.region, place.is_pinned), (region, true));
        assert_eq!(user.get("k").await.unwrap().unwrap().value, "saved");
    }
    assert_eq!(newer.get("k").await.unwrap().unwrap().value, "bad");
    assert_eq!(restore("--entity users/y --exact"), [0, 0, 2, 0, 0]);
    assert_eq!(newer.locate().await.unwrap(), None);

    sh.expect(1, "--entity users/ID", "g backup restore full --prefix users/at/");
    sh.expect(
        1,
        "unpin or delete it",
        "g backup restore full --prefix users/ --keep-newer",
    );
    restore("--prefix users/ --exact");
    assert_eq!(sh.run(stored), saved);
    assert_eq!(moved.get("k").await.unwrap().unwrap().value, "saved");
}

#[tokio::test]
async fn a_restore_that_cannot_create_a_collection_fails() {
    let ((_source, sh), target) = tokio::join!(one_host(), Cluster::start(1, 1));
    sh.run("g collection create users; retry g kv --entity users/ann put k v; g backup create full");
    let there = format!("export GODWIT_CONNECT={}", target.hosts[0].address);
    let restore = format!("{there}; g kv put users/plain 1; g backup restore full --into-non-empty");
    sh.expect(1, "are plain keys until", &restore);
    assert_eq!(sh.run(&format!("{there}; g kv get users/plain")), "1\n");
}

/// As after the loss of that host's disk.
#[tokio::test]
async fn a_first_host_that_has_joined_no_cluster_is_passed_over() {
    let (mut cluster, sh) = one_host().await;
    let added = cluster.add_host();
    let unjoined = &mut cluster.hosts[added];
    unjoined.join = None;
    unjoined.start("");
    sh.run(&format!(
        "g kv put a 1; listens() {{ (: <>/dev/tcp/{}) 2>/dev/null; }}; retry listens
         GODWIT_CONNECT={},$GODWIT_CONNECT; g backup create saved; g backup verify saved",
        unjoined.address.replace(':', "/"),
        unjoined.address
    ));
}

#[tokio::test]
async fn an_exact_restore_keeps_a_key_whose_ttl_was_renewed() {
    let (_cluster, sh) = one_host().await;
    sh.run(
        "g kv put p/session old --ttl 4s; g kv put p/short 1 --ttl 4s; g backup create full
         g kv put p/session renewed --ttl 1h; is_gone() { ! g kv get p/short; }; retry is_gone",
    );
    let saved = sh.json("g backup restore full --prefix p/ --dry-run --json")["skipped"].clone();
    sh.run("g backup restore full --prefix p/ --exact");
    // On a stalled machine, the keys may have expired before the backup.
    assert!(saved != 2 || sh.run("g kv get p/session") == "renewed\n");
}
