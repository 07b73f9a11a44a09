//! Hosts that are starved of CPU, or refuse replicas. The simulation has the link that loses full packets.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};

use crate::command_line::Shell;
use crate::harness::{Cluster, Host, until, wait_for_no_alarms};

const OWN_CPU: &str = "emulation.ample_cpu=false";

fn pid_of(host: &Host) -> Pid {
    Pid::from_raw(host.pid().try_into().unwrap()).unwrap()
}

/// Lets a process run for 50 ms of every 500, until it is dropped.
struct Starvation(Arc<AtomicBool>, Option<JoinHandle<()>>);

impl Starvation {
    fn of(host: &Host) -> Self {
        let (pid, is_over) = (pid_of(host), Arc::new(AtomicBool::new(false)));
        let has_ended = is_over.clone();
        let thread = std::thread::spawn(move || {
            while !has_ended.load(Ordering::Relaxed) {
                kill_process(pid, Signal::STOP).unwrap();
                sleep(Duration::from_millis(450));
                kill_process(pid, Signal::CONT).unwrap();
                sleep(Duration::from_millis(50));
            }
        });
        Self(is_over, Some(thread))
    }
}

impl Drop for Starvation {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
        drop(self.1.take().unwrap().join());
    }
}

/// The host and the detail of each DEGRADED alarm.
fn degraded(sh: &Shell) -> Vec<(u64, String)> {
    let listed = sh.json("g admin alarms --json || true");
    let alarms = listed["alarms"].as_array().unwrap().iter();
    alarms
        .filter(|alarm| alarm["kind"] == "DEGRADED")
        .map(|alarm| (alarm["host_id"].as_u64().unwrap(), alarm["detail"].to_string()))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_starved_controller_loses_its_homes_is_named_once_and_recovers() {
    let cluster = Cluster::start_with(3, 2, &["balancer.enabled=false", OWN_CPU]).await;
    let (sh, client) = (Shell::new(&cluster.addresses()[1..]), cluster.client().await);
    sh.run("for shard in 1 2; do g admin home $shard --to 1 --wait || true; done");
    assert!(cluster.shards().await.iter().any(|shard| shard.home == 1));
    let starvation = Starvation::of(&cluster.hosts[0]);
    until("it is named", || !degraded(&sh).is_empty()).await;
    let alarms = degraded(&sh);
    assert!(
        matches!(&alarms[..], [(1, detail)] if detail.contains("short of CPU")),
        "{alarms:?}"
    );
    until("its homes leave", || {
        let listed = sh.json("g admin shards --json");
        listed["shards"]
            .as_array()
            .unwrap()
            .iter()
            .all(|shard| shard["home"] != 1)
    })
    .await;
    client.put("key", "value").await.unwrap();
    drop(starvation);
    wait_for_no_alarms(&cluster.hosts[1].address).await;
    sh.run("g admin home 1 --to 1 --wait");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn while_all_hosts_are_starved_nobody_is_blamed_and_the_status_says_so() {
    let cluster = Cluster::start_with(3, 1, &[OWN_CPU]).await;
    let starvations = Vec::from_iter(cluster.hosts.iter().map(Starvation::of));
    tokio::time::sleep(Duration::from_secs(20)).await;
    Shell::new(&cluster.addresses())
        .run("says() { $G admin status | grep 'Hosts are short of CPU'; }; retry says");
    drop(starvations);
    for host in &cluster.hosts {
        assert!(!host.log().contains("DEGRADED"));
    }
}

fn limit_open_files(host: &Host, current: Option<u64>) {
    let own = rustix::process::getrlimit(Resource::Nofile);
    let current = current.or(own.current);
    prlimit(Some(pid_of(host)), Resource::Nofile, Rlimit { current, ..own }).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_starts_with_the_majority_that_takes_replicas_and_says_why_it_does_not() {
    let cluster = Cluster::start(3, 1).await;
    let sh = Shell::new(&cluster.addresses()[..1]);
    limit_open_files(&cluster.hosts[2], Some(128));
    sh.run("g keyspace create first");
    until(
        "the host is named",
        || matches!(&degraded(&sh)[..], [(_, detail)] if detail.contains("128 open files")),
    )
    .await;

    limit_open_files(&cluster.hosts[1], Some(128));
    sh.run(
        "$G keyspace create second 2>said &
         retry grep 'waiting for keyspace second: the shard has not started: .*128 open files' said",
    );
    cluster.hosts.iter().for_each(|host| limit_open_files(host, None));
    wait_for_no_alarms(&cluster.hosts[0].address).await;
}
