//! Managing keyspaces, through the own address of any host.

mod client;
mod rotation;
mod service;

pub use self::client::{Admin, KeyspaceInfo, Remote};
pub(crate) use service::add_to;
