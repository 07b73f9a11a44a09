//! `godwit demo` through the binary, on a small trace whose load follows the sun.

use serde_json::Value;

use crate::harness::godwit;

const ZONES: &str = "origin,lat,lon\neast,0,10\nmiddle,0,0\nwest,0,-10\n";

/// Forty days in which four keys are used from each of three origins for eight hours.
fn trace() -> String {
    let mut csv = "timestamp_ms,user_id,data_id,origin,op,size\n".to_owned();
    for hour in 0..40 * 24 {
        let origin = ["east", "middle", "west"][hour % 24 / 8];
        for row in 0..12 {
            let (at_ms, key) = (hour * 3_600_000 + row * 60_000, row % 4);
            csv += &format!("{at_ms},{origin}{row},key{key},{origin},session,512\n");
        }
    }
    csv
}

fn assert_verdict_unless_saturated(report: &Value, out: &str) {
    let is_saturated = report["details"]["saturation"]["prevents_verdict"]
        .as_bool()
        .unwrap();
    let said = ["NO VERDICT", "the best fixed placement: ratio"].map(|text| out.contains(text));
    assert_eq!(said, [is_saturated, !is_saturated], "{out}");
}

/// Returns the report, and the output and errors, of one day under the model and the fixed placement.
fn quick_demo(clock_speed: u32) -> (Value, String, String) {
    crate::cpu::reserve();
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    std::fs::write(path("trace"), trace()).unwrap();
    std::fs::write(path("zones"), ZONES).unwrap();
    let files = ["trace", "zones", "report", "svg"].map(|name| format!("--{name}={}", path(name).display()));
    let clock_speed = format!("--clock-speed={clock_speed}");
    let mut arguments = vec![
        "demo",
        "--quick",
        &clock_speed,
        "--shards=4",
        "--policies=burn-model,static-majority",
    ];
    arguments.extend(files.iter().map(String::as_str));
    let (code, out, error) = godwit(&arguments);
    assert_eq!(code, Some(0), "{out}{error}");
    assert!(std::fs::read_to_string(path("svg")).unwrap().starts_with("<svg"));
    let report = serde_json::from_slice(&std::fs::read(path("report")).unwrap()).unwrap();
    (report, out, error)
}

/// On this clock a move has seconds to end, unless the CPUs are saturated, in which case the demo must say so.
#[test]
#[ignore = "long"]
fn the_clients_meet_the_shorter_round_trips_that_the_simulation_predicts() {
    let (report, out, _) = quick_demo(900);
    let rtt = |policy: &str| report["policies"][policy]["rtt_mean_us"].as_f64().unwrap();
    let is_ahead = rtt("burn-model") < 0.7 * rtt("static-majority");
    assert!(is_ahead || out.contains("NO VERDICT"), "{out}");
}

#[test]
fn the_model_moves_data_and_quorums_to_the_clients_and_nothing_is_lost() {
    let (report, out, error) = quick_demo(18_000);
    let figure = |pointer: &str| report.pointer(pointer).unwrap().as_f64().unwrap();
    assert_eq!(
        ["/ops", "/lost_writes", "/errors"].map(figure),
        [1_152.0, 0.0, 0.0]
    );
    // How soon a move ends depends on the machine, so only the simulated round trips are compared.
    let rtt = |policy| figure(&format!("/details/predictions/{policy}/rtt_mean_us"));
    assert!(rtt("burn-model") < 0.7 * rtt("static-majority"), "{out}");
    let fixed = |name| figure(&format!("/policies/static-majority/{name}"));
    assert_eq!(["home_moves", "bytes_moved"].map(fixed), [0.0, 0.0], "{out}");
    assert!(figure("/details/prices/burn-model/vote_shifts") > 0.0, "{out}");
    assert!(figure("/details/prices/burn-model/bytes_copied") > 0.0, "{out}");
    assert_eq!(
        figure("/details/prices/static-majority/replicas_per_shard"),
        3.0,
        "{out}"
    );
    let sent = |policy, purpose| figure(&format!("/details/prices/{policy}/region_bytes/{purpose}"));
    // Each of the 288 writes of 512 bytes has a voter in a second region.
    assert!(sent("static-majority", "replication") > 288.0 * 512.0, "{out}");
    assert_eq!(sent("static-majority", "standbys"), 0.0, "{out}");
    assert!(
        sent("burn-model", "standbys") > 0.0 && sent("burn-model", "moves") > 0.0,
        "{out}"
    );
    for line in [
        "profiler.clock_speed=18000",
        ", a model forecast which region",
        "The price: ",
        "killed under load",
        "none lost",
    ] {
        assert!(out.contains(line), "{line}: {out}");
    }
    assert!(error.contains("hour 12 of 24, "), "{error}");
    assert_verdict_unless_saturated(&report, &out);
}

#[test]
fn a_cold_start_is_compared_with_the_fixed_placement_day_by_day() {
    crate::cpu::reserve();
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    std::fs::write(path("trace"), trace()).unwrap();
    std::fs::write(path("zones"), ZONES).unwrap();
    let files = ["trace", "zones", "report"].map(|name| format!("--{name}={}", path(name).display()));
    let mut arguments = vec![
        "demo",
        "--cold",
        "--days=1",
        "--clock-speed=18000",
        "--window-min=60",
        "--survive=region",
        "--reads=local",
        "--policies=last-window",
    ];
    arguments.extend(files.iter().map(String::as_str));
    let (code, out, error) = godwit(&arguments);
    assert_eq!(code, Some(0), "{out}{error}");

    let report: Value = serde_json::from_slice(&std::fs::read(path("report")).unwrap()).unwrap();
    let figure = |pointer: &str| report.pointer(pointer).unwrap().as_u64().unwrap();
    assert_eq!(["/ops", "/lost_writes", "/errors"].map(figure), [576, 0, 0]);
    assert_eq!(
        figure("/details/cold/days/static-majority/0/result/home_moves"),
        0
    );
    assert_eq!(
        report["policies"]["last-window"],
        report["details"]["cold"]["days"]["last-window"][0]["result"]
    );
    let cpu_s = &report["details"]["cold"]["days"]["last-window"][0]["cpu_s"];
    assert!(cpu_s.as_f64() > Some(0.0), "{cpu_s}");
    assert!(
        out.contains("the fixed placement have the read rule local"),
        "{out}"
    );
    assert!(out.contains("  1  last-window"), "{out}");
    assert_verdict_unless_saturated(&report, &out);
}

#[test]
fn a_result_that_cannot_be_written_is_refused_before_training() {
    let directory = tempfile::tempdir().unwrap();
    let svg = format!("--svg={}/absent/demo.svg", directory.path().display());
    let (code, out, error) = godwit(&["demo", "--quick", &svg]);
    assert_eq!((code, out.as_str()), (Some(1), ""));
    assert!(error.contains("absent/demo.svg"), "{error}");
}
