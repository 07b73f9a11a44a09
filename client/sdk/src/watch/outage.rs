//! When a watch stops retrying: after hosts have repeated a refusal for longer than a failover takes.

use std::time::Duration;

/// Time alone would not do: a watch only retries while its application waits on it.
const REFUSALS_MIN: u32 = 5;

/// A run of refusals without a success in between.
#[derive(Debug, Default)]
pub(super) struct Outage {
    since: Option<Duration>,
    refusals: u32,
}

impl Outage {
    /// Counts a refusal, and returns whether the run has lasted for `patience`.
    pub(super) fn persists(&mut self, now: Duration, patience: Duration) -> bool {
        self.refusals += 1;
        let since = *self.since.get_or_insert(now);
        self.refusals >= REFUSALS_MIN && now.saturating_sub(since) >= patience
    }
}
