//! The balancer of a run without [tenants](crate::tenants), and the fault `auto-move`: the planner's own moves.
//!
//! For that fault, windows take seconds, and the policy follows the last one without hesitating. The balancer must
//! be [stopped](crate::tenants::stop_balancer) after the heal, or placement might never come to rest. It splits no
//! shard, since the workloads expect keys with the same first byte to stay together.

use std::time::Duration;

use serde_json::{Value, json};

use crate::swarm::{Part, Parts};

/// The fault's name.
pub(crate) const NAME: &str = "auto-move";
/// The default, in workload time. The planner weighs a move against its gain in such a window.
const WINDOW_MS: u64 = 300_000;

/// The settings by their full names. With the fault, `window` is the real time between the planner's moves.
pub(crate) fn settings(parts: &Parts, window: Option<Duration>) -> Vec<(&'static str, Value)> {
    // The mover of entities needs the balancer too.
    let moves_entities = parts.has(Part::EntityLearning);
    if window.is_none() && !moves_entities {
        return vec![("balancer.enabled", json!(false))];
    }
    let (policy, window_ms, clock_speed) = match window.map(|window| window.as_millis() as u64) {
        None => ("ewma-hysteresis", WINDOW_MS, 1),
        // On a fast clock, a traveler's session would be single accesses.
        Some(real_ms) if moves_entities => ("last-window", real_ms, 1),
        Some(real_ms) => ("last-window", WINDOW_MS, WINDOW_MS / real_ms),
    };
    vec![
        ("balancer.policy", json!(policy)),
        ("balancer.archive_bytes_max", json!(0)),
        ("profiler.window_ms", json!(window_ms)),
        ("profiler.clock_speed", json!(clock_speed)),
        ("shards.affinity_gain_min_ppm", json!(0)),
        ("shards.accesses_max_per_s", json!(0)),
    ]
}

/// Whether a migration counts as this fault, by the names that the admin service gives its origin and kind.
pub(crate) fn is_one(origin: &str, kind: &str) -> bool {
    matches!(origin, "balance" | "model") && !matches!(kind, "split" | "merge")
}
