//! Read rules and read leases in the output of `admin status`, `admin rules` and `admin explain`.

use client::proto::{PrefixReads, ReadLeases, ReadRule, RulesReply};
use serde_json::{Value, json};

use crate::text::{self, escaped, words};

pub(crate) const ASSUMPTION: &str = "Reads use leases. They are linearizable if the hosts' clock rates differ by less than 10% and no pause is\n\
    hidden from a host's clock, as a hypervisor can do. Otherwise a read can miss a recent write.";

/// A smaller gain is not worth an assumption about clocks.
const GAIN_MICROS_MIN: u64 = 1_000;

pub(crate) fn name(rule: ReadRule) -> &'static str {
    match rule {
        ReadRule::Unspecified | ReadRule::Index => "index",
        ReadRule::Local => "local",
        ReadRule::Everywhere => "everywhere",
    }
}

/// The cluster's rule, and what leases do or would do.
pub(crate) fn summary(rules: &RulesReply) -> String {
    let mut parts = vec![name(rules.reads()).to_owned()];
    if uses_leases(rules.reads()) || rules.shards_with_holders > 0 {
        parts.push(format!(
            "shards with lease holders: {}",
            rules.shards_with_holders
        ));
    }
    let gain = rules
        .local_reads_gain_micros
        .filter(|_| !uses_leases(rules.reads()));
    parts.extend(gain.map(|micros| match micros {
        ..GAIN_MICROS_MIN => "`local` would gain little with the recent accesses".to_owned(),
        _ => format!(
            "`godwit admin rules set --reads local` would save {:.1} ms per access",
            micros as f64 / 1e3
        ),
    }));
    parts.join("; ")
}

/// The rules of prefixes, and the assumption if any rule makes it.
pub(crate) fn paragraphs(rules: &RulesReply) -> Vec<String> {
    let row = |rule: &PrefixReads| [text::quoted(&rule.prefix), name(rule.rule()).to_owned()];
    let mut parts = Vec::new();
    if !rules.prefix_reads.is_empty() {
        parts.push(text::table(
            [words("prefix"), words("reads")],
            rules.prefix_reads.iter().map(row),
        ));
    }
    if rules
        .prefix_reads
        .iter()
        .map(PrefixReads::rule)
        .chain([rules.reads()])
        .any(uses_leases)
    {
        parts.push(ASSUMPTION.to_owned());
    }
    parts
}

pub(crate) fn prefix_document(rule: &PrefixReads) -> Value {
    json!({ "prefix": text::octets(&rule.prefix), "reads": name(rule.rule()) })
}

pub(crate) fn leases_text(leases: &ReadLeases) -> String {
    let holders = match leases.holders.as_slice() {
        [] => "none".to_owned(),
        hosts => Vec::from_iter(hosts.iter().map(|host| format!("host {host}"))).join(", "),
    };
    let mut lines = vec![format!("read rule: {}; lease holders: {holders}", leases.rule)];
    lines.extend(
        leases
            .candidates
            .iter()
            .map(|candidate| format!("  under `local`, {}", escaped(candidate.as_bytes()))),
    );
    if leases.holder_reads + leases.writes > 0 {
        lines.push(format!(
            "  so far, {} reads at holders saved {} ms, and {} writes lost {} ms",
            leases.holder_reads,
            leases.saved_micros / 1_000,
            leases.writes,
            leases.lost_micros / 1_000
        ));
    }
    lines.join("\n")
}

pub(crate) fn leases_document(leases: &ReadLeases) -> Value {
    json!({
        "rule": leases.rule,
        "holders": leases.holders,
        "candidates": leases.candidates,
        "holder_reads": leases.holder_reads,
        "saved_micros": leases.saved_micros,
        "writes": leases.writes,
        "lost_micros": leases.lost_micros,
    })
}

fn uses_leases(rule: ReadRule) -> bool {
    matches!(rule, ReadRule::Local | ReadRule::Everywhere)
}
