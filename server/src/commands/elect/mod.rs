//! `godwit elect`.

mod command;
pub mod flags;

pub(crate) use command::elect;
