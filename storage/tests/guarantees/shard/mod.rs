//! A replica's state and its file.

mod batches;
mod bit_flips;
mod changes;
mod cold_scans;
mod entities;
mod entry_limits;
mod exactly_once;
mod failed_sync;
mod follow;
mod intakes;
mod intents;
mod keyspaces;
mod leases;
mod malformed;
mod merges;
mod power_cut;
mod rewrite;
mod scripts;
mod scrub;
mod snapshot;
mod splits;
mod store;
pub(crate) mod support;
mod survivor;
mod sweep;
mod ttls_and_adds;
mod upkeep;
