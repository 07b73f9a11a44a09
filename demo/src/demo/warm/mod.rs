//! The warm start: clusters that begin with the trace's history, its key ranges and a model trained on them.

mod run;
mod start;

pub(super) use run::{prepare, run};
pub use start::{Outcome, WarmStart};
