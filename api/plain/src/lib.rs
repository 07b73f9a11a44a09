//! The store for clients without an SDK: `godwit.store.v1.Store` over gRPC and JSON, reflection and health.
//!
//! The service is a stateless proxy. It runs each call through one SDK client per user, which supplies
//! routing, batching, sessions and retries. What must outlive a host is in the shards (request ids, leases)
//! or with the caller (scan positions, resume tokens), so consecutive calls may go to different hosts.
//!
//! This crate knows nothing of a host but its [`Backend`], and the memory account that comes with each request.

mod add;
mod append;
mod backend;
mod commit;
mod entity;
mod error;
mod features;
mod feed;
mod first_page;
mod health;
mod heartbeat;
mod json;
mod kv;
mod lease;
mod lock;
mod memory;
mod outbox;
mod range;
mod read_mode;
mod relay;
mod request_id;
mod resume_tokens;
mod scan;
mod service;
mod txn;
mod watch;
mod watch_meter;
mod work;

pub use backend::{Backend, CallKind};
pub use service::{SCHEMA, routes};

#[allow(missing_docs, unreachable_pub, clippy::all, reason = "generated code")]
pub mod proto {
    //! Generated from `godwit/store/v1/store.proto`.
    tonic::include_proto!("godwit.store.v1");

    pub const FILE_DESCRIPTOR_SET: &[u8] = tonic::include_file_descriptor_set!("store");
}
