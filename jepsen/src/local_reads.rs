//! Reads at the holders of read leases: the rule that appoints them, and the proof that they served.

use std::collections::BTreeMap;
use std::time::Duration;

use client::AdminClient;
use client::proto::{ChangeReadsRequest, ReadRule};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A new cluster refuses the rule until it has raised its version.
const ATTEMPTS_MAX: u32 = 300;
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

/// Sets the rule. If that fails, no holder serves, which is a [`shortfall`].
pub(crate) async fn prepare(admin: &AdminClient, rule: ReadRule) {
    for _ in 0..ATTEMPTS_MAX {
        let request = ChangeReadsRequest {
            rule: rule.into(),
            ..ChangeReadsRequest::default()
        };
        if admin
            .change_reads(request)
            .await
            .is_ok_and(|reply| reply.refused.is_empty())
        {
            return;
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Why a run with this many reads at holders is no evidence; `None` stands for a run without the rule.
pub(crate) fn shortfall(holder_reads: Option<u64>) -> Option<String> {
    (holder_reads == Some(0)).then(|| "no read was served by a holder".to_owned())
}

/// A lower bound of the reads that holders served, from counters that restart with their hosts.
#[derive(Default)]
pub(crate) struct HolderReads {
    last: BTreeMap<usize, u64>,
    pub(crate) total: u64,
}

impl HolderReads {
    pub(crate) fn observe(&mut self, host: usize, count: u64) {
        let before = self.last.insert(host, count).unwrap_or(0);
        self.total += count.checked_sub(before).unwrap_or(count);
    }

    /// Asks the hosts until it is dropped.
    pub(crate) async fn poll(&mut self, admin: &AdminClient, addresses: &[String]) {
        loop {
            let calls = addresses
                .iter()
                .map(|address| timeout(COUNT_INTERVAL, admin.usage_of(address)));
            for (host, reply) in join_all(calls).await.into_iter().enumerate() {
                if let Ok(Ok(usage)) = reply {
                    self.observe(host, usage.holder_reads);
                }
            }
            sleep(COUNT_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_add_up_over_restarts_and_none_is_a_shortfall() {
        let mut reads = HolderReads::default();
        assert!(shortfall(Some(reads.total)).is_some());
        for (host, count) in [(0, 5), (1, 2), (0, 7), (0, 1), (0, 1)] {
            reads.observe(host, count);
        }
        assert_eq!(reads.total, 10);
        assert_eq!(shortfall(Some(reads.total)), None);
    }
}
