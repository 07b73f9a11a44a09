//! `godwit collection`.

mod check;
mod command;
mod create;
pub mod flags;
mod table;

pub(crate) use command::collection;
