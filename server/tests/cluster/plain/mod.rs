//! The store through gRPC and JSON clients with default settings.

mod calls;
mod copies;
mod failures;
mod latency;
mod locks;
mod scans;
mod sizes;
mod support;
mod tools;
