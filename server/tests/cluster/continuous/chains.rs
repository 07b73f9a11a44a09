//! What the points of a chain hold, and what the follower does when one is damaged.

use super::support::{Background, directory, manifests};
use crate::command_line::one_host;
use crate::harness::until;

#[tokio::test(flavor = "multi_thread")]
async fn a_point_omits_idle_shards_and_damage_ends_its_chain() {
    let (_cluster, sh) = one_host().await;
    let mut follower = Background::start(&sh, "", "follow repo --every 100ms");
    follower.next_point().await;
    sh.run("g kv put a 1");
    let time = follower.next_point().await;
    let saved = manifests(&directory(&sh).join("repo"));
    let listed = Vec::from_iter(
        saved
            .iter()
            .map(|manifest| manifest["shards"].as_array().unwrap().len()),
    );
    assert_eq!((listed[0], listed[1..].iter().sum()), (2, 1), "{listed:?}");
    sh.run("g backup verify repo --all");
    sh.expect(
        1,
        "name a backup from `create`",
        "g backup create next --incremental-from repo/points/000000000002-*",
    );

    // Only reading the object shows this.
    sh.run("printf '\\377' | dd of=$(echo repo/points/000000000002-*) bs=1 seek=40 conv=notrunc");
    until("a new chain begins", || follower.fulls() == 2).await;
    assert_eq!(follower.stop("TERM").await, Some(0));
    assert!(
        follower.errors().contains("its checksum is not"),
        "{}",
        follower.errors()
    );
    sh.run("g backup verify repo");
    sh.expect(1, "in points 1 to", "g backup verify repo --all");

    // A clock that has jumped to 2096 leaves the times in order.
    sh.run(
        "last=$(ls repo/points/*.json | tail -n 1); data=$(echo ${last%.json}-*.backup)
         mv $data $(echo $data | sed -E 's/-[0-9]+-/-4000000000000-/')",
    );
    sh.expect(
        1,
        "lies in the future",
        "g backup verify repo --at 2090-01-01T00:00:00Z",
    );

    // The time of a lost point does not lead to an earlier one.
    let points = follower.points();
    let lost = points.iter().find(|point| point["time"] == *time).unwrap()["number"]
        .as_u64()
        .unwrap();
    sh.run(&format!("rm repo/points/{lost:012}*"));
    for flags in ["", "--dry-run"] {
        sh.expect(
            1,
            "may be lost",
            &format!("g backup restore repo --at {time} --prefix a --exact {flags}"),
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merge_that_keeps_the_revision_is_a_change() {
    let (_cluster, sh) = one_host().await;
    sh.run("for n in $(seq 9); do g kv put 0 $n; done");
    let mut follower = Background::start(&sh, "", "follow repo --every 100ms");
    follower.next_point().await;
    assert_eq!(follower.stop("TERM").await, Some(0));
    // The upper shard stays behind the lower, whose revision the merged one keeps.
    sh.run("g kv put --hex ff00 80; g admin merge 1 --wait");
    let state = sh.run("g kv export");
    let mut follower = Background::start(&sh, "", "follow repo --every 100ms");
    follower.next_point().await;
    assert_eq!((follower.stop("TERM").await, follower.fulls()), (Some(0), 0));
    sh.run("g kv delete --hex ff00; g backup restore repo --exact --into-non-empty");
    assert_eq!(sh.run("g kv export"), state);
}
