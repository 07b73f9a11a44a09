//! etcd's v3 API over keyspaces.
//!
//! ```text
//! serve/    listeners: gRPC and the JSON gateway decode into one `Request`
//! api/      admission, and what each request means; Lock and Election are built from the others
//! watch/    one feed per keyspace and host, shared by the watch streams there
//! store     finds the keyspace's home, and retries what is safe to retry
//! link      the stream to that home, if it is another host
//! home/     batches writes into log entries and reads behind one ReadIndex
//! leader    notices that a keyspace has lost its leader
//! metrics/  etcd's series
//! ```
//!
//! The semantics of keys, transactions and leases are `storage::shard::keyspace`'s. [`admin`] manages
//! keyspaces, [`copy`] exports and loads them, and [`Client`] speaks the API to any server.

pub mod admin;
mod api;
mod codec;
pub mod copy;
mod endpoint;
mod error;
mod front;
mod home;
mod leader;
mod limits;
mod link;
mod metrics;
mod rpc;
mod serve;
mod store;
mod watch;

pub use endpoint::{Client, Endpoint};
pub use godwit_etcdpb as pb;
pub use rpc::{Method, Rpc};
pub use serve::Listeners;
pub use tonic::{Code, Status};

#[allow(missing_docs, unreachable_pub, clippy::all, reason = "generated code")]
mod proto {
    tonic::include_proto!("godwit.keyspace");
}
