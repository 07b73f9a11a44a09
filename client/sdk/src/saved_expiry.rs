//! Expiry times of keys that leave a cluster and return: backups and restores, exports and imports.
//!
//! A file can hold only a Unix time, while a shard measures a TTL. Each conversion takes the safer of this machine's wall
//! clock and the cluster's: the later one on the way out, and the earlier one on the way in. So one wrong clock can
//! lengthen a key's life, but never shorten it.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use tonic::metadata::MetadataMap;

use crate::client::misread;
use crate::grpc::UNIX_MS_HEADER;
use crate::proto::{KeyValue, ReadSpan, Validate, reply};
use crate::request::Operation;
use crate::txn::Deadline;
use crate::{Client, Expiry, ReadError, ReadMode, Scan};

/// An expiry time that is wrong by less stays as it is, so that copies are equal to their originals.
const ERROR_MS_MAX: u64 = 5_000;
/// The longest TTL that hosts accept.
const TTL_MAX: Duration = Duration::from_secs(36_525 * 24 * 60 * 60);
/// TTLs that are asked for at once. They share a frame and a confirmation of the leader.
const BATCH_PAIRS_MAX: usize = 1_024;
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The cluster's wall clock, as the Unix time at the origin of the client's own clock; 0 until a host reports it.
#[derive(Default)]
pub(crate) struct ReportedClock(AtomicU64);

impl ReportedClock {
    /// Reads the metadata of a shard map from this client's own cluster.
    pub(crate) fn record(&self, metadata: &MetadataMap, now: Duration) {
        let text = metadata.get(UNIX_MS_HEADER).and_then(|text| text.to_str().ok());
        if let Some(unix_ms) = text.and_then(|text| text.parse::<u64>().ok()) {
            self.0
                .store(unix_ms.saturating_sub(now.as_millis() as u64), Relaxed);
        }
    }
}

impl Client {
    /// Turns a saved expiry time into the TTL that is left, so that the clock of the shard's leader does not matter.
    #[must_use]
    pub fn restored_expiry(&self, saved: Expiry) -> Expiry {
        let Expiry::AtUnixMs(unix_ms) = saved else {
            return saved;
        };
        let [earlier_ms, _] = self.wall_clocks_ms();
        let ttl = Duration::from_millis(unix_ms.saturating_sub(earlier_ms)).min(TTL_MAX);
        Expiry::Restored { ttl, unix_ms }
    }

    /// Corrects expiry times that a wrong clock has produced, by the TTLs that are left. It takes a read for each pair
    /// that expires, and does nothing in the read mode `Stale`, which must work without a leader.
    ///
    /// # Errors
    /// When a shard cannot be read.
    pub fn correct_expiries<'a>(&'a self, pairs: &'a mut [KeyValue]) -> BoxFuture<'a, Result<(), ReadError>> {
        Box::pin(async move {
            if matches!(self.options.read_mode, ReadMode::Stale(_)) {
                return Ok(());
            }
            let mut expiring = Vec::from_iter(pairs.iter_mut().filter(|pair| pair.expires_at_ms > 0));
            for batch in expiring.chunks_mut(BATCH_PAIRS_MAX) {
                let measured =
                    try_join_all(Vec::from_iter(batch.iter().map(|pair| self.expiry_ms(pair)))).await?;
                correct(batch, &measured);
            }
            Ok(())
        })
    }

    /// When a pair expires by its TTL; `None` if the key has changed since it was read.
    async fn expiry_ms(&self, pair: &KeyValue) -> Result<Option<u64>, ReadError> {
        let request = Operation::Validate(Validate {
            spans: vec![ReadSpan {
                start: pair.key.clone(),
                end: [&pair.key[..], &[0]].concat().into(),
                revision: pair.mod_revision,
            }],
            with_ttl: true,
            ..Validate::default()
        });
        let answer = Deadline::new(self).send(request).await;
        let reply::Result::Validate(result) = answer.map_err(|failure| self.failed(failure))?.result else {
            return Err(self.failed(misread()).into());
        };
        let [_, later_ms] = self.wall_clocks_ms();
        let measured_ms = later_ms.saturating_add(result.ttl_ms);
        if result.ttl_ms == 0 {
            return Ok(None);
        }
        if result.current || measured_ms.abs_diff(pair.expires_at_ms) <= ERROR_MS_MAX {
            return Ok(Some(measured_ms));
        }
        // A revision that is older than the retention period is never current.
        let present = self.get(pair.key.clone()).await?.pair;
        let is_unchanged = present.is_some_and(|present| present.mod_revision == pair.mod_revision);
        Ok(is_unchanged.then_some(measured_ms))
    }

    /// The cluster's Unix time, or this machine's if no host has reported that.
    fn cluster_unix_ms(&self) -> u64 {
        let clock = &self.config().clock;
        match self.cluster.clock.0.load(Relaxed) {
            0 => clock.unix_ms(),
            origin_ms => origin_ms.saturating_add(clock.now().as_millis() as u64),
        }
    }

    /// This machine's Unix time and the cluster's, in ascending order.
    fn wall_clocks_ms(&self) -> [u64; 2] {
        let (own_ms, cluster_ms) = (self.config().clock.unix_ms(), self.cluster_unix_ms());
        [own_ms.min(cluster_ms), own_ms.max(cluster_ms)]
    }
}

/// A pair whose TTL was not measured gets as much more time as any of the others.
fn correct(pairs: &mut [&mut KeyValue], measured_ms: &[Option<u64>]) {
    let lacks = pairs.iter().zip(measured_ms);
    let lack_ms = lacks.filter_map(|(pair, measured_ms)| (*measured_ms)?.checked_sub(pair.expires_at_ms));
    let lack_ms = lack_ms.max().unwrap_or(0);
    for (pair, measured_ms) in pairs.iter_mut().zip(measured_ms) {
        let true_ms = measured_ms.unwrap_or(pair.expires_at_ms.saturating_add(lack_ms));
        if true_ms.abs_diff(pair.expires_at_ms) > ERROR_MS_MAX {
            pair.expires_at_ms = true_ms;
        }
    }
}

/// A scan for pairs that are to be saved, with [corrected expiry times](Client::correct_expiries).
pub struct SavingScan {
    client: Client,
    scan: Scan,
    corrected: VecDeque<KeyValue>,
}

impl SavingScan {
    /// Wraps a scan of `client`.
    #[must_use]
    pub fn new(client: &Client, scan: Scan) -> Self {
        Self {
            client: client.clone(),
            scan,
            corrected: VecDeque::new(),
        }
    }

    /// The next pair, or `None` at the end.
    ///
    /// # Errors
    /// As [`Scan::next`]. To go on, start a new scan after the last pair that was returned.
    pub async fn next(&mut self) -> Result<Option<KeyValue>, ReadError> {
        if let Some(pair) = self.corrected.pop_front() {
            return Ok(Some(pair));
        }
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_PAIRS_MAX
            && bytes < BATCH_BYTES_MAX
            && let Some(pair) = self.scan.next().await?
        {
            if batch.is_empty() && pair.expires_at_ms == 0 {
                return Ok(Some(pair));
            }
            bytes += pair.key.len() + pair.value.len();
            batch.push(pair);
        }
        self.client.correct_expiries(&mut batch).await?;
        self.corrected = batch.into();
        Ok(self.corrected.pop_front())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_errors_stay_and_a_changed_key_is_never_given_less_time() {
        for (measured, expected) in [
            ([Some(104_000), None, Some(96_000)], [100_000; 3]),
            ([Some(160_000), None, Some(100_000)], [160_000, 160_000, 100_000]),
            ([Some(40_000), None, None], [40_000, 100_000, 100_000]),
        ] {
            let mut pairs = [(); 3].map(|()| KeyValue {
                expires_at_ms: 100_000,
                ..KeyValue::default()
            });
            correct(&mut pairs.each_mut(), &measured);
            assert_eq!(pairs.map(|pair| pair.expires_at_ms), expected);
        }
    }
}
