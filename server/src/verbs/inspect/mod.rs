//! Subcommands that combine the replies of all hosts.

pub(super) mod alarms;
mod bundle;
mod can_stop;
mod host_health;
mod hot;
mod leases;
mod transactions;
