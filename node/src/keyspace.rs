//! What a host offers to the etcd front end, which is a crate above this one.

use std::sync::Arc;

use client::ByteStream;
use godwit_http::cost::Schema;
use tonic::service::Routes;

pub use crate::host::KeyspaceRoute;
pub use crate::machine::Outcomes;
pub use crate::machine::feed::{
    Audience, Excerpt, Heading, Listener, PART_BYTES, Pace, Page, Ranges, Share, View, fan_out,
};
pub use crate::metrics::RequestKind;
pub use crate::monitor::{Families, Labels, Monitored};
pub use crate::service::{CONFIRM_TIMEOUT, ELECTION_WAIT, Lane, Turn, commit_batch, rule_read_at, turns_max};

/// What the crates above this one serve at the host's own address.
pub struct FrontEnd {
    /// Their gRPC services.
    pub routes: Routes,
    /// The messages of those services.
    pub schemas: Vec<&'static Schema>,
    /// Takes a connection that began with [`wire::KEYSPACE_STREAM`].
    pub accept: Box<dyn Fn(Box<dyn ByteStream>) + Send + Sync>,
    /// What they add to the metrics port.
    pub monitored: Option<Arc<dyn Monitored>>,
}

/// No front end: the host replicates keyspaces, but does not serve them.
impl Default for FrontEnd {
    fn default() -> Self {
        Self {
            routes: Routes::default(),
            schemas: Vec::new(),
            accept: Box::new(drop),
            monitored: None,
        }
    }
}
