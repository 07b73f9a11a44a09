//! Renders the texts of the placement state machine for people.
//!
//! Those texts are part of the replicated state, which must be equal on hosts of different releases, so
//! they cannot be reworded at their source. JSON output has them as stored. An operator's reason is never
//! changed. Callers escape the result for their medium.

use std::time::Duration;

use client::proto::{HistoryEvent, MigrationStatus};
use serde_json::{Map, Value};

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

/// Policies, and the rules that forecast for them.
const NAMES: [(&str, &str); 10] = [
    ("burn-model", "the default policy"),
    ("ewma-hysteresis", "a moving average"),
    ("hour-of-day", "the daily pattern"),
    ("last-window", "the last window's accesses"),
    ("last-access", "the last access"),
    ("static-majority", "the majority of past accesses"),
    ("static-hash", "an even spread"),
    ("reactive", "recent accesses"),
    ("spread", "load balancing"),
    ("rules", "the rules"),
];

/// The reason that a cluster's first entry gives for its rules. It is logged like an operator's.
const FOUNDING_REASON: &str = ": the default of a new cluster";

const PHRASES: &[(&str, &str)] = &[
    (
        "no model was active before",
        "there is no earlier model to roll back to",
    ),
    (
        ": what is merely down may come back",
        ". A shard that serves needs no recovery. If its hosts are down, restart them, and it resumes without loss. \
         If they are lost, wait until `godwit admin hosts` shows them as dead (see `godwit admin limits --dead-after`), \
         and try again. \
         If the placement group has lost its quorum too, begin with `godwit admin recover --all --dry-run`",
    ),
    ("to be nearer,", "to be nearer to its clients,"),
    ("to keep within a host's part of the accesses", "to balance load"),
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
pub fn plain(text: &str) -> String {
    let text = text.strip_prefix("invalid: ").unwrap_or(text);
    let text = planned_move(text).unwrap_or_else(|| text.to_owned());
    PHRASES.iter().fold(spell_ids(&text), |text, (stored, shown)| {
        text.replace(stored, shown)
    })
}

/// Rewords `[POLICY: ]WHAT FROM -> TO WHY: saves N us in WINDOW for N us[; FORECAST]`.
fn planned_move(text: &str) -> Option<String> {
    let (head, rest) = text.split_once(": saves ")?;
    let (gain, rest) = rest.split_once(" us in ")?;
    let (cost, rest) = rest.split_once(" for ")?.1.split_once(" us")?;
    let (policy, head) = head.split_at(head.rfind(": ").map_or(0, |at| at + 2));
    let (source, target) = head.split_once(" -> ")?;
    let (what, from) = source.rsplit_once(' ')?;
    let action = match what {
        "copy for a standby" => "a standby is copied".to_owned(),
        "home and quorum" => "the home and its quorum move".to_owned(),
        what => format!("the {what} moves"),
    };
    let time = |micros: u64| format!("{:.1?}", Duration::from_micros(micros));
    let gain: i64 = gain.parse().ok()?;
    let effect = match gain {
        0 => "leaves latency unchanged".to_owned(),
        1.. => format!("saves {} of latency per window", time(gain.unsigned_abs())),
        _ => format!("adds {} of latency per window", time(gain.unsigned_abs())),
    };
    let (cost, forecast) = (
        time(cost.parse().ok()?),
        forecast(rest).unwrap_or_else(|| rest.to_owned()),
    );
    Some(format!(
        "{policy}{action} from {from} to {target}, which {effect} and costs {cost} once{forecast}"
    ))
}

/// Rewords `; N accesses expected, ZONE SHARE, ...`.
fn forecast(text: &str) -> Option<String> {
    let (count, origins) = text.strip_prefix("; ")?.split_once(" accesses expected, ")?;
    let count: f64 = count.parse().ok()?;
    let from = if origins.contains('%') { ", from " } else { "" };
    Some(format!("; {count:.0} accesses are expected{from}{origins}"))
}

/// Why a migration was proposed, after the name of its policy.
pub fn migration_reason(migration: &MigrationStatus) -> String {
    match migration.origin.as_str() {
        "manual" => migration.reason.trim_end_matches(": ").to_owned(),
        _ => plain(&migration.reason),
    }
}

/// A policy's or a forecaster's name in words. One that is not known stays as it is.
pub fn forecaster(name: &str) -> String {
    match (
        NAMES.iter().find(|(known, _)| *known == name),
        name.strip_prefix("burn-"),
    ) {
        (Some((_, words)), _) => (*words).to_owned(),
        (_, Some(version)) => format!("the trained model {version}"),
        _ if name == "24 h ago" => "the previous day's accesses".to_owned(),
        _ if name == "168 h ago" => "the previous week's accesses".to_owned(),
        _ if name.starts_with("ewma-") || name.starts_with("EWMA ") => "a moving average".to_owned(),
        _ => name.to_owned(),
    }
}

/// A text of the controller with [`forecaster`] applied to its hyphenated words, and to the simple policies with a number.
pub(crate) fn with_names_in_words(text: &str) -> String {
    let separators = [' ', ',', ':', ';', '(', ')'];
    let piece = |piece: &str| {
        let word = piece.trim_end_matches(separators);
        match word.contains('-') {
            true => forecaster(word) + &piece[word.len()..],
            false => piece.to_owned(),
        }
    };
    let text = String::from_iter(text.split_inclusive(separators).map(piece));
    let simple = [
        "EWMA 0.02",
        "EWMA 0.05",
        "EWMA 0.1",
        "EWMA 0.4",
        "24 h ago",
        "168 h ago",
    ];
    simple
        .iter()
        .fold(text, |text, name| text.replace(name, &forecaster(name)))
}

/// Why a migration was proposed, without internal names. Its reason has the form `POLICY[ (FORECASTER)]: TEXT`.
pub fn migration_cause(migration: &MigrationStatus) -> String {
    let reason = migration_reason(migration);
    let (head, text) = reason.split_once(": ").unwrap_or((&reason, ""));
    let text = text.trim_start_matches("; ");
    if head == "reactive" {
        // What it says before the evidence is in the migration's title.
        return text
            .split_once(" to be nearer: ")
            .map_or(text, |(_, evidence)| evidence)
            .to_owned();
    }
    let model = head.split_once(" (").and_then(|(_, rest)| rest.strip_suffix(')'));
    let stored = |(stored, _): &&(&str, &str)| stored["by ".len()..].eq_ignore_ascii_case(&migration.origin);
    let source = match model.filter(|_| migration.origin == "model") {
        Some(model) => format!("forecast from {}", forecaster(model)),
        None => PROPOSERS
            .iter()
            .find(stored)
            .map_or("proposed", |(_, shown)| shown)
            .to_owned(),
    };
    if text.is_empty() {
        source
    } else {
        format!("{source}: {text}")
    }
}

/// A collection's rule without its weights. Its description has the form `NAME: TEXT`.
pub(crate) fn mover_rule(description: &str) -> String {
    match description.split_once(": ") {
        Some(("fixed", text)) => format!("the fixed criterion: {text}"),
        Some((_, text)) => format!("a learned criterion: {text}"),
        None => description.to_owned(),
    }
}

/// A stored detail has the form `SUBJECT` or `SUBJECT by PROPOSER: REASON`.
pub fn event_detail(event: &HistoryEvent) -> String {
    let proposers = PROPOSERS
        .iter()
        .filter_map(|(stored, shown)| Some((event.detail.split_once(stored)?, *stored, shown)));
    let Some(((head, reason), stored, shown)) = proposers.min_by_key(|((head, _), ..)| head.len()) else {
        return subject(&event.what, &event.detail);
    };
    let reason = match (stored, reason) {
        (_, FOUNDING_REASON) => return format!("{}{reason}", head.trim_end_matches([',', ' '])),
        (_, ": ") => String::new(),
        ("by Manual", _) => reason.to_owned(),
        _ => plain(reason),
    };
    format!("{} {shown}{reason}", subject(&event.what, head.trim_end()))
        .trim_start()
        .to_owned()
}

fn subject(kind: &str, text: &str) -> String {
    if let Ok(fields) = serde_json::from_str::<Map<String, Value>>(text) {
        return unquoted(&Value::Object(fields));
    }
    match (kind, text) {
        // These hold addresses, region names and key prefixes.
        ("RulesSet" | "HostJoined" | "HostRejoined", _) => text.to_owned(),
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
    fn a_moving_average_that_validation_chose_is_named_in_words() {
        assert_eq!(forecaster("EWMA 0.05"), "a moving average");
        assert_eq!(
            with_names_in_words("EWMA 0.4 beat 24 h ago"),
            "a moving average beat the previous day's accesses"
        );
    }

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
            (
                "Step",
                "ewma: home h1 -> h2 to be nearer: saves 2500000 us in w44 for 5000 us; 12.345 accesses expected, eu 80.0%",
                "ewma: the home moves from host 1 to host 2 to be nearer to its clients, which saves 2.5s of latency \
                 per window and costs 5.0ms once; 12 accesses are expected, from eu 80.0%",
            ),
            (
                "RulesSet",
                "partitioning by affinity is on, by Manual: the default of a new cluster",
                "partitioning by affinity is on: the default of a new cluster",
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

    #[test]
    fn internal_names_give_way_to_words() {
        for (origin, reason, cause) in [
            (
                "model",
                "burn-model (ewma-0.02): near",
                "forecast from a moving average: near",
            ),
            (
                "model",
                "burn-model (hour-of-day): near",
                "forecast from the daily pattern: near",
            ),
            (
                "model",
                "reactive: home h1 -> h3 to be nearer: the last 5 accesses",
                "the last 5 accesses",
            ),
            (
                "manual",
                "manual: see hour-of-day",
                "requested by an operator: see hour-of-day",
            ),
            ("manual", "manual: ", "requested by an operator"),
        ] {
            let migration = MigrationStatus {
                origin: origin.into(),
                reason: reason.into(),
                ..MigrationStatus::default()
            };
            assert_eq!(migration_cause(&migration), cause);
        }
        assert_eq!(
            with_names_in_words("burn-3f2a91, in eu-1, beat ewma-0.02"),
            "the trained model 3f2a91, in eu-1, beat a moving average"
        );
        assert_eq!(
            mover_rule("learned 8/0/0: an entity moves"),
            "a learned criterion: an entity moves"
        );
    }
}
