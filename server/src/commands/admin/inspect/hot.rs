//! `godwit admin hot`: the busiest shards, from two samples of every host's access counters.

use std::collections::BTreeMap;
use std::time::Duration;

use client::proto::{HotShard, ShardLoadsReply, ShardStatus, ShardsReply, ShardsRequest};
use serde_json::json;

use super::flags::HotArgs;
use crate::calls::probe;
use crate::commands::admin::command::Operator;
use crate::commands::admin::documents;
use crate::commands::admin::health::with_silent;
use crate::commands::admin::listing::{Report, SilentHost};
use crate::text::{self, numbers, words};
use crate::{Exit, VerbError};

/// Per second, summed over a shard's replicas.
#[derive(Clone, Copy, Default)]
struct Rates {
    reads: f64,
    writes: f64,
    bytes: f64,
}

impl Rates {
    fn accesses(self) -> f64 {
        self.reads + self.writes
    }
}

impl Operator<'_> {
    pub(crate) async fn hot(&self, args: &HotArgs) -> Result<Report, VerbError> {
        let hosts = self.calls.hosts().await.map_err(self.failed())?.hosts;
        let (samples, silent) = probe::call_each(&self.calls, &hosts, |address| async move {
            let before = self.calls.shard_loads_of(address).await?;
            tokio::time::sleep(Duration::from_millis(args.interval)).await;
            Ok((before, self.calls.shard_loads_of(address).await?))
        })
        .await;
        let mut rates = BTreeMap::new();
        for (_, (before, after)) in &samples {
            add_rates(&mut rates, before, after);
        }
        let listed = self.calls.shards(ShardsRequest::default()).await;
        let ShardsReply { shards, keyspaces } = listed.map_err(self.failed())?;
        let named = keyspaces
            .iter()
            .filter_map(|it| Some((it.shard.as_ref()?, Some(&*it.name))));
        let all = shards.iter().map(|shard| (shard, None)).chain(named);
        let rated = all.filter_map(|(shard, name)| Some((shard, *rates.get(&shard.shard_id)?, name)));
        let mut hot = Vec::from_iter(rated);
        hot.retain(|(_, rates, _)| rates.accesses() > 0.0);
        hot.sort_by(|a, b| b.1.accesses().total_cmp(&a.1.accesses()));
        hot.truncate(args.limit as usize);
        let verdicts = self.balancer_status().await.hot_shards;
        Ok(report(&hot, &verdicts, &silent, args.interval))
    }
}

/// A host or a replica that restarted between the samples is undercounted.
fn add_rates(rates: &mut BTreeMap<u64, Rates>, before: &ShardLoadsReply, after: &ShardLoadsReply) {
    let Some(ms @ 1..) = after.uptime_ms.checked_sub(before.uptime_ms) else {
        return;
    };
    let per_second = |then: u64, now: u64| now.saturating_sub(then) as f64 * 1_000.0 / ms as f64;
    let before: BTreeMap<_, _> = before
        .shards
        .iter()
        .map(|shard| (shard.shard_id, *shard))
        .collect();
    for now in &after.shards {
        let then = before.get(&now.shard_id).copied().unwrap_or_default();
        let sum = rates.entry(now.shard_id).or_default();
        sum.reads += per_second(then.reads, now.reads);
        sum.writes += per_second(then.writes, now.writes);
        sum.bytes += per_second(then.bytes, now.bytes);
    }
}

fn report(
    hot: &[(&ShardStatus, Rates, Option<&str>)],
    verdicts: &[HotShard],
    silent: &[SilentHost],
    interval_ms: u64,
) -> Report {
    let columns = [
        numbers("shard"),
        numbers("home"),
        numbers("reads/s"),
        numbers("writes/s"),
        numbers("traffic/s"),
        words("range"),
    ];
    let rows = hot.iter().map(|(shard, rates, keyspace)| {
        [
            shard.shard_id.to_string(),
            text::id(shard.home),
            format!("{:.1}", rates.reads),
            format!("{:.1}", rates.writes),
            text::bytes(rates.bytes as u64),
            text::contents(shard, *keyspace),
        ]
    });
    let mut table = match hot {
        [] => format!("no accesses in {interval_ms} ms"),
        _ => text::table(columns, rows),
    };
    let verdict = |shard: &ShardStatus| verdicts.iter().find(|it| it.shard_id == shard.shard_id);
    for it in hot.iter().filter_map(|(shard, ..)| verdict(shard)) {
        table.push_str(&format!(
            "\nshard {}: {}",
            it.shard_id,
            text::escaped(it.reason.as_bytes())
        ));
    }
    let shards = documents::each(hot, |(shard, rates, keyspace)| {
        let mut document = documents::shard(shard);
        document["keyspace"] = json!(keyspace);
        document["verdict"] = json!(verdict(shard).map(|it| &it.verdict));
        document["verdict_reason"] = json!(verdict(shard).map(|it| &it.reason));
        document["reads_per_s"] = json!(rates.reads);
        document["writes_per_s"] = json!(rates.writes);
        document["bytes_per_s"] = json!(rates.bytes);
        document
    });
    let silent_hosts = documents::each(silent, documents::silent_host);
    Report {
        text: with_silent(table, silent),
        document: json!({ "shards": shards, "silent_hosts": silent_hosts }),
        exit: Exit::Ok,
    }
}
