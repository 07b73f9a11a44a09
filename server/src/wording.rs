//! The texts of [`godwit_console::wording`], escaped for a terminal.

use std::time::Duration;

use client::proto::{CopyProgress, HistoryEvent, MigrationStatus};
use godwit_console::wording;

use crate::text::{bytes, escaped, length};

pub(crate) fn plain(text: &str) -> String {
    escaped(wording::plain(text).as_bytes())
}

pub(crate) fn migration_reason(migration: &MigrationStatus) -> String {
    let reason = match migration.origin.as_str() {
        "model" => wording::migration_cause(migration),
        _ => wording::migration_reason(migration),
    };
    let reason = escaped(reason.as_bytes());
    match progress(migration) {
        Some(progress) => format!("{progress}; {reason}"),
        None => reason,
    }
}

/// How far its copy is, or what else it waits for.
pub(crate) fn progress(migration: &MigrationStatus) -> Option<String> {
    let copy = migration.copy.as_ref().map(copy_progress);
    let is_copying = copy.is_some() && migration.waits_for.ends_with("to catch up");
    let wait = (!migration.waits_for.is_empty() && !is_copying)
        .then(|| format!("waiting for {}", escaped(migration.waits_for.as_bytes())));
    copy.into_iter()
        .chain(wait)
        .reduce(|copy, wait| format!("{copy}, {wait}"))
}

fn copy_progress(copy: &CopyProgress) -> String {
    let done = format!("copied {} of {}", bytes(copy.done_bytes), bytes(copy.total_bytes));
    match copy.left_ms {
        None | Some(0) => done,
        Some(left_ms) => format!("{done}, {} left", length(Duration::from_millis(left_ms))),
    }
}

pub(crate) fn event_detail(event: &HistoryEvent) -> String {
    escaped(wording::event_detail(event).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forecast_is_named_in_words() {
        let migration = MigrationStatus {
            origin: "model".into(),
            reason: "burn-model (ewma-0.02): near".into(),
            ..MigrationStatus::default()
        };
        assert_eq!(
            migration_reason(&migration),
            "forecast from a moving average: near"
        );
    }
}
