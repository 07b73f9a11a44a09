//! What is wrong with hosts and replicas, as tables for people.

use std::collections::BTreeSet;

use client::proto::{AlarmScope, ScrubReply, ScrubbedReplica, UsageReply};

use super::listing::SilentHost;
use crate::text::{self, escaped, numbers, words};

/// The kinds of a host's own alarms, each once.
pub(crate) fn alarm_kinds(usage: &UsageReply) -> String {
    let kinds: BTreeSet<String> = usage
        .alarms
        .iter()
        .filter(|alarm| alarm.scope() == AlarmScope::Host)
        .map(|alarm| escaped(alarm.kind.as_bytes()))
        .collect();
    kinds.into_iter().collect::<Vec<_>>().join(", ")
}

/// Whether every replica of every shard was found to hold what the others do.
pub(crate) fn are_sound(shards: &[(u64, Result<ScrubReply, String>)]) -> bool {
    let is_sound = |reply: &ScrubReply| reply.replicas.iter().all(|replica| replica.verdict == "sound");
    shards.iter().all(|(_, reply)| reply.as_ref().is_ok_and(is_sound))
}

/// What scrubs came to, a replica a line.
pub(crate) fn scrubbed_text(shards: &[(u64, Result<ScrubReply, String>)]) -> String {
    let columns = [
        numbers("shard"),
        numbers("replica"),
        numbers("host"),
        numbers("entry"),
        numbers("keys"),
        words("checksum"),
        words("verdict"),
        words("detail"),
    ];
    let row = |(shard, index, replica): (u64, u64, &ScrubbedReplica)| {
        let (keys, sum) = match replica.checksum {
            0 => (String::new(), String::new()),
            sum => (replica.keys.to_string(), text::hash(sum)),
        };
        [
            shard.to_string(),
            replica.replica_id.to_string(),
            replica.host_id.to_string(),
            index.to_string(),
            keys,
            sum,
            escaped(replica.verdict.as_bytes()),
            escaped(replica.detail.as_bytes()),
        ]
    };
    let replies = shards
        .iter()
        .filter_map(|(shard, reply)| Some((*shard, reply.as_ref().ok()?)));
    let rows = replies.flat_map(|(shard, reply)| {
        let replicas = reply.replicas.iter();
        replicas.map(move |replica| (shard, reply.index, replica))
    });
    let table = text::table(columns, rows.map(row));
    let failed = shards.iter().filter_map(|(shard, reply)| {
        let why = reply.as_ref().err()?;
        Some(format!(
            " shard {shard}: not scrubbed: {}",
            escaped(why.as_bytes())
        ))
    });
    [table].into_iter().chain(failed).collect::<Vec<_>>().join("\n")
}

/// A table, and below it those that were asked and did not answer.
pub(crate) fn with_silent(table: String, silent: &[SilentHost]) -> String {
    let silent = silent
        .iter()
        .map(|host| format!(" host {}: {}", host.host_id, escaped(host.cause.as_bytes())));
    [table].into_iter().chain(silent).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
pub(crate) mod tests {
    use client::proto::Alarm;
    use serde_json::Value;

    use super::*;
    use crate::commands::admin::listing::Listing;

    pub(crate) fn no_space() -> Alarm {
        Alarm {
            kind: "NOSPACE".into(),
            host_id: 1,
            since_ms: 1_709_210_096_000,
            detail: "full".into(),
            ..Alarm::default()
        }
    }

    #[test]
    fn a_scrub_shows_each_replica_and_what_was_not_scrubbed() {
        let replica = |replica_id, checksum, verdict: &str| ScrubbedReplica {
            replica_id,
            host_id: replica_id + 10,
            verdict: verdict.into(),
            checksum,
            keys: 5,
            detail: String::new(),
        };
        let reply = ScrubReply {
            shard_id: 7,
            index: 99,
            replicas: vec![replica(1, 0xab, "sound"), replica(2, 0, "unknown")],
        };
        let listing = Listing::Scrubbed(vec![(7, Ok(reply)), (8, Err("no home".into()))]);
        let text = listing.text();
        assert!(
            text.contains("00000000000000ab") && text.contains("unknown"),
            "{text}"
        );
        assert!(text.ends_with(" shard 8: not scrubbed: no home"), "{text}");
        let document = listing.document();
        assert_eq!(document["shards"][0]["replicas"][1]["checksum"], Value::Null);
        assert_eq!(document["shards"][1]["error"], "no home");
    }
}
