//! Refusal by default: every method has a row, and a running host applies it.

use std::path::Path;

use client::proto::Greeting;
use client::{Connector, TcpConnector};
use godwit_node::security::methods::{Need, of_path};
use placement::auth::{ClusterRole, Permissions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::transport::Channel;
use tower::ServiceExt;

use super::support::{Secure, channel, refused};
use crate::harness::free_address;
use crate::http;

/// The paths of all methods in the `.proto` files below `path`.
fn methods_in(path: &Path) -> Vec<String> {
    if path.is_dir() {
        return path
            .read_dir()
            .unwrap()
            .flat_map(|entry| methods_in(&entry.unwrap().path()))
            .collect();
    }
    if path.extension().is_none_or(|extension| extension != "proto") {
        return Vec::new();
    }
    let text = std::fs::read_to_string(path).unwrap();
    let code = text.lines().filter_map(|line| line.split("//").next());
    let words = Vec::from_iter(
        code.flat_map(|line| line.split([' ', ';', '(', '{']))
            .filter(|word| !word.is_empty()),
    );
    let (mut package, mut service, mut methods) = ("", "", Vec::new());
    for pair in words.windows(2) {
        match pair[0] {
            "package" => package = pair[1],
            "service" => service = pair[1],
            "rpc" => methods.push(format!("/{package}.{service}/{}", pair[1])),
            _ => {}
        }
    }
    methods
}

pub(super) fn all_methods() -> Vec<String> {
    ["../client/proto", "../raft", "../api", "../controller/control"]
        .iter()
        .flat_map(|directory| methods_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join(directory)))
        .collect()
}

/// Sends no message, so that a call that is let in does nothing.
pub(super) async fn is_denied(channel: &Channel, path: &str) -> bool {
    let request = hyper::Request::post(path)
        .header("content-type", "application/grpc")
        .body(tonic::body::Body::empty())
        .unwrap();
    let response = channel.clone().oneshot(request).await.unwrap();
    response
        .headers()
        .contains_key(client::AdminClient::DENIED_METADATA)
}

#[test]
fn every_method_has_a_row() {
    let methods = all_methods();
    assert!(methods.len() > 80, "{methods:?}");
    // A `.proto` file that has moved would otherwise drop out of these tests unnoticed.
    for package in ["v1", "store.v1", "peer", "keyspace", "control"] {
        let prefix = format!("/godwit.{package}.");
        assert!(methods.iter().any(|path| path.starts_with(&prefix)), "{prefix}");
    }
    for path in methods {
        assert_eq!(
            of_path(&path).expect(&path) == Need::Nothing,
            ["/godwit.v1.Security/Login", "/godwit.store.v1.Store/Login"].contains(&path.as_str())
        );
    }
    assert_eq!(of_path("/godwit.v1.Admin/NewCall"), None);
}

/// CockroachDB A-30821 (internal calls at the client port), and TiKV 6982 (any certificate of the CA).
#[tokio::test(flavor = "multi_thread")]
async fn a_host_refuses_whoever_a_row_does_not_name() {
    let secure = Secure::describe(1).start().await;
    secure.ok("cert create-client stranger");
    secure.ok("cert create-client root --keyspace default");
    let address = secure.address();
    let mut users = Vec::new();
    for role in ClusterRole::ALL {
        secure.add_user(role.name(), &[]);
        users.push((
            role,
            channel(address, secure.tls(&format!("client.{}", role.name()))),
        ));
    }
    let outsiders =
        ["client.stranger", "keyspace.default.root"].map(|stem| channel(address, secure.tls(stem)));
    for path in all_methods() {
        let need = of_path(&path).unwrap();
        assert!(is_denied(&channel(address, TcpConnector), &path).await, "{path}");
        for outsider in outsiders.iter().chain([&channel(address, secure.tls(""))]) {
            assert_eq!(is_denied(outsider, &path).await, need != Need::Nothing, "{path}");
        }
        for (role, user) in &users {
            let is_allowed = match need {
                Need::Nothing | Need::User => true,
                Need::Role(needed) => Permissions::of([*role]).has(needed),
                Need::AdminUser => *role == ClusterRole::Admin,
                Need::Host | Need::JoiningHost => false,
            };
            assert_eq!(is_denied(user, &path).await, !is_allowed, "{role:?} at {path}");
        }
    }
    assert!(is_denied(&users[0].1, "/godwit.v1.Admin/NewCall").await);

    for (mark, name) in [(1, "peer stream"), (4, "keyspace stream")] {
        let mut stream = secure.tls("client.root").connect(address).await.unwrap();
        stream.write_u8(mark).await.unwrap();
        assert!(stream.read_u8().await.is_err());
        secure.audited("access", &["refusal", "user root", name]).await;
    }
    let files = client::tls::Files {
        ca: secure.certs.ca(None).certificate,
        own: Some(secure.certs.client("viewer", None)),
    };
    let config = godwit_tls::Credentials::read(&files, None)
        .unwrap()
        .client_config();
    let greeting = Greeting {
        login: None,
        on_behalf_of: r#"{"Host":"h0"}"#.into(),
    };
    refused(
        client::tls::handshake(
            TcpConnector.connect(address).await.unwrap(),
            address.to_owned(),
            config,
            Some(greeting),
        )
        .await,
        "host certificate",
    );

    // CockroachDB A-44348: diagnostics must not show others' data.
    secure.ok("kv put private-key private-value");
    secure.ok("--login viewer admin support-bundle bundle.json");
    assert!(
        !std::fs::read_to_string(secure.certs.0.join("bundle.json"))
            .unwrap()
            .contains("private-")
    );
    secure.fails("--login viewer kv lease list", "backup");
    secure.fails("--login operator kv get private-key", "no read access");
    secure.fails("--login viewer admin pause model", "needs the role operator");
    secure.ok("--login operator admin pause model");
    assert!(
        secure
            .ok("--login viewer admin history")
            .contains("(by user operator)")
    );
    secure
        .audited(
            "changes",
            &["\"change\"", "user operator", "ChangeLimits", "applied"],
        )
        .await;
}

/// TiKV 7987: scraping must not take a certificate that is good for everything.
#[tokio::test(flavor = "multi_thread")]
async fn metrics_and_the_console_need_their_roles() {
    let mut secure = Secure::describe(1);
    let (metrics, console) = (secure.cluster.hosts[0].monitor(), free_address());
    secure.cluster.hosts[0]
        .settings
        .push(format!("console.listen={console}"));
    let secure = secure.start().await;
    ["monitor", "viewer", "ann"]
        .iter()
        .for_each(|name| secure.add_user(name, &[]));
    for (stem, address, path, status) in [
        ("", &metrics, "/healthz", 200),
        ("", &metrics, "/metrics", 401),
        ("client.ann", &metrics, "/metrics", 403),
        ("", &console, "/api/overview", 401),
        ("client.monitor", &console, "/api/overview", 403),
        ("client.viewer", &console, "/api/overview", 200),
        ("client.viewer", &console, "/api/entity/00", 403),
    ] {
        assert_eq!(
            secure.https(stem, address, &format!("GET {path}"), &[]).await.0,
            status,
            "{stem} {path}"
        );
    }
    let (_, text) = secure
        .https("client.monitor", &metrics, "GET /metrics", &[])
        .await;
    let expires_s =
        godwit_tls::read_certificates(&secure.certs.host("h0").certificate).unwrap()[0].expires_s();
    assert!(text.contains(&format!(
        "expiry_timestamp_seconds{{certificate=\"host\"}} {expires_s}"
    )));
    for address in [secure.address(), &metrics, &console, &secure.etcd[0]] {
        let (status, text) = http::fetch(address, "GET /", &[], "").await;
        assert!(status >= 400 && text.contains("requires TLS"), "{status} {text}");
    }
}
