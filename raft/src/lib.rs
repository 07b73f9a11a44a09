//! Replicates a [`Machine`] with Raft: many groups in one process.
//!
//! A group is one shard's consensus, or the placement group's. Each replica keeps its log in the host's shared
//! [`storage::log::LogHub`] and its state in a machine. All groups of a host share one stream to each peer; reads
//! are confirmed by ReadIndex; membership changes carry the decision that made them in the same entry.
//!
//! This is the only crate that names openraft; what it learned about that library's limits stands in `config.rs`
//! and beside each call it binds. It does **not** know what a command means, where a shard should live, or who may
//! ask: it knows groups, replicas and hosts by id.

#[cfg(all(feature = "seeded-bugs", not(debug_assertions)))]
compile_error!("seeded bugs are built with debug assertions only, never for release");

mod activity;
mod backlog;
mod binding;
mod cadence;
mod change;
mod channel;
mod commit_timeout;
mod config;
mod confirm;
#[cfg(test)]
mod conformance;
mod congestion;
mod convert;
mod core;
mod disk_health;
mod distance;
mod election_pause;
mod env;
mod failover;
mod found;
mod group;
mod handover;
mod hibernation;
mod host;
mod inspect;
mod keepalive;
mod lease;
mod local_acks;
mod log_store;
mod machine;
mod meter;
mod peer;
mod probe;
mod pulse;
mod quorum;
mod read;
mod runtime;
mod snapshot;
mod state_machine;
mod stored;
mod succession;
mod suspend;
#[cfg(test)]
mod test_cluster;
mod types;

#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod proto {
    //! Generated from `proto/peer.proto`.
    tonic::include_proto!("godwit.peer");
}

pub use activity::ChangeCursor;
pub use change::{ChangeError, MemberChange};
pub use config::{RaftOptions, RaftOptionsError};
pub use disk_health::DiskHealth;
pub use env::{Connecting, Connector, Env, Executor, IoStream, LogEnded, TokioExecutor};
pub use found::{founding_mark, founding_mark_with_learners};
pub use group::{Group, GroupStatus, ProposeError, ReplicaProgress};
pub use handover::TransferError;
pub use host::{DestroyError, HostIdentity, OpenGroupError, RaftHost, StartGroup};
pub use inspect::{EntryPrint, Role, Vitals};
pub use lease::serve::{HeldRead, LeaseVitals};
pub use machine::{
    Captured, Deferred, Imported, Machine, MachineFault, NotApplied, Preparation, Release, Response, Slices,
    SnapshotSink, SnapshotSource, Way,
};
pub use meter::{Meter, Usage};
pub use peer::{COMMAND_BYTES_MAX, PeerService, serve_peer};
pub use probe::{ClockOrigin, Degradation, Symptom};
pub use read::ReadError;
pub use runtime::{ClockSkew, HostContext};
pub use snapshot::failures::FailingSnapshot;
pub use snapshot::pacing::SnapshotRates;
pub use snapshot::transfers::{SnapshotCounts, SnapshotLimits, SnapshotProgress};
pub use state_machine::Urgency;
pub use stored::{StoredLog, StoredMembers};
pub use succession::{LogEnd, Succession, SuccessionError};
pub use types::{ConfStamp, Position};
