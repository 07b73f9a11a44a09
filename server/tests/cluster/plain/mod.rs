//! The store through gRPC and JSON clients with default settings.

mod calls;
mod failures;
mod sizes;
mod support;
mod tools;
