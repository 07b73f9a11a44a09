//! `godwit kv lease list`: the leases of every shard, as its home reports them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use client::proto::{ListedLease, ShardsRequest};
use serde_json::json;

use crate::calls::probe;
use crate::commands::admin::command::Operator;
use crate::commands::admin::listing::Report;
use crate::output::notice;
use crate::text::{self, counted, escaped, numbers, octets, words};
use crate::{Exit, VerbError};

const RETRY_PAUSE: Duration = Duration::from_millis(200);

impl Operator<'_> {
    /// Retries for `patience` while a shard has no home, and then reports the list as incomplete.
    pub(crate) async fn leases(&self, patience: Duration) -> Result<Report, VerbError> {
        let (started, mut found) = (Instant::now(), BTreeMap::new());
        let hosts = self.calls.hosts().await.map_err(self.failed())?.hosts;
        loop {
            let (replies, silent) =
                probe::call_each(&self.calls, &hosts, |address| self.calls.leases_of(address)).await;
            let listed = replies.into_iter().flat_map(|(_, reply)| reply.shards);
            found.extend(listed.map(|shard| (shard.shard_id, shard.leases)));
            let shards = self
                .calls
                .shards(ShardsRequest::default())
                .await
                .map_err(self.failed())?
                .shards;
            let ids = shards.iter().map(|shard| shard.shard_id);
            let missing: Vec<u64> = ids.filter(|id| !found.contains_key(id)).collect();
            if !missing.is_empty() {
                if started.elapsed() < patience {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
                notice(format!(
                    "the list is incomplete: {} did not answer",
                    counted(missing.len() as u64, "shard")
                ));
                for host in silent {
                    notice(format!("host {}: {}", host.host_id, host.cause));
                }
            }
            // A keyspace's leases belong to etcd's API.
            found.retain(|id, _| shards.iter().any(|shard| shard.shard_id == *id));
            return Ok(report(&found, &missing));
        }
    }
}

fn report(found: &BTreeMap<u64, Vec<ListedLease>>, missing: &[u64]) -> Report {
    let leases = || {
        found
            .iter()
            .flat_map(|(shard, leases)| leases.iter().map(move |lease| (shard, lease)))
    };
    let columns = [
        numbers("lease"),
        numbers("shard"),
        numbers("ttl (ms)"),
        numbers("left (ms)"),
        numbers("keys"),
        words("key"),
    ];
    let rows = leases().map(|(shard, lease)| {
        [
            lease.id.to_string(),
            shard.to_string(),
            lease.ttl_ms.to_string(),
            lease.left_ms.to_string(),
            lease.keys_total.to_string(),
            escaped(&lease.key),
        ]
    });
    let documents = Vec::from_iter(leases().map(|(shard, lease)| {
        json!({
            "id": lease.id,
            "id_text": lease.id.to_string(),
            "shard_id": shard,
            "ttl_ms": lease.ttl_ms,
            "left_ms": lease.left_ms,
            "keys_total": lease.keys_total,
            "key": octets(&lease.key),
        })
    }));
    Report {
        text: if documents.is_empty() {
            "no leases".to_owned()
        } else {
            text::table(columns, rows)
        },
        document: json!({ "leases": documents, "missing_shards": missing }),
        exit: if missing.is_empty() {
            Exit::Ok
        } else {
            Exit::Unsound
        },
    }
}
