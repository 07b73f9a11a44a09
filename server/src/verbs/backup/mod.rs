//! `godwit backup`.

mod capture;
mod command;
mod create;
mod error;
mod every_point;
mod follow;
mod history;
mod jurisdictions;
mod metrics;
mod missing;
mod offline;
mod outage;
mod points;
mod provisional;
mod prune;
mod queue_room;
mod read_back;
mod restore;
mod retention;
mod schedule;
mod scratch;
mod settings;
mod signals;
mod sources;
mod taker;
mod thread;

pub use command::backup;
pub use error::BackupError;
pub use jurisdictions::Obstacle;
pub(super) use settings::inherited_regions;
