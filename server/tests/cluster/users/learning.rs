//! A collection learns when to move its entities.

use std::time::Duration;

use client::Client;
use futures_util::future::join_all;

use super::support::three_regions;
use crate::harness::{PATIENCE, eventually};

const TRAVELERS: usize = 120;
const OTHERS: usize = 150;

/// Reads some users at once, each this many times.
async fn visit(client: &Client, users: std::ops::Range<usize>, accesses: usize) {
    let visits = users.map(async |user| {
        let entity = client.entity("users", &user.to_string()).unwrap();
        for _ in 0..accesses {
            assert_eq!(entity.get("k").await.unwrap().unwrap().value, "v");
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    });
    join_all(visits).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_teach_a_move_at_the_first_access_and_a_job_then_moves_few() {
    let (cluster, sh, home) = three_regions().await;
    let [abroad, job] = [cluster.client_from("z2").await, cluster.client_from("z3").await]
        .map(|it| it.with_deadline(PATIENCE));
    let (last, users) = (TRAVELERS + OTHERS, || {
        sh.json("g collection list --json")["collections"][0].take()
    });
    let entity = |user: usize| home.entity("users", &user.to_string()).unwrap();
    join_all((0..=last).map(async |user| entity(user).put("k", "v").await.unwrap())).await;
    sh.run("g admin resume balance");
    crate::harness::until("the slots are in place", || users()["ready"] == true).await;
    assert_eq!(users()["rule"]["name"], "fixed");

    // Those who stay keep it from looking like a failover.
    tokio::join!(
        visit(&abroad, 0..TRAVELERS, 12),
        visit(&home, TRAVELERS..last, 14)
    );
    eventually("a rule for sessions is learned", || async {
        let rule = users()["rule"].take();
        let is_eager = rule["name"].as_str().unwrap().starts_with("learned 8/");
        is_eager.then_some(()).ok_or(rule.to_string())
    })
    .await;
    eventually("every host knows the rule", || async {
        let explained = sh.run(&format!("g collection explain users/{last}"));
        explained
            .contains("under the fixed criterion")
            .then_some(())
            .ok_or(explained)
    })
    .await;
    let region_of = async |user| entity(user).locate().await.unwrap().unwrap().region;
    visit(&home, TRAVELERS..last, 1).await;
    visit(&abroad, last..last + 1, 1).await;
    eventually("one access has moved it", || async {
        let region = region_of(last).await;
        (region == "b").then_some(()).ok_or(region)
    })
    .await;

    for user in TRAVELERS..last {
        job.entity("users", &user.to_string())
            .unwrap()
            .get("k")
            .await
            .unwrap();
        // At home, and no use of a user that the job has read.
        home.entity("users", "resident")
            .unwrap()
            .put("k", "v")
            .await
            .unwrap();
    }
    eventually("the job has moved its share of the cap", || async {
        let regions = join_all((TRAVELERS..last).map(region_of)).await;
        let moved = regions.iter().filter(|region| *region == "c").count();
        assert!(moved <= 50, "{moved}");
        (moved == 50).then_some(()).ok_or(moved.to_string())
    })
    .await;
}
