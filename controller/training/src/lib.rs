//! Training a placement model, and validating it against the simple policies.
//!
//! A [`TrainingLog`] is a series of windows, of which the latest are held out. [`fit`] trains on the others
//! by a [`Recipe`], and [`report`] replays the held-out ones. `godwit model`, which a controller runs as a
//! child process, and the simulator both train through these. The network and the replay themselves are in
//! `ml`.
//!
//! This crate knows no running cluster, and prints nothing.

mod merged_logs;
mod ranges;
mod recipe;
mod training_log;

pub use merged_logs::{MergedLogs, open_log};
pub use ranges::RangeTraining;
pub use recipe::{Recipe, TrainingError, fit, report, voters};
pub use training_log::{TrainingLog, TrainingLogError, read_zones};
