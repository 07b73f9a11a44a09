//! `godwit admin transactions`: unfinished transactions over shards, conflicts and lock waits.

use client::proto::OpenTransaction;
use serde_json::json;

use crate::calls::probe;
use crate::commands::admin::command::Operator;
use crate::commands::admin::documents;
use crate::commands::admin::listing::Report;
use crate::output::notice;
use crate::text::{self, numbers, words};
use crate::{Exit, VerbError};

impl Operator<'_> {
    pub(crate) async fn transactions(&self) -> Result<Report, VerbError> {
        let hosts = self.calls.hosts().await.map_err(self.failed())?.hosts;
        let (replies, silent) =
            probe::call_each(&self.calls, &hosts, |address| self.calls.transactions_of(address)).await;
        for host in &silent {
            notice(format!("host {} is not listed: {}", host.host_id, host.cause));
        }
        let mut open = Vec::from_iter(replies.iter().flat_map(|(_, reply)| &reply.open));
        open.sort_by_key(|open| std::cmp::Reverse(open.age_ms));
        let columns = [
            "host",
            "commits",
            "conflicts",
            "lock waits",
            "waiting",
            "recoveries",
        ]
        .map(numbers);
        let rows = replies.iter().map(|(host, of)| {
            [
                *host,
                of.commits,
                of.conflicts,
                of.lock_waits,
                of.waiting,
                of.recoveries,
            ]
            .map(|count| count.to_string())
        });
        let counters = replies.iter().map(|(host, of)| {
            json!({
                "host_id": host,
                "commits": of.commits,
                "conflicts": of.conflicts,
                "lock_waits": of.lock_waits,
                "waiting": of.waiting,
                "recoveries": of.recoveries,
            })
        });
        let transactions = open.iter().map(|open| {
            json!({
                "id": id(open),
                "state": state(open),
                "shard_id": open.shard_id,
                "anchor_shard_id": open.anchor_shard_id,
                "locks": open.locks,
                "age_ms": open.age_ms,
            })
        });
        Ok(Report {
            text: format!("{}\n\n{}", table(&open).trim_end(), text::table(columns, rows)),
            document: json!({
                "transactions": Vec::from_iter(transactions),
                "hosts": Vec::from_iter(counters),
                "silent_hosts": documents::each(&silent, documents::silent_host),
            }),
            exit: Exit::Ok,
        })
    }
}

fn table(open: &[&OpenTransaction]) -> String {
    if open.is_empty() {
        return "no open transactions".to_owned();
    }
    let columns = [
        words("transaction"),
        words("state"),
        numbers("shard"),
        numbers("anchor shard"),
        numbers("locks"),
        numbers("age (ms)"),
    ];
    let rows = open.iter().map(|open| {
        [
            id(open),
            state(open).to_owned(),
            open.shard_id.to_string(),
            open.anchor_shard_id.to_string(),
            open.locks.to_string(),
            open.age_ms.to_string(),
        ]
    });
    text::table(columns, rows)
}

fn id(open: &OpenTransaction) -> String {
    hex::encode(&open.nonce)
}

fn state(open: &OpenTransaction) -> &'static str {
    if open.committed { "committed" } else { "prepared" }
}
