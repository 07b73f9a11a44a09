//! Users' files through the binary: an ordinary one gives the clean file's result, a wrong one is refused.
//! The forms of a single file are tested in `ml/table`.

use std::process::Command;
use std::sync::Arc;

use godwit_control::profiler::{AccessLog, AccessLogOptions, read_access_log_file};
use storage::disk::RealDisk;

use crate::harness::{Cluster, admin, eventually};

const PARTITION: &str = "partition --shards 3 --trace log";
const SIMULATE: &str = "plan simulate --shards 3 --json --trace log --hosts hosts --rtt-matrix rtt";
const TRAIN: &str = "model train --trace log --zones zones --split-at keys --out model";
const DEMO: &str = "demo --quick --trace log --zones zones";

const HEADER: &str = "timestamp_ms,user_id,data_id,origin,op,size\n";
const HOSTS: &str = "host,zone,region,lat,lon,capacity_bytes\nh1,paris,eu,48.86,2.35,1000000000\n\
                     h2,london,eu,51.51,-0.13,1000000000\nh3,virginia,us,38.95,-77.45,1000000000\n";
const ZONES: &str = "origin,lat,lon\nparis,48.86,2.35\nlondon,51.51,-0.13\nvirginia,38.95,-77.45\n";
const RTT: &str = "zone,zone,micros\nparis,london,9000\nparis,virginia,80000\nlondon,virginia,76000\n";

/// Twelve hours, with a row every ten minutes.
fn rows(time: fn(u64) -> String) -> Vec<String> {
    let row = |row: usize| {
        let (at, key) = (time(1_767_225_600_000 + row as u64 * 600_000), row * 5 % 9);
        let (origin, op) = (["virginia", "paris", "london"][key / 3], ["get", "put"][row % 2]);
        format!("{at},u{row},cart/{key},{origin},{op},100\n")
    };
    std::iter::once(HEADER.to_owned())
        .chain((0..72).map(row))
        .collect()
}

fn log() -> String {
    rows(|ms| ms.to_string()).concat()
}

/// Runs a command on the clean files, with one replaced. Returns its output, or else its error.
fn run(command: &str, file: &str, content: &str) -> Result<String, String> {
    let directory = tempfile::tempdir().unwrap();
    let clean = [
        ("log", &*log()),
        ("hosts", HOSTS),
        ("zones", ZONES),
        ("rtt", RTT),
        ("keys", "cart/4\n"),
    ];
    for (name, content) in clean.into_iter().chain([(file, content)]) {
        std::fs::write(directory.path().join(name), content).unwrap();
    }
    let ran = Command::new(env!("CARGO_BIN_EXE_godwit"))
        .args(command.split(' '))
        .current_dir(&directory)
        .output()
        .unwrap();
    let [out, error] = [ran.stdout, ran.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(!out.contains('\x1b') && !error.contains('\x1b'), "{out}{error}");
    match ran.status.code() {
        Some(0) => Ok(out),
        Some(1) => Err(error),
        other => panic!("{command} ended with {other:?}: {error}"),
    }
}

#[test]
fn ordinary_files_give_the_clean_result() {
    let mut swapped = rows(|ms| ms.to_string());
    swapped.swap(6, 7);
    let reversed = log()
        .lines()
        .map(|line| Vec::from_iter(line.rsplit(',')).join(";") + "\r\n")
        .collect();
    let clean = run(SIMULATE, "log", &log()).unwrap();
    for (file, content) in [
        ("log", log().replace("get", "GET").replace("put", "SET")),
        ("log", log().replace("paris", "PARIS")),
        ("log", rows(ml::table::utc).concat()),
        ("log", rows(|ms| format!("{ms}000000")).concat()),
        ("log", rows(|ms| (ms / 1_000).to_string()).concat()),
        ("log", swapped.concat()),
        ("log", reversed),
        ("hosts", HOSTS.replace("1000000000", "1GB")),
        ("rtt", RTT.replace("paris", "\"Paris\"")),
    ] {
        assert_eq!(run(SIMULATE, file, &content).as_ref(), Ok(&clean), "{content}");
    }
}

#[test]
fn wrong_files_are_refused_with_their_cause() {
    let all = &[PARTITION, SIMULATE, TRAIN, DEMO][..];
    let (timed, simulate) = (&all[1..], &[SIMULATE][..]);
    let plus = |at| format!("{}{at},u,k,paris,get,1\n", log());
    for (commands, file, content, cause) in [
        (
            all,
            "log",
            log().replace(",u40,", ",\"a,").replace(",u60,", ",\"b,"),
            "stray quote",
        ),
        (
            all,
            "log",
            "timestamp,user_id,data_id\n".to_owned(),
            "log: line 1: missing column origin",
        ),
        (timed, "log", plus("3344025600000"), "timestamp 2075-"),
        (
            timed,
            "log",
            plus("2026-02-01"),
            "(log, line 74) is 30.5 days away",
        ),
        (timed, "log", plus("1767268200000000"), "microseconds"),
        (timed, "log", log().replace("paris", "rome"), "origin \"rome\""),
        (
            simulate,
            "rtt",
            "paris,london,9000\n".to_owned(),
            "rtt: no round-trip times for the zone virginia",
        ),
        (simulate, "rtt", String::new(), "empty"),
        (
            simulate,
            "hosts",
            HOSTS.replace("38.95", "NaN"),
            "hosts: line 4: lat:",
        ),
        (
            simulate,
            "hosts",
            HOSTS.replace("h3", "h1"),
            "\"h1\" is listed twice",
        ),
        (&[DEMO], "log", log(), "Use a trace of 4 days"),
        (
            &[&*format!("{TRAIN} --active none")],
            "log",
            log(),
            "for a first model",
        ),
        (
            &["serve --data-dir d --listen 127.0.0.1:0 --set balancer.rtt_matrix=none"],
            "log",
            log(),
            "read none",
        ),
    ] {
        for command in commands {
            let error = run(command, file, &content).unwrap_err();
            assert!(error.contains(cause), "{command}: {error}");
        }
    }
}

#[test]
fn flags_name_columns_and_origins() {
    let renamed = log().replace("data_id,origin", "sku,pop");
    let with = |flags| run(&format!("{PARTITION} {flags}"), "log", &renamed).unwrap();
    assert_eq!(
        Ok(with("--column key=sku,origin=pop")),
        run(PARTITION, "log", &log())
    );
    assert!(with("--column key=sku --origin ./log=rome --origin oslo").contains("rome"));
    let skipping = run(
        &format!("{SIMULATE} --skip-unknown-origins"),
        "log",
        &log().replace("paris", "rome"),
    );
    assert!(skipping.unwrap().contains("\"unplaced\": 24"));
}

#[test]
fn text_stays_text_in_terminals_and_spreadsheets() {
    let awkward = log().replace("paris", "\x1b[31m").replace("cart/0", "=cmd()");
    let printed = run(
        &format!("{PARTITION} --names /dev/stdout"),
        "log",
        &awkward.replace('\x1b', ""),
    );
    assert!(printed.unwrap().contains("\n'=cmd(),"));
    assert!(run(PARTITION, "log", &awkward).unwrap().contains(r"\x1b[31m"));

    let directory = tempfile::tempdir().unwrap();
    let options = AccessLogOptions { bytes_max: 1 << 30 };
    let mut written = AccessLog::open(Arc::new(RealDisk), directory.path(), options).unwrap();
    let mut entry = ml::AccessLogEntry {
        timestamp_ms: 1,
        user_id: "u".repeat(2 << 20),
        data_id: "=cmd() ".into(),
        origin: "o".into(),
        op: "get".into(),
        size: 1,
    };
    written.append(&entry).and_then(|()| written.flush()).unwrap();
    let file = directory.path().join("access-0000000000.csv");
    assert!(std::fs::read_to_string(&file).unwrap().contains("'=cmd()"));
    entry.user_id.truncate(1_024);
    assert_eq!(read_access_log_file(&RealDisk, &file).unwrap(), [entry]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unusable_rtt_matrix_raises_an_alarm_until_it_is_fixed() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, RTT).unwrap();
    let setting = format!("balancer.rtt_matrix={}", file.path().display());
    let cluster = Cluster::start_with(3, 1, &[&setting, "profiler.window_ms=1000"]).await;
    for (content, expected) in [
        (RTT, "lacks the zone z1"),
        ("z1,z2,-1\n", "no moves are planned"),
        ("Z1,z2,9ms\nZ1,z3,9ms\nz2,z3,9ms\n", "\"alarms\":[]"),
    ] {
        std::fs::write(&file, content).unwrap();
        eventually(expected, || async {
            let alarms = admin(&cluster, &["alarms"]).to_string();
            alarms.contains(expected).then_some(()).ok_or(alarms)
        })
        .await;
    }
}
