//! A short run of the default mix against real processes, judged as any other run is.

#![allow(clippy::unwrap_used)]

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use godwit_localcluster::need;

const SEED: &str = "1";
/// How long faults go on: most classes of the mix strike within it.
const SECONDS: &str = "40";

#[test]
fn a_short_run_of_the_default_mix_is_ok() {
    run_is_ok(&["--seconds", SECONDS]);
}

#[test]
fn large_values_survive_moves_between_regions() {
    if need::lacks(&[need::NETWORK_FAULTS]) {
        return;
    }
    let flags = "--wan --round-trips 20,30,40 --seconds 10 --shards 2 --rate 40 --workload register --nemesis move-replica";
    run_is_ok(&Vec::from_iter(flags.split(' ')));
}

/// Beside the previous release, a cluster keeps a version that has no partial points. This build stands in for it.
#[test]
#[ignore = "long"]
fn a_follower_beside_the_previous_release_needs_no_partial_point() {
    let folder = tempfile::tempdir().unwrap();
    let previous = folder.path().join("godwit");
    let script = format!(
        "#!/bin/sh\nexec '{}' godwit \"$@\"\n",
        env!("CARGO_BIN_EXE_jepsen")
    );
    std::fs::write(&previous, script).unwrap();
    std::fs::set_permissions(&previous, Permissions::from_mode(0o755)).unwrap();
    let flags = "--swarm --parts keys,backup-follow,previous-release --nemesis none --seconds 3 --rate 100 --previous";
    run_is_ok(&Vec::from_iter(flags.split(' ').chain(previous.to_str())));
}

fn run_is_ok(flags: &[&str]) {
    let _alone = crate::CPUS.write();
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_jepsen"))
        .args(["run", "--seed", SEED, "--out"])
        .arg(folder.path().join("run"))
        .args(flags)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    println!("{said}");
    if !output.status.success() {
        let kept = folder.keep();
        panic!(
            "seed {SEED}, {}, files in {}: {said}{}",
            output.status,
            kept.display(),
            String::from_utf8_lossy(&output.stderr)
        );
    }
    assert!(said.contains("ok"), "{said}");
}
