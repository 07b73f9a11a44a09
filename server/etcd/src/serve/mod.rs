//! The listeners. Each serves one keyspace, with gRPC and HTTP on the same port.

mod gateway;
mod grpc;
mod health;
mod listeners;

pub use listeners::Listeners;
