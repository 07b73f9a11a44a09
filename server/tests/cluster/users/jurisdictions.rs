//! Where a collection's replicas are: in its regions alone, and with a directory that outlasts one of them.

use std::collections::BTreeSet;

use super::support::files_with;
use crate::command_line::Shell;
use crate::harness::{Cluster, eventually};

async fn in_regions(regions: &[&'static str]) -> (Cluster, Shell) {
    let mut cluster = Cluster::processes(regions.len());
    for (host, region) in cluster.hosts.iter_mut().zip(regions) {
        host.region = region;
        let sampling = [
            "profiler.access_log_sample_ppm=1000000",
            "profiler.window_ms=1000",
        ];
        host.settings.extend(sampling.map(str::to_owned));
    }
    cluster.launch().await;
    let sh = Shell::new(&cluster.addresses());
    (cluster, sh)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_other_host_has_the_ids_keys_or_values_of_a_confined_collection() {
    let (cluster, sh) = in_regions(&["us", "ap", "eu-west", "eu-west", "eu-north"]).await;
    sh.expect(
        1,
        "no host is in the region \"eu\"",
        "g collection create users-eu --regions eu",
    );
    sh.expect(
        1,
        "have 2 hosts, and a shard needs 3",
        "g collection create users-eu --regions eu-west",
    );
    sh.run("g collection create users-eu --regions eu-west,eu-north");
    let abroad = Shell::new(&cluster.addresses()[..1]);
    abroad.run(
        "for n in $(seq 12); do g kv --origin z1 --entity users-eu/secret-id$n put secret-key secret-value; done
         for n in $(seq 12); do g kv --origin z1 --entity users-eu/secret-id$n get secret-key; sleep 0.2; done
         g collection move users-eu/secret-id1 eu-west; g collection move users-eu/secret-id1 eu-north",
    );
    // Either shard can be the one that commits.
    let own = r#"{"entity": "users-eu/secret-id2", "put": "secret-key", "value": "secret-value"}"#;
    for key in ["a", "z"] {
        let plain = format!(r#"{{"put": "{key}", "value": "index"}}"#);
        for actions in [format!("{own}, {plain}"), format!("{plain}, {own}")] {
            abroad.run(&format!(r#"echo '{{"then": [{actions}]}}' >txn; g kv txn txn"#));
        }
    }
    abroad.expect(
        1,
        "no open slot in region",
        "g collection move users-eu/secret-id1 us || exit 1",
    );
    // A shard of its own would begin at its id.
    let client = cluster.client().await;
    let large = client
        .entity("users-eu", "secret-id1")
        .unwrap()
        .copying_at_most(0);
    assert_eq!(
        large.move_to("eu-west").await,
        Ok(client::entity::Moved::TooLarge)
    );
    for host in 0..5 {
        for text in ["secret-id", "secret-key", "secret-value"] {
            let files = files_with(&cluster, host, text);
            assert_eq!(files.is_empty(), host < 2, "host {host}, {text}: {files:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_directory_spans_the_regions_when_other_shards_survive_only_a_zone() {
    let (cluster, sh) = in_regions(&["us", "us", "eu", "eu", "ap"]).await;
    sh.run("g admin rules set --survive zone; g admin pause balance; g admin pause model; g collection create users");
    let directory = async || {
        let mut shards = cluster.shards().await.into_iter();
        shards
            .rfind(|shard| &shard.start[..] <= b"users/where/".as_slice())
            .unwrap()
    };
    let hosts = cluster.admin().hosts().await.unwrap().hosts;
    let region_of = |id: u64| &hosts.iter().find(|host| host.host_id == id).unwrap().region;
    let voters = eventually("the directory is in three regions", || async {
        let shard = directory().await;
        let voters = Vec::from_iter(shard.replicas.iter().map(|replica| replica.host_id));
        let regions = BTreeSet::from_iter(voters.iter().map(|id| region_of(*id)));
        let is_spread = voters.len() == 3 && regions.len() == 3 && shard.start == "users/at/003/";
        is_spread.then_some(voters).ok_or(format!("{shard:?}"))
    })
    .await;
    let from = voters.iter().find(|id| region_of(**id) == "ap").unwrap();
    let to = hosts
        .iter()
        .find(|host| !voters.contains(&host.host_id))
        .unwrap()
        .host_id;
    let shard = directory().await.shard_id;
    let said = eventually("the shard's own migration has ended", || async {
        let said = sh.run(&format!("! g admin move {shard} --from {from} --to {to} 2>&1"));
        (!said.contains("busy")).then_some(said.clone()).ok_or(said)
    })
    .await;
    assert!(said.contains("surviv") || said.contains("rule"), "{said}");
}
