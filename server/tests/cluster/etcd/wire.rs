//! What some of etcd's clients send, and expect.

use std::io::Write;
use std::net::TcpStream;

use futures_util::{StreamExt, stream};
use godwit_etcd::pb::{self, watch_request::RequestUnion};
use godwit_etcd::{Code, Endpoint, Method};
use tonic::codec::CompressionEncoding;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::support::{Served, all_events, contents, grant, put};
use crate::harness::until;

async fn compressed<R: godwit_etcd::Rpc>(address: &str, request: R) -> Result<(), Status> {
    compressed_as(address, R::METHOD, request).await
}

async fn compressed_as<R: godwit_etcd::Rpc>(address: &str, method: Method, request: R) -> Result<(), Status> {
    let channel = Channel::from_shared(format!("http://{address}"))
        .unwrap()
        .connect_lazy();
    let mut grpc = tonic::client::Grpc::new(channel).send_compressed(CompressionEncoding::Gzip);
    grpc.ready().await.unwrap();
    let (path, codec) = (
        method.path().parse().unwrap(),
        tonic_prost::ProstCodec::<R, R::Response>::default(),
    );
    grpc.unary(Request::new(request), path, codec).await.map(drop)
}

#[tokio::test]
async fn compressed_requests_have_the_limits_of_others() {
    let served = Served::start(1, &[]).await;
    let address = &served.addresses[0];
    compressed(address, put("k", "v")).await.unwrap();
    assert_eq!(contents(&served.client(0)).await.1[0].value, "v");
    let long = compressed(address, put("k", &"v".repeat(3 << 20))).await;
    assert_eq!(long.unwrap_err().code(), Code::ResourceExhausted);
    // To a keep-alive, the value is an unknown field.
    let padded = compressed_as(address, Method::LeaseKeepAlive, put("", &"v".repeat(1 << 10))).await;
    assert_eq!(padded.unwrap_err().code(), Code::ResourceExhausted);
    let wide = pb::TxnRequest {
        success: vec![Default::default(); 100_000],
        ..Default::default()
    };
    assert!(
        compressed(address, wide)
            .await
            .unwrap_err()
            .message()
            .contains("elements")
    );
}

#[tokio::test]
async fn leases_are_listed_by_expiry_and_no_watch_starts_below_zero() {
    let served = Served::start(1, &[]).await;
    let client = served.client(0);
    for (id, ttl) in [(1, 9_000), (2, 3_000), (3, 6_000)] {
        grant(&client, id, ttl).await;
    }
    let leases = client.call(pb::LeaseLeasesRequest {}).await.unwrap().leases;
    assert_eq!(Vec::from_iter(leases.iter().map(|lease| lease.id)), [2, 3, 1]);
    let request_union = Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
        start_revision: -1,
        ..all_events()
    }));
    let mut responses = client
        .stream(stream::iter([pb::WatchRequest { request_union }]))
        .await
        .unwrap();
    assert!(
        responses
            .next()
            .await
            .unwrap()
            .unwrap()
            .cancel_reason
            .ends_with("compacted")
    );
}

#[tokio::test]
async fn a_list_of_endpoints_as_authority_is_logged() {
    let served = Served::start(1, &[]).await;
    let mut stream = TcpStream::connect(&served.addresses[0]).unwrap();
    // The preface, empty settings, and the headers of `POST http://a:1,b:2/`.
    stream
        .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
        .unwrap();
    stream
        .write_all(b"\0\0\x0c\x01\x05\0\0\0\x01\x83\x86\x84\x01\x07a:1,b:2")
        .unwrap();
    until("the cause is logged", || {
        let log = served.cluster.hosts[0].log();
        log.contains("grpc.default_authority") && log.contains("a:1,b:2")
    })
    .await;
}

#[tokio::test]
async fn a_put_sends_no_more_raft_requests_than_a_native_one() {
    let served = Served::start(3, &["raft.hibernate_after_ms=0"]).await;
    let (admin, native, keyspace) = (
        served.cluster.admin(),
        served.cluster.client().await,
        served.client(0),
    );
    let sent = async || {
        let mut total = 0;
        for host in &served.cluster.hosts {
            total += admin.load_of(&host.address).await.unwrap().peer_requests;
        }
        total
    };
    // Heartbeats only add requests, so the cheapest puts show what a put needs.
    let mut costs = [Vec::new(), Vec::new()];
    for (api, costs) in costs.iter_mut().enumerate() {
        for _ in 0..120 {
            let before = sent().await;
            match api {
                0 => drop(native.put("key", "value").await.unwrap()),
                _ => drop(super::support::write(&keyspace, "key", "value").await),
            }
            // Leaves time to announce the commit, which the next put would otherwise carry.
            tokio::time::sleep(std::time::Duration::from_millis(15)).await;
            costs.push(sent().await - before);
        }
        costs.sort_unstable();
    }
    assert!(costs[1][10] <= costs[0][10], "{costs:?}");
}
