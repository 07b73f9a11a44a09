//! Merges: reads, writes, scans, watches and leases go on over them, and they end whoever dies.

use client::KeyRange;
use client::proto::{MoveHomeRequest, Replica};
use godwit_control::proto::ProposeRequest;
use godwit_control::proto::control_client::ControlClient;
use placement::{Command, HostId, ReplicaId, Response};
use tonic::transport::Endpoint;

use super::harness::{Cluster, check_all, eventually, godwit, keys, write_all};
use super::reshaping::{Change, dies_at, everything_goes_on_during, merge, move_replica, ranges, split};

/// Keys that hang on a lease, in the first and the last shard.
const LEASED: [&str; 2] = ["$leased", "\u{7f}leased"];

#[tokio::test(flavor = "multi_thread")]
async fn everything_goes_on_while_shards_are_merged() {
    let cluster = Cluster::start(3, 1).await;
    let client = cluster.client().await;
    let first = cluster.shards().await.remove(0).shard_id;
    for at in ["=key28", "4key19", "(key07"] {
        assert_eq!(split(&cluster, first, at).await, "");
    }
    let merges = async {
        let second = by_start(&cluster, "(key07").await;
        assert_eq!(merge(&cluster, second).await, "");
        assert_eq!(merge(&cluster, first).await, "");
        assert_eq!(merge(&cluster, first).await, "");
        assert_eq!(ranges(&cluster).await, [(String::new(), String::new())]);
        let refused = merge(&cluster, first).await;
        assert!(refused.contains("no shard after it"), "{refused}");
    };
    everything_goes_on_during(merges, &client, LEASED).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_host_uses_what_it_copied_ahead() {
    let cluster = Cluster::start(3, 2).await;
    let client = cluster.client().await;
    let acknowledged = write_all(&client, &["lower".into(), "\u{e9}upper".into()], "apart").await;
    assert_eq!(merge(&cluster, by_start(&cluster, "").await).await, "");
    check_all(&client, &acknowledged).await;
    for log in cluster.hosts.iter().map(|host| host.log()) {
        assert!(
            log.contains("copied ahead for a merge") && !log.contains("copies all rows"),
            "{log}"
        );
    }
}

/// The shard that begins with this key.
async fn by_start(cluster: &Cluster, start: &str) -> u64 {
    let shards = cluster.shards().await;
    let found = shards.iter().find(|shard| shard.start == start);
    found.expect("a shard begins there").shard_id
}

/// A member that comes later has nothing to absorb: it is sent the whole.
#[tokio::test(flavor = "multi_thread")]
async fn a_merged_shard_moves_and_survives_a_power_cut() {
    let mut cluster = Cluster::start(4, 1).await;
    let client = cluster.client().await;
    let mut acknowledged = write_all(&client, &keys(60), "before").await;
    let whole = cluster.shards().await.remove(0);
    assert_eq!(split(&cluster, whole.shard_id, "?key30").await, "");
    acknowledged.extend(write_all(&client, &keys(50), "apart").await);
    for key in keys(60).split_off(55) {
        client.delete(key.clone()).await.unwrap();
        acknowledged.remove(&key);
    }
    assert_eq!(merge(&cluster, whole.shard_id).await, "");
    check_all(&client, &acknowledged).await;
    move_replica(&cluster, &whole, whole.home).await;
    for host in &mut cluster.hosts {
        host.kill();
    }
    for host in &mut cluster.hosts {
        host.start("");
    }
    cluster.wait_until_settled(1).await;
    let client = cluster.client().await;
    check_all(&client, &acknowledged).await;
    let pairs = client.scan(KeyRange::all(), usize::MAX).collect().await.unwrap();
    assert_eq!(
        pairs.len(),
        acknowledged.len(),
        "nothing of before the split is back"
    );
    // Split and merged again, over what the first round left in the files.
    assert_eq!(split(&cluster, whole.shard_id, "4key19").await, "");
    acknowledged.extend(write_all(&client, &keys(30), "again").await);
    assert_eq!(merge(&cluster, whole.shard_id).await, "");
    check_all(&client, &acknowledged).await;
    let pairs = client.scan(KeyRange::all(), usize::MAX).collect().await.unwrap();
    assert_eq!(pairs.len(), acknowledged.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_on_different_hosts_are_not_merged() {
    let cluster = Cluster::start(4, 1).await;
    let whole = cluster.shards().await.remove(0);
    assert_eq!(split(&cluster, whole.shard_id, "m").await, "");
    move_replica(&cluster, &whole, whole.replicas[0].host_id).await;
    let (code, _, error) = godwit(&[
        "--connect",
        cluster.hosts[0].address.as_str(),
        "admin",
        "merge",
        &whole.shard_id.to_string(),
    ]);
    assert!(
        code != Some(0) && error.contains("not on the same hosts"),
        "{error}"
    );
    assert_eq!(ranges(&cluster).await.len(), 2);
}

/// It has the entry that absorbs, so nobody sends it the state behind it, and the others have given up what it absorbs.
#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_was_given_up_in_the_middle_of_a_merge_ends_it_when_it_is_back() {
    returns_to_a_merge(Tombstone::Owed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_returns_just_as_a_merge_ends_drops_the_absorbed_replica() {
    returns_to_a_merge(Tombstone::Unrecorded).await;
}

/// What the placement group knows of an absorbed replica on a host that the merge has left behind.
#[derive(PartialEq)]
enum Tombstone {
    Owed,
    /// The host was dead when the controller ended the merge, and up again when that was applied.
    Unrecorded,
}

async fn forget_tombstone(cluster: &Cluster, replica: &Replica) {
    let command = Command::AckTombstone {
        host: HostId(replica.host_id),
        replica: ReplicaId(replica.replica_id),
        now_ms: 0,
    };
    let request = ProposeRequest {
        cluster_id: cluster.admin().status().await.unwrap().cluster_id,
        command: placement::encode(&command).unwrap().into(),
    };
    eventually("the placement group forgets the replica", || async {
        for host in &cluster.hosts {
            let endpoint = Endpoint::from_shared(format!("http://{}", host.address)).unwrap();
            let mut control = ControlClient::new(endpoint.connect_lazy());
            if let Ok(reply) = control.propose(request.clone()).await
                && let Ok(Response::Accepted(_)) = serde_json::from_slice(&reply.get_ref().response)
            {
                return Ok(());
            }
        }
        Err("no host has accepted it".to_owned())
    })
    .await;
}

async fn returns_to_a_merge(tombstone: Tombstone) {
    let mut cluster = Cluster::start_with(3, 1, &["balancer.dead_after_ms=1000"]).await;
    let client = cluster.client().await;
    let whole = cluster.shards().await.remove(0);
    assert_eq!(split(&cluster, whole.shard_id, "?key30").await, "");
    let mut hosts = whole.replicas.iter().map(|replica| replica.host_id);
    let host_id = hosts.rfind(|host| *host != whole.home).unwrap();
    let dying = cluster.index_of(host_id).await;
    cluster.hosts[dying].kill();
    cluster.hosts[dying].start("shard.absorb.before_copy");
    cluster.wait_until_settled(2).await;
    let acknowledged = write_all(&client, &keys(60), "apart").await;
    let upper = cluster.shards().await.remove(1);
    assert_eq!(merge(&cluster, whole.shard_id).await, "");
    assert!(!cluster.hosts[dying].runs());
    if tombstone == Tombstone::Unrecorded {
        let absorbed = upper.replicas.iter().find(|it| it.host_id == host_id);
        forget_tombstone(&cluster, absorbed.unwrap()).await;
    }

    cluster.hosts[dying].start("");
    let folder = cluster.hosts[dying].folder.join("data/replicas");
    eventually("the absorbed replica is gone", || async {
        let files: Vec<_> = std::fs::read_dir(&folder).unwrap().collect();
        // The placement group's, the merged shard's, and the WAL's anchor.
        (files.len() == 3).then_some(()).ok_or(format!("{files:?}"))
    })
    .await;
    // From now on it has to do without, whatever happens.
    cluster.hosts[dying].kill();
    cluster.hosts[dying].start("");
    eventually("it is the home", || async {
        let request = MoveHomeRequest {
            shard_id: whole.shard_id,
            to_host: host_id,
            reason: "test".into(),
        };
        let moved = cluster.admin().move_home(request).await;
        let is_home = cluster.shards().await[0].home == host_id;
        is_home.then_some(()).ok_or(format!("{moved:?}"))
    })
    .await;
    check_all(&client, &acknowledged).await;
}

macro_rules! dies {
    ($($name:ident: $point:literal;)*) => { $(
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            dies_at($point, Change::Merge).await;
        }
    )* };
}

dies! {
    controller_dies_before_a_shard_is_frozen: "controller.leave_proposed.after";
    controller_dies_when_a_shard_is_frozen: "controller.leave_freezing.before";
    controller_dies_when_it_is_to_be_absorbed: "controller.leave_freezing.after";
    controller_dies_when_it_is_absorbed: "controller.leave_absorbing.before";
    controller_dies_when_the_range_has_changed_hands: "controller.leave_absorbing.after";
    controller_dies_when_nothing_is_left_of_it: "controller.leave_dissolving.before";
    all_hosts_die_while_they_copy_ahead: "shard.absorb.stage";
    all_hosts_die_before_they_copy_what_they_absorb: "shard.absorb.before_copy";
    all_hosts_die_when_they_have_copied_what_they_absorb: "shard.absorb.after_copy";
}
