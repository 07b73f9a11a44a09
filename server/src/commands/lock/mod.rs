//! `godwit lock`.

pub(crate) mod command;
pub mod flags;
pub(crate) mod keeper;
pub(crate) mod supervise;

pub(crate) use command::lock;
