//! What a host is told before it starts: one [`HostConfig`], layered from defaults, a TOML file,
//! `GODWIT_*` environment variables and flags, each overriding the one before.
//!
//! Nothing here reads the process environment or opens a socket: the caller hands the variables and
//! the flags in, so a test can load any combination. An unknown or misspelled setting is an error,
//! and every error names the field and where its value came from.

mod console;
mod etcd;
mod host;
mod load;
mod security;
mod units;
mod validate;

pub use console::ConsoleConfig;
pub use etcd::EtcdConfig;
pub(crate) use etcd::ListenerFiles;
pub use host::{
    CheckpointConfig, EmulationConfig, HostConfig, IndexConfig, Limits, LogConfig, MonitoringConfig,
    RaftTimings, ScrubConfig, SnapshotConfig, StorageConfig, TracingConfig, TracingFormat, WatchConfig,
};
pub use load::{ConfigError, Fault, Setting, load};
pub(crate) use load::{is_foreign_variable, load_given};
pub use security::SecurityConfig;
pub use units::{Unit, UnitError};
