//! Alarms: the one list of what is wrong.

mod kind;
mod raised;

pub(crate) use kind::AlarmKind;
pub(super) use raised::State;
