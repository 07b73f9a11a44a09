//! `godwit plan simulate` on workloads whose best placements are known.

use serde_json::Value;
use tempfile::TempDir;

use super::harness::godwit;

const HOUR_S: u64 = 3_600;
const ZONES: [&str; 6] = ["us-1", "us-2", "eu-1", "eu-2", "ap-1", "ap-2"];
const NEAR_MICROS: f64 = 2_000.0;
const FAR_MICROS: f64 = 100_000.0;

/// Input files: three regions of two zones, and shards that part at `b` and `c`.
struct Files(TempDir);

impl Files {
    /// Each access is a second, a key and an origin, and writes 100 bytes.
    fn new(capacity_bytes: u64, accesses: impl Iterator<Item = (u64, &'static str, &'static str)>) -> Self {
        let mut log = "timestamp_ms,data_id,origin,op,size\n".to_owned();
        for (second, key, origin) in accesses {
            log += &format!("{},{key},{origin},put,100\n", (1_767_225_600 + second) * 1_000);
        }
        let mut hosts = "host,zone,region,lat,lon,capacity_bytes\n".to_owned();
        let mut rtt = "from,to,micros\n".to_owned();
        for (at, zone) in ZONES.iter().enumerate() {
            hosts += &format!("{zone},{zone},{},0,0,{capacity_bytes}\n", &zone[..2]);
            for other in &ZONES[..at] {
                let micros = if zone[..2] == other[..2] {
                    NEAR_MICROS
                } else {
                    FAR_MICROS
                };
                rtt += &format!("{zone},{other},{micros}\n");
            }
        }
        let files = Self(tempfile::tempdir().unwrap());
        for (flag, text) in [
            ("trace", &*log),
            ("hosts", &hosts),
            ("rtt-matrix", &rtt),
            ("split-at", "b\nc\n"),
        ] {
            std::fs::write(files.0.path().join(flag), text).unwrap();
        }
        files
    }

    fn run(&self, flags: &[&str]) -> (Option<i32>, String, String) {
        let files = ["trace", "hosts", "rtt-matrix", "split-at"]
            .map(|flag| format!("--{flag}={}", self.0.path().join(flag).display()));
        let files = files.each_ref().map(String::as_str);
        godwit(&[&["plan", "simulate", "--json"], &files[..], flags].concat())
    }

    /// The figures, by policy and field.
    fn simulate(&self, flags: &[&str]) -> impl Fn(&str, &str) -> f64 + use<> {
        let (code, output, errors) = self.run(flags);
        assert_eq!(code, Some(0), "{errors}");
        let report: Value = serde_json::from_str(&output).unwrap();
        assert_eq!(report["shards"], 3);
        move |name, field| {
            let mut policies = report["policies"].as_array().unwrap().iter();
            policies.find(|policy| policy["policy"] == name).unwrap()[field]
                .as_f64()
                .unwrap()
        }
    }
}

/// Two days in which the keys `a`, `b` and `c` are each used from one origin.
fn steady(capacity_bytes: u64, [a, b, c]: [&'static str; 3]) -> Files {
    let seconds = (0..48 * HOUR_S).step_by(300);
    Files::new(
        capacity_bytes,
        seconds.flat_map(|at| [(at, "a", a), (at, "b", b), (at, "c", c)]),
    )
}

#[test]
fn a_prefix_has_its_own_goal() {
    let files = steady(1 << 30, ["ap-2", "us-1", "eu-2"]);
    let mixed = files.simulate(&["--survive=zone", "--prefix-survive=b=region"]);
    let expected = (2.0 * NEAR_MICROS + FAR_MICROS) / 3.0;
    assert!((mixed("best-fixed", "mean_micros") - expected).abs() < 1.0);
    let (code, output, errors) = files.run(&["--policy=static", "--prefix-survive=a=zone"]);
    assert!(
        code == Some(0) && output.contains(r#""shards": 4"#),
        "{output}{errors}"
    );
}

#[test]
fn the_goal_decides_whether_a_quorum_may_follow_its_clients() {
    let files = steady(1 << 30, ["ap-2", "us-1", "eu-2"]);
    let [zone, region] = ["--survive=zone", "--survive=region"].map(|goal| files.simulate(&[goal]));
    let homes = files.simulate(&["--survive=zone", "--homes-only"]);
    assert_eq!(zone("best-fixed", "mean_micros"), NEAR_MICROS);
    assert_eq!(region("best-fixed", "mean_micros"), FAR_MICROS);
    for policy in ["reactive", "hour-of-day", "ewma-hysteresis"] {
        assert!(zone(policy, "mean_micros") < FAR_MICROS / 2.0, "{policy}");
        assert!(region(policy, "ratio_to_best_fixed") >= 1.0, "{policy}");
        assert_eq!(homes(policy, "replica_moves"), 0.0, "{policy}");
        assert_eq!(
            zone(policy, "accesses"),
            zone("best-fixed", "accesses"),
            "{policy}"
        );
    }
}

#[test]
fn the_best_fixed_placement_fits_the_hosts() {
    let figure = steady(200, ["eu-1"; 3]).simulate(&["--survive=zone"]);
    assert_eq!(figure("best-fixed", "over_capacity"), 0.0);
    assert!(figure("best-fixed", "mean_micros") > NEAR_MICROS);
    assert!(figure("static", "ratio_to_best_fixed") > 1.0);
}

#[test]
fn a_failover_is_followed_within_its_window() {
    let origin = |at| if at < HOUR_S * 5 / 2 { "us-1" } else { "eu-1" };
    let accesses = (0..3 * HOUR_S).step_by(2).map(|at| (at, "a", origin(at)));
    let figure = Files::new(1 << 30, accesses).simulate(&[]);
    assert_eq!(figure("greedy", "local_access_ratio"), 0.5);
    assert!((0.95..1.0).contains(&figure("reactive", "local_access_ratio")));
}

#[test]
fn hour_of_day_beats_every_fixed_placement_on_a_daily_pattern() {
    let origin = |at| if at / HOUR_S % 24 < 12 { "us-1" } else { "eu-1" };
    let accesses = (0..6 * 24 * HOUR_S).step_by(600).map(|at| (at, "a", origin(at)));
    let figure = Files::new(1 << 30, accesses).simulate(&[]);
    assert_eq!(figure("best-fixed", "mean_micros"), 1.5 * FAR_MICROS);
    assert!(figure("hour-of-day", "ratio_to_best_fixed") < 0.7);
}

#[test]
fn a_default_cluster_chooses_a_forecaster_for_sparse_daily_load() {
    // Too few accesses for a reaction to pay: a shift has 36 of each key.
    let accesses = (0..10 * 24 * HOUR_S)
        .step_by(400)
        .map(|at| (at, ZONES[(at / HOUR_S / 4 % 3 * 2) as usize]));
    let accesses = accesses.flat_map(|(at, origin)| ["a", "b", "c"].map(|key| (at, key, origin)));
    let flags = ["--survive=zone", "--policy=default,reactive"];
    let figure = Files::new(1 << 30, accesses).simulate(&flags);
    let [default, reactive] = ["default", "reactive"].map(|name| figure(name, "ratio_to_best_fixed"));
    assert!(
        default < 0.4 && reactive > 0.8,
        "{default}, and {reactive} without a forecast"
    );
    assert_eq!(figure("default", "accesses"), figure("best-fixed", "accesses"));
}

#[test]
fn an_entity_keeps_its_name_in_the_logs_of_several_hosts() {
    let files = Files::new(1 << 30, std::iter::empty());
    let path = |name: &str| files.0.path().join(name);
    // The cluster's clock runs 3,000 times as fast, and it was idle for 30 days after its first write.
    let start_ms: u64 = 1_767_225_600_000 * 3_000;
    // Ann is in us for the first ten hours. Then she is in eu, and so is her entity.
    for (host, hours, slot, origin) in [("one", 0..10, 0, "us-1"), ("two", 10..60, 1, "eu-1")] {
        let row = |hour: u64| {
            let at_ms = start_ms + hour * HOUR_S * 1_000;
            format!(
                "{at_ms},ann,users/at/00{slot}/u1,{origin},put,1\n{at_ms},,users/where/u1,{origin},get,1\n\
                 {at_ms},,plain,{origin},get,1\n"
            )
        };
        let log = format!(
            "{}\n{},,first,{origin},put,1\n{}torn",
            ml::COLUMNS.join(","),
            start_ms - 30 * 24 * HOUR_S * 1_000,
            String::from_iter(hours.map(row))
        );
        std::fs::create_dir(path(host)).unwrap();
        std::fs::write(path(host).join("access-0000000000.csv"), log).unwrap();
    }
    let flag = |flag: &str, name: &str| format!("--{flag}={}", path(name).display());
    std::fs::create_dir(path("idle")).unwrap();
    let inputs = [
        flag("log", "idle"),
        flag("log", "two"),
        flag("log", "one"),
        // Counts once.
        flag("log", "one/../two"),
        flag("hosts", "hosts"),
        flag("rtt-matrix", "rtt-matrix"),
    ];
    let run = |flags: &[&str]| {
        godwit(
            &[
                &["plan", "simulate", "--json"],
                &inputs.each_ref().map(String::as_str)[..],
                flags,
            ]
            .concat(),
        )
    };
    for flags in [&["--entities"][..], &["--entities", "--column=data_id=user_id"]] {
        let (_, output, errors) = run(flags);
        let report: Value = serde_json::from_str(&output).expect(&errors);
        assert_eq!(report["accesses"], 20, "{report}");
        assert!(
            report["policies"][0]["mean_ms"].as_f64().unwrap() > 90.0,
            "{report}"
        );
        assert!(!errors.contains("no column"), "{errors}");
    }
    let (_, output, errors) = run(&["--shards=2", "--policy=static"]);
    let report: Value = serde_json::from_str(&output).expect(&errors);
    assert_eq!(report["windows"], 60, "{report}");
    assert!(
        errors.contains("skipped 2 rows beyond a long idle time"),
        "{errors}"
    );
    let (code, _, errors) = run(&[&flag("log", "")]);
    assert!(
        code == Some(1) && errors.contains("holds no access log"),
        "{errors}"
    );
}

#[test]
fn an_unreachable_goal_and_bad_boundaries_are_reported() {
    let files = steady(1 << 30, ["us-1"; 3]);
    let (code, _, errors) = files.run(&["--survive=region", "--voters=1"]);
    assert!(code == Some(0) && errors.contains("three regions"), "{errors}");
    std::fs::write(files.0.path().join("split-at"), "c\nb\n").unwrap();
    let (code, _, errors) = files.run(&[]);
    assert!(code == Some(1) && errors.contains("split-at: line 2"), "{errors}");
}

#[test]
fn entities_that_travel_in_sessions_learn_to_move_at_once() {
    // Each visit comes from the next region.
    let visits = (0..90).map(|hour| (hour * HOUR_S, "ann", ZONES[hour as usize * 2 % 6]));
    let files = Files::new(1 << 30, visits);
    let paths = ["trace", "hosts", "rtt-matrix"]
        .map(|flag| format!("--{flag}={}", files.0.path().join(flag).display()));
    let run = |flags: &[&str]| {
        godwit(
            &[
                &["plan", "simulate"],
                &paths.each_ref().map(String::as_str)[..],
                flags,
            ]
            .concat(),
        )
    };
    let (_, output, errors) = run(&["--entities", "--accesses-per-row=10", "--json"]);
    let report: Value = serde_json::from_str(&output).expect(&errors);
    let means = [0, 1, 2, 3].map(|policy| report["policies"][policy]["mean_ms"].as_f64().unwrap());
    assert!(means.is_sorted_by(|a, b| a > b) && means[3] == 0.0, "{report}");
    assert_eq!(
        (&report["accesses"], &report["rule_adopted"]),
        (&300.into(), &false.into())
    );
    assert!(run(&["--entities"]).1.contains("never-move"));
    let (code, _, errors) = run(&["--accesses-per-row=10"]);
    assert!(code != Some(0) && errors.contains("--entities"), "{errors}");
}
