//! The listeners. Each serves one keyspace or all, with gRPC and HTTP on the same port.

mod dismissal;
mod gateway;
mod grpc;
mod health;
mod listeners;
mod select;

pub use listeners::Listeners;
pub(crate) use select::url_on_shared;
