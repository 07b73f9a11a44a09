//! The texts of [`godwit_console::wording`], escaped for a terminal.

use client::proto::{HistoryEvent, MigrationStatus};
use godwit_console::wording;

use super::text::escaped;

pub(super) fn plain(text: &str) -> String {
    escaped(wording::plain(text).as_bytes())
}

pub(super) fn migration_reason(migration: &MigrationStatus) -> String {
    escaped(wording::migration_reason(migration).as_bytes())
}

pub(super) fn event_detail(event: &HistoryEvent) -> String {
    escaped(wording::event_detail(event).as_bytes())
}
