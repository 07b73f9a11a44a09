//! The JSON gateway, and the limits of a listener.

use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::Bytes;
use godwit_control::profiler::archived_windows;
use godwit_etcd::pb::{self, request_op::Request};
use godwit_etcd::{Code, Endpoint};
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use storage::disk::RealDisk;

use super::support::{Served, contents, op, put, wait_until_served};
use crate::harness::{Cluster, PATIENCE, until};

/// The status and the JSON lines of the response, unless the connection is refused.
fn http(address: &str, request: &str, body: &str) -> Option<(u16, Vec<Value>)> {
    http_with(address, request, "", body)
}

/// The same with more lines of headers.
fn http_with(address: &str, request: &str, headers: &str, body: &str) -> Option<(u16, Vec<Value>)> {
    let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), String::new());
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    write!(
        stream,
        "{request} HTTP/1.0\r\n{headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .ok()?;
    drop(stream.read_to_string(&mut response));
    let (head, body) = response.split_once("\r\n\r\n")?;
    Some((
        head[9..12].parse().unwrap(),
        body.lines().flat_map(serde_json::from_str).collect(),
    ))
}

#[tokio::test]
async fn user_ids_reach_the_windows_from_the_home_and_from_other_hosts() {
    let served = Served::start(3, &["profiler.window_ms=1000"]).await;
    let users = ["ann", "bob", "cat"];
    until("the windows have each host's user", || {
        for (address, user) in served.addresses.iter().zip(users) {
            let header = format!("godwit-user: {user}\r\n");
            drop(http_with(
                address,
                "POST /v3/kv/range",
                &header,
                r#"{"key":"YQ=="}"#,
            ));
        }
        let mut seen = Vec::new();
        for host in &served.cluster.hosts {
            let folder = host.folder.join("data/windows");
            for window in archived_windows(&RealDisk, &folder).into_iter().flatten() {
                seen.extend(window.trail.iter().map(|touch| touch.user));
            }
        }
        users
            .iter()
            .all(|user| seen.contains(&ml::digest(user.as_bytes())))
    })
    .await;
}

#[tokio::test]
async fn json_is_transcoded_as_by_etcd() {
    let served = Served::start(1, &[]).await;
    let address = &served.addresses[0];
    let pair =
        json!({ "key": "YQ==", "create_revision": "2", "mod_revision": "2", "version": "1", "lease": "7" });
    for (request, body, status, pointer, expected) in [
        ("GET /version", "", 200, "/0/etcdcluster", json!("3.5.0")),
        ("POST /v3/kv/range", r#"{"key":"YQ="}"#, 400, "/0/code", json!(3)),
        (
            "POST /v3/kv/range",
            r#"{"key":"balance"}"#,
            200,
            "/0/header/revision",
            json!("1"),
        ),
        ("GET /health", "", 200, "/0/health", json!("true")),
        (
            "POST /v3/lease/grant",
            r#"{"ID":7,"TTL":"600"}"#,
            200,
            "/0/TTL",
            json!("600"),
        ),
        (
            "POST /v3/kv/put",
            r#"{"key":"YQ==","lease":7,"x":1}"#,
            200,
            "/0/header/revision",
            json!("2"),
        ),
        (
            "POST /v3beta/kv/put",
            r#"{"key":"YQ==","prevKv":true}"#,
            200,
            "/0/prev_kv",
            pair,
        ),
        (
            "POST /v3/lease/keepalive",
            r#"{"ID":8} {"ID":7}"#,
            200,
            "/1/result/TTL",
            json!("600"),
        ),
        (
            "POST /v3/cluster/member/list",
            "",
            200,
            "/0/members/0/clientURLs/0",
            json!(format!("http://{address}")),
        ),
        ("POST /v3/maintenance/status", "{}", 200, "/0/leader", json!("1")),
        (
            "POST /v3/maintenance/hashkv",
            "{}",
            200,
            "/0/compact_revision",
            json!("-1"),
        ),
        (
            "POST /v3/maintenance/status",
            "{}",
            200,
            "/0/storageVersion",
            json!("3.5.0"),
        ),
        (
            "POST /v3/maintenance/status",
            "{}",
            200,
            "/0/dbSizeQuota",
            json!("2147483648"),
        ),
        (
            "POST /v3/maintenance/hashkv",
            "{}",
            200,
            "/0/hash_revision",
            json!("3"),
        ),
        ("POST /v3/maintenance/defragment", "{}", 200, "/0", json!({})),
        (
            "POST /v3/kv/range",
            "{}",
            400,
            "/0/message",
            json!("etcdserver: key is not provided"),
        ),
        ("POST /v3/kv/range", r#"{"key":"#, 400, "/0/code", json!(3)),
        ("POST /v3/kv/range", r#"{"key":"?"}"#, 400, "/0/code", json!(3)),
        (
            "POST /v3/kv/txn",
            &r#"{"success":[{"request_txn":"#.repeat(200),
            400,
            "/0/code",
            json!(3),
        ),
        ("POST /v3/cluster/member/add", "{}", 501, "/0/code", json!(12)),
        ("GET /v3/kv/put", "", 405, "", json!([])),
        ("GET /v2/keys", "", 404, "", json!([])),
    ] {
        let (actual, lines) = http(address, request, body).unwrap();
        assert_eq!(
            (actual, json!(lines).pointer(pointer)),
            (status, Some(&expected)),
            "{request}: {lines:?}"
        );
    }
}

#[tokio::test]
async fn sizes_nesting_and_connections_are_bounded() {
    let served = Served::start(1, &["limits.connections_max=16"]).await;
    let client = served.client(0);
    for (bytes, code) in [
        (1_600_000, Code::InvalidArgument),
        (2_200_000, Code::ResourceExhausted),
    ] {
        assert_eq!(
            client
                .call(put("a", &"v".repeat(bytes)))
                .await
                .unwrap_err()
                .code(),
            code
        );
    }
    let holding = |success| pb::TxnRequest {
        success,
        ..Default::default()
    };
    let puts = |count| {
        holding(
            (0..count)
                .map(|key: u32| op(Request::RequestPut(put(&key.to_string(), ""))))
                .collect(),
        )
    };
    let nested = |depth| (1..depth).fold(puts(1), |inner, _| holding(vec![op(Request::RequestTxn(inner))]));
    for (txn, cause) in [
        (puts(129), "too many operations"),
        (nested(33), "at most 32"),
        (nested(200), "too deeply"),
    ] {
        assert!(
            client.call(txn).await.unwrap_err().message().contains(cause),
            "{cause}"
        );
    }
    assert_eq!(contents(&client).await.0, 1);
    tokio::try_join!(client.call(puts(128)), client.call(nested(32))).unwrap();

    let held = [(); 20].map(|()| {
        let (mut stream, mut status) = (TcpStream::connect(&served.addresses[0]).unwrap(), [0; 12]);
        let request = "POST /v3/kv/range HTTP/1.1\r\nContent-Length: 14\r\n\r\n{\"key\":\"YQ==\"}";
        stream.write_all(request.as_bytes()).unwrap();
        stream.read_exact(&mut status).unwrap();
        (stream, status)
    });
    assert_eq!((&held[0].1, &held[19].1), (b"HTTP/1.1 200", b"HTTP/1.1 429"));
    assert_eq!(contents(&client).await.0, 3);
    drop(held);
    wait_until_served(&served.client(0)).await;
}

/// Over HTTP/2 an earlier response resets the stream, and curl 7.88 then loses it.
#[tokio::test]
async fn an_error_waits_for_the_body_of_its_request_but_not_for_ever() {
    let served = Served::start(1, &[]).await;
    for address in [&served.addresses[0], &served.cluster.hosts[0].address] {
        let (mut stream, mut status) = (TcpStream::connect(address).unwrap(), [0; 12]);
        let began = std::time::Instant::now();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        write!(stream, "POST /v1/None HTTP/1.1\r\nContent-Length: 2\r\n\r\n").unwrap();
        stream.read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 404");
        assert!(began.elapsed().as_millis() >= 500, "{address} did not wait");
    }
}

#[tokio::test]
async fn the_native_port_waits_for_the_body_before_it_refuses_etcds_json() {
    let cluster = Cluster::start(1, 1).await;
    let address = &cluster.hosts[0].address;
    let stream = TokioIo::new(tokio::net::TcpStream::connect(address).await.unwrap());
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let endless = StreamBody::new(futures_util::stream::pending::<std::io::Result<Frame<Bytes>>>());
    let request = hyper::Request::post(format!("http://{address}/v3/kv/range"));
    let began = std::time::Instant::now();
    let response = sender.send_request(request.body(endless).unwrap()).await.unwrap();
    assert_eq!(response.status(), 404);
    assert!(began.elapsed().as_millis() >= 500, "it did not wait");
}
