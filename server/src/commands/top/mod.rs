//! `godwit top`.

mod command;
pub mod flags;
mod frame;

pub use command::top;
