//! Clients that are not written in Rust: JSON over HTTP, grpcurl and Python.

use std::process::Command;

use godwit_localcluster::need;
use http_body_util::BodyExt;

use super::support::store;
use crate::harness::Cluster;
use crate::http::{fetch, open};

async fn one_host() -> (Cluster, String) {
    let cluster = Cluster::start(1, 2).await;
    store(&cluster, 0).await;
    let address = cluster.hosts[0].address.clone();
    (cluster, address)
}

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn json_works_over_http_1_but_not_from_web_pages() {
    let (_cluster, address) = one_host().await;
    let (head, mut watch) = open(&address, "POST /v1/Watch", &[], "").await.into_parts();
    assert_eq!(
        head.headers["x-accel-buffering"], "no",
        "nginx would hold events back"
    );
    let key = r#"{"key": "aw=="}"#;
    assert_eq!(
        fetch(&address, "POST /v1/Put", &[("origin", "null")], key)
            .await
            .0,
        403
    );
    for (line, body, status, text) in [
        (
            "POST /v1/Put",
            r#"{"key": "aw==", "value": "dg=="}"#,
            200,
            r#""existed":false"#,
        ),
        ("POST /v1/get", key, 200, r#""value":"dg==""#),
        ("POST /v1/Get", r#"{"kye": ""}"#, 400, "kye"),
        ("POST /v1/Get", "{} {}", 400, "trailing"),
        ("POST /v1/LeaseKeepAlive", r#"{"id": 5}"#, 404, "lease 5"),
        ("POST /v1/Range", "", 404, "Scan"),
        ("GET /v1/Scan", "", 405, "POST"),
        ("POST /godwit.v1.Admin/Status", "\0\0\0\0\0", 404, "HTTP/2"),
    ] {
        let reply = fetch(&address, line, &[], body).await;
        assert!(reply.0 == status && reply.1.contains(text), "{line}: {reply:?}");
    }
    let mut lines = String::new();
    while !lines.contains(r#""type":"PUT""#) {
        let frame = tokio::time::timeout(crate::harness::PATIENCE, watch.frame())
            .await
            .unwrap();
        lines += str::from_utf8(frame.unwrap().unwrap().data_ref().unwrap()).unwrap();
    }
}

#[tokio::test]
async fn grpcurl_needs_no_proto_file() {
    if need::lacks(&[need::GRPCURL]) {
        return;
    }
    let (_cluster, address) = one_host().await;
    for (method, body, expected) in [
        ("list", "", "godwit.store.v1.Store"),
        ("grpc.health.v1.Health/Check", "", "\"SERVING\""),
        (
            "godwit.store.v1.Store/Put",
            r#"{"key": "aw==", "value": "dg=="}"#,
            "revision",
        ),
        ("godwit.store.v1.Store/Scan", "", "dg=="),
        ("godwit.v1.PlacementAdmin/Rules", "", "clusterVersion"),
    ] {
        let printed = output(Command::new("grpcurl").args(["-plaintext", "-d", body, &address, method]));
        assert!(printed.contains(expected), "{method}: {printed}");
    }
}

#[tokio::test]
async fn the_python_example_runs() {
    if need::lacks(&[need::PYTHON_GRPC]) {
        return;
    }
    let ((_cluster, address), stubs) = (one_host().await, tempfile::tempdir().unwrap());
    output(Command::new("../client/examples/python/generate").arg(stubs.path()));
    let mut example = Command::new("python3");
    example
        .arg("../client/examples/python/example.py")
        .env("PYTHONPATH", stubs.path());
    assert_eq!(
        output(example.env("GODWIT_CONNECT", address)),
        "replaced: True again: False\nstock/apples = 2\nstock/pears = 5\nPUT workers/1\nDELETE workers/1\n"
    );
}

#[tokio::test]
async fn the_guide_s_json_example_prints_what_it_shows() {
    if need::lacks(&[need::NODE]) {
        return;
    }
    let guide = std::fs::read_to_string("../docs/guide/grpc.md").unwrap();
    let block = |language: &str| {
        let (_, rest) = guide.split_once(&format!("```{language}\n")).unwrap();
        rest.split_once("```").unwrap().0.to_owned()
    };
    let (_cluster, address) = one_host().await;
    let script = block("js").replace("127.0.0.1:7420", &address);
    let printed = output(Command::new("node").args(["--input-type=module", "-e", &script]));
    assert_eq!(printed, block("text"));
}
