//! A retried call returns its first outcome, and changes nothing.

use godwit_plain::proto::{
    EntityMoveRequest, EntityRequest, HeldLock, Lease, LeaseGrantRequest, LockRequest, ProclaimRequest,
};
use tonic::Code;

use super::support::{assert_fails, put, read, split, store};
use crate::command_line::Shell;
use crate::harness::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_creation_move_or_pin_does_not_undo_what_followed() {
    let mut cluster = Cluster::processes(2);
    (cluster.hosts[0].region, cluster.hosts[1].region) = ("us", "eu");
    cluster.launch().await;
    let sh = Shell::new(&cluster.addresses());
    sh.run("g collection create users; g admin pause balance");
    let (mut us, mut eu) = (store(&cluster, 0).await, store(&cluster, 1).await);
    let ann = |id: &str| EntityRequest {
        entity: "users/ann".into(),
        request_id: id.into(),
        ..Default::default()
    };
    let to = |region: &str, id: &str| EntityMoveRequest {
        entity: "users/ann".into(),
        region: region.into(),
        request_id: id.into(),
    };
    let place = || sh.run("g collection entities users");
    for _ in 0..2 {
        assert!(!us.entity_create(ann("first")).await.unwrap().get_ref().existed);
        assert!(us.entity_create(ann("second")).await.unwrap().get_ref().existed);
    }
    us.entity_move(to("us", "stay")).await.unwrap();
    us.entity_move(to("eu", "move")).await.unwrap();
    assert!(!eu.entity_create(ann("first")).await.unwrap().get_ref().existed);
    eu.entity_move(to("us", "stay")).await.unwrap();
    assert_eq!(place(), "users/ann\teu\n");

    us.entity_pin(to("us", "pin")).await.unwrap();
    eu.entity_move(to("eu", "move")).await.unwrap();
    us.entity_unpin(ann("unpin")).await.unwrap();
    eu.entity_pin(to("us", "pin")).await.unwrap();
    assert_eq!(place(), "users/ann\tus\n");
    sh.run("g collection pin users/ann eu");
    eu.entity_unpin(ann("unpin")).await.unwrap();
    assert_eq!(place(), "users/ann\teu\tpinned\n");
    assert_fails(
        us.entity_unpin(ann("first")).await,
        Code::InvalidArgument,
        "different request",
    );

    sh.run("g collection destroy users/ann");
    eu.entity_move(to("eu", "move")).await.unwrap();
    assert!(eu.entity_create(ann("second")).await.unwrap().get_ref().existed);
    assert_eq!(place(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_unlock_or_revocation_is_told_from_a_loss() {
    let cluster = Cluster::start(1, 1).await;
    let mut store = store(&cluster, 0).await;
    let lock = |id: &str| LockRequest {
        name: "l".into(),
        ttl_ms: 600_000,
        request_id: id.into(),
        ..Default::default()
    };
    let held = |token, id: &str| HeldLock {
        name: "l".into(),
        token,
        request_id: id.into(),
    };
    let first = store.lock(lock("a")).await.unwrap().get_ref().token;
    let proclaim = ProclaimRequest {
        name: "l".into(),
        token: first,
        value: "v".into(),
        request_id: "proclaim".into(),
    };
    for _ in 0..2 {
        store.proclaim(proclaim.clone()).await.unwrap();
        assert!(store.unlock(held(first, "own")).await.unwrap().get_ref().released);
        assert!(
            !store
                .unlock(held(first, "other"))
                .await
                .unwrap()
                .get_ref()
                .released
        );
    }
    let second = store.lock(lock("b")).await.unwrap().get_ref().token;
    assert!(store.resign(held(first, "own")).await.unwrap().get_ref().released);
    assert!((1..1 << 53).contains(&read(&mut store, "l").await.unwrap().lease));
    store.put(put("l", "data")).await.unwrap();
    assert_fails(
        store.lock_keep_alive(held(second, "")).await,
        Code::NotFound,
        "not held",
    );
    assert!(
        !store
            .unlock(held(second, "late"))
            .await
            .unwrap()
            .get_ref()
            .released
    );

    let grant = LeaseGrantRequest {
        ttl_ms: 600_000,
        request_id: "grant".into(),
        ..Default::default()
    };
    let lease = store.lease_grant(grant).await.unwrap().into_inner();
    assert!(lease.id < 1 << 53);
    split(&cluster, "m").await;
    for (id, existed) in [("revoke", true), ("revoke", true), ("other", false)] {
        let request = Lease {
            request_id: Some(id.into()),
            ..lease.clone()
        };
        assert_eq!(
            store.lease_revoke(request).await.unwrap().get_ref().existed,
            existed
        );
    }
}
