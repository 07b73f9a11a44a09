//! While a region is lost, points lack only what it held, say so, and harm nothing in a restore.

use serde_json::{Value, json};

use super::support::{Background, directory, manifests};
use crate::command_line::Shell;
use crate::harness::{Cluster, eventually, free_address, until};
use crate::monitoring::samples;
use crate::over_shards::support::prepare;
use crate::restored_rules::hosts_in;

/// The keys under `a`, `m` and `z`, and the entities ann and dan, are in eu. Those under `t`, bob, cy and the keyspace
/// are in us, which is the second host. The directory of `users` is in the region that is named.
async fn two_regions(directory: &str) -> (Cluster, Shell) {
    let cluster = hosts_in(&["eu", "us"]).await;
    let sh = Shell::new(&cluster.addresses());
    sh.run(
        "retry g kv put a1 1; for p in a m z; do g admin rules prefix $p --regions eu; done
         g admin rules prefix t --regions us; for key in m1 t1 t2 z1; do g kv put $key 1; done
         g keyspace create shop --regions us; g collection create users
         for id in ann bob cy dan; do retry g kv --entity users/$id put k 1; done
         for it in 'ann eu' 'dan eu' 'bob us' 'cy us'; do retry g collection move users/$it; done",
    );
    for (key, region) in [
        ("users/at/000/", "eu"),
        ("users/at/001/", "us"),
        ("users/where/", directory),
    ] {
        let wanted = 1 + u64::from(region == "us");
        eventually("the shard is in its region", || async {
            let shards = cluster.shards().await;
            let shard = shards.iter().rfind(|it| it.start <= key.as_bytes()).unwrap();
            if matches!(&shard.replicas[..], [only] if only.host_id == wanted) && shard.migration_id == 0 {
                return Ok(());
            }
            let (id, from) = (shard.shard_id, 3 - wanted);
            sh.run(&format!(
                "g admin move {id} --from {from} --to {wanted} --wait || true"
            ));
            Err(format!("{shard:?}"))
        })
        .await;
    }
    (cluster, sh)
}

/// The first that it has reported from the index `from` on.
async fn first_point(follower: &Background, from: usize, is_partial: bool) -> Value {
    eventually("such a point", || async {
        let mut points = follower.points().into_iter().skip(from);
        let found = points.find(|point| point["partial"] == is_partial);
        found.ok_or_else(|| follower.errors())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_region_makes_points_partial_until_it_returns() {
    let ((mut cluster, sh), target) = tokio::join!(two_regions("eu"), Cluster::start(1, 1));
    let (client, monitor) = (cluster.client().await, free_address());
    let follow = format!("follow repo --every 200ms --metrics-listen {monitor}");
    let mut follower = Background::start(&sh, "", &follow);
    follower.next_point().await;
    cluster.hosts[1].kill();
    cluster.hosts[1].start("");
    sh.run("retry g kv put t1 2");
    follower.next_point().await;
    assert!(
        follower.points().iter().all(|it| it["partial"] == false),
        "a restart"
    );

    cluster.hosts[1].kill();
    // It locks the first key of a shard, until us decides.
    prepare(&client, "t", "m").await;
    sh.run("g kv put a1 2; g kv --entity users/ann put k 2");
    let point = first_point(&follower, 0, true).await;
    let lacks = [
        "slot 1 (us) of the collection users",
        r#"the keys from "t" to "u""#,
        "keyspace shop",
        r#"the writes of undecided transactions to the keys from "m" to "n""#,
    ];
    for command in ["list", "verify"] {
        let (text, document) = (
            sh.run(&format!("g backup {command} repo")),
            sh.run(&format!("g backup {command} repo --json")),
        );
        for part in lacks {
            assert!(text.contains(part), "{text}");
            assert!(document.contains(&json!(part).to_string()), "{document}");
        }
    }
    assert_eq!(point["unavailable"]["keyspaces"], json!(["shop"]));
    let metrics = samples(&monitor);
    assert!(
        metrics["godwit_backup_last_point_age_seconds"] > 10.0
            && metrics["godwit_backup_partial_points_total"] > 0.0
            && metrics[r#"godwit_backup_last_point_missing{kind="slots"}"#] == 1.0,
        "{metrics:?}"
    );

    let there = format!("export GODWIT_CONNECT={}", target.hosts[0].address);
    let restore = format!("g backup restore repo --at {} --widen", point["time"]);
    let whole = format!(
        "The last whole point before it is point {}",
        point["number"].as_u64().unwrap() - 1
    );
    for refused in [&restore, "g backup restore repo"] {
        sh.expect(1, &whole, &format!("{there}; {refused}"));
    }
    sh.expect(
        0,
        "listed without their keys: 2",
        &format!("{there}; {restore} --allow-partial"),
    );
    assert_eq!(
        sh.run(&format!(
            "{there}; g kv get a1; g kv --entity users/ann get k; g kv count --prefix t; g kv count --prefix users/where/"
        )),
        "2\n2\n0\n4\n"
    );
    let before = follower
        .points()
        .into_iter()
        .rfind(|it| it["partial"] == false)
        .unwrap();
    let bob = format!(
        "g backup restore repo --at {} --widen --entity users/bob",
        before["time"]
    );
    assert_eq!(
        sh.run(&format!("{there}; {bob} >&2; g kv --entity users/bob get k")),
        "1\n"
    );

    cluster.hosts[1].start("");
    sh.run("retry g kv delete t2; retry g kv put m 1");
    first_point(&follower, point["number"].as_u64().unwrap() as usize, false).await;
    follower.next_point().await;
    until("the age falls", || {
        samples(&monitor)["godwit_backup_last_point_age_seconds"] < 10.0
    })
    .await;
    assert_eq!((follower.stop("TERM").await, follower.fulls()), (Some(0), 1));
    let saved = manifests(&directory(&sh).join("repo"));
    for manifest in &saved[1..] {
        let text = manifest.to_string();
        assert!(
            !text.contains(r#""whole""#) && !text.contains(".snapshot"),
            "{text}"
        );
        assert_eq!(manifest["format"] == 3, manifest["unavailable"].is_object());
    }
    let compared = sh.json("g backup restore repo --into-non-empty --exact --dry-run --json");
    assert_eq!(
        ["added", "changed", "deleted"].map(|it| &compared[it]),
        [0; 3],
        "{compared}"
    );

    sh.run(
        "for key in a1 a2 m2 t1 t3; do g kv put $key 3; done; g kv --entity users/ann put extra 3
         g collection move users/cy eu; g collection move users/dan us; g kv --entity users/dan put k 3",
    );
    sh.expect(
        1,
        "choose a whole point",
        &format!("{restore} --allow-partial --exact --entity users/cy"),
    );
    sh.run(&format!(
        "{restore} --allow-partial --exact --into-non-empty; g collection check users"
    ));
    assert_eq!(
        sh.run(
            "g kv count --prefix a; for key in a1 m2 t1 t3; do g kv get $key; done; g kv count --prefix t"
        ),
        "1\n2\n3\n3\n3\n2\n"
    );
    assert_eq!(
        sh.run(
            "for id in ann bob cy dan; do g kv --entity users/$id get k; done; g kv count --prefix users/"
        ),
        "2\n1\n1\n1\n12\n"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_starts_and_restarts_without_a_region_and_its_directory() {
    let (mut cluster, sh) = two_regions("us").await;
    let follow = "follow repo --every 200ms --keep 1s";
    cluster.hosts[1].kill();
    for kind in ["full", "incremental"] {
        let mut follower = Background::start(&sh, "", follow);
        let point = first_point(&follower, 0, true).await;
        assert!(
            point["kind"] == kind && point["unavailable"]["directories"] == json!(["users"]),
            "{point}"
        );
        assert_eq!(follower.stop("TERM").await, Some(0));
    }
    sh.expect(1, "No earlier point is whole", "g backup restore repo --prefix a");

    cluster.hosts[1].start("");
    let state = sh.run("retry g kv get t1; retry g kv --entity users/bob get k; g kv export");
    sh.run(
        "g collection move users/cy eu; g collection move users/dan us; g kv --entity users/ann put k 2
         g backup restore repo --allow-partial --exact --entity users/ann
         g backup restore repo --allow-partial --exact --prefix users/; g collection check users
         g collection move users/cy us",
    );
    assert_eq!(sh.run("g kv export"), state);

    let mut follower = Background::start(&sh, "", "follow repo --every 200ms");
    first_point(&follower, 0, false).await;
    assert_eq!((follower.stop("TERM").await, follower.fulls()), (Some(0), 0));
    sh.run("g kv delete t1; g kv delete z1; g kv put t3 1; g backup restore repo --exact --into-non-empty");
    assert_eq!(sh.run("g kv export"), state);
    assert!(sh.run("g backup verify repo --all").contains("partial points"));
}
