//! What the API's calls mean, whichever protocol carried them.

mod access;
mod auth;
mod caller;
mod cluster;
mod recipes;
mod snapshot;
mod streams;

pub(crate) use access::Access;
pub(crate) use auth::{grant, permission};
pub(crate) use caller::Caller;
pub(crate) use streams::Messages;
