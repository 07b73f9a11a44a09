//! Setting, refusing, removing and restoring the survival goal of a prefix.

use serde_json::json;

use super::support::three_regions;
use crate::command_line::{Shell, one_host};
use crate::harness::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn a_goal_that_cannot_be_met_is_refused_with_its_cause() {
    let (_cluster, sh, _client) = three_regions().await;
    let goals = || sh.json("g admin rules --json")["prefix_goals"].take();
    sh.run("g admin rules prefix email/ --survive region; g admin rules prefix zonal/ --survive zone");
    let both = json!([{"prefix": "email/", "survive": "region"}, {"prefix": "zonal/", "survive": "zone"}]);
    assert_eq!(goals(), both);

    // The rule is recorded, although `a` has too few hosts.
    sh.expect(1, "cannot be met", "g admin rules prefix home/ --regions a");
    for refused in [
        "home/ --survive region",
        "ho --survive region",
        "email/eu/ --regions a",
        "new/ --regions a --survive region",
    ] {
        let script = format!("g admin rules prefix {refused}");
        sh.expect(1, "cannot both stay in a and survive a region", &script);
    }
    sh.expect(
        1,
        "only a part of the collection",
        "g admin rules prefix users/a --survive region",
    );
    sh.run("g admin rules remove home/ --widen");
    assert_eq!(
        (goals(), sh.json("g admin rules --json")["prefixes"].take()),
        (both.clone(), json!([]))
    );

    sh.run("g collection delete users; g backup create full");
    sh.run("g admin rules prefix email/ --no-survive; g admin rules remove zonal/");
    assert_eq!(goals(), json!([]));
    sh.expect(
        1,
        "no rule for that prefix",
        "g admin rules prefix email/ --no-survive",
    );

    // A cluster that would refuse the goals still takes the backup.
    let (small, _) = one_host().await;
    let at_small = |script: &str| format!("export GODWIT_CONNECT={}; {script}", small.addresses()[0]);
    sh.expect(1, "", &at_small("g admin rules prefix email/ --survive region"));
    sh.run(&at_small("g backup restore full"));
    assert_eq!(sh.json(&at_small("g admin rules --json"))["prefix_goals"], both);
    sh.run(&at_small("g admin rules set --replication-factor 3"));
    let other = at_small("g admin rules prefix other/ --survive region");
    sh.expect(1, "needs hosts in 3 regions, and they can be in 1", &other);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_goal_of_the_cluster_is_recorded_but_fails_while_regions_are_missing() {
    let cluster = Cluster::start(3, 1).await;
    let sh = Shell::new(&cluster.addresses());
    sh.run("g admin rules set --survive zone");
    sh.expect(1, "the cluster has 1 and 3", "g admin rules set --survive region");
    assert_eq!(sh.json("g admin rules --json")["survive"], "region");
    sh.run("g keyspace create zonal --survive zone");
    for verb in ["create wide", "update zonal"] {
        sh.expect(1, "cannot be met", &format!("g keyspace {verb} --survive region"));
    }
}
