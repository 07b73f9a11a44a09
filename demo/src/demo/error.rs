//! Errors of a replay.

use std::path::PathBuf;

use client::{AdminError, ConnectError};
use godwit_localcluster::{ClusterError, NoFreePort, ProcessError};
use ml::{ZoneFileError, ZoneMapError};

use super::topology::REGIONS;
use crate::replay::{PlanError, TraceError};

/// Why the demo did not come to its end.
#[derive(Debug, thiserror::Error)]
pub enum DemoError {
    /// The trace.
    #[error(transparent)]
    Trace(#[from] TraceError),
    /// The zone file.
    #[error(transparent)]
    ZoneFile(#[from] ZoneFileError),
    /// The zones, named anew.
    #[error(transparent)]
    Zones(#[from] ZoneMapError),
    /// The slice.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// Training.
    #[error("training: {0}")]
    Train(String),
    /// The hosts.
    #[error("the cluster: {0}")]
    Cluster(String),
    /// A file.
    #[error("{path}: {source}")]
    File {
        /// The file.
        path: String,
        /// Why.
        source: std::io::Error,
    },
    /// The folder for the hosts' data is not empty.
    #[error("{} has the data of an earlier demo: name another folder, or remove it", .0.display())]
    UsedFolder(PathBuf),
    /// The replay's clock does not fit its window.
    #[error("--clock-speed must divide the window of {window_ms} ms, and leave 100 ms or more of it")]
    ClockSpeed {
        /// The window's length in workload time.
        window_ms: u64,
    },
    /// The user.
    #[error("interrupted; every host was stopped")]
    Interrupted,
    /// The result.
    #[error("{lost} acknowledged writes were lost and {errors} operations failed")]
    Failed {
        /// Acknowledged writes that could not be read back.
        lost: u64,
        /// Failed operations.
        errors: u64,
    },
    /// A trace's directory lacks a file.
    #[error("{} has neither {} nor {}", directory.display(), names[0], names[1])]
    NotInDirectory {
        /// The directory.
        directory: PathBuf,
        /// The names that the file may have.
        names: [&'static str; 2],
    },
    /// The zone file has fewer places than a cluster has regions.
    #[error("the zone file has {0} zones; at least {REGIONS} are needed, one for each region")]
    TooFewPlaces(usize),
    /// The benchmark of the machine cannot run.
    #[error("cannot measure this machine: {0}")]
    Capacity(std::io::Error),
    /// No signal handler can be installed.
    #[error("cannot handle signals: {0}")]
    Signals(std::io::Error),
    /// There is no port for a host.
    #[error(transparent)]
    Port(#[from] NoFreePort),
    /// A host cannot be started or killed.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// The hosts did not become ready.
    #[error(transparent)]
    Hosts(#[from] ClusterError),
    /// An admin call failed.
    #[error(transparent)]
    Admin(#[from] AdminError),
    /// A client cannot connect.
    #[error(transparent)]
    Connect(#[from] ConnectError),
}
