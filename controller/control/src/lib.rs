//! What hosts and the controller share.
//!
//! [`proto`] is the protocol between hosts: polls, orders and their replies. The [`profiler`] counts accesses on each
//! host, and defines the reports that the controller merges. Neither knows a host or the controller.

pub mod confined;
pub mod inventory;
pub mod profiler;
pub mod reminder;
pub mod sync;

#[allow(missing_docs, unreachable_pub, clippy::all, reason = "generated code")]
pub mod proto {
    //! Generated from `proto/control.proto`.
    tonic::include_proto!("godwit.control");
}
