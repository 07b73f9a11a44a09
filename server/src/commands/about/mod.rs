//! `godwit completions`, `man` and `version`.

mod command;
pub mod flags;

pub(crate) use command::version;
pub use command::{completions, man};
