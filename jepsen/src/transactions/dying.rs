//! A client that makes transfers step by step, and leaves each of them to the hosts at some point.

use bytes::Bytes;
use client::KeyRange;
use client::proto::txn_step::Kind;
use client::proto::{
    Action, KeyRun, Put, ReadSpan, TxnCommit, TxnId, TxnPart, TxnStep, Unit, action, mutation, reply,
};

use super::clients::Actor;
use super::ledger::number;

impl Actor<'_> {
    pub(super) async fn keep_dying(&mut self) {
        loop {
            self.pause(300, 2_500).await;
            if let Some(death) = self.transfer_and_die().await {
                self.count(death);
                // Its locks stop every cut of the whole key space.
                self.pause(2_000, 3_000).await;
            }
        }
    }

    /// How it ended; `None`: before its first prepare.
    async fn transfer_and_die(&mut self) -> Option<&'static str> {
        let mut parts = Vec::new();
        for (key, change) in self.draw_transfer(0) {
            parts.push(self.part(key.into(), change).await?);
        }
        let (KeyRun { start: anchor, .. }, own) = parts.pop()?;
        let nonce = [self.chance.draw(), self.chance.draw()]
            .map(u64::to_be_bytes)
            .concat()
            .into();
        let mut id = TxnId {
            anchor,
            nonce,
            ..TxnId::default()
        };
        if let reply::Result::Step(conflict) = self.step(&id, &id.anchor, Kind::Cancel(Unit {})).await? {
            id.fence = conflict.fence;
        }
        for (keys, part) in &parts {
            let prepared = self.step(&id, &keys.start, Kind::Prepare(part.clone())).await;
            if !matches!(prepared, Some(reply::Result::Transaction(_))) || self.chance.permille(120) {
                return Some("deaths-after-prepare");
            }
        }
        let is_late = self.chance.permille(400);
        if is_late {
            self.pause(1_800, 3_200).await;
        }
        let others = Vec::from_iter(parts.into_iter().map(|(keys, _)| keys));
        let commit = TxnCommit {
            part: Some(own),
            others: others.clone(),
            succeeded: true,
        };
        let committed = self.step(&id, &id.anchor, Kind::Commit(commit)).await;
        if is_late {
            return Some("late-commits");
        }
        if !matches!(committed, Some(reply::Result::Transaction(_))) || self.chance.permille(500) {
            return Some("deaths-after-commit");
        }
        self.step(&id, &others[0].start, Kind::Resolve(true)).await;
        Some("deaths-after-resolve")
    }

    async fn part(&self, key: Bytes, change: i64) -> Option<(KeyRun, TxnPart)> {
        let found = self.client.get(key.clone()).await.ok()?;
        let KeyRange { start, end } = KeyRange::of(key.clone()..=key.clone());
        let put = Put {
            key,
            value: (number(found.pair.as_ref()) + change).to_string().into(),
            ..Put::default()
        };
        let part = TxnPart {
            reads: vec![ReadSpan {
                start: start.clone(),
                end: end.clone(),
                revision: found.revision,
            }],
            writes: vec![Action {
                act: Some(action::Act::Put(put)),
            }],
        };
        Some((KeyRun { start, end }, part))
    }

    async fn step(&self, id: &TxnId, key: &Bytes, kind: Kind) -> Option<reply::Result> {
        let step = TxnStep {
            id: Some(id.clone()),
            key: key.clone(),
            gate: 0,
            kind: Some(kind),
        };
        let executed = Box::pin(
            self.client
                .execute(mutation::Op::Step(Box::new(step)), Bytes::new()),
        )
        .await;
        executed.ok().map(|(_, result)| result)
    }
}
