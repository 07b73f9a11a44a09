//! A write that poses as a move gets no new data past a lowered limit.

use bytes::Bytes;
use client::proto::action::Act;
use client::proto::kv_client::KvClient;
use client::proto::mutation::Op;
use client::proto::{
    Action, Code, DeleteRange, EntityWrite, Mutation, OpenSession, Put, Request, StagedKeys, TxnCommit,
    TxnId, TxnPart, TxnStep, UnaryRequest, reply, request, txn_step,
};
use prost::Message;

use crate::command_line::one_host;
use crate::harness::{Cluster, PATIENCE};

const SOURCE: &str = "users/at/000/ann";
/// A repair carries a copy to such an id, within one shard.
const TARGET: &str = "users/at/000/ann~aside-1";

fn put(key: String, value: &[u8]) -> Put {
    Put {
        key: key.into(),
        value: Bytes::copy_from_slice(value),
        ..Put::default()
    }
}

fn action(act: Act) -> Action {
    Action { act: Some(act) }
}

/// Deletes the source, and puts the target's marker and these keys.
fn commit(nonce: u8, keys: Option<Put>) -> Op {
    let (start, end) = (SOURCE.into(), format!("{SOURCE}\x01").into());
    let puts = [put(TARGET.to_owned(), b"")]
        .into_iter()
        .chain(keys)
        .map(Act::Put);
    let part = TxnPart {
        reads: Vec::new(),
        writes: [Act::DeleteRange(DeleteRange { start, end })]
            .into_iter()
            .chain(puts)
            .map(action)
            .collect(),
    };
    Op::Step(Box::new(TxnStep {
        id: Some(TxnId {
            anchor: TARGET.into(),
            nonce: vec![nonce; 16].into(),
            ..TxnId::default()
        }),
        key: TARGET.into(),
        gate: 0,
        kind: Some(txn_step::Kind::Commit(TxnCommit {
            part: Some(part),
            ..TxnCommit::default()
        })),
    }))
}

async fn send(cluster: &Cluster, sequence: u64, op: Op, staged: Option<Put>) -> reply::Result {
    let shards = cluster.shards().await.into_iter();
    let shard = shards
        .filter(|it| it.start <= SOURCE.as_bytes())
        .max_by_key(|it| it.start.clone())
        .unwrap();
    let mark = EntityWrite {
        owner: TARGET.into(),
        carries: true,
        staged: staged.map(|put| StagedKeys {
            prefix: format!("{TARGET}\0chunks").into(),
            chunks: 0,
            tail: action(Act::Put(put)).encode_length_delimited_to_vec().into(),
        }),
        ..EntityWrite::default()
    };
    let mutation = Mutation {
        session: 77,
        sequence,
        op: Some(op),
        entity: (sequence > 0).then_some(mark),
        ..Mutation::default()
    };
    let request = Request {
        shard_id: shard.shard_id,
        r#gen: shard.r#gen,
        deadline_ms: PATIENCE.as_millis() as u32,
        op: Some(request::Op::Mutation(mutation.encode_to_vec().into())),
        ..Request::default()
    };
    let mut kv = KvClient::connect(format!("http://{}", cluster.hosts[0].address))
        .await
        .unwrap();
    let (hello, request) = (Some(Default::default()), Some(request));
    kv.call(UnaryRequest { hello, request })
        .await
        .unwrap()
        .into_inner()
        .result
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_pairs_of_the_source_pass_a_lowered_limit() {
    let (cluster, sh) = one_host().await;
    crate::collections::create(&cluster.admin()).await;
    let (client, stored, forged) = (cluster.client().await, [1; 2_000], [2; 2_000]);
    client
        .entity("users", "ann")
        .unwrap()
        .put("k", stored.to_vec())
        .await
        .unwrap();
    sh.run("g admin limits --set value_bytes_max=1KiB");
    crate::harness::eventually("the limit is in force", || async {
        client
            .put("plain", forged.to_vec())
            .await
            .err()
            .ok_or("it is not".to_owned())
    })
    .await;
    send(&cluster, 0, Op::OpenSession(OpenSession::default()), None).await;

    let single = send(&cluster, 1, Op::Put(put(format!("{SOURCE}\0k"), &forged)), None).await;
    assert!(
        matches!(&single, reply::Result::Error(error) if error.code() == Code::TooLarge),
        "{single:?}"
    );
    let marker = send(
        &cluster,
        1,
        commit(1, Some(put(TARGET.to_owned(), &forged))),
        None,
    )
    .await;
    assert!(
        matches!(&marker, reply::Result::Error(error) if error.code() == Code::TooLarge),
        "{marker:?}"
    );
    let inline = |key: &str, value: &[u8]| Some(put(format!("{TARGET}\0{key}"), value));
    let staged = |value: &[u8]| Some(put("k".to_owned(), value));
    for (sequence, keys, staged) in [
        (2_u8, inline("k", &forged), None),
        (3, inline("other", &stored), None),
        (4, None, staged(&forged)),
    ] {
        let outcome = send(&cluster, sequence.into(), commit(sequence, keys), staged).await;
        assert!(
            matches!(outcome, reply::Result::Step(_)),
            "{sequence}: {outcome:?}"
        );
    }
    // The second is a retry, whose source is gone.
    for _ in 0..2 {
        let outcome = send(&cluster, 5, commit(5, None), staged(&stored)).await;
        assert!(matches!(outcome, reply::Result::Transaction(_)), "{outcome:?}");
    }
    let moved = client.get(format!("{TARGET}\0k")).await.unwrap().pair.unwrap();
    assert_eq!(moved.value, stored.to_vec());
}
