//! Grants on native keys, over every protocol that reaches them.

use std::time::Duration;

use client::proto::kv_client::KvClient;
use client::proto::{Mutation, OpenSession, Put, Request, UnaryRequest, mutation, reply, request};
use client::{Action, Compare, Expect, KeyRange, Previous, Transaction, WatchOptions};
use prost::Message;

use super::support::{Secure, channel, refused};

const TTL: Duration = Duration::from_secs(600);

async fn with_ann(hosts: usize) -> Secure {
    let secure = Secure::describe(hosts).start().await;
    secure.add_user(
        "ann",
        &["readwrite a/ a/k", "readwrite a/k a0", "read r", "write w"],
    );
    secure
}

#[tokio::test(flavor = "multi_thread")]
async fn every_part_of_a_request_is_checked() {
    let secure = with_ann(1).await;
    let (ann, root) = (
        secure.client(secure.tls("client.ann")).await,
        secure.client(secure.tls("client.root")).await,
    );
    for key in ["a/1", "a/z", "w"] {
        ann.put(key, "v").await.unwrap();
    }
    assert_eq!(
        ann.scan(KeyRange::prefix("a/"), 9).collect().await.unwrap().len(),
        2
    );
    refused(
        ann.scan(KeyRange::of("a/"..), 9).collect().await,
        "no read access",
    );
    refused(ann.get("w").await, "no read access to key \"w\"");
    refused(ann.put("r", "v").await, "no write access");
    refused(ann.add("r", 1).await, "no write access");
    refused(ann.add("w", 1).await, "no read access");
    refused(ann.delete("a0").await, "no write access");
    refused(ann.put_with("w", "v", Previous::Value).await, "no read access");
    refused(
        ann.compare_and_set("w", Expect::Absent, "v").await,
        "no read access",
    );
    refused(ann.compact("a/1", 1).await, "all keys");
    secure.fails("kv --user ann history w", "no read access");
    for action in [
        Action::get("w"),
        Action::add("w", 1),
        Action::put("r", "v"),
        Action::delete_with("w", Previous::Value),
        Action::scan(KeyRange::prefix("r"), 1),
        Action::delete_range(KeyRange::prefix("w")),
    ] {
        refused(
            ann.transact(Transaction::new().otherwise(action)).await,
            "permission denied",
        );
    }
    refused(
        ann.transact(Transaction::new().when(Compare::exists("w"))).await,
        "no read access",
    );
    secure
        .audited("access", &["refusal", "user ann", "no write access"])
        .await;

    let lease = ann.lease(TTL);
    lease.put("a/z", "v").await.unwrap();
    lease.keep().await.unwrap();
    root.put_leased("secret", "v", lease.id()).await.unwrap();
    refused(lease.keep().await, "this lease");
    refused(lease.put("a/y", "v").await, "this lease");
    refused(
        ann.transact(Transaction::new().then(Action::put_leased("a/y", "v", lease.id())))
            .await,
        "this lease",
    );
    refused(ann.lease_status("a/z", lease.id()).await, "this lease");
    refused(lease.revoke().await, "this lease");
    assert!(root.get("secret").await.unwrap().pair.is_some());

    // As once in etcd, a grant on one key must not open all later ones.
    let watch = |range| ann.watch(range, WatchOptions::default());
    refused(watch(KeyRange::of("r"..)).await, "no read access");
    let (mut lost, mut kept) = (
        watch(KeyRange::of("r"..="r")).await.unwrap(),
        watch(KeyRange::prefix("a/")).await.unwrap(),
    );
    secure.ok("role revoke ann r");
    root.put("r", "v").await.unwrap();
    root.put("a/2", "v").await.unwrap();
    while let Ok(update) = lost.next().await {
        assert_eq!(update.events, []);
    }
    refused(lost.next().await, "no read access");
    while kept.next().await.unwrap().events.is_empty() {}
    secure.ok("user delete ann");
    refused(ann.get("a/1").await, "does not exist");
}

/// CockroachDB A-42567: HTTP handlers acted as root.
#[tokio::test(flavor = "multi_thread")]
async fn gateways_and_forwarding_hosts_lend_no_rights() {
    let secure = with_ann(2).await;
    for address in &secure.cluster.addresses() {
        // "w" and "r" in base64.
        for (stem, line, status) in [
            ("client.root", r#"Get {"key": "dw=="}"#, 200),
            ("client.ann", r#"Get {"key": "dw=="}"#, 403),
            ("client.ann", r#"Get {"key": "cg=="}"#, 200),
            ("client.ann", r#"Put {"key": "cg=="}"#, 403),
            ("client.ann", r#"Watch {"key": "dw=="}"#, 403),
            ("client.ann", "Scan {}", 403),
            ("", r#"Get {"key": "cg=="}"#, 401),
            (
                "client.ann",
                r#"Put {"key": "dw==", "value": "YQ==", "requestId": "1"}"#,
                200,
            ),
            (
                "client.root",
                r#"Put {"key": "dw==", "value": "Yg==", "requestId": "1"}"#,
                200,
            ),
        ] {
            let (got, text) = secure
                .https(
                    stem,
                    address,
                    &format!("POST /v1/{line}"),
                    &[("godwit-user", "root")],
                )
                .await;
            assert_eq!(got, status, "{stem} {line}: {text}");
        }
    }

    let root = secure.client(secure.tls("client.root")).await;
    root.grant_lease("secret", 7, TTL).await.unwrap();
    root.put_leased("secret", "v", 7).await.unwrap();
    let call = async |user: &str, host: usize, sequence, op| {
        let mutation = Mutation {
            session: 9,
            sequence,
            op: Some(op),
            ..Mutation::default()
        };
        let request = Request {
            shard_id: root.locate(b"w").shard_id,
            op: Some(request::Op::Mutation(mutation.encode_to_vec().into())),
            ..Request::default()
        };
        let mut kv = KvClient::new(channel(
            &secure.cluster.hosts[host].address,
            secure.tls(&format!("client.{user}")),
        ));
        match kv
            .call(UnaryRequest {
                hello: None,
                request: Some(request),
            })
            .await
            .unwrap()
            .into_inner()
            .result
        {
            Some(reply::Result::Error(error)) => Err(error.message),
            _ => Ok(()),
        }
    };
    let put = |key: &'static str, lease| {
        mutation::Op::Put(Put {
            key: key.into(),
            lease,
            ..Put::default()
        })
    };
    call("ann", 0, 0, mutation::Op::OpenSession(OpenSession {}))
        .await
        .unwrap();
    for host in 0..2 {
        call("ann", host, 1, put("a/once", 0)).await.unwrap();
        refused(call("ann", host, 2, put("r", 0)).await, "no write access");
        refused(call("ann", host, 2, put("w", 7)).await, "this lease");
        refused(call("root", host, 1, put("w", 0)).await, "no such session");
    }
    assert_eq!(root.get("a/once").await.unwrap().pair.unwrap().version, 1);
}
