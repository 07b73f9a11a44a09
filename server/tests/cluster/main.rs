//! Real hosts as processes: one file for each thing that must hold.
//!
//! Every test starts its own cluster on free loopback ports and temporary folders, and ends the processes it started,
//! by their ids, also when it fails.

#![allow(clippy::unwrap_used)]

// The name by which the examples and the programs of releases import the SDK.
extern crate client as godwit_client;

mod access_splits;
mod account;
mod affinity;
mod alarm_advice;
mod alarms;
mod appends;
mod arrows;
mod backups;
mod bad_input;
mod collections;
mod command_line;
mod compat;
mod compat_entities;
mod compat_folds;
mod compat_shares;
mod confined_names;
mod confinement;
mod console;
mod continuous;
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
mod folds;
mod following;
mod forming;
mod founding;
mod garbage;
mod growth;
mod half_broken;
mod harness;
mod hot_ranges;
mod http;
mod imports;
mod input_files;
mod kept_snapshots;
mod kills;
mod leases;
mod leaving;
mod local_reads;
mod lock_signals;
mod membership;
mod memory;
mod merges;
mod migrations;
mod mistakes;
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
mod restored_rules;
mod restores;
mod round_trips;
mod scans;
mod scripted_host;
mod scrub;
mod security;
mod simulated;
mod slow_links;
mod snapshots;
mod splits;
mod stale_answers;
mod stale_reads;
mod templates;
mod time;
#[cfg(feature = "otel")]
mod traces;
mod transactions;
mod trust;
mod ttls_and_adds;
mod unfinished_restores;
mod upgrades;
mod users;
mod versions;
mod watches;
mod windows;
mod wire;
