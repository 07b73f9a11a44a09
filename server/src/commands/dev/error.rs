//! Why `godwit dev` failed.

use std::io;
use std::path::PathBuf;

use godwit_localcluster::{ClusterError, NoFreePort, ProcessError};

use crate::commands::serve::ServeError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum DevError {
    #[error("cannot listen on {address}: {source}. Choose another address with --listen-etcd")]
    EtcdListen { address: String, source: std::io::Error },
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{} is not empty and was not created by `godwit dev`; choose another --data-dir", .0.display())]
    ForeignDirectory(PathBuf),
    #[error("this directory's cluster has --hosts {0}; omit the flag, or choose another --data-dir")]
    OtherHosts(usize),
    #[error("this directory's cluster is at {0}; omit --port, or choose another --data-dir")]
    OtherPort(String),
    #[error(
        "this directory's cluster was not created with --regions {0}; omit the flag, or choose another --data-dir"
    )]
    OtherRegions(u16),
    #[error("--regions must be from 1 to {max}")]
    RegionCount { max: usize },
    #[error("--regions {0} needs at least {0} hosts; raise or omit --hosts")]
    TooFewHosts(u16),
    #[error("{hosts} hosts from port {first} would pass the highest port, 65535")]
    PortRange { first: u16, hosts: u16 },
    #[error("cannot listen on {address}: {source}. Is a cluster already running? A new one takes --port")]
    Listen { address: String, source: io::Error },
    #[error("--set {0} is not allowed: `godwit dev` chooses it for each host")]
    ReservedSetting(String),
    #[error("all hosts have exited")]
    AllExited,
    #[error(transparent)]
    Settings(#[from] ServeError),
    #[error(transparent)]
    NoFreePort(#[from] NoFreePort),
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    System(#[from] io::Error),
}
