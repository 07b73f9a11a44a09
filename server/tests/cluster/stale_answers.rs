//! No command decides from an answer that is marked as stale, and those that only display still show it.

use std::path::Path;

use client::proto::{
    ChangeAdmissionReply, ChangeRulesReply, ConfinementReply, DepartureReply, HostStatus, HostsReply,
    LostShard, MigrationReply, MigrationStatus, MigrationsReply, RecoverPlacementReply, RecoverShardReply,
    Remnant, RulesReply, ShardsReply,
};
use client::{AdminClient, AdminError, ClientConfig};
use placement::{Keyspace, Settings};
use serde_json::Value;

use crate::harness::{Cluster, contents, eventually};
use crate::scripted_host::{ScriptedHost, current, stale};

const WARNING: &str = "may be stale";

fn host_4(admission: &str) -> HostStatus {
    HostStatus {
        host_id: 4,
        admission: admission.into(),
        ..HostStatus::default()
    }
}

fn departure(admission: &str, remnants: usize) -> DepartureReply {
    DepartureReply {
        host: Some(host_4(admission)),
        remnants: vec![Remnant::default(); remnants],
    }
}

fn migration_5(state: &str, ended_ms: u64) -> MigrationsReply {
    let migration = MigrationStatus {
        migration_id: 5,
        state: state.into(),
        ended_ms,
        ..MigrationStatus::default()
    };
    MigrationsReply {
        migrations: vec![migration],
    }
}

#[tokio::test]
async fn a_drain_is_neither_overtaken_nor_over_by_a_stale_answer() {
    for misleading in [departure("open", 1), departure("draining", 0)] {
        let host = ScriptedHost::start([
            ("ChangeAdmission", current(ChangeAdmissionReply::default())),
            ("Departure", current(departure("draining", 1))),
            ("Departure", stale(misleading)),
            ("Departure", current(departure("draining", 0))),
            ("Departure", current(departure("open", 1))),
        ])
        .await;
        let (code, _, errors) = host.run("admin drain 4 --wait").await;
        assert_eq!((code, host.unasked("Departure")), (Some(0), 0), "{errors}");
        assert!(!errors.contains(WARNING), "{errors}");
    }
}

#[tokio::test]
async fn a_move_that_a_stale_answer_lacks_is_waited_for() {
    let accepted = MigrationReply {
        migration_id: 5,
        ..MigrationReply::default()
    };
    let host = ScriptedHost::start([
        ("MoveReplica", current(accepted)),
        ("Migrations", stale(MigrationsReply::default())),
        ("Migrations", current(migration_5("Done", 1))),
    ])
    .await;
    let (code, _, errors) = host.run("admin move 1 --from 2 --to 4 --wait").await;
    assert_eq!(code, Some(0), "{errors}");
}

#[tokio::test]
async fn a_recovery_begins_without_a_quorum_but_is_not_over_by_a_stale_answer() {
    let lost = RecoverPlacementReply {
        shards: vec![LostShard::default()],
        ..RecoverPlacementReply::default()
    };
    let begun = RecoverShardReply {
        migration_id: 5,
        ..RecoverShardReply::default()
    };
    let host = ScriptedHost::start([
        ("RecoverPlacement", stale(lost)),
        ("RecoverShard", stale(begun)),
        ("Migrations", stale(MigrationsReply::default())),
        ("Migrations", current(migration_5("Proposed", 0))),
        ("Migrations", current(MigrationsReply::default())),
    ])
    .await;
    let (code, _, errors) = host.run("admin recover --all --unsafe").await;
    assert_eq!((code, host.unasked("Migrations")), (Some(0), 0), "{errors}");
}

#[tokio::test]
async fn keys_are_not_confined_by_a_stale_answer() {
    let confinement = |holds, unmeetable: &str| ConfinementReply {
        holds,
        unmeetable: unmeetable.into(),
        ..ConfinementReply::default()
    };
    let host = ScriptedHost::start([
        ("SetPrefixRule", current(ChangeRulesReply::default())),
        ("Rules", current(RulesReply::default())),
        ("Confinement", stale(confinement(true, ""))),
        ("Confinement", current(confinement(false, "no host is in eu"))),
    ])
    .await;
    let (code, _, errors) = host.run("admin rules prefix p --regions eu").await;
    assert!(code == Some(1) && errors.contains("cannot be met"), "{errors}");
}

/// A host's reply, and whether it is marked as stale.
async fn ask<T>(
    address: &str,
    call: impl AsyncFnOnce(AdminClient) -> Result<T, AdminError>,
) -> Result<(T, bool), String> {
    let (mark, marks) = std::sync::mpsc::channel();
    let admin = AdminClient::new(ClientConfig::new([address])).unwrap();
    let reply = call(admin.on_stale(move |_| mark.send(()).unwrap())).await;
    Ok((
        reply.map_err(|error| error.to_string())?,
        marks.try_recv().is_ok(),
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_without_a_placement_replica_passes_the_mark_on() {
    let mut cluster = Cluster::start(4, 1).await;
    let mut voters = Vec::new();
    for replica in cluster.placement_group().await.replicas {
        voters.push(cluster.index_of(replica.host_id).await);
    }
    let relay = (0..4).find(|host| !voters.contains(host)).unwrap();
    let [relay, voter] = [relay, voters[0]].map(|host| cluster.hosts[host].address.clone());
    // Whether the answer has the policy, and whether it is marked.
    let policy_at = async |host: &str| {
        let (reply, is_marked) = ask(host, async |admin| admin.export_settings().await).await?;
        let settings: Settings = serde_json::from_slice(&reply.settings).unwrap();
        let answer = (settings.policy.is_some(), is_marked);
        assert_ne!(answer, (false, false));
        Ok::<_, String>(answer)
    };
    let answers = async |host: &str, wanted: (bool, bool)| {
        eventually(&format!("{host} answers {wanted:?}"), || async {
            let answer = policy_at(host).await?;
            (answer == wanted).then_some(()).ok_or(format!("{answer:?}"))
        })
        .await;
    };
    answers(&relay, (true, false)).await;
    answers(&voter, (true, false)).await;

    // One voter of three knows the policy, but not whether it is the latest.
    voters[1..].iter().for_each(|voter| cluster.hosts[*voter].kill());
    answers(&voter, (true, true)).await;
    let rules = eventually("the rules are shown", || {
        ask(&voter, async |admin| admin.rules().await)
    });
    assert!(rules.await.1);
    let is_marked = eventually("the policy is relayed", || async {
        let (has_policy, is_marked) = policy_at(&relay).await?;
        has_policy.then_some(is_marked).ok_or_else(String::new)
    });
    assert!(is_marked.await);

    cluster.hosts[voters[0]].kill();
    assert_eq!(eventually("an answer", || policy_at(&relay)).await, (false, true));
}

/// The fields that matter here of `godwit.keyspace.ListReply`, which its crate does not export.
#[derive(prost::Message)]
struct ListReply {
    #[prost(message, optional, tag = "1")]
    keyspace: Option<Listed>,
}

#[derive(prost::Message)]
struct Listed {
    #[prost(uint64, tag = "1")]
    shard: u64,
    #[prost(string, tag = "2")]
    settings: String,
}

#[tokio::test]
async fn a_keyspace_is_not_found_by_a_stale_answer() {
    let listed = |shard| ListReply {
        keyspace: Some(Listed {
            shard,
            settings: serde_json::to_string(&Keyspace::named("a")).unwrap(),
        }),
    };
    let host = ScriptedHost::start([
        // Connecting takes the first.
        ("List", stale(listed(7))),
        ("List", stale(listed(7))),
        ("List", current(listed(9))),
        ("Change", current(())),
    ])
    .await;
    let (_, output, errors) = host.run("keyspace drop a --yes --json").await;
    let dropped: Value = serde_json::from_str(&output).expect(&errors);
    assert_eq!(dropped["shard_id"], 9);
}

#[tokio::test]
async fn without_a_quorum_can_stop_says_no_for_an_address_too() {
    let known = HostStatus {
        address: "127.0.0.1:1".into(),
        ..host_4("open")
    };
    let host = ScriptedHost::start([
        ("Status", stale(())),
        ("Hosts", stale(HostsReply { hosts: vec![known] })),
        ("Shards", stale(ShardsReply::default())),
        ("Migrations", stale(MigrationsReply::default())),
    ])
    .await;
    let (_, stop, errors) = host.run("admin can-stop 127.0.0.1:1 --json").await;
    let stop: Value = serde_json::from_str(&stop).expect(&errors);
    assert_eq!(stop["can_stop"], false, "{stop}");
}

#[tokio::test]
async fn can_stop_judges_the_host_that_has_the_address_now() {
    let hosts = |addresses: [&str; 2]| HostsReply {
        hosts: Vec::from_iter((4..).zip(addresses).map(|(host_id, address)| HostStatus {
            host_id,
            address: address.into(),
            ..HostStatus::default()
        })),
    };
    let host = ScriptedHost::start([
        ("Status", current(())),
        ("Hosts", stale(hosts(["127.0.0.1:1", "127.0.0.1:2"]))),
        ("Hosts", current(hosts(["127.0.0.1:2", "127.0.0.1:1"]))),
        ("Shards", current(ShardsReply::default())),
    ])
    .await;
    let (_, stop, errors) = host.run("admin can-stop 127.0.0.1:1 --json").await;
    let stop: Value = serde_json::from_str(&stop).expect(&errors);
    assert_eq!(stop["host_id"], 5, "{stop}");
}

#[tokio::test]
async fn without_a_quorum_commands_display_but_give_no_verdict() {
    let hosts = HostsReply {
        hosts: vec![host_4("open")],
    };
    let host = ScriptedHost::start([
        ("Hosts", stale(hosts)),
        ("Shards", stale(ShardsReply::default())),
        ("Migrations", stale(MigrationsReply::default())),
        ("Rules", stale(RulesReply::default())),
        ("Limits", stale(())),
        ("Windows", stale(())),
        ("Collections", stale(())),
        ("Rights", stale(())),
    ])
    .await;
    let displays = async {
        for line in [
            "admin hosts",
            "admin shards",
            "admin migrations",
            "admin rules",
            "admin limits",
            "admin window list",
            "collection list",
            "user list",
        ] {
            let (code, _, errors) = host.run(line).await;
            assert!(code == Some(0) && errors.contains(WARNING), "{line}: {errors}");
        }
    };
    let ((_, stop, errors), (code, _, scrub), ()) = tokio::join!(
        host.run("admin can-stop 4 --json"),
        host.run("admin scrub"),
        displays
    );
    let stop: Value = serde_json::from_str(&stop).expect(&errors);
    assert!(
        stop["can_stop"] == false && stop["waiting_helps"] == true,
        "{stop}"
    );
    assert!(
        code == Some(1) && scrub.contains("cannot rely on a stale answer"),
        "{scrub}"
    );
}

#[test]
fn every_command_gets_its_admin_client_from_one_place() {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = contents(&sources);
    files.extend(contents(&sources.join("../../backup/jobs/src")));
    files.retain(|_, source| {
        let source = String::from_utf8_lossy(source);
        source.contains("AdminClient::new") || source.contains(".admin_client()")
    });
    // `dev` calls only the hosts that it has started itself.
    let allowed = ["calls/connect.rs", "commands/dev/run.rs"].map(|path| sources.join(path));
    assert_eq!(Vec::from_iter(files.into_keys()), allowed);
}
