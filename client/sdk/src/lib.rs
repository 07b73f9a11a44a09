//! The client SDK of godwit, and its public protocol.
//!
//! [`Client`] is the way in: it finds the cluster through any host, keeps the shard map, sends operations to the
//! shards' homes on one batching stream a host, and retries them within their deadlines so that a mutation takes
//! effect once. [`AdminClient`] makes operators' calls. [`proto`] is the protocol itself, for the server and for
//! those who write another client.
//!
//! How an operation goes: [`dispatch`] drives it; [`routes`] says which shard and host; [`session`] gives a mutation
//! its identity; [`link`] carries the request and its reply; [`setback`] classifies what goes wrong. [`watch`] has streams
//! of its own, and [`txn`] coordinates transactions over shards.
//!
//! This crate knows nothing of Raft, of placement or of storage. It has no clock, no randomness and no sockets of its
//! own: see [`Clock`], [`Connector`] and [`ClientConfig::seed`].
#![allow(
    rustdoc::private_intra_doc_links,
    reason = "the overview is for those who change this crate"
)]

pub mod entity;
pub mod grpc;
pub mod proto;
#[doc(hidden)]
pub mod tenants;
pub mod tls;

mod add;
mod admin;
mod alarms;
mod append;
mod backup_admin;
mod client;
mod cluster;
mod config;
mod confine;
mod directory;
mod dispatch;
mod error;
mod expiry;
mod features;
mod gateway;
mod granted;
mod hints;
mod inspect;
#[cfg(feature = "serde")]
mod json;
mod lease;
mod link;
mod lock;
mod operation;
mod origin;
mod own_leases;
mod paging;
mod placement_admin;
mod pool;
mod probe;
mod relay;
mod request;
mod resolve;
mod retry;
mod routes;
mod saved_expiry;
mod scan;
mod seam;
mod security_admin;
#[doc(hidden)]
pub mod seeded_bug;
mod session;
mod setback;
mod shared;
mod stats;
mod traffic;
mod transaction;
mod transport;
mod txn;
mod watch;

pub use add::Added;
pub use admin::{AdminClient, StaleAnswers};
pub use alarms::Alarms;
pub use append::PendingKey;
pub use client::{Client, Location};
pub use config::{ClientConfig, Limits, ReadMode, RequestOptions, RetryPolicy, Transport};
pub use confine::{ConfineError, Confined};
pub use error::{AdminError, ConnectError, MutationError, ReadError};
pub use expiry::Expiry;
pub use features::Feature;
#[cfg(feature = "serde")]
pub use json::{JsonError, to_json};
pub use lease::{Lease, LeaseStatus};
pub use lock::{Leader, Lock, LockError, LockGuard, Observer};
pub use operation::{Expect, Fetched, KeyRange, Previous, Swapped, Versions, Written};
pub use probe::ShardCounters;
pub use proto::KeyValue;
pub use saved_expiry::SavingScan;
pub use scan::Scan;
pub use seam::{
    BoxFuture, ByteStream, Clock, Connector, TcpConnector, TokioClock, TraceContext, TraceSource,
};
pub use stats::Stats;
pub use traffic::Traffic;
pub use transaction::{Action, ActionResult, Compare, Property, Relation, Transacted, Transaction};
pub use txn::{AvailableCut, Executed, Snapshot, SnapshotToken, TokenError, Tx, TxError};
#[doc(hidden)]
pub use watch::Meter;
pub use watch::{Event, Watch, WatchError, WatchFrom, WatchItem, WatchOptions, WatchPosition, WatchUpdate};
