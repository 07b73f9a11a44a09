//! The checkers of histories, each on the operations that it understands.

use super::evidence::Evidence;
use super::judgement::Check;
use super::{counters, lists, sets};
use crate::events::Happening;
use crate::swarm::{KEYSPACE_PREFIX, KEYSPACE_WATCHERS, Part};
use crate::verdict::{Verdict, Violation};
use crate::workload::WorkloadName;
use crate::{linearizability, migration, placement, revisions, watch};

/// Runs every checker that has something to judge.
pub(super) fn checks(evidence: &Evidence) -> (Vec<Check>, Vec<Violation>) {
    let history = &evidence.recorded.operations;
    let events = &evidence.recorded.events;
    let mut verdicts = vec![
        (
            "linearizability",
            linearizability::check(history, evidence.demands.bounds),
        ),
        ("revisions", revisions::check(history)),
    ];
    if let Some(verdict) = lists::check(history) {
        verdicts.push(("list_append", verdict));
    }
    if has(evidence, WorkloadName::Set) {
        verdicts.push(("sets", sets::check(history)));
    }
    if has(evidence, WorkloadName::Counter) {
        verdicts.push(("counters", counters::check(history)));
    }
    if events
        .iter()
        .any(|event| matches!(event.what, Happening::MigrationStep { .. }))
    {
        verdicts.push(("migration", migration::check(history, events)));
    }
    if !evidence.recorded.watches.is_empty() {
        verdicts.push(("watches", check_watches(evidence)));
    }
    if !evidence.placement.is_empty() {
        verdicts.push(("placement", placement::check(&evidence.placement)));
    }
    let checks = verdicts
        .iter()
        .map(|(name, verdict)| Check::of(name, verdict))
        .collect();
    let violations = verdicts.into_iter().flat_map(|(_, verdict)| match verdict {
        Verdict::Violation(violations) => violations,
        _ => Vec::new(),
    });
    (checks, violations.collect())
}

/// A watcher sees either the keyspace or the native keys.
fn check_watches(evidence: &Evidence) -> Verdict {
    let (lines, history) = (&evidence.recorded.watches, &evidence.recorded.operations);
    if !evidence
        .facts
        .as_ref()
        .is_some_and(|facts| facts.parts.has(Part::Keyspace))
    {
        return watch::check(lines, history);
    }
    let lines: (Vec<_>, Vec<_>) = lines
        .iter()
        .cloned()
        .partition(|line| line.watcher >= KEYSPACE_WATCHERS);
    let history: (Vec<_>, Vec<_>) = history
        .iter()
        .cloned()
        .partition(|it| it.key().starts_with(KEYSPACE_PREFIX));
    watch::check(&lines.0, &history.0).and(watch::check(&lines.1, &history.1))
}

/// Whether clients of `workload` made some of the history: in one that others made, the names of keys mean nothing.
fn has(evidence: &Evidence, workload: WorkloadName) -> bool {
    let asked = evidence
        .facts
        .as_ref()
        .is_some_and(|facts| facts.workloads.contains(&workload));
    let mut operations = evidence.recorded.operations.iter();
    asked && operations.any(|operation| WorkloadName::of_key(operation.key()) == Some(workload))
}
