//! What the etcd front end adds to the metrics port, and what it takes from the host for its own series.

use std::sync::Arc;

use client::BoxFuture;
use godwit_http::Response;
use http::Uri;
use prometheus::core::Metric;
use prometheus::proto::MetricType;

use super::families::Families;
use super::{endpoint, metrics, resources};
use crate::host::Host;

/// A front end with series and probes of its own.
pub trait Monitored: Send + Sync {
    /// Adds its series. It may block.
    fn collect(&self, into: &mut Families);
    /// Answers one of etcd's probes.
    fn probe(self: Arc<Self>, uri: Uri) -> BoxFuture<Response>;
}

/// Whether only etcd has this probe. `/readyz` is the host's, unless it names one of etcd's checks.
pub(super) fn is_probe(uri: &Uri) -> bool {
    match uri.path() {
        "/health" | "/livez" => true,
        "/readyz" => uri.query().is_some_and(|query| query.contains("exclude=")),
        path => path.starts_with("/livez/") || path.starts_with("/readyz/"),
    }
}

impl Families {
    /// Prometheus' standard series about the process.
    pub fn of_process(host: &Host) -> Self {
        let mut families = Self::default();
        resources::process(host, &mut families);
        families
    }

    /// Adds the host's fsyncs and Raft traffic under etcd's names.
    pub fn include_io_as_etcd(&mut self, host: &Host) {
        for (name, help, file) in [
            (
                "etcd_disk_wal_fsync_duration_seconds",
                "Latency of fsync for the host's WAL.",
                "log",
            ),
            (
                "etcd_disk_backend_commit_duration_seconds",
                "Latency of fsync for the host's checkpoints.",
                "shards",
            ),
        ] {
            let mut syncs = host.metrics().syncs(file).metric();
            syncs.set_label(Vec::new());
            self.add(name, help, MetricType::HISTOGRAM, syncs);
        }
        let traffic = &host.metrics().peer_traffic;
        // Snapshots arrive over gRPC, and not on a peer's stream.
        let snapshot_bytes = host
            .raft()
            .map_or(0, |raft| raft.snapshot_counts().received_bytes);
        self.counter(
            "etcd_network_peer_sent_bytes_total",
            "Bytes that all of the host's Raft groups sent.",
            &[],
            traffic.sent_bytes() as f64,
        );
        self.counter(
            "etcd_network_peer_received_bytes_total",
            "Bytes that all of the host's Raft groups received.",
            &[],
            (traffic.received_bytes() + snapshot_bytes) as f64,
        );
    }

    /// The answer to a scrape.
    pub fn into_response(self) -> Response {
        endpoint::scraped(metrics::encode(&Vec::from_iter(self.into_iter())))
    }
}
