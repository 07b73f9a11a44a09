//! A host that stays unready asks applications to connect elsewhere, as they can behind a balancer.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;

use crate::harness::{Cluster, free_address, until};

/// An HTTP/2 connection that has made one call with an empty message.
async fn after_call(address: &str, path: &str) -> SendRequest<Full<Bytes>> {
    let stream = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let (mut sender, connection) = handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let request = Request::post(format!("http://{address}{path}"))
        .header("content-type", "application/grpc")
        .body(Full::from(vec![0; 5]));
    let response = sender.send_request(request.unwrap()).await.unwrap();
    response.into_body().collect().await.unwrap();
    sender
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_without_a_quorum_ends_the_connections_of_applications_and_keeps_those_of_operators() {
    let (mut cluster, etcd) = (Cluster::processes(3), free_address());
    cluster.hosts[0].settings.push(format!("etcd.listen={etcd}"));
    cluster.launch().await;
    let address = &cluster.hosts[0].address;
    let applications = [
        after_call(address, "/godwit.store.v1.Store/Scan").await,
        after_call(&etcd, "/etcdserverpb.Lease/LeaseKeepAlive").await,
    ];
    let operator = after_call(address, "/godwit.v1.Admin/Status").await;
    // No call of it has failed, so it may need only serializable reads.
    let reader = after_call(&etcd, "/etcdserverpb.KV/Range").await;
    cluster.hosts[1..].iter().for_each(|host| host.signal("STOP"));
    until("they end", || applications.iter().all(SendRequest::is_closed)).await;
    assert!(!operator.is_closed() && !reader.is_closed());
}
