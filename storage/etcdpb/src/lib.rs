//! The messages of etcd's v3 API, and the commands of a keyspace's log, which embed them.
//!
//! Names and field numbers are etcd's, since its clients depend on both. The files in `proto/` document them.

#![allow(missing_docs, clippy::all, reason = "generated code")]

pub use etcdserverpb::*;
pub use keyspacepb::*;
pub use v3electionpb::*;
pub use v3lockpb::*;

/// An encoded `FileDescriptorSet` of all messages and services.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

mod etcdserverpb {
    include!(concat!(env!("OUT_DIR"), "/etcdserverpb.rs"));
}

mod keyspacepb {
    include!(concat!(env!("OUT_DIR"), "/keyspacepb.rs"));
}

mod v3electionpb {
    include!(concat!(env!("OUT_DIR"), "/v3electionpb.rs"));
}

mod v3lockpb {
    include!(concat!(env!("OUT_DIR"), "/v3lockpb.rs"));
}
