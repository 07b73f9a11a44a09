//! Subcommands that combine the replies of all hosts.

pub(crate) mod alarms;
mod bundle;
mod can_stop;
pub mod flags;
mod host_health;
mod hot;
mod transactions;
