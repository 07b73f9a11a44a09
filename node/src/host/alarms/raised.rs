//! The alarms that tasks raise and clear themselves.

use std::collections::BTreeMap;
use std::sync::Mutex;

use super::liveness::Reports;
use crate::host::{AlarmKind, Host};
use crate::sync;

#[derive(Default)]
pub(in crate::host) struct State {
    /// The details of the alarms that other tasks have set.
    set: Mutex<BTreeMap<AlarmKind, String>>,
    pub(super) reports: Mutex<Reports>,
}

impl Host {
    /// Raises an alarm about this host, or clears it with `None`.
    pub(crate) fn set_alarm(&self, kind: AlarmKind, detail: Option<String>) {
        let mut set = sync::lock(&self.shared.alarms.set);
        match detail {
            Some(detail) => set.insert(kind, detail),
            None => set.remove(&kind),
        };
    }

    /// Whether [`Self::set_alarm`] has raised this kind.
    pub(crate) fn has_alarm(&self, kind: AlarmKind) -> bool {
        sync::lock(&self.shared.alarms.set).contains_key(&kind)
    }

    /// All that [`Self::set_alarm`] has raised, with the details.
    pub(crate) fn raised_alarms(&self) -> BTreeMap<AlarmKind, String> {
        sync::lock(&self.shared.alarms.set).clone()
    }
}
