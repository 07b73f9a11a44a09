//! Leases, locks and elections.

use futures_util::stream::{self, StreamExt};
use godwit_etcd::{Endpoint, pb};

use super::support::{Served, contents, grant, wait_for_keys};

#[tokio::test]
async fn a_lock_passes_on_in_order_and_skips_a_waiter_that_left() {
    let served = Served::start(1, &[]).await;
    let client = served.client(0);
    let mut calls = Vec::new();
    for lease in 10..13 {
        grant(&client, lease, 600).await;
        let own = client.clone();
        calls.push(tokio::spawn(async move {
            own.call(pb::LockRequest {
                name: "m".into(),
                lease,
            })
            .await
            .unwrap()
        }));
        wait_for_keys(&client, calls.len()).await;
    }
    let [first, leaver, last] = calls.try_into().unwrap();
    leaver.abort();
    wait_for_keys(&client, 2).await;
    let released = client
        .call(pb::UnlockRequest {
            key: first.await.unwrap().key,
        })
        .await
        .unwrap();
    let last = last.await.unwrap();
    assert_eq!((&last.key[..], last.header), (&b"m/c"[..], released.header));

    let (_, metrics) = crate::http::fetch(&served.addresses[0], "GET /metrics", &[], "").await;
    let is_timed = |method: &str| {
        let series = format!("grpc_server_handling_seconds_bucket{{grpc_method=\"{method}\"");
        metrics
            .lines()
            .any(|line| line.starts_with(&series) && line.contains("le=\"0.15\""))
    };
    assert!(is_timed("Range") && !is_timed("Lock"), "{metrics}");

    let lease = grant(&client, 0, 3).await;
    client
        .call(pb::LockRequest {
            name: "expires".into(),
            lease,
        })
        .await
        .unwrap();
    client
        .call(pb::LockRequest {
            name: "expires".into(),
            lease: 10,
        })
        .await
        .unwrap();
    assert!(contents(&client).await.1.iter().all(|pair| pair.lease != lease));
}

#[tokio::test]
async fn observers_see_each_value_of_each_leader() {
    let served = Served::start(1, &[]).await;
    let client = served.client(0);
    let leader = || client.call(pb::LeaderRequest { name: "e".into() });
    assert_eq!(leader().await.unwrap_err().message(), "election: no leader");
    let observed = client
        .stream(stream::iter([pb::ObserveRequest { name: "e".into() }]))
        .await
        .unwrap();
    let mut observed = observed.map(|response| response.unwrap().kv.unwrap().value);
    let campaign = |value: &'static str| {
        client.call(pb::CampaignRequest {
            name: "e".into(),
            lease: 0,
            value: value.into(),
        })
    };

    let first = campaign("one").await.unwrap().leader;
    assert_eq!(observed.next().await.unwrap(), "one");
    let proclaim = || {
        client.call(pb::ProclaimRequest {
            leader: first.clone(),
            value: "still one".into(),
        })
    };
    proclaim().await.unwrap();
    tokio::try_join!(
        campaign("two"),
        client.call(pb::ResignRequest {
            leader: first.clone()
        })
    )
    .unwrap();
    assert_eq!(observed.take(2).collect::<Vec<_>>().await, ["still one", "two"]);
    assert_eq!(leader().await.unwrap().kv.unwrap().value, "two");
    assert_eq!(proclaim().await.unwrap_err().message(), "election: not leader");
}
