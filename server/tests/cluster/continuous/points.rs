//! Every point of a followed cluster is the state at its time, whatever happens to the follower, the shards or the
//! destination.

use std::cell::RefCell;

use godwit_localcluster::need;

use super::support::{Background, directory, manifests};
use crate::harness::{Cluster, eventually, free_address, until};
use crate::monitoring::{names_in, samples};
use crate::restores::one_host;

#[tokio::test(flavor = "multi_thread")]
async fn points_survive_splits_merges_restarts_and_outages() {
    let ((mut source, sh), target) = tokio::join!(one_host(), Cluster::start(1, 1));
    let (repository, monitor) = (directory(&sh).join("repo"), free_address());
    let follow = format!("follow repo --every 200ms --metrics-listen {monitor}");
    let mut states = Vec::new();
    let mut save = async |follower: &Background, script: &str| {
        let state = sh.run(&format!("{{ {script}; }} >&2; g kv export"));
        states.push((follower.next_point().await, state));
    };
    sh.run(r#"for p in a z; do seq -f "{\"key\":\"$p%g\",\"value\":\"v\"}" 200; done | g kv import"#);
    let mut follower = Background::start(&sh, "", &follow);
    save(&follower, ":").await;
    save(
        &follower,
        "g kv put a1 1; g admin split 1 --at m --wait; g kv delete z1",
    )
    .await;
    // The next point continues two shards of its base, each from its own revision.
    assert_eq!(follower.stop("KILL").await, None);
    sh.run("g kv put z2 2; g kv put z3 2; g kv put a2 2; g admin merge 1 --wait; g kv delete a3");
    let mut follower = Background::start(&sh, "", &follow);
    save(&follower, ":").await;
    let saved = manifests(&repository);
    let shards = saved[1..]
        .iter()
        .flat_map(|manifest| manifest["shards"].as_array().unwrap());
    assert_eq!(
        shards
            .map(|shard| shard["versions"].as_u64().unwrap())
            .sum::<u64>(),
        6
    );

    let exported = samples(&monitor);
    let mut watched = names_in("alerts.yml");
    watched.retain(|name| name.starts_with("godwit_backup_"));
    assert!(!watched.is_empty() && watched.iter().all(|name| exported.contains_key(name)));
    sh.run("mv repo away; g kv put a4 3");
    follower.until_it_says("the destination failed").await;
    until("the age grows", || {
        samples(&monitor)["godwit_backup_last_point_age_seconds"] > 1.0
    })
    .await;
    save(&follower, "mv away repo").await;

    source.hosts[0].kill();
    source.hosts[0].start("");
    save(&follower, "retry g kv put a5 4").await;
    assert_eq!(follower.stop("TERM").await, Some(0));
    assert_eq!(sh.run("ls scratch"), "", "also that of the killed follower");

    // As after an outage that outlasts the retention.
    sh.run("g kv delete z4");
    let client = source.client().await;
    let newest = client.put("a6", "5").await.unwrap().revision;
    client.compact("a6", newest).await.unwrap();
    let mut follower = Background::start(&sh, "", &follow);
    save(&follower, ":").await;
    assert!(follower.errors().contains("saved whole"));
    assert_eq!(follower.stop("TERM").await, Some(0));

    let there = format!("export GODWIT_CONNECT={}", target.hosts[0].address);
    for flags in ["--into-non-empty", "--prefix a", "--prefix a --dry-run"] {
        let restore = format!("{there}; g kv put a 0; g backup restore repo --exact {flags}");
        sh.expect(1, "--allow-other-cluster", &restore);
    }
    assert_eq!(sh.run(&format!("{there}; g kv count")), "1\n");
    for (time, state) in states.iter().rev() {
        let restore =
            format!("g backup restore repo --at {time} --exact --into-non-empty --allow-other-cluster");
        let restored = sh.run(&format!("{there}; {restore} | grep -q 'of {time}'; g kv export"));
        assert!(restored == *state, "at {time}");
    }
    assert_eq!(sh.run("g backup list repo | grep -c full"), "1\n");
    sh.expect(
        1,
        "the oldest is of",
        "g backup restore repo --at 2001-01-01T00:00:00Z",
    );
    sh.expect(
        1,
        "holds backups of cluster",
        &format!("{there}; g backup {follow}"),
    );

    sh.run("rm repo/points/000000000002-*");
    sh.expect(1, "point 2 is missing", "g backup verify repo");
    let follower = Background::start(&sh, "", &follow);
    follower.next_point().await;
    assert_eq!(follower.points()[0]["kind"], "full");
    sh.expect(0, "cannot be restored", "g backup verify repo");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_followers_ends_and_only_expired_chains_are_pruned() {
    let (_cluster, sh) = one_host().await;
    sh.run("g kv put a 1; mkdir -p repo/points; touch repo/notes repo/points/{1.json,000000000001.txt}");
    let start = || RefCell::new(Background::start(&sh, "", "follow repo --every 200ms --keep 1s"));
    let followers = [start(), start()];
    let loser = eventually("one ends", || async {
        followers
            .iter()
            .position(|it| it.borrow_mut().has_ended())
            .ok_or_else(String::new)
    })
    .await;
    let mut followers = Vec::from(followers.map(RefCell::into_inner));
    let (mut loser, mut winner) = (followers.remove(loser), followers.remove(0));
    assert_eq!(loser.exit_code().await, Some(1));
    assert!(
        loser.errors().contains("only one may write there"),
        "{}",
        loser.errors()
    );

    winner.until_it_says("pruned points").await;
    winner.next_point().await;
    assert_eq!(winner.stop("TERM").await, Some(0));
    let listed = sh.json("g backup list repo --json");
    let points = listed["points"].as_array().unwrap();
    let (oldest, newest) = (&points[0], points.last().unwrap());
    assert!(
        oldest["number"].as_u64() > Some(1) && oldest["kind"] == "full",
        "{listed}"
    );
    for point in [oldest, newest] {
        sh.run(&format!(
            "g backup verify repo --at {} | grep -q '1 key of'",
            point["time"]
        ));
    }
    sh.run("ls repo/notes repo/points/{1.json,000000000001.txt}; test ! -e repo/points/000000000001.json");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_encrypted_chain_needs_its_key_and_every_byte() {
    if need::lacks(&[need::AGE]) {
        return;
    }
    let (cluster, sh) = one_host().await;
    sh.run("for key in one two wrong; do age-keygen -o $key; done; g kv put secret 1");
    sh.expect(1, "cannot encrypt", "g backup follow repo --encrypt-to age1typo");
    sh.expect(
        1,
        "a private one",
        "g backup follow repo --encrypt-to $(tail -n 1 one)",
    );
    let recipients = "--encrypt-to $(age-keygen -y one) --encrypt-to $(age-keygen -y two)";
    let mut follower = Background::start(&sh, "", &format!("follow repo --every 10ms {recipients}"));
    let client = cluster.client().await;
    // Long enough to be merged in passes.
    for count in 0..66_usize {
        client
            .put(format!("k{}", count % 7), count.to_string())
            .await
            .unwrap();
        client.delete(format!("k{}", (count + 3) % 7)).await.unwrap();
        until("a point", || follower.points().len() > count).await;
    }
    follower.next_point().await;
    assert_eq!(follower.stop("TERM").await, Some(0));
    let state = sh.run("g kv export");
    sh.run("if grep -rq 'GODWIT\\|secret' repo; then exit 1; fi; g backup list repo | grep -q yes; g kv delete --prefix '' --all");

    sh.expect(1, "--identity", "g backup restore repo");
    sh.expect(1, "no identity matched", "g backup restore repo --identity wrong");
    for object in ["000000000009-*", "000000000009.json"] {
        let damage = format!(
            "cp -r repo copy; file=$(echo copy/points/{object})
             printf '\\0\\1\\2\\3\\4\\5' | dd of=$file bs=1 seek=$(($(stat -c %s $file) - 30)) conv=notrunc"
        );
        sh.expect(
            1,
            "points/000000000009",
            &format!("{damage}; g backup restore copy --identity one"),
        );
        sh.run("rm -r copy");
    }
    assert_eq!(sh.run("g kv count"), "0\n");
    let restored = sh.expect(
        0,
        "merging",
        "g backup restore repo --identity two >&2; g kv export",
    );
    assert_eq!(restored, state);

    // A passphrase needs a terminal, so a script stands in for the step that asks.
    let asked = sh.run(
        r##"mkdir bin; echo age-encryption.org/v1 >locked
           echo "#!/bin/sh
           if [ \"\$3\" = locked ]; then echo >>asked; cat one; else exec $(command -v age) \"\$@\"; fi" >bin/age
           chmod +x bin/age; PATH=$PWD/bin:$PATH g backup verify repo --identity locked >&2; cat asked"##,
    );
    assert_eq!(asked, "\n");

    sh.expect(1, "pass --encrypt-to", "g backup follow repo");
    sh.expect(
        1,
        "points expire",
        "g backup create later --incremental-from repo",
    );

    // The old keys must not be needed for new points.
    let follower = Background::start(
        &sh,
        "",
        "follow repo --every 200ms --encrypt-to $(age-keygen -y wrong)",
    );
    follower.next_point().await;
    sh.run("g backup verify repo --identity wrong");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_passphrase_of_an_ssh_key_is_asked_for_once() {
    if need::lacks(&[need::AGE, need::SSH_KEYGEN]) {
        return;
    }
    let (_cluster, sh) = one_host().await;
    sh.run("ssh-keygen -q -t ed25519 -a 1 -C '' -N secret -f key; cp key before; g kv put a 1");
    let follow = r#"follow repo --every 100ms --encrypt-to "$(cat key.pub)""#;
    let mut follower = Background::start(&sh, "", follow);
    until("three points", || follower.points().len() >= 3).await;
    assert_eq!(follower.stop("TERM").await, Some(0));
    let verify = |passphrase: &str| {
        format!(
            r"printf '#!/bin/sh\necho >>asked; echo {passphrase}\n' >ask; chmod +x ask
              SSH_ASKPASS=$PWD/ask SSH_ASKPASS_REQUIRE=force g backup verify repo --all --identity key"
        )
    };
    sh.run(&verify("secret"));
    assert_eq!(sh.run("cmp key before; cat asked"), "\n");
    sh.expect(1, "cannot unlock key", &verify("wrong"));
}

#[tokio::test]
async fn a_backup_that_fails_or_is_killed_does_not_block_the_next() {
    let (_cluster, sh) = one_host().await;
    sh.run("head -c 100000 /dev/urandom | g kv put large");
    // Beyond the limit, a write fails if SIGXFSZ is ignored, and kills the process otherwise.
    sh.expect(
        1,
        "File too large",
        "trap '' XFSZ; ulimit -f 20; g backup create new/monday",
    );
    assert_eq!(sh.run("ls"), "");
    sh.run("! (ulimit -c 0 -f 20; g backup create monday); ls monday/shard-1.frames; touch monday/notes");
    sh.expect(1, "is not empty", "g backup create monday");
    sh.run("rm monday/notes monday/shard-1.frames; touch monday/shard-9.frames");
    sh.run("g backup create monday; g backup verify monday");
    sh.expect(1, "--at needs", "g backup verify monday --at 1h");
    sh.expect(1, "already holds a backup", "g backup follow monday");
}
