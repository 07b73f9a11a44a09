//! `godwit backup`.

mod command;
mod points;
mod reports;

pub use command::backup;
