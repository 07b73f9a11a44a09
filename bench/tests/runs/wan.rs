//! `bench wan` on real hosts, with small tenants and a light load.

use std::process::Command;

use godwit_localcluster::need;
use serde_json::Value;

/// The exit code, the report and the plot; `None` on a machine without private namespaces.
fn wan(flags: &str) -> Option<(Option<i32>, Value, String)> {
    if need::lacks(&[need::TUN_DEVICES]) {
        return None;
    }
    let directory = tempfile::tempdir().expect("a directory");
    let output = Command::new(env!("CARGO_BIN_EXE_bench"))
        .args("wan --quick --tenant-mb 1 --rate 30 --phase-s 1 --json wan.json".split(' '))
        .args(flags.split(' '))
        .current_dir(&directory)
        .output()
        .expect("the program runs");
    println!("{}", String::from_utf8_lossy(&output.stderr));
    let read = |name| std::fs::read_to_string(directory.path().join(name)).expect("a report");
    Some((
        output.status.code(),
        serde_json::from_str(&read("wan.json")).expect("JSON"),
        read("wan.svg"),
    ))
}

#[test]
#[ignore = "long"]
fn tenants_are_followed_and_the_targets_are_measured() {
    let Some((code, report, plot)) = wan("--survive region --reads local --set profiler.window_ms=6000")
    else {
        return;
    };
    assert_eq!(code, Some(0));
    assert_eq!(report["verdicts"].as_array().map(Vec::len), Some(4));
    // Puts wait for a second region, so the links are in effect.
    assert!(report["runs"][0]["phases"]["local_reads"]["p99_ms"].as_f64() >= Some(80.0));
    assert!(plot.contains("clients move at"), "{plot}");
}

#[test]
fn a_tenant_that_is_not_followed_fails_the_run() {
    let Some((code, report, _)) = wan("--patience-s 1 --set balancer.enabled=false") else {
        return;
    };
    assert_eq!(code, Some(1));
    let error = report["runs"][0]["error"].to_string();
    assert!(error.contains("was not followed"), "{error}");
}
