//! A restore brings the rules of what it writes, or refuses.

use client::proto::InitRequest;

use crate::command_line::Shell;
use crate::harness::{Cluster, contents};

const SECRET: &str = "passport-4711";

/// One host in each region, and one replica of each shard, which starts in the first.
pub(crate) async fn hosts_in(regions: &[&'static str]) -> Cluster {
    let mut cluster = Cluster::processes(regions.len());
    for (host, region) in cluster.hosts.iter_mut().zip(regions) {
        host.region = region;
        host.start("");
    }
    let request = InitRequest {
        shards: 1,
        split_at: Vec::new(),
        replication_factor: 1,
        hosts: regions.len() as u32,
    };
    cluster.init_as(request).await;
    drop(cluster.client().await);
    cluster
}

/// A shell with the backup `full`, in which a prefix, a collection and a keyspace are confined to eu.
async fn backed_up() -> Shell {
    let source = hosts_in(&["eu"]).await;
    let sh = Shell::new(&source.addresses());
    sh.run(&format!(
        "retry g kv put free 1; g admin rules prefix eu/ --regions eu; g kv put eu/in/papers {SECRET}
         g collection create users --regions eu; retry g kv --entity users/ann put papers {SECRET}
         g keyspace create shop --regions eu; g backup create full"
    ));
    sh
}

fn at(cluster: &Cluster, lines: &str) -> String {
    format!("export GODWIT_CONNECT={}; {lines}", cluster.addresses().join(","))
}

fn has_secret(cluster: &Cluster, host: usize) -> bool {
    let files = contents(&cluster.hosts[host].folder.join("data"));
    files
        .values()
        .any(|bytes| bytes.windows(SECRET.len()).any(|it| it == SECRET.as_bytes()))
}

fn regions_of_shop(sh: &Shell, cluster: &Cluster) -> String {
    let listed = sh.json(&at(cluster, "g keyspace list --json"));
    let shop = listed["keyspaces"]
        .as_array()
        .unwrap()
        .iter()
        .find(|it| it["name"] == "shop");
    shop.unwrap()["regions"].to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_restore_confines_before_it_writes() {
    let sh = backed_up().await;
    for restores in [
        // The cluster's own rule for the prefix must not displace the saved one.
        "g admin rules prefix eu/ --home eu; g admin rules prefix users/ --regions eu,us; g backup restore full",
        "g kv put other 1; g keyspace create shop; g backup restore full --into-non-empty",
        "g backup restore full --prefix eu/in/; g collection create users; g backup restore full --entity users/ann
         g keyspace create shop; g backup restore full --keyspace shop",
    ] {
        let mut target = hosts_in(&["us", "eu"]).await;
        sh.run(&at(&target, &format!("retry g kv count; {restores}")));
        let read = sh.run(&at(&target, "g kv get eu/in/papers; g kv --entity users/ann get papers"));
        assert_eq!(read, format!("{SECRET}\n{SECRET}\n"));
        assert_eq!(regions_of_shop(&sh, &target), r#"["eu"]"#, "{restores}");
        target.hosts.iter_mut().for_each(|host| host.kill());
        assert!(!has_secret(&target, 0) && has_secret(&target, 1), "{restores}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_that_cannot_be_brought_needs_the_flag() {
    let (sh, target) = tokio::join!(backed_up(), hosts_in(&["us"]));
    sh.run(&at(&target, "retry g keyspace create shop"));
    for flags in [
        "",
        "--into-non-empty",
        "--prefix eu/",
        "--keyspace shop",
        "--dry-run",
        "--keyspace shop --dry-run",
    ] {
        sh.expect(
            1,
            "must stay in eu",
            &at(&target, &format!("g backup restore full {flags}")),
        );
    }
    let import = "g keyspace import shop --snapshot full/keyspace-*-shop.snapshot";
    sh.expect(1, "must stay in eu", &at(&target, import));
    assert_eq!(sh.run(&at(&target, "g kv count; retry g admin health")), "0\n");
    sh.run(&at(
        &target,
        &format!("{import} --widen; g backup restore full --prefix free; g kv delete free"),
    ));
    sh.expect(
        0,
        "will not stay in eu",
        &at(&target, "g backup restore full --widen; g kv get eu/in/papers"),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_keeps_its_own_jurisdiction() {
    let (sh, mut target) = tokio::join!(backed_up(), hosts_in(&["us", "eu"]));
    sh.run(&at(
        &target,
        "retry g kv count; g admin rules prefix '' --regions us",
    ));
    sh.expect(
        1,
        "own rule allows only us",
        &at(&target, "g backup restore full"),
    );
    let import = "g keyspace import copy --snapshot full/keyspace-*-shop.snapshot";
    sh.expect(1, "keyspace copy leave us", &at(&target, import));
    sh.run(&at(&target, &format!("{import} --widen")));
    sh.run(&at(&target, "g backup restore full --widen"));
    assert_eq!(regions_of_shop(&sh, &target), "[]");
    target.hosts.iter_mut().for_each(|host| host.kill());
    assert!(has_secret(&target, 0) && !has_secret(&target, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_that_inherited_its_regions_still_does() {
    let (source, mut target) = tokio::join!(hosts_in(&["eu"]), hosts_in(&["us", "eu"]));
    let sh = Shell::new(&source.addresses());
    sh.run(
        "retry g kv put a/b/k 1; g admin rules prefix a/ --regions eu,us; g admin rules prefix a/b/ --home eu
         g backup create full",
    );
    let narrow = "retry g kv count; g backup restore full; g admin rules prefix a/ --regions eu";
    sh.run(&at(&target, &format!("{narrow}; g kv put a/b/k {SECRET}")));
    let rules = sh.json(&at(&target, "g admin rules --json"));
    assert_eq!(rules["prefixes"][1]["regions"].to_string(), "[]", "{rules}");
    target.hosts.iter_mut().for_each(|host| host.kill());
    assert!(!has_secret(&target, 0) && has_secret(&target, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_brings_the_regions_that_a_keyspace_inherited() {
    let (source, target) = tokio::join!(hosts_in(&["eu"]), hosts_in(&["us", "eu"]));
    let sh = Shell::new(&source.addresses());
    sh.run("retry g kv count; g admin rules prefix '' --regions eu; g keyspace create shop; g backup create full");
    let import = "retry g kv count; g keyspace import shop --snapshot full/keyspace-*-shop.snapshot";
    sh.run(&at(&target, import));
    assert_eq!(regions_of_shop(&sh, &target), r#"["eu"]"#);
}
