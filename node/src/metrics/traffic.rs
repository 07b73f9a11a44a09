//! Counts the bytes on Raft's streams.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use raft::{Connecting, Connector, IoStream, Meter, Usage};
use tokio_util::io::{InspectReader, InspectWriter};

use super::regions::RegionTraffic;

/// Clones share their counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Traffic {
    sent: Arc<AtomicU64>,
    received: Arc<AtomicU64>,
}

struct Counting(Arc<dyn Connector>, Traffic, RegionTraffic);

impl Traffic {
    pub(crate) fn sent_bytes(&self) -> u64 {
        self.sent.load(Relaxed)
    }

    pub(crate) fn received_bytes(&self) -> u64 {
        self.received.load(Relaxed)
    }

    pub(crate) fn count(&self, stream: impl IoStream) -> Box<dyn IoStream> {
        let add_to = |total: Arc<AtomicU64>| {
            move |bytes: &[u8]| {
                total.fetch_add(bytes.len() as u64, Relaxed);
            }
        };
        let stream = InspectReader::new(stream, add_to(self.received.clone()));
        Box::new(InspectWriter::new(stream, add_to(self.sent.clone())))
    }

    /// Counts every stream that `connector` opens, here and in `regions`.
    pub(crate) fn count_dialed(
        &self,
        connector: Arc<dyn Connector>,
        regions: &RegionTraffic,
    ) -> Arc<dyn Connector> {
        Arc::new(Counting(connector, self.clone(), regions.clone()))
    }
}

impl Connector for Counting {
    fn connect(&self, address: String) -> Connecting {
        let (connecting, traffic) = (self.0.connect(address), self.1.clone());
        Box::pin(async move { Ok(traffic.count(connecting.await?)) })
    }

    fn connect_for_snapshot(&self, address: String) -> Connecting {
        let (connecting, regions) = (self.connect(address.clone()), self.2.clone());
        Box::pin(async move {
            let stream = regions.count(connecting.await?, &address, Usage::Moves);
            Ok(Box::new(stream) as Box<dyn IoStream>)
        })
    }

    fn meter(&self, address: &str) -> Arc<Meter> {
        self.2.meter(address)
    }
}
