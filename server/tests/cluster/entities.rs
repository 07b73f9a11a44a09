//! The guarantees of the SDK's entities while they move. The scenarios share one cluster, which is slow to start.

use std::time::Duration;

use bytes::Bytes;
use client::entity::{
    Change, Entity, EntityError, EntityTransaction, EntityUpdate, EntityWatch, Moved, Pair, Token,
};
use client::proto::{Delete, Put, mutation::Op};
use client::{Action, ActionResult, Client, Compare, KeyRange, MutationError, TxError};

use super::harness::{Cluster, PATIENCE, eventually};

const REGIONS: [&str; 3] = ["a", "b", "c"];

/// A client in each region.
struct Clients([Client; 3]);

impl Clients {
    fn user(&self, id: &str) -> [Entity; 3] {
        self.0
            .each_ref()
            .map(|client| client.entity("users", id).unwrap())
    }

    async fn holds(&self, transaction: EntityTransaction) -> bool {
        self.0[0]
            .transact_entities(transaction)
            .await
            .unwrap()
            .succeeded()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn entities_keep_their_guarantees_while_they_move() {
    let mut cluster = Cluster::processes(3);
    for (host, region) in cluster.hosts.iter_mut().zip(REGIONS) {
        host.region = region;
    }
    cluster.launch().await;
    let admin = cluster.admin();
    eventually("the collection has its shards", || async {
        let created = admin.create_collection("users").await;
        let listed = admin.collections().await.map_err(|error| error.to_string())?;
        let is_ready = listed
            .collections
            .iter()
            .any(|it| it.ready && it.slots.len() == 3);
        is_ready.then_some(()).ok_or(format!("{created:?} {listed:?}"))
    })
    .await;
    super::harness::admin(&cluster, &["pause", "all"]);
    let clients = Clients(
        [
            cluster.client_from("z1").await,
            cluster.client_from("z2").await,
            cluster.client_from("z3").await,
        ]
        .map(|client| client.with_deadline(PATIENCE)),
    );
    Box::pin(outdated_caches_mislead_no_read_or_write(&clients)).await;
    Box::pin(a_move_keeps_ttls_whatever_wall_clocks_show(&clients)).await;
    Box::pin(retries_run_once_across_moves_and_deletion(&clients)).await;
    Box::pin(no_token_holds_after_a_change(&clients)).await;
    Box::pin(transactions_mix_entities_and_plain_keys(&clients)).await;
    Box::pin(concurrent_creations_and_moves_lose_nothing(&clients)).await;
    Box::pin(a_watch_delivers_the_state_again(&clients)).await;
    Box::pin(pinned_entities_stay_and_those_beyond_one_transaction_move(
        &clients,
    ))
    .await;
    Box::pin(bad_requests_are_refused(&clients)).await;
    Box::pin(limits_are_stated_without_the_layout(&clients)).await;
}

async fn outdated_caches_mislead_no_read_or_write(clients: &Clients) {
    let [a, b, c] = clients.user("cache");
    assert_eq!(
        (a.get("k").await, a.delete("k").await, a.locate().await),
        (Ok(None), Ok(false), Ok(None))
    );
    b.put_with_ttl("k", "1", Duration::from_secs(3_600))
        .await
        .unwrap();
    assert_eq!(a.locate().await.unwrap().unwrap().region, "b");
    let expires_at_ms = read(&a, "k").await.expires_at_ms;
    relocate(&c, "c").await;
    assert!(expires_at_ms > 0 && read(&a, "k").await.expires_at_ms == expires_at_ms);
    relocate(&c, "b").await;
    a.put("l", "2").await.unwrap();
    relocate(&c, "c").await;
    let first = a.scan(KeyRange::all(), 1).await.unwrap();
    assert_eq!((keys(&first.pairs), first.next), (vec!["k"], Some("l".into())));
    assert_eq!(
        keys(&b.scan_reverse(KeyRange::all(), 0).await.unwrap().pairs),
        ["l", "k"]
    );
    assert_eq!(
        (b.count(KeyRange::all()).await, b.get("m").await),
        (Ok(2), Ok(None))
    );
    assert_eq!((b.destroy().await, a.get("k").await), (Ok(true), Ok(None)));
    assert_eq!(clients.0[0].count(KeyRange::prefix("users/at/")).await, Ok(0));
    let listed = clients.0[0]
        .collection("users")
        .unwrap()
        .list("", 0)
        .await
        .unwrap();
    assert_eq!(listed.entities, []);
}

async fn a_move_keeps_ttls_whatever_wall_clocks_show(clients: &Clients) {
    let [user, ..] = clients.user("timed");
    // As if they had been written under wall clocks that were far behind and far ahead.
    for (key, ttl_ms, expires_at_ms) in [("long", 3_600_000, 1), ("short", 2_000, 1 << 50)] {
        let put = Put {
            key: key.into(),
            ttl_ms,
            expires_at_ms,
            ..Put::default()
        };
        user.execute(Op::Put(put), Default::default()).await.unwrap();
    }
    relocate(&user, "b").await;
    eventually("the short TTL ends", || async {
        let found = user.get("short").await;
        (found == Ok(None)).then_some(()).ok_or(format!("{found:?}"))
    })
    .await;
    assert_eq!(read(&user, "long").await.expires_at_ms, 1);
    assert_eq!(user.destroy().await, Ok(true));
}

async fn retries_run_once_across_moves_and_deletion(clients: &Clients) {
    let [a, b, c] = clients.user("retry");
    let id = |number: u8| Bytes::from(vec![number; 24]);
    let add = async |entity: &Entity, number| {
        let put = Put {
            key: "n".into(),
            add: Some(5),
            ..Put::default()
        };
        entity
            .execute(Op::Put(put), id(number))
            .await
            .unwrap()
            .sum
            .unwrap()
    };
    let delete = Op::Delete(Delete {
        key: "n".into(),
        return_previous: false,
    });
    let reset = EntityTransaction::new()
        .when_in(&a, Compare::value("n", "15"))
        .then_in(&a, Action::put("n", "0"))
        .with_request_id(id(9));
    assert!(!a.execute(delete.clone(), id(8)).await.unwrap().existed);
    assert_eq!([add(&a, 1).await, add(&a, 2).await], [5, 10]);
    assert!(!clients.holds(reset.clone()).await);
    relocate(&a, "b").await;
    assert_eq!(
        [add(&b, 1).await, add(&b, 2).await, add(&b, 3).await],
        [5, 10, 15]
    );
    assert!(!b.execute(delete, id(8)).await.unwrap().existed);
    assert!(!clients.holds(reset).await);
    assert_eq!(b.destroy_once(id(4)).await, Ok(true));
    assert_eq!((add(&c, 2).await, c.locate().await), (10, Ok(None)));
    assert_eq!(add(&c, 5).await, 5);
    relocate(&a, "c").await;
    assert_eq!((c.destroy_once(id(4)).await, add(&c, 2).await), (Ok(true), 10));
    assert_eq!(read(&a, "n").await.value, "5");
}

async fn no_token_holds_after_a_change(clients: &Clients) {
    let [a, ..] = clients.user("token");
    let of_key = |token| clients.holds(EntityTransaction::new().when_token(&a, "k", token));
    let of_all = |token| clients.holds(EntityTransaction::new().when_unchanged(&a, KeyRange::all(), token));
    let mut old = vec![a.scan(KeyRange::all(), 0).await.unwrap().token];
    assert!(of_all(old[0]).await);
    for region in ["b", "b", "a", "b"] {
        a.put("k", "same").await.unwrap();
        a.move_to(region).await.unwrap();
        for token in &old {
            assert!(!of_key(*token).await && !of_all(*token).await, "{token:?}");
        }
        let page = a.scan(KeyRange::all(), 0).await.unwrap();
        let token = Token::from_bytes(&page.pairs[0].token.to_bytes()).unwrap();
        assert!(of_key(token).await && of_all(page.token).await);
        old.extend([token, page.token]);
    }
}

async fn transactions_mix_entities_and_plain_keys(clients: &Clients) {
    let ([ann, ..], [bob, ..]) = (clients.user("ann"), clients.user("bob"));
    let sign_up = |user| {
        let indexed = EntityTransaction::new()
            .when(Compare::absent("email"))
            .then(Action::put("email", ""));
        clients.holds(indexed.then_in(user, Action::put("coins", "9")))
    };
    assert_eq!(
        (sign_up(&ann).await, sign_up(&bob).await, bob.locate().await),
        (true, false, Ok(None))
    );
    // The first guess of region b is wrong, which must not count as a failed comparison.
    for client in [&clients.0[1], &clients.0[0]] {
        let guarded = EntityTransaction::new()
            .when_in(&ann, Compare::exists("coins"))
            .then_in(&ann, Action::get("coins"))
            .otherwise_in(&ann, Action::put("wrong", ""));
        let results = client
            .transact_entities(guarded)
            .await
            .unwrap()
            .results()
            .unwrap();
        assert!(
            matches!(&results[0], ActionResult::Read(Some(pair)) if pair.key == "coins"),
            "{results:?}"
        );
    }
    let inherit = clients.0[2].run(async |tx| {
        let (from, to) = (tx.entity(&ann).await?, tx.entity(&bob).await?);
        for pair in from.scan(KeyRange::all(), 10).await? {
            to.put(pair.key, pair.value)?;
        }
        from.destroy();
        tx.delete("email");
        Ok((tx.entity(&ann).await?.exists(), to.add("coins", 1).await?))
    });
    assert_eq!(inherit.await.unwrap(), (false, 10));
    let listed = clients.0[0]
        .collection("users")
        .unwrap()
        .list("", 2)
        .await
        .unwrap();
    assert!(
        matches!(&listed.entities[..], [(id, at)] if id == "bob" && at.region == "c"),
        "{listed:?}"
    );
    assert_eq!(listed.next.as_deref(), Some("cache"));
}

async fn concurrent_creations_and_moves_lose_nothing(clients: &Clients) {
    let [a, b, c] = clients.user("busy");
    let work = async |entity: &Entity, region| {
        let mut sums = Vec::new();
        for turn in 0..12 {
            sums.push(entity.add("n", 1).await.unwrap());
            assert_eq!(entity.count(KeyRange::all()).await, Ok(1));
            if turn % 4 == 0 {
                // A move gives up with a conflict if others overtake each of its copies.
                while let Err(error) = entity.move_to(region).await {
                    assert!(
                        matches!(error, EntityError::Write(MutationError::Conflict { .. })),
                        "{error}"
                    );
                }
            }
        }
        sums
    };
    let mut sums = <[_; 3]>::from(tokio::join!(work(&a, "b"), work(&b, "c"), work(&c, "a"))).concat();
    sums.sort_unstable();
    assert_eq!(sums, Vec::from_iter(1..=36));
}

async fn a_watch_delivers_the_state_again(clients: &Clients) {
    let [a, b, _] = clients.user("watched");
    let next = async |watch: &mut EntityWatch| {
        tokio::time::timeout(PATIENCE, watch.next())
            .await
            .unwrap()
            .unwrap()
    };
    let watch = &mut b.watch().await.unwrap();
    assert_eq!(next(watch).await, EntityUpdate::State(vec![]));
    a.put("k", "1").await.unwrap();
    assert_eq!(next(watch).await, EntityUpdate::State(vec![read(&a, "k").await]));
    a.put("k", "2").await.unwrap();
    let put = Change::Put(read(&a, "k").await);
    relocate(&a, "c").await;
    assert_eq!(next(watch).await, EntityUpdate::Changes(vec![put]));
    assert_eq!(next(watch).await, EntityUpdate::State(vec![read(&a, "k").await]));
    a.delete("k").await.unwrap();
    a.destroy().await.unwrap();
    assert_eq!(
        next(watch).await,
        EntityUpdate::Changes(vec![Change::Delete("k".into())])
    );
    assert_eq!(next(watch).await, EntityUpdate::State(vec![]));
}

async fn pinned_entities_stay_and_those_beyond_one_transaction_move(clients: &Clients) {
    let [a, ..] = clients.user("large");
    assert_eq!(
        (a.pin(None).await, a.create().await, a.create().await),
        (Ok(Moved::Absent), Ok(true), Ok(false))
    );
    let first = a.locate().await.unwrap().unwrap().slot;
    let fill = (0..125).fold(EntityTransaction::new(), |it, key| {
        it.then_in(&a, Action::put(key.to_string(), ""))
    });
    assert!(clients.holds(fill).await);
    assert_eq!(a.pin(Some("b")).await, Ok(Moved::Done));
    let second = a.locate().await.unwrap().unwrap().slot;
    assert_eq!(a.move_between(first, second).await, Ok(Moved::Absent));
    assert_eq!(a.move_between(second, first).await, Ok(Moved::Pinned));
    assert_eq!(a.unpin().await, Ok(Moved::AlreadyThere));
    a.put("one more", "").await.unwrap();
    assert_eq!(a.move_between(second, first).await, Ok(Moved::Done));
    assert_eq!(a.count(KeyRange::all()).await, Ok(126));
}

async fn bad_requests_are_refused(clients: &Clients) {
    let (client, [a, ..]) = (&clients.0[0], clients.user("bob"));
    for name in ["users", "users/", "/x", "users/a/b", "users/a\0"] {
        assert!(client.entity_named(name).is_err(), "{name:?}");
    }
    let unknown = client.entity("orders", "1").unwrap().put("k", "").await;
    assert!(matches!(unknown, Err(EntityError::UnknownCollection { .. })));
    assert!(matches!(
        a.move_to("d").await,
        Err(EntityError::UnknownRegion { .. })
    ));
    let write = || EntityTransaction::new().then_in(&a, Action::put("k", ""));
    for transaction in [
        EntityTransaction::new(),
        write().when_in(&a, Compare::mod_revision("k", 1)),
        write().then_in(&a, Action::put("", "")),
        write().then_in(&a, Action::put_leased("l", "", 1)),
        write().then(Action::delete("users/where/bob")),
        write().then(Action::put("users/x", "")),
        write().then(Action::delete_range(KeyRange::prefix("users/where/"))),
    ] {
        let refused = client.transact_entities(transaction).await;
        assert!(
            matches!(
                refused,
                Err(EntityError::Invalid { .. } | EntityError::Write(MutationError::Invalid { .. }))
            ),
            "{refused:?}"
        );
    }
    let mixed = client.run(async |tx| {
        tx.delete("users/where/bob");
        tx.entity(&a).await?.put("k", "")
    });
    assert!(matches!(
        mixed.await,
        Err(TxError::Failed(MutationError::Invalid { .. }))
    ));
    assert_eq!(a.get("k").await, Ok(None));
}

async fn limits_are_stated_without_the_layout(clients: &Clients) {
    let [a, ..] = clients.user("wide");
    let puts = |count: usize| {
        (0..count).fold(EntityTransaction::new(), |transaction, n| {
            transaction.then_in(&a, Action::put(format!("k{n}"), ""))
        })
    };
    let refused = clients.0[0].transact_entities(puts(128)).await.unwrap_err();
    for stated in [
        "has 128 writes in one shard",
        "creating or destroying entities takes",
    ] {
        assert!(refused.to_string().contains(stated), "{refused}");
    }
    for writes in [126, 128] {
        // The first creates the entity, so the second takes the path of a single write.
        let refused = a.put(vec![b'k'; 4_080], "").await.unwrap_err();
        let stated = "the key has 4080 bytes; the limit is 4078";
        assert!(refused.to_string().contains(stated), "{refused}");
        assert!(clients.holds(puts(writes)).await);
    }
    a.put(vec![b'k'; 4_078], "").await.unwrap();
}

async fn relocate(entity: &Entity, region: &str) {
    assert_eq!(entity.move_to(region).await, Ok(Moved::Done));
}

async fn read(entity: &Entity, key: &'static str) -> Pair {
    entity.get(key).await.unwrap().unwrap()
}

fn keys(pairs: &[Pair]) -> Vec<&str> {
    pairs
        .iter()
        .map(|pair| str::from_utf8(&pair.key).unwrap())
        .collect()
}
