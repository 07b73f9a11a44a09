//! Keys with a TTL survive backups, restores, exports, imports and restarts, whichever wall clock is an hour
//! off.

use std::process::Command;

use crate::command_line::Shell;
use crate::harness::{Cluster, Host, until};

/// Adds `$SHIFT` seconds to the wall clock.
const SHIFTING_LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*next)(clockid_t, struct timespec *);
    if (!next) next = dlsym(RTLD_NEXT, "clock_gettime");
    int status = next(clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += atol(getenv("SHIFT"));
    return status;
}
"#;
const HOUR_S: i64 = 3_600;

pub(crate) struct Shifter(tempfile::TempDir);

impl Shifter {
    pub(crate) fn compile() -> Self {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("shift.c"), SHIFTING_LIBRARY).unwrap();
        let compiled = Command::new("cc")
            .args(["-shared", "-fPIC", "-o", "shift.so", "shift.c", "-ldl"])
            .current_dir(&directory)
            .status();
        assert!(compiled.unwrap().success());
        Self(directory)
    }

    /// A prefix for a command line.
    pub(crate) fn by(&self, seconds: i64) -> String {
        format!(
            "env LD_PRELOAD={}/shift.so SHIFT={seconds}",
            self.0.path().display()
        )
    }

    /// Only its first host has a wrong clock.
    async fn cluster(&self, hosts: usize, seconds: i64) -> Cluster {
        let mut cluster = Cluster::processes(hosts);
        cluster.hosts[0].wrap(&format!("exec {}", self.by(seconds)));
        cluster.launch().await;
        cluster
    }
}

/// The minutes that the keys of an export have left by the true time.
fn minutes_left(export: &str) -> Vec<i64> {
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    let left = |line| {
        let pair: serde_json::Value = serde_json::from_str(line).unwrap();
        (pair["expires_at_ms"].as_i64().unwrap() - now_ms) / 60_000
    };
    export.lines().map(left).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_keep_their_ttls_from_a_host_that_is_behind_to_one_that_is_ahead() {
    let shifter = Shifter::compile();
    let (behind, ahead) = (
        shifter.cluster(1, -HOUR_S).await,
        shifter.cluster(1, HOUR_S).await,
    );
    let (sh, to) = (Shell::new(&behind.addresses()), &ahead.hosts[0].address);
    let export = sh.run(
        "g kv put a 1 --ttl 30m >&2; g backup create full >&2
         g kv put b 1 --ttl 30m >&2; g backup create more --incremental-from full >&2
         revision=$(g kv add n --json | grep -o 'revision.:[0-9]*' | cut -d: -f2)
         g kv delete n >&2; g kv compact n $revision >&2
         g kv export | tee saved",
    );
    assert!(
        matches!(minutes_left(&export)[..], [27..=30, 27..=30]),
        "{export}"
    );
    let left = sh.run(&format!(
        "export GODWIT_CONNECT={to}
         g backup restore full more >&2
         sed 's/\"key\":\"/&imported-/' saved | g kv import >&2
         g kv put marker 1 --ttl 1s >&2; while g kv get marker >&2; do sleep 0.2; done
         g kv count"
    ));
    assert_eq!(left, "4\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_is_behind_before_a_stop_and_ahead_after_it_shortens_no_ttl() {
    let shifter = Shifter::compile();
    let mut cluster = shifter.cluster(3, -HOUR_S).await;
    let sh = Shell::new(&cluster.addresses());
    sh.run("g admin home 1 --to 1 --wait || true; g kv put a 1 --ttl 30m");
    cluster.hosts.iter_mut().for_each(Host::kill);
    cluster.hosts[0].wrap(&format!("exec {}", shifter.by(HOUR_S)));
    // The wrong clock is one of only two.
    cluster.hosts[..2].iter_mut().for_each(|host| host.start(""));
    sh.run("retry g kv put marker 1 --ttl 1s; while g kv get marker; do sleep 0.2; done; retry g kv get a");
}

/// The clocks of all hosts have gone on by an hour, as after a long stop.
#[tokio::test(flavor = "multi_thread")]
async fn three_clocks_count_a_stop_although_a_fourth_is_wrong() {
    let shifter = Shifter::compile();
    let mut cluster = shifter.cluster(4, -HOUR_S).await;
    let sh = Shell::new(&cluster.addresses());
    sh.run("g kv put short 1 --ttl 30m; g kv put long 1 --ttl 90m");
    for (host, seconds) in cluster
        .hosts
        .iter_mut()
        .zip([24 * HOUR_S, HOUR_S, HOUR_S, HOUR_S])
    {
        host.kill();
        host.wrap(&format!("exec {}", shifter.by(seconds)));
    }
    cluster.hosts.iter_mut().for_each(|host| host.start(""));
    assert_eq!(sh.run("retry g kv get long; g kv count"), "1\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_clock_of_the_operators_machine_shortens_no_ttl() {
    let (shifter, cluster) = (Shifter::compile(), Cluster::start(1, 1).await);
    let (behind, ahead) = (shifter.by(-HOUR_S), shifter.by(HOUR_S));
    let export = Shell::new(&cluster.addresses()).run(&format!(
        "{{ g kv put a 1 --ttl 30m; {behind} $G backup create full; g kv delete a; {ahead} $G backup restore full; }} >&2
         g kv export"
    ));
    assert!(matches!(minutes_left(&export)[..], [27..=30]), "{export}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_peers_outvote_its_clock_raises_the_alarm_and_shows_true_expiry_times() {
    let shifter = Shifter::compile();
    let cluster = shifter.cluster(3, -HOUR_S).await;
    let sh = Shell::new(&cluster.addresses());
    until("the clock is named", || {
        let listed = sh.json("g admin alarms --json || true");
        let mut alarms = listed["alarms"].as_array().unwrap().clone();
        alarms.retain(|alarm| alarm["kind"] == "CLOCK");
        matches!(&alarms[..], [alarm] if alarm["host_id"] == 1 && alarm["detail"].to_string().contains("s behind"))
    })
    .await;
    sh.run("g admin home 1 --to 1 --wait || true; g kv put a 1 --ttl 30m");
    assert_eq!(cluster.shards().await[0].home, 1);
    let pair = cluster.client().await.get("a").await.unwrap().pair.unwrap();
    let shown = format!(r#"{{"expires_at_ms":{}}}"#, pair.expires_at_ms);
    assert!(matches!(minutes_left(&shown)[..], [27..=30]), "{shown}");
}
