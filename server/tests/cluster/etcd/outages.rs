//! What clients, probes and metrics show while a keyspace has no quorum.

use futures_util::{StreamExt, stream};
use godwit_etcd::{Endpoint, pb};
use tokio::time::timeout;

use super::support::{Served, get, grant, wait_until_served, write};
use crate::harness::{PATIENCE, eventually, until};
use crate::http::fetch;
use crate::monitoring::samples;

#[tokio::test(flavor = "multi_thread")]
async fn the_last_survivor_reports_the_outage_and_never_reads_back() {
    let mut served = Served::start(3, &[]).await;
    let host = &mut served.cluster.hosts[0];
    host.kill();
    let monitor = host.monitor();
    host.start("");
    let (client, address) = (served.client(0), served.addresses[0].clone());
    wait_until_served(&client).await;
    let id = grant(&client, 7, 600).await;
    let revision = write(&client, "k", "v").await;
    let series = |name: &str| samples(&monitor).remove(&format!("etcd_{name}{{keyspace=\"default\"}}"));
    until("the write is applied here", || {
        series("debugging_mvcc_current_revision") == Some(revision as f64)
    })
    .await;
    until("it has a leader", || series("server_has_leader") == Some(1.0)).await;
    assert_eq!(series("mvcc_db_total_size_in_use_in_bytes"), Some(22.0));
    let puts = r#"grpc_server_handled_total{grpc_code="OK",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary",keyspace="default"} 1"#;
    assert!(
        fetch(&address, "GET /metrics", &[], "")
            .await
            .1
            .lines()
            .any(|line| line == puts)
    );
    let hash = async || client.call(pb::HashKvRequest::default()).await.unwrap().hash;
    let before = hash().await;
    let renewals = stream::iter([pb::LeaseKeepAliveRequest { id }]).chain(stream::pending());
    let mut idle = client.clone().requiring_leader().stream(renewals).await.unwrap();
    idle.next().await.unwrap().unwrap();

    served.cluster.hosts[1..].iter_mut().for_each(|host| host.kill());
    let ended = timeout(PATIENCE, idle.next()).await.unwrap().unwrap();
    assert_eq!(ended.unwrap_err().message(), "etcdserver: no leader");
    assert_eq!(series("server_has_leader"), Some(0.0));
    let probe = async |address: &str| {
        for (path, status) in [
            ("/livez", 200),
            ("/health?serializable=true", 200),
            ("/readyz?exclude=linearizable_read", 200),
            ("/readyz/linearizable_read", 503),
            ("/readyz/unknown", 404),
        ] {
            assert_eq!(
                fetch(address, &format!("GET {path}"), &[], "").await.0,
                status,
                "{path}"
            );
        }
    };
    assert_eq!(tokio::join!(hash(), probe(&address), probe(&monitor)).0, before);
    let read = pb::RangeRequest {
        serializable: true,
        ..get("k")
    };
    assert_eq!(client.call(read.clone()).await.unwrap().count, 1);

    served.cluster.hosts[0].kill();
    served.cluster.hosts[0].start("");
    eventually("the restarted host refuses the read", || async {
        let refusal = client.call(read.clone()).await.unwrap_err();
        refusal
            .message()
            .ends_with("no leader")
            .then_some(())
            .ok_or(refusal.to_string())
    })
    .await;
}
