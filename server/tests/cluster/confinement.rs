//! Once a command that confines keys has succeeded, no host outside their regions gets their values.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use client::proto::{ChangeRulesRequest, PrefixRule, SetPrefixRuleRequest};
use client::{AdminError, Confined};

use crate::command_line::Shell;
use crate::harness::{Cluster, eventually};

const SECRET: &str = "passport-number";

/// The first shard has a replica on the first host.
async fn in_regions(regions: &[&'static str]) -> (Cluster, Shell) {
    let mut cluster = Cluster::processes(regions.len());
    for (host, region) in cluster.hosts.iter_mut().zip(regions) {
        host.region = region;
    }
    cluster.launch().await;
    let sh = Shell::new(&cluster.addresses());
    (cluster, sh)
}

fn has_secret(cluster: &Cluster, host: usize) -> bool {
    let mut grep = std::process::Command::new("grep");
    let found = grep.args(["-rqasF", SECRET]).arg(&cluster.hosts[host].folder);
    found.status().unwrap().success()
}

fn confining(prefix: &'static str, region: &str) -> SetPrefixRuleRequest {
    SetPrefixRuleRequest {
        prefix: prefix.into(),
        regions: vec![region.into()],
        ..SetPrefixRuleRequest::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_command_returns_once_its_rule_holds_and_the_keys_serve_meanwhile() {
    let (cluster, sh) = in_regions(&["us", "eu", "eu", "eu"]).await;
    let (client, is_done) = (cluster.client().await, Arc::new(AtomicBool::new(false)));
    let (writer, stop) = (client.clone(), is_done.clone());
    let writing = tokio::spawn(async move {
        while !stop.load(Ordering::Relaxed) {
            writer.put("cli/busy", "public").await.unwrap();
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    });
    sh.run(&format!(
        "g admin rules prefix cli/ --regions eu; g kv put cli/ann {SECRET}"
    ));
    is_done.store(true, Ordering::Relaxed);
    writing.await.unwrap();

    let admin = cluster.admin();
    let reply = admin.set_prefix_rule(confining("sdk/", "eu")).await;
    assert_eq!(reply.unwrap().refused, "");
    let confined = admin.wait_until_confined(Confined::Prefix("sdk/".into()), |_| {});
    confined.await.unwrap();
    client.put("sdk/ann", SECRET).await.unwrap();

    let without_wait = ChangeRulesRequest {
        set_prefix: Some(PrefixRule {
            prefix: "other/".into(),
            regions: vec!["eu".into()],
            ..PrefixRule::default()
        }),
        ..ChangeRulesRequest::default()
    };
    match admin.change_rules(without_wait).await {
        Err(AdminError::Refused { message }) => assert!(message.contains("SetPrefixRule"), "{message}"),
        other => panic!("{other:?}"),
    }

    let is_abroad = |name: &str| {
        let listed = sh.json("g keyspace list --json");
        let mut keyspaces = listed["keyspaces"].as_array().unwrap().iter();
        let found = keyspaces.find(|it| it["name"] == name).unwrap();
        found["voters"].as_array().unwrap().contains(&1.into())
    };
    sh.run("retry g keyspace create own; g keyspace create plain");
    assert!(is_abroad("own") && is_abroad("plain"));
    sh.run("g keyspace update own --regions eu");
    assert!(!is_abroad("own"));
    sh.run(&format!(
        "g admin rules prefix '' --regions eu; g kv put ann {SECRET}"
    ));
    assert!(!is_abroad("plain"));
    assert!(!has_secret(&cluster, 0) && has_secret(&cluster, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_replica_gets_nothing_that_its_shard_has_given_away() {
    let (mut cluster, sh) = in_regions(&["eu", "eu", "eu"]).await;
    // No command waits here, so no replica is told to purge its log.
    sh.run(&format!("retry g kv put a public; g kv put eu/ann {SECRET}; g admin pause rule; g admin pause balance; g admin pause model"));
    sh.run("retry g admin split 1 --at eu/");
    cluster.wait_until_settled(2).await;
    let late = cluster.add_host();
    cluster.hosts[late].region = "us";
    cluster.hosts[late].start("");
    sh.run("retry g admin standby 1 --add 4");
    eventually("the standby has caught up", || async {
        let shards = cluster.shards().await;
        let has_standby = shards[0].replicas.iter().any(|it| it.role == "standby");
        has_standby.then_some(()).ok_or(format!("{shards:?}"))
    })
    .await;
    assert!(!has_secret(&cluster, late));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_keeps_its_other_parts_and_is_widened_only_with_the_flag() {
    let (cluster, sh) = in_regions(&["eu", "eu", "eu", "us"]).await;
    let rule = || {
        let rule = sh.json("g admin rules --json")["prefixes"][0].take();
        format!("{} {}", rule["regions"], rule["home_region"])
    };
    sh.run("g collection create users --regions eu; g admin rules prefix users/ --home eu");
    assert_eq!(rule(), r#"["eu"] "eu""#);
    sh.run("g admin rules prefix eu/ --regions eu; retry g keyspace create shop --regions eu");
    for command in [
        "admin rules prefix users/ --regions eu,us",
        "admin rules prefix eu/public/ --regions eu,us",
        "admin rules remove eu/",
        "keyspace update shop --regions eu,us",
        "keyspace update shop --reset-rules",
    ] {
        sh.expect(1, "--widen", &format!("g {command}"));
        if command.ends_with("eu/") {
            let removal = ChangeRulesRequest {
                remove_prefix: Some("eu/".into()),
                ..ChangeRulesRequest::default()
            };
            let reply = cluster.admin().change_rules(removal).await;
            assert!(reply.unwrap().refused.contains("leave eu"));
        }
        sh.run(&format!("g {command} --widen"));
    }
    sh.run("g admin rules remove eu/public/ --widen");
    assert_eq!(rule(), r#"["eu","us"] "eu""#);
    sh.run("g admin rules prefix users/ --no-home");
    assert_eq!(rule(), r#"["eu","us"] null"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_that_cannot_be_met_is_recorded_and_fails_at_once() {
    let (_cluster, sh) = in_regions(&["eu", "eu", "us"]).await;
    let reason = "recorded, but cannot be met: a shard needs 3 hosts in eu, and 2 can take it";
    sh.expect(1, reason, "g admin rules prefix eu/ --regions eu");
    let rules = sh.json("g admin rules --json");
    assert_eq!(rules["prefixes"][0]["regions"][0], "eu");
    assert_eq!(rules["unmet"][0]["kind"], "RULE");
    sh.expect(
        1,
        reason,
        "retry g keyspace create shop; g keyspace update shop --regions eu",
    );
    sh.expect(1, reason, "g keyspace create new --regions eu");
    sh.run("g kv put eu/ann served");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_changes_its_region_gets_no_confined_value() {
    let (mut cluster, sh) = in_regions(&["eu", "eu", "eu"]).await;
    sh.run("g admin rules prefix eu/ --regions eu");
    cluster.hosts[2].kill();
    sh.run(&format!("retry g kv put eu/ann {SECRET}"));
    cluster.hosts[2].region = "us";
    cluster.hosts[2].start("");
    assert!(!cluster.hosts[2].wait_for_end().success());
    assert!(cluster.hosts[2].log().contains("must stay in eu"));
    assert!(!has_secret(&cluster, 2));

    cluster.hosts[2]
        .settings
        .push("widen_jurisdictions=true".to_owned());
    cluster.hosts[2].start("");
    crate::harness::until("it is a replica again", || has_secret(&cluster, 2)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_longer_prefix_escapes_a_new_rule_only_with_the_flag() {
    let (_cluster, sh) = in_regions(&["us", "eu", "eu", "eu"]).await;
    sh.run("retry g kv count; g admin rules prefix a/b/ --regions eu,us");
    let confine = "g admin rules prefix a/ --regions eu";
    sh.expect(1, "\"a/b/\" would not be confined", confine);
    sh.expect(0, "\"a/b/\" are not confined", &format!("{confine} --widen"));
    sh.run("g kv put a/b/k 1; g backup create full");
    sh.run("g admin rules remove a/b/; g admin rules remove a/ --widen; g kv delete a/b/k; g backup restore full");
    let rules = sh.json("g admin rules --json");
    assert_eq!(rules["prefixes"][0]["regions"].to_string(), r#"["eu"]"#);
    assert_eq!(rules["prefixes"][1]["regions"].to_string(), r#"["eu","us"]"#);
}
