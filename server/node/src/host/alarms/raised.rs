//! Alarms that other tasks of the host raise and clear.

use std::collections::BTreeMap;
use std::sync::Mutex;

use super::AlarmKind;
use crate::host::Host;
use crate::sync;

#[derive(Default)]
pub(in crate::host) struct State(Mutex<BTreeMap<AlarmKind, String>>);

impl Host {
    pub(crate) fn set_alarm(&self, kind: AlarmKind, detail: Option<String>) {
        let mut raised = sync::lock(&self.shared.alarms.0);
        match detail {
            Some(detail) => raised.insert(kind, detail),
            None => raised.remove(&kind),
        };
    }

    pub(crate) fn has_alarm(&self, kind: AlarmKind) -> bool {
        sync::lock(&self.shared.alarms.0).contains_key(&kind)
    }
}
