//! Nothing prunes backups that the operator has not given up.

use std::path::Path;

use super::support::{Background, directory};
use crate::command_line::{Shell, one_host};
use crate::harness::{Cluster, until};

const FOLLOW: &str = "follow repo --every 100ms --full-every 100ms";
const HAS_FIRST_POINT: &str = "test -e repo/points/000000000001.json";

/// Runs a follower until it has pruned once, and returns its log.
async fn follow(sh: &Shell, flags: &str) -> String {
    let mut follower = Background::start(sh, "", &format!("{FOLLOW} {flags}"));
    follower.next_point().await;
    assert_eq!(follower.stop("TERM").await, Some(0));
    follower.errors()
}

/// Makes the records those of release 0.6.
fn remove_retention(repository: &Path) {
    for entry in repository.join("points").read_dir().unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "json") {
            let record = std::fs::read_to_string(&path).unwrap();
            let (head, _) = record.split_once(r#""keep_ms""#).unwrap();
            let signed = |checksum: u32| format!(r#"{head}"checksum":{checksum}}}"#);
            std::fs::write(path, signed(crc32c::crc32c(signed(0).as_bytes()))).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_destination_keeps_its_retention_until_a_shorter_one_is_confirmed() {
    let (_cluster, sh) = one_host().await;
    let mut follower = Background::start(&sh, "", &format!("{FOLLOW} --keep 365d"));
    until("there are several chains", || {
        follower.points().len() > 10 && follower.fulls() > 1
    })
    .await;
    assert_eq!(follower.stop("TERM").await, Some(0));

    assert!(follow(&sh, "").await.contains("keeping points for 365 days"));
    for flags in ["--keep 6m", "--keep 6m --shorten-to 30d"] {
        let refusal = "older than 6 minutes. Leave it out, or give them up by adding --shorten-to 6m";
        sh.expect(1, refusal, &format!("g backup {FOLLOW} {flags}"));
    }

    remove_retention(&directory(&sh).join("repo"));
    for flags in ["", "--keep 1ms"] {
        assert!(follow(&sh, flags).await.contains("records no retention"));
    }
    assert!(follow(&sh, "--keep 365d").await.contains("keeping points"));
    sh.run(HAS_FIRST_POINT);

    follow(&sh, "--keep 1ms --shorten-to 1ms").await;
    sh.expect(1, "", HAS_FIRST_POINT);

    sh.run("for record in repo/points/*.json; do echo >$record; done");
    sh.expect(1, "may be of another cluster", &format!("g backup {FOLLOW}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_drops_waiting_points_fails() {
    let (_cluster, sh) = one_host().await;
    let mut follower = Background::start(&sh, "", "follow repo --every 100ms");
    follower.next_point().await;
    sh.run("mv repo away");
    follower.until_it_says("the destination failed").await;
    assert_eq!(follower.stop("TERM").await, Some(1), "{}", follower.errors());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_series_keeps_its_number_and_the_backups_of_other_clusters() {
    let ((_cluster, sh), successor) = tokio::join!(one_host(), Cluster::start(1, 1));
    let name = |day: u32| format!("shop.202701{day:02}T030000Z");
    let daily = |day, flags: &str| format!("g backup create {0}; g backup prune {0} {flags}", name(day));
    let days = || sh.run("ls | cut -c 12-13 | xargs");

    // As the chart of release 0.6 has left them.
    for day in 1..=3 {
        sh.run(&format!("g backup create {}", name(day)));
    }
    sh.expect(0, "does not record", &daily(4, ""));
    sh.expect(0, "does not record", &daily(5, "--keep-last 2"));
    assert_eq!(days(), "01 02 03 04 05\n");
    sh.run(&daily(6, "--keep-last 5"));
    sh.run(&daily(7, ""));
    assert_eq!(days(), "03 04 05 06 07\n");
    sh.expect(1, "adding --shorten-to 2", &daily(8, "--keep-last 2"));
    assert_eq!(days(), "03 04 05 06 07 08\n");
    sh.run(&daily(9, "--keep-last 2 --shorten-to 2"));
    sh.run(&format!(
        "g backup prune {} --keep-last 1 --shorten-to 1",
        name(8)
    ));
    sh.run(&format!("g backup prune {} --keep-last 2", name(9)));
    assert_eq!(days(), "08 09\n");

    sh.run(&format!("mkdir {}", name(1)));
    for day in 10..=12 {
        let there = &successor.hosts[0].address;
        sh.run(&format!("export GODWIT_CONNECT={there}; {}", daily(day, "")));
    }
    assert_eq!(days(), "01 08 09 11 12\n");

    let damaged = format!(
        "g backup create {0}; rm {0}/*.frames; g backup prune {0}",
        name(13)
    );
    sh.expect(1, ".frames", &damaged);
    assert_eq!(days(), "01 08 09 11 12 13\n");
}
