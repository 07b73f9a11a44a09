//! Shards follow their clients and spread to new hosts by themselves, within the operator's rules.

use std::collections::BTreeSet;

use client::proto::ShardStatus;

use super::command_line::Shell;
use super::harness::{
    Cluster, PATIENCE, admin, check_all, eventually, godwit, keys, wait_for_no_alarms, write_all,
};

const SHORT_WINDOWS: &str = "profiler.window_ms=1000";

fn voters(shard: &ShardStatus) -> BTreeSet<u64> {
    shard
        .replicas
        .iter()
        .filter(|replica| replica.role == "voter")
        .map(|replica| replica.host_id)
        .collect()
}

async fn hosts_in(cluster: &Cluster, region: &str) -> BTreeSet<u64> {
    let hosts = cluster.admin().hosts().await.unwrap().hosts;
    hosts
        .iter()
        .filter(|host| host.region == region)
        .map(|host| host.host_id)
        .collect()
}

/// Six hosts in these regions, which are 80 ms apart. The shards begin on the first `founders`.
async fn start(regions: [&str; 6], founders: usize, shards: u32) -> Cluster {
    let mut cluster = Cluster::processes(founders);
    let matrix = cluster.hosts[0].folder.with_file_name("rtt.csv");
    let pairs = (0..6).flat_map(|a| (0..a).map(move |b| (a, b)));
    let rows = pairs.map(|(a, b)| {
        format!(
            "z{},z{},{}\n",
            a + 1,
            b + 1,
            if regions[a] == regions[b] { 1_000 } else { 80_000 }
        )
    });
    std::fs::write(&matrix, format!("zone,zone,micros\n{}", String::from_iter(rows))).unwrap();
    for (index, region) in regions.into_iter().enumerate() {
        if index >= founders {
            cluster.add_host();
        }
        cluster.hosts[index].settings = vec![
            SHORT_WINDOWS.to_owned(),
            format!("region={region}"),
            format!("balancer.rtt_matrix={}", matrix.display()),
        ];
        cluster.hosts[index].start("");
        if index + 1 == founders {
            cluster.init(shards).await;
            cluster.wait_until_settled(shards as usize).await;
        }
    }
    cluster
}

/// Writes from `zone` until the first shard's home and `count` of its voters are in `region`.
async fn attract(cluster: &Cluster, zone: &str, region: &str, count: usize) {
    let client = cluster.client_from(zone).await;
    eventually("the shard follows its clients", || async {
        write_all(&client, &keys(8), "v").await;
        let (shard, near) = (cluster.shards().await.remove(0), hosts_in(cluster, region).await);
        let is_there = near.contains(&shard.home)
            && voters(&shard).intersection(&near).count() == count
            && shard.migration_id == 0;
        is_there.then_some(()).ok_or(format!("{shard:?}"))
    })
    .await;
}

/// A replica that the planner is still adding has no verdict yet, so only that is waited for.
async fn expect_equal_replicas(cluster: &Cluster) {
    let connect = cluster.addresses().join(",");
    eventually("a scrub reaches every replica", || async {
        let (code, out, err) = godwit(&["--connect", &connect, "admin", "scrub", "--json"]);
        assert!(!out.contains("\"corrupt\""), "{out}");
        (code == Some(0)).then_some(()).ok_or(format!("{out}{err}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_moves_to_the_region_of_its_clients() {
    let cluster = start(["eu", "eu", "eu", "us", "us", "us"], 3, 1).await;
    attract(&cluster, "z4", "us", 2).await;
    expect_equal_replicas(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_hosts_take_a_share_of_the_replicas() {
    let cluster = start(["eu"; 6], 3, 6).await;
    eventually("the new hosts hold replicas", || async {
        let held = cluster
            .shards()
            .await
            .iter()
            .flat_map(voters)
            .filter(|host| *host > 3)
            .count();
        (held >= 7).then_some(()).ok_or(format!("{held} of 18"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_survival_goal_decides_where_the_quorum_is_and_what_may_be_lost() {
    let mut cluster = start(["eu", "eu", "us", "us", "asia", "asia"], 6, 1).await;
    attract(&cluster, "z3", "us", 1).await;
    let rules = &admin(&cluster, &["status"])["rules"];
    assert_eq!(
        (&rules["quorum_micros"], &rules["zone_quorum_micros"]),
        (&80_000.into(), &1_000.into())
    );

    let (_, out, err) = godwit(&[
        "--connect",
        &cluster.hosts[5].address,
        "admin",
        "rules",
        "set",
        "--survive",
        "zone",
    ]);
    assert!(out.contains("If a whole region is lost"), "{out}{err}");
    attract(&cluster, "z3", "us", 2).await;
    let client = cluster.client().await;
    let written = write_all(&client, &keys(8), "before the zone").await;
    cluster.hosts[2].kill();
    check_all(&client, &written).await;
    cluster.hosts[2].start("");

    admin(&cluster, &["rules", "set", "--survive", "region"]);
    attract(&cluster, "z3", "us", 1).await;
    let written = write_all(&client, &keys(8), "before the region").await;
    cluster.hosts[2..4].iter_mut().for_each(|host| host.kill());
    check_all(&client, &written).await;
    write_all(&client, &keys(8), "after").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_at_risk_are_listed_without_the_balancer() {
    let mut cluster = Cluster::processes(3);
    for (host, region) in cluster.hosts.iter_mut().zip(["eu", "eu", "us"]) {
        host.region = region;
        host.settings.push("balancer.enabled=false".to_owned());
    }
    cluster.launch().await;
    admin(&cluster, &["rules", "set", "--survive", "zone"]);
    let near = cluster.client_from("z1").await.with_deadline(PATIENCE);
    let far = cluster.client_from("z3").await.with_deadline(PATIENCE);
    eventually("the shard is listed", || async {
        near.put("email/ann", "ann").await.unwrap();
        far.get("email/ann").await.unwrap();
        let account = admin(&cluster, &["status"])["balancer"]["account"].take();
        let is_listed = account["at_risk"][0]["region"] == "eu";
        is_listed.then_some(()).ok_or(account.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_outlast_a_region_once_the_advised_prefix_has_its_own_goal() {
    let mut cluster = start(["eu", "eu", "us", "us", "asia", "asia"], 6, 1).await;
    let sh = Shell::new(&cluster.addresses());
    sh.run("g admin rules set --survive zone; g collection create users");
    let near = cluster.client_from("z3").await.with_deadline(PATIENCE);
    let far = cluster.client_from("z1").await.with_deadline(PATIENCE);
    far.entity("users", "ann")
        .unwrap()
        .put("name", "Ann")
        .await
        .unwrap();
    let at_risk = || admin(&cluster, &["status"])["balancer"]["account"]["at_risk"].take();
    let remedy = "godwit admin rules prefix email/ --survive region";
    eventually(
        "the index has its quorum in one region, and is listed",
        || async {
            for _ in 0..10 {
                near.put("email/ann", "ann").await.unwrap();
            }
            far.get("email/ann").await.unwrap();
            let listed = at_risk();
            let is_listed = listed[0]["region"] == "us" && listed[0]["remedy"] == remedy;
            is_listed.then_some(()).ok_or(listed.to_string())
        },
    )
    .await;
    assert_eq!(at_risk()[0]["used_from"], serde_json::json!(["eu", "us"]));
    assert!(sh.run("g admin status").contains(remedy));

    // A few accesses from another region must not get the collection listed.
    for client in [&far, &near, &far, &near] {
        let ann = client.entity("users", "ann").unwrap();
        ann.put("greeting", "hello").await.unwrap();
    }
    let third = cluster.client_from("z5").await.with_deadline(PATIENCE);
    eventually("later accesses have been observed", || async {
        for _ in 0..10 {
            near.put("email/ann", "ann").await.unwrap();
        }
        third.get("email/ann").await.unwrap();
        let listed = at_risk().to_string();
        listed.contains("asia").then_some(()).ok_or(listed)
    })
    .await;
    assert!(!at_risk().to_string().contains("users/"), "{}", at_risk());

    sh.run(&remedy.replace("godwit", "g"));
    let lost = hosts_in(&cluster, "us").await;
    eventually("the index has a shard of its own, in all regions", || async {
        near.put("email/ann", "ann").await.unwrap();
        let shards = cluster.shards().await;
        let own = shards
            .iter()
            .find(|it| it.start == "email/" && it.end == "email0");
        let is_spread =
            own.is_some_and(|it| it.migration_id == 0 && voters(it).intersection(&lost).count() == 1);
        let is_done = is_spread && at_risk() == serde_json::json!([]);
        is_done.then_some(()).ok_or(format!("{shards:?}"))
    })
    .await;

    cluster.hosts[2..4].iter_mut().for_each(|host| host.kill());
    let cold = cluster.client_from("z5").await.with_deadline(PATIENCE);
    for client in [far, cold] {
        let id = client.get("email/ann").await.unwrap().pair.unwrap().value;
        let user = client.entity("users", str::from_utf8(&id).unwrap()).unwrap();
        assert_eq!(user.get("name").await.unwrap().unwrap().value, "Ann");
        user.put("seen", "now").await.unwrap();
        client.put("email/bob", "bob").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prefix_moves_into_its_regions_and_an_impossible_rule_raises_an_alarm() {
    let cluster = start(["eu", "eu", "eu", "us", "us", "us"], 6, 1).await;
    let client = cluster.client().await;
    let written = write_all(&client, &["a", "eu/1", "z"].map(String::from), "v").await;
    admin(&cluster, &["rules", "prefix", "eu/", "--regions", "eu"]);
    let europe = hosts_in(&cluster, "eu").await;
    eventually("the prefix is in its region", || async {
        let shards = cluster.shards().await;
        let own = shards
            .iter()
            .find(|shard| shard.start == "eu/" && shard.end == "eu0");
        let hosts =
            own.map(|shard| BTreeSet::from_iter(shard.replicas.iter().map(|replica| replica.host_id)));
        (hosts.as_ref() == Some(&europe))
            .then_some(())
            .ok_or(format!("{shards:?}"))
    })
    .await;
    check_all(&client, &written).await;

    let sh = crate::command_line::Shell::new(&cluster.addresses());
    sh.expect(
        1,
        "cannot be met",
        "g admin rules prefix eu/ --regions mars --widen",
    );
    eventually("an alarm names the rule", || async {
        let alarms = admin(&cluster, &["alarms"]).to_string();
        (alarms.contains("RULE") && alarms.contains("mars"))
            .then_some(())
            .ok_or(alarms)
    })
    .await;
    admin(&cluster, &["rules", "remove", "eu/", "--widen"]);
    wait_for_no_alarms(&cluster.hosts[0].address).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_adds_a_standby_and_shifts_to_it_after_a_split() {
    let cluster = Cluster::start(4, 1).await;
    let client = cluster.client().await;
    let written = write_all(&client, &keys(90), "v").await;
    let before = Vec::from_iter(voters(&cluster.shards().await[0]));
    let free = (1..=4).find(|host| !before.contains(host)).unwrap();
    for command in [
        format!("standby 1 --add {free}"),
        "split 1 --at M".to_owned(),
        format!("shift 1 --voters {free},{},{}", before[0], before[1]),
        "merge 1".to_owned(),
        format!("standby 1 --remove {}", before[2]),
    ] {
        let id = admin(&cluster, &Vec::from_iter(command.split(' ')))["migration_id"]
            .as_u64()
            .unwrap();
        assert_eq!(cluster.wait_for(id).await.state, "Done", "{command}");
        check_all(&client, &written).await;
    }
    let shard = cluster.shards().await.remove(0);
    assert_eq!(
        (shard.replicas.len(), voters(&shard)),
        (3, [free, before[0], before[1]].into())
    );
    expect_equal_replicas(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_home_follows_short_lived_clients_also_when_a_region_is_lost() {
    let mut cluster = Cluster::processes(3);
    for (host, region) in cluster.hosts.iter_mut().zip(["eu", "us", "asia"]) {
        host.settings = vec![format!("region={region}")];
        host.start("");
    }
    cluster.init(1).await;
    cluster.wait_until_settled(1).await;
    let first = cluster.shards().await[0].home;
    let (second, third) = (first % 3 + 1, (first + 1) % 3 + 1);
    for target in [second, first] {
        if target == first {
            let lost = cluster.index_of(third).await;
            cluster.hosts[lost].kill();
            eventually("the loss is known", || async {
                let hosts = cluster.admin().hosts().await.map_err(|e| e.to_string())?.hosts;
                let is_known = hosts.iter().any(|host| host.state.eq_ignore_ascii_case("down"));
                is_known.then_some(()).ok_or(format!("{hosts:?}"))
            })
            .await;
        }
        let address = &cluster.hosts[cluster.index_of(target).await].address;
        eventually("the home follows", || async {
            let config = client::ClientConfig::new([address.clone()]);
            write_all(&client::Client::connect(config).await.unwrap(), &keys(2), "v").await;
            let home = cluster.shards().await[0].home;
            (home == target)
                .then_some(())
                .ok_or(format!("it is on host {home}"))
        })
        .await;
    }
}
