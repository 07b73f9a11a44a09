//! What thin clients rely on: heartbeats, `from_start`, errors with details, text and origins.

use std::time::Duration;

use godwit_plain::proto::{EntityRequest, LeaderRequest, LockRequest};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::Code;

use super::support::{get, next, put, store};
use crate::harness::{Cluster, PATIENCE, eventually};
use crate::http::{fetch, open};

const TEXT: (&str, &str) = ("godwit-encoding", "text");

/// The JSON gateway of a host, in text.
struct Gateway(String);

struct Lines {
    body: Incoming,
    buffer: Vec<u8>,
}

impl Gateway {
    async fn with_users(cluster: &Cluster) -> Self {
        store(cluster, 0).await;
        let gateway = Self(cluster.hosts[0].address.clone());
        gateway
            .ok("CollectionCreate", json!({"collection": "users"}))
            .await;
        gateway
    }

    async fn call(&self, method: &str, request: Value, header: (&'static str, &str)) -> Value {
        let (line, body) = (format!("POST /v1/{method}"), request.to_string());
        let (_, reply) = fetch(&self.0, &line, &[TEXT, header], &body).await;
        serde_json::from_str(&reply).expect(&reply)
    }

    async fn ok(&self, method: &str, request: Value) -> Value {
        let reply = self.call(method, request, ("grpc-timeout", "60S")).await;
        assert!(reply["error"].is_null(), "{method}: {reply}");
        reply
    }

    async fn stream(&self, method: &str, request: &Value) -> Lines {
        let (line, body) = (format!("POST /v1/{method}"), request.to_string());
        let response = open(&self.0, &line, &[TEXT], &body).await;
        Lines {
            body: response.into_body(),
            buffer: Vec::new(),
        }
    }
}

impl Lines {
    async fn next(&mut self) -> Value {
        while !self.buffer.contains(&b'\n') {
            let frame = timeout(PATIENCE, self.body.frame())
                .await
                .unwrap()
                .unwrap()
                .unwrap();
            self.buffer.extend_from_slice(frame.data_ref().unwrap());
        }
        let end = self.buffer.iter().position(|byte| *byte == b'\n').unwrap();
        serde_json::from_slice(&Vec::from_iter(self.buffer.drain(..=end))).unwrap()
    }

    async fn until(&mut self, holds: impl Fn(&Value) -> bool) -> Value {
        loop {
            let line = self.next().await;
            if holds(&line) {
                return line;
            }
            assert!(line["error"].is_null(), "{line}");
        }
    }

    /// The keys between a reset and its end, and the token there.
    async fn copy(&mut self) -> (Vec<String>, Value) {
        let reset = self.until(|line| line["reset"] == true).await;
        assert_eq!(reset["resumeToken"], "");
        let mut copied = Vec::new();
        loop {
            let line = self.next().await;
            assert_eq!(line["fragment"], false, "{line}");
            assert_eq!(line["resumeToken"] != "", line["synced"] == true, "{line}");
            copied.extend(keys(&line));
            if line["synced"] == true {
                return (copied, line["resumeToken"].clone());
            }
        }
    }

    async fn changed_keys(&mut self) -> Vec<String> {
        let line = self
            .until(|line| line["reset"] == true || !keys(line).is_empty())
            .await;
        keys(&line)
    }
}

fn keys(line: &Value) -> Vec<String> {
    let events = line["events"].as_array().into_iter().flatten();
    events
        .map(|event| event["pair"]["key"].as_str().unwrap().to_owned())
        .collect()
}

/// The streams that have tokens. Each sees what [`write`] writes.
fn feeds() -> [(&'static str, Value); 3] {
    [
        ("Watch", json!({"prefix": "k"})),
        ("EntityChanges", json!({"entity": "users/ann", "prefix": "k"})),
        ("CollectionWatch", json!({"collection": "users"})),
    ]
}

async fn write(gateway: &Gateway, key: &str, value: &str) {
    gateway.ok("Put", json!({"key": key, "value": value})).await;
    gateway
        .ok(
            "EntityPut",
            json!({"entity": "users/ann", "key": key, "value": value}),
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn from_start_copies_resumes_and_copies_again_after_compaction() {
    let cluster = Cluster::start(1, 2).await;
    let gateway = Gateway::with_users(&cluster).await;
    // More than fits one response.
    let mut expected = Vec::from_iter((0..5).map(|number| format!("k{number}")));
    for key in &expected {
        write(&gateway, key, &"v".repeat(700_000)).await;
    }
    let mut resuming = Vec::new();
    for (method, mut request) in feeds() {
        request["fromStart"] = json!(true);
        let mut lines = gateway.stream(method, &request).await;
        let (copied, token) = lines.copy().await;
        assert_eq!(copied, expected, "{method}");
        request["resumeToken"] = token;
        resuming.push((method, request, lines));
    }
    write(&gateway, "k5", "é").await;
    expected.push("k5".to_owned());
    for (method, request, lines) in &mut resuming {
        assert_eq!(lines.changed_keys().await, ["k5"], "{method}");
        let mut resumed = gateway.stream(method, request).await;
        assert_eq!(resumed.changed_keys().await, ["k5"], "{method}");
    }
    write(&gateway, "k5", "again").await;
    let client = cluster.client().await;
    for shard in cluster.shards().await {
        let key = [&shard.start[..], &[0][..]].concat();
        let revision = client.get(key.clone()).await.unwrap().revision;
        if revision > 0 {
            client.compact(key, revision).await.unwrap();
        }
    }
    for (method, mut request, _) in resuming {
        let (copied, _) = gateway.stream(method, &request).await.copy().await;
        assert_eq!(copied, expected, "{method}");
        request["fromStart"] = json!(false);
        let mut lines = gateway.stream(method, &request).await;
        let last = lines
            .until(|line| line["reset"] == true || line["error"]["reason"] == "COMPACTED")
            .await;
        assert_eq!(last["reset"] == true, method == "EntityChanges", "{last}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn quiet_streams_have_heartbeats_except_where_old_programs_expect_none() {
    let cluster = Cluster::start(1, 1).await;
    let (gateway, mut store) = (Gateway::with_users(&cluster).await, store(&cluster, 0).await);
    write(&gateway, "k", "v").await;
    let held = gateway
        .ok("Lock", json!({"name": "l", "value": "me", "ttlMs": 600_000}))
        .await;
    let leader = |heartbeat| LeaderRequest {
        name: "l".into(),
        heartbeat,
    };
    let mut old_observer = store.observe(leader(false)).await.unwrap().into_inner();
    let ann = EntityRequest {
        entity: "users/ann".into(),
        ..Default::default()
    };
    let mut old_watch = store.entity_watch(ann).await.unwrap().into_inner();
    let mut observer = store.observe(leader(true)).await.unwrap().into_inner();
    let others = [
        ("EntityWatch", json!({"entity": "users/ann"})),
        ("Observe", json!({"name": "l"})),
    ];
    let mut streams = Vec::new();
    for (method, request) in feeds().into_iter().chain(others) {
        let mut lines = gateway.stream(method, &request).await;
        assert!(lines.next().await["error"].is_null(), "{method}");
        streams.push((method, lines));
    }
    for (method, mut lines) in streams {
        let beat = lines.next().await;
        assert!(
            keys(&beat).is_empty() && beat["reset"] != true && beat["created"] != true,
            "{beat}"
        );
        match method {
            "Observe" => assert_eq!(
                beat,
                json!({"leader": {"token": held["token"], "value": "me"}, "heartbeat": true})
            ),
            "EntityWatch" => assert_eq!(beat["fragment"], false),
            _ => assert!(!beat["resumeToken"].as_str().unwrap().is_empty(), "{method}"),
        }
    }
    assert!(!next(&mut observer).await.heartbeat && next(&mut observer).await.heartbeat);
    assert!(next(&mut old_observer).await.leader.is_some() && next(&mut old_watch).await.reset);
    let moment = Duration::from_millis(100);
    assert!(timeout(moment, old_observer.message()).await.is_err());
    assert!(timeout(moment, old_watch.message()).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_say_what_to_do() {
    let cluster = Cluster::start(1, 1).await;
    let (gateway, mut store) = (Gateway::with_users(&cluster).await, store(&cluster, 0).await);
    assert_eq!(fetch(&gateway.0, "GET /readyz", &[], "").await.0, 200);
    gateway
        .ok("CollectionCreate", json!({"collection": "users"}))
        .await;
    let held = gateway.ok("Lock", json!({"name": "l", "ttlMs": 600_000})).await;
    let remaining_ms: u64 = held["remainingMs"].as_str().unwrap().parse().unwrap();
    assert!((500_000..=600_000).contains(&remaining_ms), "{held}");
    let client = cluster.client().await;
    client.put("binary", vec![0xff_u8]).await.unwrap();
    for (method, request, code, reason, maybe_applied) in [
        ("Get", json!({}), 3, "INVALID", false),
        (
            "CollectionCreate",
            json!({"collection": "a/b"}),
            3,
            "INVALID",
            false,
        ),
        ("Range", json!({}), 5, "UNKNOWN_METHOD", false),
        ("Put", json!({"key": "k".repeat(200_000)}), 3, "TOO_LARGE", false),
        (
            "Add",
            json!({"key": "binary", "delta": 1}),
            9,
            "NOT_A_NUMBER",
            false,
        ),
        (
            "Get",
            json!({"key": "k", "revision": 1_000_000}),
            11,
            "FUTURE_REVISION",
            false,
        ),
        (
            "EntityChanges",
            json!({"entity": "none/a", "fromStart": true}),
            9,
            "UNKNOWN_COLLECTION",
            false,
        ),
        ("LeaseKeepAlive", json!({"id": 5}), 5, "LEASE_EXPIRED", false),
        (
            "LockKeepAlive",
            json!({"name": "free", "token": 1}),
            5,
            "LOCK_LOST",
            false,
        ),
        ("Get", json!({"key": "binary"}), 9, "NOT_TEXT", false),
        (
            "Delete",
            json!({"key": "binary", "returnPrevious": true}),
            9,
            "NOT_TEXT",
            true,
        ),
    ] {
        let error = gateway.call(method, request, TEXT).await["error"].take();
        let found = json!([
            error["code"],
            error["reason"],
            error["retry"],
            error["maybeApplied"]
        ]);
        assert_eq!(found, json!([code, reason, "no", maybe_applied]), "{error}");
    }
    let details = |status: tonic::Status| {
        let names = ["godwit-reason", "godwit-retry", "godwit-maybe-applied"];
        let values = names.map(|name| status.metadata().get(name).unwrap().to_str().unwrap().to_owned());
        (status.code(), values.join(" "))
    };
    let invalid = store.get(get("")).await.unwrap_err();
    assert_eq!(
        details(invalid),
        (Code::InvalidArgument, "INVALID no false".to_owned())
    );
    let huge = store.put(put("k", &"v".repeat(5 << 20))).await.unwrap_err();
    assert_eq!(details(huge), (Code::OutOfRange, "TOO_LARGE no false".to_owned()));
    // The client's own timer may end a call first, which leaves no details.
    let queued = eventually("the host answers before the deadline", || async {
        let mut waiting = tonic::Request::new(LockRequest {
            name: "l".into(),
            ..Default::default()
        });
        waiting.set_timeout(Duration::from_secs(3));
        let status = store.clone().lock(waiting).await.unwrap_err();
        let text = status.to_string();
        status
            .metadata()
            .contains_key("godwit-reason")
            .then_some(status)
            .ok_or(text)
    })
    .await;
    assert_eq!(
        details(queued),
        (Code::DeadlineExceeded, "STILL_QUEUED here false".to_owned())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn entities_begin_at_the_origin_and_a_host_without_a_quorum_sends_clients_away() {
    let mut cluster = Cluster::processes(3);
    for (host, region) in cluster.hosts.iter_mut().zip(["eu", "us", "ap"]) {
        host.region = region;
    }
    cluster.launch().await;
    let gateway = Gateway::with_users(&cluster).await;
    for (origin, region) in [("", "eu"), ("us", "us"), ("z3", "ap")] {
        let entity = json!({"entity": format!("users/from-{origin}")});
        gateway
            .call("EntityCreate", entity.clone(), ("godwit-origin", origin))
            .await;
        assert_eq!(
            gateway.ok("EntityLocate", entity).await["location"]["region"],
            region
        );
    }
    let refused = gateway
        .call("Get", json!({"key": "k"}), ("godwit-origin", "mars"))
        .await;
    let message = refused["error"]["message"].as_str().unwrap();
    assert!(message.ends_with("ap, eu, us, z1, z2, z3"), "{message}");

    cluster.hosts[1..].iter_mut().for_each(|host| host.kill());
    eventually("the host knows that it is cut off", || async {
        let (ready, _) = fetch(&gateway.0, "GET /readyz", &[], "").await;
        let reply = gateway
            .call("Get", json!({"key": "k"}), ("grpc-timeout", "1S"))
            .await;
        let error = &reply["error"];
        let knows = ready == 503 && error["reason"] == "NO_QUORUM" && error["retry"] == "elsewhere";
        knows.then_some(()).ok_or(format!("{ready} {reply}"))
    })
    .await;
}
