//! Inbound connections: accepting them within a limit.

pub(super) mod accept;
pub(super) mod limit;
pub(super) mod shortcut;
