//! The store through gRPC and JSON clients with default settings.

mod calls;
mod contract;
mod copies;
mod failures;
mod lanes;
mod latency;
mod locks;
mod outcomes;
mod scans;
mod sizes;
mod slips;
mod support;
mod tools;
