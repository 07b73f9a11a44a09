//! What an operation costs in counts, which are steadier than times: wake-ups, messages and syncs.

use client::{AdminClient, ClientConfig};

/// Times that a task was woken and run; Raft messages between hosts, replies included; syncs of the WAL.
const NAMES: [&str; 3] = ["wake-ups", "messages", "syncs"];

/// The counters of all hosts together, at one moment.
#[derive(Default)]
pub(crate) struct Counts {
    requests: u64,
    events: [u64; NAMES.len()],
}

impl Counts {
    pub(crate) async fn take(endpoints: &[String]) -> anyhow::Result<Self> {
        let admin = AdminClient::new(ClientConfig::new(endpoints.iter().cloned()))?;
        let mut counts = Self::default();
        for endpoint in endpoints {
            let load = admin.load_of(endpoint).await?;
            counts.requests += load.kinds.iter().map(|kind| kind.requests).sum::<u64>();
            let events = [load.task_polls, 2 * load.peer_requests, load.wal_syncs];
            counts.events = std::array::from_fn(|at| counts.events[at] + events[at]);
        }
        Ok(counts)
    }

    pub(crate) fn per_request_since(&self, earlier: &Self) -> [(&'static str, f64); NAMES.len()] {
        let requests = self.requests.saturating_sub(earlier.requests).max(1) as f64;
        std::array::from_fn(|at| {
            (
                NAMES[at],
                self.events[at].saturating_sub(earlier.events[at]) as f64 / requests,
            )
        })
    }
}
