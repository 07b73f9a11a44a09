//! Subcommands that combine the replies of all hosts.

mod bundle;
mod host_health;
mod hot;
mod leases;
mod transactions;
