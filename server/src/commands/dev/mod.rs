//! `godwit dev`: a local cluster for development, which keeps its data between runs.

mod error;
mod etcd;
pub mod flags;
mod layout;
mod regions;
mod run;

pub(crate) use run::run;
