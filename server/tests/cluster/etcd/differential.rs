//! Random requests get etcd's responses, errors and events.
//!
//! `etcd-3.5.crc` holds a checksum for each step of seed 0, recorded from a real etcd. `ETCD=PATH` also compares
//! `ETCD_SEEDS` seeds with that program, and with `UPDATE_REFERENCE=1` records the file again.

use std::fmt::Debug;
use std::process::Command;

use godwit_etcd::{Client, Endpoint, Rpc, pb};
use godwit_localcluster::Process;
use godwit_localcluster::need;
use prost::Message;

use super::random::Random;
use super::support::{Served, Watch, all_events, contents, op, put, revisions, wait_until_served, write};
use super::switching::save;
use crate::harness::free_address;

const STEPS: usize = 800;
const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/etcd/etcd-3.5.crc");

#[derive(Debug, Default, PartialEq)]
struct Step {
    text: String,
    checksum: u32,
}

impl Step {
    fn add(&mut self, message: &(impl Message + Debug)) {
        self.text += &format!("{message:?}; ");
        self.checksum = crc32c::crc32c_append(self.checksum, &message.encode_length_delimited_to_vec());
    }
}

/// `header` also removes what differs between any two stores.
async fn step<R: Rpc<Response: Debug> + Debug>(
    client: &Client,
    request: R,
    header: fn(&mut R::Response) -> &mut Option<pb::ResponseHeader>,
) -> (Step, i64) {
    let (mut step, mut revision) = (Step::default(), 0);
    step.add(&request);
    match client.call(request).await {
        Ok(mut response) => {
            revision = header(&mut response).take().unwrap().revision;
            step.add(&revision);
            step.add(&response);
        }
        Err(status) => step.add(&format!("{:?}: {}", status.code(), status.message())),
    }
    (step, revision)
}

async fn random_step(client: &Client, random: &mut Random) -> (Step, i64) {
    let id = random.lease();
    match random.below(100) {
        0..22 => step(client, random.put(), |response| &mut response.header).await,
        22..45 => step(client, random.range(), |response| &mut response.header).await,
        45..50 => step(client, random.delete(), |response| &mut response.header).await,
        50..87 => step(client, random.txn(0), |response| &mut response.header).await,
        87..90 => {
            let compact = pb::CompactionRequest {
                revision: random.recent(),
                physical: false,
            };
            step(client, compact, |response| &mut response.header).await
        }
        90..95 => {
            step(client, pb::LeaseGrantRequest { id, ttl: 3_600 }, |response| {
                &mut response.header
            })
            .await
        }
        95..97 => {
            step(client, pb::LeaseRevokeRequest { id }, |response| {
                &mut response.header
            })
            .await
        }
        97 => {
            step(client, pb::LeaseKeepAliveRequest { id }, |response| {
                &mut response.header
            })
            .await
        }
        _ => {
            step(
                client,
                pb::LeaseTimeToLiveRequest { id, keys: true },
                |response| {
                    response.ttl = response.ttl.signum();
                    response.keys.sort();
                    &mut response.header
                },
            )
            .await
        }
    }
}

async fn play(client: &Client, seed: u64) -> Vec<Step> {
    let (mut random, mut steps) = (Random::new(seed), Vec::new());
    let mut watch = Watch::open(client, all_events()).await;
    for _ in 0..STEPS {
        let (mut step, revision) = random_step(client, &mut random).await;
        if revision > random.revision {
            random.revision = revision;
            watch
                .events_through(revision)
                .await
                .iter()
                .for_each(|event| step.add(event));
        }
        steps.push(step);
    }
    assert!(random.revision > 100, "too few requests were valid");
    steps
}

#[tokio::test]
async fn random_requests_get_the_recorded_responses_and_survive_a_restart() {
    let mut served = Served::start(1, &["checkpoint.interval_ms=200"]).await;
    let recorded = std::fs::read_to_string(RECORDED).unwrap();
    let mut recorded = recorded.split_whitespace();
    for (number, step) in play(&served.client(0), 0).await.iter().enumerate() {
        assert_eq!(
            Some(&*format!("{:08x}", step.checksum)),
            recorded.next(),
            "step {number}: {}",
            step.text
        );
    }
    let before = contents(&served.client(0)).await;
    served.cluster.hosts[0].kill();
    served.cluster.hosts[0].start("");
    wait_until_served(&served.client(0)).await;
    assert_eq!(contents(&served.client(0)).await, before);
}

#[tokio::test]
async fn random_requests_get_the_responses_of_a_running_etcd() {
    if need::lacks(&[need::ETCD]) {
        return;
    }
    let program = std::env::var("ETCD").unwrap();
    let served = Served::start(3, &["checkpoint.interval_ms=200"]).await;
    for seed in 0..std::env::var("ETCD_SEEDS").map_or(2, |seeds| seeds.parse().unwrap()) {
        let (directory, address) = (tempfile::tempdir().unwrap(), free_address());
        let _etcd = start_etcd(&program, directory.path(), &address);
        let (etcd, ours) = (Client::new(&address).unwrap(), served.client(seed as usize % 3));
        wait_until_served(&etcd).await;
        let (expected, actual) = tokio::join!(play(&etcd, seed), play(&ours, seed));
        if seed == 0 && std::env::var_os("UPDATE_REFERENCE").is_some() {
            let line = |steps: &[Step]| {
                Vec::from_iter(steps.iter().map(|step| format!("{:08x}", step.checksum))).join(" ") + "\n"
            };
            std::fs::write(RECORDED, String::from_iter(expected.chunks(10).map(line))).unwrap();
        }
        for (number, (expected, actual)) in expected.iter().zip(&actual).enumerate() {
            assert_eq!(actual, expected, "seed {seed}, step {number}");
        }

        served.run("keyspace drop default --yes").unwrap();
        served.run("keyspace create default").unwrap();
        served
            .run(&format!("keyspace import other --from {address}"))
            .unwrap();
        assert_eq!(
            contents(&served.other).await,
            contents(&etcd).await,
            "seed {seed}"
        );
        served.run("keyspace drop other --yes").unwrap();
    }
}

#[tokio::test]
async fn a_restored_etcd_hides_no_deletion_from_a_watch() {
    use pb::request_op::Request::{RequestDeleteRange, RequestPut};

    if need::lacks(&[need::ETCD]) {
        return;
    }
    let program = std::env::var("ETCD").unwrap();
    let served = Served::start(1, &[]).await;
    let ours = served.client(0);
    let delete = op(RequestDeleteRange(pb::DeleteRangeRequest {
        key: "lock".into(),
        ..Default::default()
    }));
    for success in [
        vec![delete.clone()],
        vec![delete, op(RequestPut(put("other", "1")))],
    ] {
        let last = write(&ours, "lock", "held").await + 1;
        ours.call(pb::TxnRequest {
            success,
            ..Default::default()
        })
        .await
        .unwrap();
        let (directory, address) = (tempfile::tempdir().unwrap(), free_address());
        std::fs::write(directory.path().join("back.db"), save(&ours).await).unwrap();
        let mut restore = Command::new(std::path::Path::new(&program).with_file_name("etcdutl"));
        restore.current_dir(directory.path()).args([
            "snapshot",
            "restore",
            "back.db",
            "--data-dir",
            "default.etcd",
        ]);
        let restored = restore.output().unwrap();
        assert!(restored.status.success(), "{restored:?}");
        let _etcd = start_etcd(&program, directory.path(), &address);
        let etcd = Client::new(&address).unwrap();
        wait_until_served(&etcd).await;
        let later = write(&etcd, "later", "1").await;

        let from = |start_revision| pb::WatchCreateRequest {
            start_revision,
            ..all_events()
        };
        let mut behind = Watch::open(&etcd, from(last)).await;
        assert_eq!(behind.next().await.unwrap().compact_revision, last + 1);
        let mut current = Watch::open(&etcd, from(last + 1)).await;
        assert_eq!(revisions(&current.events_through(later).await), [later]);
    }
}

fn start_etcd(program: &str, directory: &std::path::Path, address: &str) -> Process {
    let (mut command, peer) = (Command::new(program), free_address());
    command.env_clear().current_dir(directory).args([
        format!("--listen-client-urls=http://{address}"),
        format!("--advertise-client-urls=http://{address}"),
        format!("--listen-peer-urls=http://{peer}"),
        format!("--initial-advertise-peer-urls=http://{peer}"),
        format!("--initial-cluster=default=http://{peer}"),
    ]);
    Process::start(command, &directory.join("log")).unwrap()
}
