//! What the API's calls mean, whichever protocol carried them.

mod caller;
mod cluster;
mod recipes;
mod streams;

pub(crate) use caller::Caller;
pub(crate) use streams::Messages;
