//! What one user does leaves the others alone.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use client::proto::kv_client::KvClient;
use client::proto::{Mutation, Put, Request, UnaryRequest, mutation, reply, request};
use client::{Action, Compare, Transaction};
use futures_util::{StreamExt, stream};
use godwit_etcd::{Endpoint, pb};
use prost::Message;

use super::support::{Secure, channel, refused};
use crate::harness::eventually;

const TTL: Duration = Duration::from_secs(600);

async fn with_two_users() -> Secure {
    let secure = Secure::describe(1).start().await;
    secure.add_user("ann", &["readwrite a/ a0"]);
    secure.add_user("zoe", &["read a/ a0", "readwrite z/ z0"]);
    secure
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_is_safe_in_shards_where_it_has_no_key() {
    let secure = with_two_users().await;
    secure.add_user("bob", &["readwrite a/ a0"]);
    let ann = secure.client(secure.tls("client.ann")).await;
    let zoe = secure.client(secure.tls("client.zoe")).await;
    ann.grant_lease("a/z", 7, TTL).await.unwrap();
    refused(zoe.revoke_lease("z/", 7).await, "this lease");
    refused(zoe.grant_lease("z/", 7, TTL).await, "this lease");
    refused(zoe.put_leased("z/k", "v", 7).await, "this lease");
    let attach = Transaction::new().then(Action::put_leased("z/k", "v", 7));
    refused(zoe.transact(attach.clone()).await, "this lease");
    refused(zoe.transact(attach.then(Action::get("a/a"))).await, "this lease");
    ann.keep_lease("a/z", 7).await.unwrap();

    // Users with the same grants share leases, and an admin can lend one.
    secure
        .client(secure.tls("client.bob"))
        .await
        .revoke_lease("a/z", 7)
        .await
        .unwrap();
    secure
        .client(secure.tls("client.root"))
        .await
        .grant_lease("z/", 8, TTL)
        .await
        .unwrap();
    zoe.put_leased("z/k", "v", 8).await.unwrap();
    zoe.keep_lease("z/k", 8).await.unwrap();

    let grant = async |user| {
        let line = r#"POST /v1/LeaseGrant {"ttl_ms": 600000, "request_id": "worker"}"#;
        let (status, lease) = secure.https(user, secure.address(), line, &[]).await;
        assert_eq!(status, 200, "{lease}");
        lease
    };
    assert_ne!(grant("client.ann").await, grant("client.zoe").await);
    assert_eq!(grant("client.ann").await, grant("client.ann").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn both_branches_need_rights_over_shards() {
    let secure = with_two_users().await;
    let zoe = secure.client(secure.tls("client.zoe")).await;
    let (own, other) = (|| Action::put("z/k", "v"), || Action::put("a/a", "v"));
    let fails = Transaction::new().when(Compare::exists("z/k"));
    for transaction in [
        Transaction::new().then(own()).otherwise(other()),
        fails.then(other()).otherwise(own()),
    ] {
        refused(zoe.transact(transaction).await, "no write access");
    }
    assert_eq!(zoe.get("z/k").await.unwrap().pair, None);
}

/// A put of Zoe's that opens a session. Its request id makes a new shard turn on eviction at once.
fn first_write(session: u64) -> UnaryRequest {
    let mutation = Mutation {
        session,
        sequence: 1,
        request_id: vec![1; 24].into(),
        op: Some(mutation::Op::Put(Put {
            key: "z/k".into(),
            ..Put::default()
        })),
        ..Mutation::default()
    };
    let request = Some(Request {
        op: Some(request::Op::Mutation(mutation.encode_to_vec().into())),
        open_session_ms: UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 - 1_000,
        ..Request::default()
    });
    UnaryRequest { hello: None, request }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn one_users_sessions_do_not_evict_anothers() {
    let secure = with_two_users().await;
    let ann = secure.client(secure.tls("client.ann")).await;
    let zoe = &KvClient::new(channel(secure.address(), secure.tls("client.zoe")));
    let limits = storage::shard::Limits::default();
    let open = |session| {
        eventually("a session is opened", move || async move {
            let answer = zoe.clone().call(first_write(session)).await;
            match answer.map_err(|status| status.to_string())?.into_inner().result {
                Some(reply::Result::Error(error)) => {
                    assert!(
                        !error.message.contains("too many sessions"),
                        "Zoe's own make room"
                    );
                    Err(error.message)
                }
                _ => Ok(()),
            }
        })
    };
    // An idle session may be evicted, so a round that takes too long proves nothing.
    for round in 0..3 {
        let began = Instant::now();
        ann.put("a/z", "v").await.unwrap();
        let expired = ann.stats().sessions_expired;
        let sessions = (1..=limits.sessions_max).map(|id| id + round * limits.sessions_max);
        stream::iter(sessions).for_each_concurrent(64, &open).await;
        ann.put("a/z", "v").await.unwrap();
        if began.elapsed() < Duration::from_millis(limits.evictable_idle_ms) {
            return assert_eq!(ann.stats().sessions_expired, expired);
        }
    }
    panic!("no round filled the session table before Ann's session was idle");
}

fn is_stored_in(path: &Path, text: &str) -> bool {
    match path.read_dir() {
        Ok(entries) => entries
            .flatten()
            .any(|entry| entry.file_name() != "audit" && is_stored_in(&entry.path(), text)),
        Err(_) => String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).contains(text),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_change_of_rights_is_audited_but_not_replicated() {
    let secure = Secure::describe(1).start().await;
    secure.ok("keyspace create default");
    let delete = pb::RoleDeleteRequest {
        role: "refused-role".to_owned(),
    };
    refused(
        secure.etcd_client(0, "client.root").call(delete).await,
        "role name not found",
    );
    secure.fails("role delete refused-role", "no such role");
    secure.audited("changes", &["refused-role", "refused: "]).await;
    secure.ok("role add accepted-role");
    let data = secure.cluster.hosts[0].folder.join("data");
    assert!(is_stored_in(&data, "accepted-role") && !is_stored_in(&data, "refused-role"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_covers_the_certificates_that_renewals_replaced() {
    let secure = with_two_users().await;
    std::fs::copy(
        secure.certs.pair("client.ann").certificate,
        secure.certs.0.join("first.pem"),
    )
    .unwrap();
    let put = "--tls-cert first.pem --tls-key client.ann.key kv put a/k v";
    for _ in 0..2 {
        secure.ok("cert create-client ann --renew");
    }
    secure.ok("cert revoke client.ann.crt");
    secure.fails(put, "is revoked");
    secure.ok("cert revoke client.ann.crt --undo");
    secure.ok(put);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_its_owner_can_read_a_backup() {
    let secure = Secure::describe(1).start().await;
    secure.ok("keyspace create default");
    secure.ok("backup create saved");
    let saved = secure.certs.0.join("saved");
    for path in saved
        .read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .chain([saved.clone()])
    {
        assert_eq!(
            path.metadata().unwrap().permissions().mode() & 0o077,
            0,
            "{path:?}"
        );
    }
}
