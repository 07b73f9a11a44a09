//! What an operation costs in counts, which are steadier than times: wake-ups, messages and syncs.

use client::{AdminClient, ClientConfig};
use serde::{Deserialize, Serialize};

/// Events on all hosts together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Counts {
    /// Times that a task was woken and run.
    pub wake_ups: f64,
    /// Raft messages between hosts, replies included.
    pub messages: f64,
    /// Syncs of the WAL.
    pub syncs: f64,
}

/// The hosts' counters at one moment.
#[derive(Default)]
pub(crate) struct Sample {
    requests: u64,
    totals: Counts,
}

impl Sample {
    pub(crate) async fn take(endpoints: &[String]) -> anyhow::Result<Self> {
        let admin = AdminClient::new(ClientConfig::new(endpoints.iter().cloned()))?;
        let mut sample = Self::default();
        for endpoint in endpoints {
            let load = admin.load_of(endpoint).await?;
            sample.requests += load.kinds.iter().map(|kind| kind.requests).sum::<u64>();
            sample.totals.wake_ups += load.task_polls as f64;
            sample.totals.messages += 2.0 * load.peer_requests as f64;
            sample.totals.syncs += load.wal_syncs as f64;
        }
        Ok(sample)
    }

    pub(crate) fn per_request_since(&self, earlier: &Self) -> Counts {
        let requests = self.requests.saturating_sub(earlier.requests).max(1) as f64;
        let each = |count: fn(&Counts) -> f64| (count(&self.totals) - count(&earlier.totals)) / requests;
        Counts {
            wake_ups: each(|counts| counts.wake_ups),
            messages: each(|counts| counts.messages),
            syncs: each(|counts| counts.syncs),
        }
    }
}
