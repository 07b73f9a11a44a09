//! Failover for a gRPC channel: each new connection goes to the next host.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use client::{BoxFuture, ByteStream, Connector};

/// Dials its addresses in turn, whichever one the channel names.
pub(super) struct Rotation {
    connector: Arc<dyn Connector>,
    addresses: Vec<String>,
    next: AtomicUsize,
}

impl Rotation {
    /// Begins with `addresses[first]`, which must exist.
    pub(super) fn new(connector: Arc<dyn Connector>, addresses: &[String], first: usize) -> Self {
        Self {
            connector,
            addresses: addresses.to_vec(),
            next: AtomicUsize::new(first),
        }
    }
}

impl Connector for Rotation {
    fn connect(&self, _: &str) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        let turn = self.next.fetch_add(1, Ordering::Relaxed);
        self.connector
            .connect(&self.addresses[turn % self.addresses.len()])
    }
}
