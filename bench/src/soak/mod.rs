//! A long mixed load on three hosts: does throughput hold, and do memory and disk level off?
//!
//! `run` starts the cluster, and `pace` its clients. Each `worker` writes its own keys through a `target` and
//! checks what it reads. Each `entity_worker` does so for its entities, through an `entity_api`, while feeds
//! keep copies of their `collection`. `crate::elections` moves homes and counts the other changes of leader.
//! `samples` watches the hosts and their `gauges`, and judges the result.

mod collection;
mod entity_api;
mod entity_worker;
mod gauges;
mod pace;
mod run;
mod samples;
mod target;
mod worker;

pub use run::{SoakOptions, soak};
