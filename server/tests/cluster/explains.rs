//! What the planner would do is told with its figures, from any host, and telling it changes nothing.

use client::proto::MoveHomeRequest;
use serde_json::Value;

use super::harness::{Cluster, eventually, godwit, keys, write_all};

/// The JSON document that an admin verb answers with, asked of one host.
fn admin(cluster: &Cluster, host: usize, verb: &[&str]) -> Value {
    let address = &cluster.hosts[host].address;
    let (code, out, err) = godwit(&[&["--connect", address, "admin", "--json"], verb].concat());
    assert_eq!(code, Some(0), "{verb:?}: {err}");
    serde_json::from_str(&out).unwrap()
}

/// Three hosts whose balancer has short windows, and may propose nothing.
async fn start() -> Cluster {
    Cluster::start_with(3, 2, &["profiler.window_ms=1000"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_is_explained_with_what_forbids_each_place() {
    let cluster = start().await;
    admin(&cluster, 0, &["pause", "all"]);
    let client = cluster.client().await;
    let shard = cluster.shards().await.remove(0);
    let id = shard.shard_id.to_string();
    let told = eventually("accesses are expected", || async {
        write_all(&client, &keys(4), "v").await;
        let told = admin(&cluster, 1, &["explain", &id]);
        (told["accesses_milli"].as_u64() > Some(0))
            .then_some(told.clone())
            .ok_or(told.to_string())
    })
    .await;
    assert_eq!(told["policy"], "burn-model");
    assert!(told["model"].as_str().unwrap().starts_with("ewma"), "{told}");
    assert!(told["paused"].to_string().contains("model"), "{told}");
    let homes = told["homes"].as_array().unwrap();
    assert_eq!(homes.len(), 2, "the other voters: {told}");
    let scores = told["affinities"].as_array().unwrap().iter();
    let whole: u64 = scores.map(|score| score["score_ppm"].as_u64().unwrap()).sum();
    assert_eq!(whole, 1_000_000);

    // Each host tells the same of a place that may take nothing.
    let other = homes[0]["host_id"].as_u64().unwrap();
    admin(&cluster, 0, &["cordon", &other.to_string()]);
    for host in 0..3 {
        let told = admin(&cluster, host, &["explain", &id]);
        let homes = told["homes"].as_array().unwrap();
        let cordoned = homes.iter().find(|place| place["host_id"] == other).unwrap();
        assert!(
            cordoned["constraint"].as_str().unwrap().contains("cordoned"),
            "{told}"
        );
    }

    let before = cluster.migrations().await.len();
    let plan = admin(&cluster, 2, &["plan", "--dry-run", "--replicas"]);
    assert_eq!(plan["policy"], "burn-model");
    assert!(
        plan["cost_before_micros"].as_u64() >= plan["cost_after_micros"].as_u64(),
        "{plan}"
    );
    assert_eq!(cluster.migrations().await.len(), before, "nothing is proposed");
    assert!(cluster.shards().await[0].home == shard.home);

    let address = &cluster.hosts[0].address;
    let (code, _, err) = godwit(&["--connect", address, "admin", "explain", "999"]);
    assert_ne!(code, Some(0));
    assert!(err.contains("no shard 999"), "{err}");
    let (code, out, _) = godwit(&["--connect", address, "admin", "explain", &id]);
    assert_eq!(code, Some(0));
    assert!(
        out.contains("gain per window") && out.contains("would be proposed"),
        "{out}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn only_what_the_balancer_proposes_is_told_as_proposed() {
    let settings = ["profiler.window_ms=1000", "balancer.policy=last-window"];
    let cluster = Cluster::start_with(4, 1, &settings).await;
    let shard = cluster.shards().await.remove(0);
    let hosts = cluster.admin().hosts().await.unwrap().hosts;
    let holds = |host: u64| shard.replicas.iter().any(|replica| replica.host_id == host);
    let free = hosts.iter().find(|host| !holds(host.host_id)).unwrap();
    let client = cluster.client_from(&free.zone).await;
    let id = shard.shard_id.to_string();
    admin(&cluster, 0, &["pause", "all"]);
    let (plan, told) = eventually("a replica nearby would pay", || async {
        write_all(&client, &keys(8), "v").await;
        let plan = admin(&cluster, 0, &["plan", "--dry-run"]);
        let told = admin(&cluster, 0, &["explain", &id]);
        (plan["moves"][0]["kind"] == "move" && told["move"]["kind"] == "move")
            .then_some((plan.clone(), told))
            .ok_or(plan.to_string())
    })
    .await;
    assert_eq!(plan["moves"][0]["to_host"], free.host_id, "{plan}");
    assert_eq!(told["move"]["to_host"], free.host_id, "{told}");
}

/// One of four hosts has no replica of the placement group. It follows the map of the first that has one, which need not
/// lead the others, nor stay.
#[tokio::test(flavor = "multi_thread")]
async fn a_host_without_a_placement_replica_finds_the_leader() {
    let mut cluster = Cluster::start(4, 1).await;
    let group = cluster.placement_group().await;
    let members: Vec<u64> = group.replicas.iter().map(|replica| replica.host_id).collect();
    let hosts = cluster.admin().hosts().await.unwrap().hosts;
    let mut others = hosts.iter().filter(|host| !members.contains(&host.host_id));
    let without = others.next().unwrap();
    let without = cluster.admin_of(&[cluster.index_of(without.host_id).await]);
    let first = cluster.index_of(members[0]).await;

    let leader = members[members.len() - 1];
    let told_by_first = cluster.admin_of(&[first]);
    eventually("the first no longer leads", || async {
        let request = MoveHomeRequest {
            shard_id: 0,
            to_host: leader,
            reason: "away from the first".into(),
        };
        let moved = told_by_first.move_home(request).await;
        let status = told_by_first.status().await.map_err(|e| e.to_string())?;
        match status.placement_leader == leader {
            true => Ok(()),
            false => Err(format!("{} leads: {moved:?}", status.placement_leader)),
        }
    })
    .await;
    eventually("the leader plans", || async {
        without.dry_run(false).await.map_err(|e| e.to_string())
    })
    .await;

    cluster.hosts[first].kill();
    eventually("another placement replica answers", || async {
        without.hosts().await.map_err(|e| e.to_string())?;
        without.dry_run(false).await.map_err(|e| e.to_string())
    })
    .await;
}
