//! `godwit backup`.

mod command;
mod error;
mod offline;
mod scratch;
mod settings;

pub use command::backup;
pub use error::BackupError;
