//! The kinds of alarms, and the causes that tasks and the controller report. `upkeep::alarms` makes the list of them.

mod kind;
mod liveness;
mod raised;

pub(crate) use kind::AlarmKind;
pub(crate) use liveness::Liveness;
pub(super) use raised::State;
