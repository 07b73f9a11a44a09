//! Counts the bytes between this host's region and the others, by purpose.
//!
//! A connection adds to the [`Meter`] of the address that it has dialed, with one atomic addition for each read or write.
//! Addresses become regions only when the counts are asked for.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use client::{BoxFuture, ByteStream, Connector};
use raft::{Meter, Usage};
use tokio_util::io::{InspectReader, InspectWriter};

use crate::sync::lock;

/// Clones share their counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct RegionTraffic(Arc<Mutex<Counts>>);

#[derive(Debug, Default)]
struct Counts {
    /// By address.
    meters: BTreeMap<String, Arc<Meter>>,
    totals: client::Traffic,
}

struct Metered {
    inner: Arc<dyn Connector>,
    traffic: RegionTraffic,
    usage: Usage,
}

impl RegionTraffic {
    pub(super) fn meter(&self, address: &str) -> Arc<Meter> {
        lock(&self.0)
            .meters
            .entry(address.to_owned())
            .or_default()
            .clone()
    }

    /// Counts every stream that `inner` opens.
    pub(crate) fn count_dialed(&self, inner: Arc<dyn Connector>, usage: Usage) -> Arc<dyn Connector> {
        let traffic = self.clone();
        Arc::new(Metered {
            inner,
            traffic,
            usage,
        })
    }

    /// Counts a stream that was opened to `address`.
    pub(super) fn count<S: ByteStream + 'static>(
        &self,
        stream: S,
        address: &str,
        usage: Usage,
    ) -> impl ByteStream + use<S> {
        let meter = self.meter(address);
        let sent = meter.clone();
        let stream = InspectReader::new(stream, move |bytes: &[u8]| {
            meter.note_received(usage, bytes.len())
        });
        InspectWriter::new(stream, move |bytes: &[u8]| sent.note_sent(usage, bytes.len()))
    }

    /// The bytes since the start, between the region `own` and each other one of `regions`, which are by address.
    pub(crate) fn totals(&self, own: &str, regions: &BTreeMap<&str, &str>) -> client::Traffic {
        let Counts { meters, totals } = &mut *lock(&self.0);
        meters.retain(|address, meter| {
            let is_open = Arc::strong_count(meter) > 1;
            let [sent, received] = meter.take();
            if let Some(region) = regions.get(address.as_str()).filter(|region| **region != own) {
                totals.add(own, region, sent);
                totals.add(region, own, received);
            }
            is_open
        });
        totals.clone()
    }
}

impl Connector for Metered {
    fn connect(&self, address: &str) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        let connecting = self.inner.connect(address);
        let (traffic, address, usage) = (self.traffic.clone(), address.to_owned(), self.usage);
        Box::pin(async move {
            let stream = traffic.count(connecting.await?, &address, usage);
            Ok(Box::new(stream) as Box<dyn ByteStream>)
        })
    }

    fn resolve_all(&self, address: &str) -> BoxFuture<Vec<String>> {
        self.inner.resolve_all(address)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn both_directions_count_under_their_purpose_unless_they_stay_in_the_region() {
        let traffic = RegionTraffic::default();
        let usages = [
            Usage::Replication,
            Usage::Standbys,
            Usage::Moves,
            Usage::Forwarded,
            Usage::Control,
        ];
        for address in ["far:1", "near:1", "stranger:1"] {
            for (bytes, usage) in (1..).zip(usages) {
                let (near, mut far) = duplex(64);
                let mut near = traffic.count(near, address, usage);
                near.write_all(&vec![0; bytes]).await.unwrap();
                far.write_u16(0).await.unwrap();
                near.read_u16().await.unwrap();
            }
        }
        let regions = [("far:1", "us"), ("near:1", "eu")].into();
        let totals = traffic.totals("eu", &regions);
        let [sent, received] = &totals.rows()[..] else {
            panic!("{totals:?}")
        };
        assert_eq!(
            [
                sent.replication,
                sent.standbys,
                sent.moves,
                sent.forwarded,
                sent.control
            ],
            [1, 2, 3, 4, 5]
        );
        assert_eq!((&*received.from, &*received.to, received.moves), ("us", "eu", 2));
        assert_eq!(traffic.totals("eu", &regions), totals);
        assert!(lock(&traffic.0).meters.is_empty());
    }
}
