//! The verbs that ask a running cluster: [`init`], [`kv`], [`admin`], [`top`] and [`backup`], over the SDK; and [`partition`],
//! [`model`] and [`plan`], which read files alone.
//!
//! A verb makes its calls and prints one answer to the writer that the caller hands in: lines and tables for people, or
//! with `--json` one JSON document, whose field names are an interface and only grow. An id that can exceed 2^53 is
//! repeated as a string, in a field with the suffix `_text`, since many readers round it. What went wrong is returned as a
//! [`VerbError`], not printed here. Words and layout are apart from the calls: `listing`, `pairs` and `documents` take
//! what was answered and nothing else.

mod account;
mod admin;
mod backup;
mod balancer;
mod bulk;
mod collection;
mod collection_check;
mod collection_create;
mod collection_table;
mod confine;
mod connect;
mod departure;
mod documents;
mod elect;
mod entity;
mod erase;
mod explain;
mod health;
mod help;
mod history;
mod import;
mod import_check;
mod import_dumps;
mod import_entities;
mod import_expiry;
mod import_fields;
mod import_rows;
mod import_window;
mod import_write;
mod init;
mod input;
mod inspect;
mod job_env;
mod keep_alive;
pub(crate) mod keeper;
mod keyspace;
mod kv;
mod lease;
mod lease_parts;
mod leaving;
mod limits;
mod listing;
mod lock;
mod model;
mod models;
mod outcome;
mod pairs;
mod partition;
mod probe;
mod read_rules;
mod recover;
mod recover_all;
mod rules;
mod scan;
pub(crate) mod security;
mod simulate;
mod simulate_entities;
mod slips;
mod stale;
pub(crate) mod supervise;
mod text;
mod top;
mod transaction;
mod trust;
mod watch;
mod windows;
mod wording;

pub use admin::admin;
pub use backup::backup;
pub(crate) use collection::collection;
pub(crate) use elect::elect;
pub(crate) use help::version;
pub use help::{completions, man};
pub use init::{SplitFileError, init};
pub use keyspace::keyspace;
pub use kv::kv;
pub(crate) use lock::lock;
pub use model::{ModelError, model};
pub use models::models;
pub use outcome::{Exit, VerbError};
pub use partition::{PartitionError, partition};
pub(crate) use probe::host_ids;
pub use simulate::{SimulateError, plan};
pub use top::top;
