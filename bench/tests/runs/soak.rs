//! `bench soak` on real hosts, for a few seconds.

use std::process::Command;

use serde_json::Value;

#[test]
#[ignore = "long"]
fn entities_are_copied_by_feeds_and_each_host_is_sampled() {
    let directory = tempfile::tempdir().expect("a directory");
    let status = Command::new(env!("CARGO_BIN_EXE_bench"))
        .args("soak --duration-s 8 --keys 128 --rate 200 --json soak.json".split(' '))
        .current_dir(&directory)
        .status();
    assert!(status.expect("the program runs").success());
    let json = std::fs::read(directory.path().join("soak.json")).expect("a report");
    let report: Value = serde_json::from_slice(&json).expect("JSON");
    let mut figures = report["figures"].as_array().expect("figures").iter();
    let read_back = figures.find(|figure| figure["name"] == "Keys of entities read back");
    assert!(read_back.is_some_and(|figure| figure["value"].as_f64() > Some(0.0)));
    let samples = report["series"]["Host 3, MiB: anonymous: row cache"].as_array();
    assert_eq!(samples.map(Vec::len), Some(4));
}
