//! `godwit backup`.

mod command;
pub mod flags;
mod points;
mod reports;

pub use command::backup;
