//! The rule `--reads local` on three hosts, each in a region of its own.

use client::{Client, KeyRange, ReadMode};

use super::harness::{Cluster, admin, eventually, free_address, godwit};
use super::http::fetch;

struct Regions {
    cluster: Cluster,
    metrics: Vec<String>,
    etcd: Vec<String>,
}

impl Regions {
    /// The homes stay on the first host.
    async fn start(reads: &str) -> Self {
        let (mut cluster, mut metrics) = (Cluster::processes(3), Vec::new());
        let etcd = Vec::from_iter((0..3).map(|_| free_address()));
        let matrix = cluster.hosts[0].folder.with_file_name("rtt.csv");
        std::fs::write(&matrix, "z1,z2,80000\nz1,z3,80000\nz2,z3,80000\n").unwrap();
        for (host, address) in cluster.hosts.iter_mut().zip(&etcd) {
            host.settings = vec![
                "profiler.window_ms=1000".to_owned(),
                format!("region=r{}", host.zone),
                format!("etcd.listen={address}"),
                format!("balancer.rtt_matrix={}", matrix.display()),
            ];
            metrics.push(host.monitor());
            host.start("");
        }
        cluster.init(1).await;
        cluster.wait_until_settled(1).await;
        admin(
            &cluster,
            &["rules", "prefix", "", "--home", "rz1", "--reads", reads],
        );
        Self {
            cluster,
            metrics,
            etcd,
        }
    }

    async fn holder_reads(&self, host: usize) -> u64 {
        let (_, page) = fetch(&self.metrics[host], "GET /metrics", &[], "").await;
        let count = page
            .lines()
            .find_map(|line| line.strip_prefix("godwit_local_reads_total{served=\"holder\"} "));
        count.unwrap().parse().unwrap()
    }

    /// Repeats `read` until the second host serves it as a holder.
    async fn until_held<F: Future<Output = ()>>(&self, what: &str, read: impl Fn() -> F) {
        let before = self.holder_reads(1).await;
        eventually(what, || async {
            read().await;
            (self.holder_reads(1).await > before)
                .then_some(())
                .ok_or("the home serves".to_owned())
        })
        .await;
    }
}

async fn value(client: &Client) -> bytes::Bytes {
    client.get("k").await.unwrap().pair.unwrap().value
}

#[tokio::test(flavor = "multi_thread")]
async fn every_api_reads_at_a_holder_until_the_load_turns_to_writes() {
    let regions = Regions::start("index").await;
    let (cluster, address) = (&regions.cluster, regions.cluster.hosts[1].address.as_str());
    let client = cluster.client_from("z2").await;
    client.put("k", "v").await.unwrap();
    eventually("the status names the gain", || async {
        value(&client).await;
        let (_, status, _) = godwit(&["admin", "--connect", address, "status"]);
        status
            .contains("--reads local` would save")
            .then_some(())
            .ok_or(status)
    })
    .await;
    assert_eq!(regions.holder_reads(1).await, 0);
    let (_, output, _) = godwit(&["admin", "--connect", address, "rules", "set", "--reads", "local"]);
    assert!(output.contains("clock rates"), "{output}");

    regions
        .until_held("the SDK", || async { assert_eq!(value(&client).await, "v") })
        .await;
    let get = ["kv", "--connect", address, "get", "k"];
    regions
        .until_held("the CLI", || async { assert_eq!(godwit(&get).1, "v\n") })
        .await;
    for (address, line) in [
        (address, "POST /v1/Get"),
        (regions.etcd[1].as_str(), "POST /v3/kv/range"),
    ] {
        regions
            .until_held(line, || async {
                drop(fetch(address, line, &[], r#"{"key": "aw=="}"#).await)
            })
            .await;
    }
    let before = regions.holder_reads(1).await;
    value(&client.with_read_mode(ReadMode::Index).with_user("strict")).await;
    assert_eq!(regions.holder_reads(1).await, before);
    assert_eq!(
        cluster.shards().await[0].holders.len(),
        1,
        "nobody reads in the third region"
    );

    eventually("the lease is measured and withdrawn", || async {
        futures_util::future::try_join_all((0..50).map(|_| client.put("k", "v")))
            .await
            .unwrap();
        let leases = admin(cluster, &["explain", "1"])["read_leases"].take();
        (leases["holders"][0].is_null() && leases["holder_reads"].as_u64() > Some(0))
            .then_some(())
            .ok_or(leases.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn holders_validate_a_count_over_shards() {
    let regions = Regions::start("everywhere").await;
    admin(&regions.cluster, &["split", "1", "--at", "m", "--wait"]);
    let client = regions.cluster.client_from("z2").await;
    eventually("both parts are read and validated at their holder", || async {
        let before = regions.holder_reads(1).await;
        assert_eq!(client.count(KeyRange::all()).await, Ok(0));
        let served = regions.holder_reads(1).await - before;
        (served == 4).then_some(()).ok_or(format!("it served {served}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_shows_each_acknowledged_write_and_may_be_lost() {
    let mut regions = Regions::start("everywhere").await;
    let client = regions.cluster.client_from("z2").await;
    client.put("k", "v").await.unwrap();
    regions
        .until_held("a lease", || async { drop(value(&client).await) })
        .await;
    for round in 0..60 {
        if round == 50 {
            regions.cluster.hosts[1].kill();
        }
        let written = round.to_string();
        let revision = client.put("k", written.clone()).await.unwrap().revision;
        let (got, at, scanned) = tokio::join!(
            value(&client),
            client.get_at("k", revision),
            client.scan(KeyRange::all(), 1).collect()
        );
        let read = [
            got,
            at.unwrap().pair.unwrap().value,
            scanned.unwrap().remove(0).value,
        ];
        assert_eq!(read, [written.as_str(); 3]);
    }
}

/// A holder does not wait for writes to other keys, so its revision can be behind.
#[tokio::test(flavor = "multi_thread")]
async fn index_reads_and_transactions_beside_a_holder_return_the_latest_revision() {
    let regions = Regions::start("everywhere").await;
    let address = &regions.cluster.hosts[1].address;
    let client = regions.cluster.client_from("z2").await;
    client.put("k", "v").await.unwrap();
    regions
        .until_held("a lease", || async { drop(value(&client).await) })
        .await;
    let before = regions.holder_reads(1).await;
    let at_home = client.with_read_mode(ReadMode::Index);
    let get = r#"{"success": [{"get": {"key": "aw=="}}]}"#;
    for _ in 0..10 {
        let latest = client.put("other", "v").await.unwrap().revision;
        let (read, (_, body)) = tokio::join!(at_home.get("k"), fetch(address, "POST /v1/Txn", &[], get));
        assert_eq!(read.unwrap().revision, latest);
        let reply: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert_eq!(reply["revision"], latest.to_string(), "{body}");
    }
    assert_eq!(regions.holder_reads(1).await, before);
}
