//! A host that returns applies a long log within its memory limit.

use super::support::{MIB, peak_bytes};
use crate::command_line::Shell;
use crate::harness::{Cluster, eventually};

const LIMIT_BYTES: usize = 256 * MIB;
const SHARDS: u32 = 8;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn a_host_catches_up_on_large_entries_of_several_shards() {
    let limit = format!("limits.memory_bytes_max={LIMIT_BYTES}");
    let mut cluster = Cluster::start_with(3, SHARDS, &[&limit, "balancer.enabled=false"]).await;
    cluster.hosts[2].kill();
    let (client, value) = (cluster.client().await, bytes::Bytes::from(vec![7; 1_000_000]));
    for number in 0..400 {
        let key = vec![(number % SHARDS * 256 / SHARDS + 1) as u8];
        eventually("a write is admitted", || async {
            let written = client.put(key.clone(), value.clone()).await;
            written.map_err(|error| error.to_string())
        })
        .await;
    }
    cluster.hosts[2].start("");
    let sh = Shell::new(&cluster.addresses()[2..]);
    sh.run("retry g admin status");
    let id = sh.json("g admin status --json")["host_id"].clone();
    // Only a replica that has applied everything can serve as the leader.
    for shard in 1..=SHARDS {
        sh.run(&format!("retry g admin home {shard} --to {id} --wait"));
    }
    assert_eq!(sh.run("g kv count"), format!("{SHARDS}\n"));
    let peak = peak_bytes(&cluster.hosts[2]);
    assert!(peak < LIMIT_BYTES, "{} MiB", peak / MIB);
}
