//! `godwit plan simulate --entities`: which entity a row uses, and the output.

use client::entity::layout::{self, KeyKind};
use godwit_plansim::EntityStudy;
use ml::entities::{ENTITIES_MIN, MOVE_PRICE_MS, Score};
use serde_json::{Value, json};

use crate::text::{self, escaped, numbers, words};

/// The digest of the entity that a stored key belongs to, whose slot changes with each move. Hosts also log the
/// lookups of locators, which the replay prices by itself.
pub(crate) fn stored_entity_of(key: &str) -> Option<u64> {
    let stored = layout::parse(key.as_bytes()).filter(|stored| stored.kind != KeyKind::Locator)?;
    Some(ml::digest([stored.collection, stored.id].join("/").as_bytes()))
}

/// The same, but a plain key is an entity too.
pub(crate) fn entity_of(key: &str) -> Option<u64> {
    match layout::parse(key.as_bytes()) {
        Some(_) => stored_entity_of(key),
        None => (!key.is_empty()).then(|| ml::digest(key.as_bytes())),
    }
}

pub(crate) fn listing(study: &EntityStudy) -> String {
    let columns = [
        words("policy"),
        numbers("mean ms"),
        numbers("moves"),
        numbers("moves/1,000 accesses"),
    ];
    let row = |(name, score): &(&str, Score)| {
        [
            (*name).to_owned(),
            format!("{:.2}", score.mean_ms()),
            score.moves.to_string(),
            format!("{:.1}", 1e3 * score.moves as f64 / score.accesses.max(1) as f64),
        ]
    };
    let (rule, entities) = (study.choice.cheapest, study.choice.entities);
    let adoption = match study.choice.rule == rule {
        true => String::new(),
        false => format!(
            " A cluster would keep the fixed criterion so far: it needs clear evidence from {ENTITIES_MIN} entities, and \
             {entities} were used from another region."
        ),
    };
    format!(
        "{}\n\nThe last third of the log is scored: {} accesses. Latency is what distance adds to a local access, with the \
         directory in {}. The optimum knows the future, and pays {MOVE_PRICE_MS} ms for a move.\n\
         The middle third chose \"{rule}\": an entity {}.{adoption}",
        text::table(columns, study.scores.iter().map(row)),
        study.scores[0].1.accesses,
        escaped(study.directory.as_bytes()),
        rule.describe(None),
    )
}

pub(crate) fn document(study: &EntityStudy) -> Value {
    let policy = |(name, score): &(&str, Score)| json!({"policy": name, "mean_ms": score.mean_ms(), "moves": score.moves});
    json!({
        "accesses": study.scores[0].1.accesses,
        "directory_region": study.directory,
        "rule": study.choice.cheapest.to_string(),
        "rule_adopted": study.choice.rule == study.choice.cheapest,
        "remote_entities": study.choice.entities,
        "policies": Vec::from_iter(study.scores.iter().map(policy)),
    })
}
