//! A short run of the default mix against real processes, judged as any other run is.

#![allow(clippy::unwrap_used)]

use std::process::Command;

use godwit_localcluster::{demanding_turn, need};

const SEED: &str = "1";
/// How long faults go on: most classes of the mix strike within it.
const SECONDS: &str = "40";

#[test]
fn a_short_run_of_the_default_mix_is_ok() {
    run_is_ok(&["--seconds", SECONDS]);
}

#[test]
#[ignore = "long"]
fn large_values_survive_moves_between_regions() {
    if need::lacks(&[need::NETWORK_FAULTS]) {
        return;
    }
    let flags = "--wan --round-trips 20,30,40 --seconds 10 --shards 2 --rate 40 --workload register --nemesis move-replica";
    run_is_ok(&Vec::from_iter(flags.split(' ')));
}

fn run_is_ok(flags: &[&str]) {
    let _alone = crate::CPUS.write();
    let _turn = demanding_turn(env!("CARGO_TARGET_TMPDIR")).unwrap();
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
