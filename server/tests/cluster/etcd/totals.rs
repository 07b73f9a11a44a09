//! `top`, `admin hot` and the console count the same accesses, whichever API they came through.

use client::proto::overview_client::OverviewClient;
use client::proto::{AccessCountsRequest, ShardsRequest};
use serde_json::Value;

use super::support::{Served, write};
use crate::http::fetch;

#[tokio::test]
async fn all_views_count_the_accesses_of_every_api() {
    let served = Served::start(1, &[]).await;
    let (admin, address) = (served.cluster.admin(), &served.cluster.hosts[0].address);
    served.cluster.client().await.put("a", "1").await.unwrap();
    assert_eq!(
        fetch(address, "POST /v1/Put", &[], r#"{"key":"YQ=="}"#).await.0,
        200
    );
    write(&served.client(0), "a", "1").await;

    let keyspace = &admin.shards(ShardsRequest::default()).await.unwrap().keyspaces[0];
    assert_eq!(keyspace.name, "default");
    let hot = admin.shard_loads_of(address).await.unwrap().shards;
    let writes = Vec::from_iter(hot.iter().map(|it| (it.shard_id, it.writes)));
    let shard = keyspace.shard.as_ref().unwrap().shard_id;
    assert_eq!(writes, [(1, 2), (shard, 1)]);
    let names = [1, shard].map(|id| served.run(&format!("admin shards {id}")).unwrap()["keyspace"].take());
    assert_eq!(names, [Value::Null, "default".into()]);
    let status = served.run("admin status").unwrap();
    assert_eq!([&status["shards_total"], &status["shards_led_here"]], [1, 1]);

    let total: u64 = hot.iter().map(|it| it.reads + it.writes).sum();
    let top = admin.load_of(address).await.unwrap().origins;
    assert_eq!(top.iter().map(|it| it.accesses).sum::<u64>(), total);
    let mut console = OverviewClient::connect(format!("http://{address}"))
        .await
        .unwrap();
    let counts = console
        .access_counts(AccessCountsRequest {})
        .await
        .unwrap()
        .into_inner()
        .counts;
    assert_eq!(counts.iter().map(|it| it.accesses).sum::<u64>(), total);
}
