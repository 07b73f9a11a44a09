//! Real hosts as processes: one file for each thing that must hold.
//!
//! Every test starts its own cluster on free loopback ports and temporary folders, and ends the processes it started,
//! by their ids, also when it fails.

#![allow(clippy::unwrap_used)]

mod access_splits;
mod affinity;
mod alarm_advice;
mod alarms;
mod arrows;
mod backups;
mod bad_input;
mod collections;
mod command_line;
mod compat;
mod console;
mod control;
mod cpu;
mod daily_pattern;
mod demo;
mod dev;
mod disasters;
mod distances;
mod entities;
mod entity_apis;
mod entries;
mod etcd;
mod examples;
mod exhaustion;
mod explains;
mod failing_disk;
mod following;
mod forming;
mod garbage;
mod growth;
mod half_broken;
mod harness;
mod hot_ranges;
mod http;
mod input_files;
mod kills;
mod leases;
mod leaving;
mod local_reads;
mod lock_signals;
mod membership;
mod memory;
mod merges;
mod migrations;
mod model_ranges;
mod models;
mod monitoring;
mod outages;
mod over_shards;
mod plain;
mod plan_simulate;
mod power_cut;
mod programs;
mod quickstart;
mod quota;
mod recovery;
mod reference;
mod replica_states;
mod reshaping;
mod restores;
mod round_trips;
mod scans;
mod scrub;
mod security;
mod simulated;
mod slow_links;
mod snapshots;
mod splits;
mod stale_reads;
mod templates;
mod time;
#[cfg(feature = "otel")]
mod traces;
mod transactions;
mod trust;
mod ttls_and_adds;
mod upgrades;
mod versions;
mod watches;
mod windows;
mod wire;
