//! `godwit demo --cold`: clusters that start with one empty shard and default settings, and are left alone.
//!
//! A cluster in the best fixed placement runs beside them.

mod fixed;
mod run;

pub(super) use run::{read, run};
