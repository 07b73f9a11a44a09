//! A forwarded call is timed once, at the host that received it.

use super::support::{put, store};
use crate::harness::Cluster;

#[tokio::test]
async fn latency_is_measured_where_a_call_enters() {
    let cluster = Cluster::start(3, 1).await;
    let entry = (cluster.index_of(cluster.shards().await[0].home).await + 1) % 3;
    store(&cluster, entry).await.put(put("k", "")).await.unwrap();
    for host in 0..3 {
        let kinds = cluster
            .admin()
            .load_of(&cluster.hosts[host].address)
            .await
            .unwrap()
            .kinds;
        let puts = kinds.iter().find(|load| load.kind == "put");
        assert_eq!(puts.map(|load| load.requests), (host == entry).then_some(1));
    }
}
