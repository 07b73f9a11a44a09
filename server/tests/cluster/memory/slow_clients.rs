//! Clients that do not read, do not finish sending, or open many calls at once.

use client::proto::{self as native, request::Op};
use futures_util::future::join_all;
use godwit_etcd::{Endpoint, pb};
use godwit_plain::proto::{self as plain, store_client::StoreClient};
use prost::Message;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::support::{LIMIT_BYTES, MIB, Small, prefixed};
use crate::harness::{Cluster, PATIENCE, eventually, until};

const EVICTIONS: &str = "godwit_connections_evicted_total";
const SHORTAGES: &str = "godwit_memory_shortages_total";
const DATA_BYTES: usize = 3_000_000;

async fn host_with_data() -> Small {
    let host = Small::start().await;
    for number in 0..30 {
        host.put(&format!("k{number}"), DATA_BYTES / 30).await.unwrap();
    }
    host
}

/// Asks for more than the host's memory, and reads none of it. Another client must get all of its response.
async fn leave_unread(host: &Small, path: &str, request: &[u8]) {
    let (shortages, mut unread) = (host.metric(SHORTAGES), Vec::new());
    for _ in 0..4 {
        let mut method = host.connect(path).await;
        unread.push((Vec::from_iter((0..40).map(|_| method.start(request))), method));
    }
    until(path, || host.metric(SHORTAGES) > shortages + 100).await;
    host.put("small", 1).await.unwrap();
    eventually(path, || async {
        let (bytes, text) = host.connect(path).await.call(request, DATA_BYTES).await;
        (bytes >= DATA_BYTES).then_some(()).ok_or(text)
    })
    .await;
    assert!(host.peak_bytes() < LIMIT_BYTES, "{path}: {}", host.peak_bytes());
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_responses_of_etcds_api_are_bounded() {
    let host = host_with_data().await;
    let range = pb::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..Default::default()
    };
    leave_unread(&host, "/etcdserverpb.KV/Range", &range.encode_to_vec()).await;
    let watch = br#"{"create_request": {"key": "aw==", "range_end": "bA==", "start_revision": 1}}"#;
    leave_unread(&host, "/v3/watch", watch).await;
    host.wait_until_released().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_responses_of_the_plain_service_are_bounded() {
    let host = host_with_data().await;
    leave_unread(&host, "/v1/Scan", b"{}").await;
    leave_unread(
        &host,
        "/godwit.store.v1.Store/Watch",
        &all_events().encode_to_vec(),
    )
    .await;
}

fn all_events() -> plain::WatchRequest {
    plain::WatchRequest {
        prefix: "k".into(),
        position: Some(plain::watch_request::Position::AfterRevision(0)),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_replies_of_the_native_protocol_are_bounded() {
    let host = host_with_data().await;
    let shard_id = host.sdk.locate(b"k").shard_id;
    let scan = native::Request {
        shard_id,
        r#gen: 1,
        deadline_ms: 60_000,
        op: Some(Op::Scan(Default::default())),
        ..Default::default()
    };
    let frame = native::ClientFrame {
        requests: vec![scan; 20],
        ..Default::default()
    }
    .encode_to_vec();
    let unread = join_all((0..20).map(|_| host.send_frame(&frame))).await;
    until("a stream is closed", || host.metric(EVICTIONS) > 0).await;
    host.put("small", 1).await.unwrap();
    drop(unread);

    let start = native::StartWatch {
        from: Some(native::start_watch::From::After(0)),
        ..Default::default()
    };
    let calls = vec![native::WatchCall {
        id: 1,
        call: Some(native::watch_call::Call::Start(start)),
    }];
    let watch = native::WatchFrame {
        hello: Some(Default::default()),
        calls,
    };
    leave_unread(&host, "/godwit.v1.Watch/Watch", &watch.encode_to_vec()).await;
    host.wait_until_released().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_uploads_give_way() {
    let host = Small::start().await;
    let head = "POST /v3/kv/put HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9000000\r\n\r\n{\"key\": \"";
    let json = [head.as_bytes(), &vec![b'A'; MIB]].concat();
    for (path, start) in [("/v3", &json[..]), ("", &prefixed(2, &vec![0; MIB])[..40_000])] {
        let (evicted, mut unfinished) = (host.metric(EVICTIONS), Vec::new());
        for _ in 0..70 {
            let mut stream = TcpStream::connect(host.address_of(path)).await.unwrap();
            drop(stream.write_all(start).await);
            unfinished.push(stream);
        }
        host.put("small", 1).await.unwrap();
        eventually("a large write displaces them", || async {
            host.put("large", MIB / 2).await?;
            (host.metric(EVICTIONS) > evicted)
                .then_some(())
                .ok_or_else(String::new)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_watch_that_overflows_its_queue_misses_nothing() {
    let cluster = Cluster::start_with(1, 1, &["watch.queue_bytes_max=8192"]).await;
    let (sdk, url) = (
        cluster.client().await,
        format!("http://{}", cluster.hosts[0].address),
    );
    let store = StoreClient::connect(url).await.unwrap();
    let watch = || async {
        store
            .clone()
            .watch(all_events())
            .await
            .map_err(|status| status.to_string())
    };
    let mut responses = eventually("it serves", watch).await.into_inner();
    for _ in 0..60 {
        sdk.put("k", vec![7; 100_000]).await.unwrap();
    }
    let mut versions = Vec::new();
    while versions.len() < 60 {
        let response = tokio::time::timeout(PATIENCE, responses.message())
            .await
            .unwrap()
            .unwrap()
            .unwrap();
        versions.extend(
            response
                .events
                .into_iter()
                .map(|event| event.pair.unwrap().version),
        );
    }
    assert_eq!(versions, Vec::from_iter(1..=60));
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_many_watches_nor_many_cancelled_calls_block_a_channel() {
    let cluster = Cluster::start(1, 1).await;
    let store = StoreClient::connect(format!("http://{}", cluster.hosts[0].address))
        .await
        .unwrap();
    let request = plain::GetRequest {
        key: "k".into(),
        ..Default::default()
    };
    let get = || async {
        store
            .clone()
            .get(request.clone())
            .await
            .map_err(|status| status.to_string())
    };
    eventually("it serves", get).await;
    let watches = join_all((0..1_100).map(|_| async { store.clone().watch(all_events()).await.unwrap() }));
    let mut watches = tokio::time::timeout(PATIENCE, watches).await.unwrap();

    cluster.hosts[0].signal("STOP");
    let short = std::time::Duration::from_millis(200);
    for count in [100, 1] {
        drop(tokio::time::timeout(short, join_all((0..count).map(|_| get()))).await);
    }
    cluster.hosts[0].signal("CONT");
    get().await.unwrap();
    cluster.client().await.put("k", "v").await.unwrap();
    while watches[0]
        .get_mut()
        .message()
        .await
        .unwrap()
        .unwrap()
        .events
        .is_empty()
    {}
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_waits_for_room_for_its_keys() {
    let (host, path) = (Small::start().await, "/etcdserverpb.Maintenance/Snapshot");
    let etcd = godwit_etcd::Client::new(host.address_of(path)).unwrap();
    for byte in 1..=5 {
        let put = pb::PutRequest {
            key: vec![byte; MIB].into(),
            ..Default::default()
        };
        eventually("a long key is written", || async {
            etcd.call(put.clone()).await.map_err(|status| status.to_string())
        })
        .await;
    }
    let mut first = host.connect(path).await;
    let unread = first.start(&[]).await.unwrap();
    until("its keys are counted", || {
        host.metric(r#"godwit_memory_reserved_bytes{pool="snapshot"}"#) > 5 * MIB
    })
    .await;

    let (shortages, mut second) = (host.metric(SHORTAGES), host.connect(path).await);
    let waiting = tokio::spawn(async move { second.call(&[], usize::MAX).await });
    until("the second waits", || host.metric(SHORTAGES) > shortages).await;
    drop((unread, first));
    let (bytes, text) = waiting.await.unwrap();
    assert!(bytes > 5 * MIB, "{text}");
    host.wait_until_released().await;
}
