//! Renders the texts of the placement state machine for people.
//!
//! Those texts are part of the replicated state, which must be equal on hosts of different releases, so
//! they cannot be reworded at their source. JSON output has them as stored. An operator's reason is never
//! changed.

use client::proto::{HistoryEvent, MigrationStatus};
use serde_json::{Map, Value};

use super::text::escaped;

const IDS: [(char, &str); 6] = [
    ('h', "host"),
    ('s', "shard"),
    ('r', "replica"),
    ('m', "migration"),
    ('w', "window"),
    ('c', "term"),
];

const PROPOSERS: [(&str, &str); 6] = [
    ("by Manual", "requested by an operator"),
    ("by Model", "proposed by the placement policy"),
    ("by Balance", "proposed to balance load"),
    ("by Rule", "required by a rule"),
    ("by Drain", "required by a drain"),
    ("by Repair", "required by a repair"),
];

const PHRASES: &[(&str, &str)] = &[
    (
        "no model was active before",
        "there is no earlier model to roll back to",
    ),
    (
        ": what is merely down may come back",
        ". Restart the hosts that are down, and the shard resumes without loss. If they are lost, wait until \
         `godwit admin hosts` shows them as dead (see `godwit admin limits --dead-after`), and try again",
    ),
    (" is kept", " is registered"),
    (" forecasts again,", " is active again,"),
    (" forecasts,", " is active,"),
    (" leads in term ", " became leader in Raft term "),
    (" for good", " permanently"),
    (
        "as many moves are under way as may be",
        "the limit of concurrent moves is reached",
    ),
    (" under way", " in progress"),
    ("given up", "aborted"),
    ("dwells until", "moved recently and must stay until"),
    ("moved lately", "moved recently"),
    ("loses its right to propose", "is suspended"),
    ("has lost its right", "is suspended"),
    ("may propose again", "is enabled again"),
    ("may propose, whatever came of it", "is enabled again,"),
    ("goes on as", "continues as"),
    ("has not begun", "has not started"),
    ("data folder", "data directory"),
    ("proposals of origin ", "proposals from "),
];

/// A text that contains nothing written by a user, with its ids spelled out as tables show them.
pub(super) fn plain(text: &str) -> String {
    let text = text.strip_prefix("invalid: ").unwrap_or(text);
    let text = PHRASES.iter().fold(spell_ids(text), |text, (stored, shown)| {
        text.replace(stored, shown)
    });
    escaped(text.as_bytes())
}

pub(super) fn migration_reason(migration: &MigrationStatus) -> String {
    match migration.origin.as_str() {
        "manual" => escaped(migration.reason.trim_end_matches(": ").as_bytes()),
        _ => plain(&migration.reason),
    }
}

/// A stored detail has the form `SUBJECT` or `SUBJECT by PROPOSER: REASON`.
pub(super) fn event_detail(event: &HistoryEvent) -> String {
    let proposers = PROPOSERS
        .iter()
        .filter_map(|(stored, shown)| Some((event.detail.split_once(stored)?, *stored, shown)));
    let Some(((head, reason), stored, shown)) = proposers.min_by_key(|((head, _), ..)| head.len()) else {
        return subject(&event.what, &event.detail);
    };
    let reason = match (stored, reason) {
        (_, ": ") => String::new(),
        ("by Manual", _) => escaped(reason.as_bytes()),
        _ => plain(reason),
    };
    format!("{} {shown}{reason}", subject(&event.what, head.trim_end()))
        .trim_start()
        .to_owned()
}

fn subject(kind: &str, text: &str) -> String {
    if let Ok(fields) = serde_json::from_str::<Map<String, Value>>(text) {
        return escaped(unquoted(&Value::Object(fields)).as_bytes());
    }
    match (kind, text) {
        // These hold addresses, region names and key prefixes.
        ("RulesSet" | "HostJoined" | "HostRejoined", _) => escaped(text.as_bytes()),
        (_, "forced") => "forced recovery".to_owned(),
        ("Proposed", "Home") => "home move".to_owned(),
        ("Proposed", "Move") => "replica move".to_owned(),
        ("Proposed", "Add") => "new replica".to_owned(),
        ("Proposed", "Remove") => "replica removal".to_owned(),
        ("Proposed", "AddStandby") => "new standby".to_owned(),
        ("Proposed", "RemoveStandby") => "standby removal".to_owned(),
        ("Proposed", "Split" | "Merge" | "Shift") => text.to_lowercase(),
        _ => plain(text),
    }
}

fn unquoted(value: &Value) -> String {
    match value {
        Value::String(text) => text.to_lowercase(),
        Value::Array(items) => Vec::from_iter(items.iter().map(unquoted)).join(", "),
        Value::Object(fields) => Vec::from_iter(
            fields
                .iter()
                .map(|(name, value)| format!("{name} {}", unquoted(value))),
        )
        .join("; "),
        other => other.to_string(),
    }
}

/// `h3`, `host h3` and `HostId(3)` all become `host 3`.
fn spell_ids(text: &str) -> String {
    let mut parts = text.split("HostId(");
    let first = parts.next().unwrap_or_default().to_owned();
    let text = parts.fold(first, |text, part| text + "h" + &part.replacen(')', "", 1));
    let separators = [' ', ',', ':', ';', '(', ')', '[', ']'];
    let (mut spelled, mut previous) = (String::new(), "");
    for piece in text.split_inclusive(separators) {
        let word = piece.trim_end_matches(separators);
        let is_id = |letter: char| {
            word.strip_prefix(letter)
                .is_some_and(|number| number.parse::<u64>().is_ok())
        };
        match IDS.iter().find(|(letter, _)| is_id(*letter)) {
            Some((_, noun)) if previous == *noun => spelled += &piece[1..],
            Some((_, noun)) if !matches!(previous, "zone" | "region" | "model") => {
                spelled += &format!("{noun} {}", &piece[1..])
            }
            _ => spelled += piece,
        }
        previous = word;
    }
    spelled
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_details_are_spelled_out_and_names_are_left_alone() {
        for (what, stored, shown) in [
            (
                "Proposed",
                "Home by Manual: ",
                "home move requested by an operator",
            ),
            (
                "Proposed",
                "Split by Manual: s3 by Rule",
                "split requested by an operator: s3 by Rule",
            ),
            (
                "Proposed",
                "Move by Drain: h3 is draining",
                "replica move required by a drain: host 3 is draining",
            ),
            (
                "LimitsSet",
                r#"{"pause":["Model"]} by Manual: "#,
                "pause model requested by an operator",
            ),
            (
                "ShardsCreated",
                "on [HostId(1), HostId(2)]",
                "on [host 1, host 2]",
            ),
            ("Step", "host h1 in zone r1", "host 1 in zone r1"),
            ("HostJoined", "at h1:7420", "at h1:7420"),
        ] {
            let event = HistoryEvent {
                what: what.into(),
                detail: stored.into(),
                ..HistoryEvent::default()
            };
            assert_eq!(event_detail(&event), shown);
        }
    }
}
