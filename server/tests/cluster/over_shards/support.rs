//! Single steps, as a client that is about to die would send them.

use bytes::Bytes;
use client::proto::txn_step::Kind;
use client::proto::{Action, KeyRun, Put, TxnCommit, TxnId, TxnPart, TxnStep, action, mutation, reply};
use client::{Client, KeyRange, MutationError};

pub(crate) async fn value(client: &Client, key: &'static str) -> Option<Bytes> {
    client.get(key).await.unwrap().pair.map(|pair| pair.value)
}

/// A part that sets the key to "new".
pub(crate) fn part(key: &'static str) -> TxnPart {
    let put = Put {
        key: key.into(),
        value: "new".into(),
        ..Put::default()
    };
    TxnPart {
        reads: Vec::new(),
        writes: vec![Action {
            act: Some(action::Act::Put(put)),
        }],
    }
}

/// Sends a step of the one transaction with this anchor; true if it prepared or committed.
pub(crate) async fn step(
    client: &Client,
    anchor: &'static str,
    key: &'static str,
    kind: Kind,
) -> Result<bool, MutationError> {
    let id = TxnId {
        anchor: anchor.into(),
        nonce: vec![7; 16].into(),
        ..TxnId::default()
    };
    let step = TxnStep {
        id: Some(id),
        key: key.into(),
        gate: 0,
        kind: Some(kind),
    };
    let (_, result) = Box::pin(client.execute(mutation::Op::Step(Box::new(step)), Bytes::new())).await?;
    Ok(matches!(result, reply::Result::Transaction(_)))
}

pub(crate) async fn prepare(client: &Client, anchor: &'static str, key: &'static str) {
    assert!(step(client, anchor, key, Kind::Prepare(part(key))).await.unwrap());
}

pub(crate) async fn commit(client: &Client, anchor: &'static str, other: &'static str) -> bool {
    let KeyRange { start, end } = KeyRange::prefix(other);
    let commit = TxnCommit {
        part: Some(part(anchor)),
        others: vec![KeyRun { start, end }],
        succeeded: true,
    };
    step(client, anchor, anchor, Kind::Commit(commit)).await.unwrap()
}
