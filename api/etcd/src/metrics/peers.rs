//! Pings the other voters of this host's keyspaces. A hibernating group sends nothing that could be timed, or fail.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use godwit_node::keyspace::Families;
use placement::HostId;
use prometheus::{HistogramOpts, HistogramVec, IntCounterVec, Opts, exponential_buckets};

use crate::front::Front;

const PING_INTERVAL: Duration = Duration::from_secs(3);

pub(crate) struct PeerMetrics {
    round_trips: HistogramVec,
    failures: IntCounterVec,
}

impl PeerMetrics {
    pub(crate) fn new() -> Self {
        Self::describe().expect("the names are valid")
    }

    fn describe() -> prometheus::Result<Self> {
        let round_trips = HistogramOpts::new(
            "etcd_network_peer_round_trip_time_seconds",
            "Round trips to the hosts that vote in a keyspace with this one.",
        );
        let failures = Opts::new(
            "etcd_network_peer_sent_failures_total",
            "Unanswered pings to the hosts that vote in a keyspace with this one.",
        );
        Ok(Self {
            round_trips: HistogramVec::new(
                round_trips.buckets(exponential_buckets(0.000_1, 2.0, 16)?),
                &["To"],
            )?,
            failures: IntCounterVec::new(failures, &["To"])?,
        })
    }

    /// Runs until the host stops.
    pub(crate) async fn measure(front: Arc<Front>) {
        loop {
            tokio::time::sleep(PING_INTERVAL).await;
            let Some(raft) = front.host.raft() else { continue };
            join_all(
                fellow_voters(&front)
                    .into_iter()
                    .map(|peer| front.peers.ping(raft, peer)),
            )
            .await;
        }
    }

    async fn ping(&self, raft: &raft::RaftHost, peer: u64) {
        let (took, to) = (
            raft.ping(HostId(peer), PING_INTERVAL).await,
            [format!("{peer:x}")],
        );
        self.failures
            .with_label_values(&to)
            .inc_by(u64::from(took.is_none()));
        if let Some(took) = took {
            self.round_trips
                .with_label_values(&to)
                .observe(took.as_secs_f64());
        }
    }

    pub(super) fn collect(&self, into: &mut Families) {
        into.include(&self.round_trips, &[]);
        into.include(&self.failures, &[]);
    }
}

fn fellow_voters(front: &Front) -> BTreeSet<u64> {
    let (map, here) = (front.host.map(), front.host.id().0);
    let groups = map.keyspaces.values().map(|keyspace| &keyspace.route.hosts);
    groups
        .filter(|voters| voters.contains(&here))
        .flatten()
        .copied()
        .filter(|peer| *peer != here)
        .collect()
}
