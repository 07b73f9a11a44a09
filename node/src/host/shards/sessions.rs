//! Implicit sessions: opened in the log entry of their first write.
//!
//! A retry must be able to open the session, since the first attempt may have been lost. It must never reopen
//! one that was closed, or the write could run twice. The shard's clock tells the two apart: it is the highest
//! timestamp in the log, and a session lives for a minimum time on it. The client fixes a time `from` for each
//! session, and the leader adds an `OpenSession` only to an entry that will be applied at a clock within
//! `from..from + life`. So every opening precedes the earliest possible close, whatever wall clocks do.
//!
//! To bound the clock at which its entry will be applied, the leader must have applied all entries of earlier
//! leaders, and must take the timestamp of every entry of its own from [`Timestamps`].

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use placement::ShardId;
use prost::Message;
use storage::shard::ShardStore;
use storage::shard::command::{Mutation, OpenSession, Operation};

use crate::host::{Host, LocalShard};
use crate::sync;

/// The timestamps of the entries that one replica proposes.
#[derive(Default)]
pub(crate) struct Timestamps(Mutex<State>);

#[derive(Default)]
struct State {
    highest_ms: u64,
    /// One for each [`Ceiling`].
    ceilings_ms: Vec<u64>,
    /// A reading of the shard's clock, and this host's uptime at that moment.
    anchor: Option<(u64, Duration)>,
}

/// Caps new timestamps while an opening is being proposed: an entry that is stamped later may overtake it.
pub(crate) struct Ceiling<'a> {
    timestamps: &'a Timestamps,
    at_ms: u64,
}

impl Timestamps {
    /// The shard's clock, which shows `shard_ms`, advanced by the time that has passed on this host.
    ///
    /// That clock never goes back. After one wall clock was far ahead it would otherwise stand still, and with it
    /// MVCC garbage collection and session expiry. It runs 1% slow, so that wall clocks catch up with a small lead.
    fn running_clock_ms(&self, shard_ms: u64, uptime: Duration) -> u64 {
        let mut state = sync::lock(&self.0);
        let running_ms = state
            .anchor
            .map(|(ms, at)| ms + uptime.saturating_sub(at).as_millis() as u64 * 99 / 100);
        running_ms.filter(|ms| *ms >= shard_ms).unwrap_or_else(|| {
            state.anchor = Some((shard_ms, uptime));
            shard_ms
        })
    }

    /// The timestamp for an entry that is proposed at `now_ms`.
    pub(crate) fn next(&self, now_ms: u64) -> u64 {
        let mut state = sync::lock(&self.0);
        let stamp_ms = state.ceilings_ms.iter().copied().fold(now_ms, u64::min);
        state.highest_ms = state.highest_ms.max(stamp_ms);
        stamp_ms
    }

    /// The `OpenSession` mutations that may precede `requests` in an entry stamped `stamp_ms`. The ceilings
    /// must be held until that entry is in the log or abandoned. Each request comes with its `open_session_ms`.
    pub(crate) fn openings(
        &self,
        store: &ShardStore,
        stamp_ms: u64,
        requests: &[(&Mutation, u64)],
    ) -> (Vec<Bytes>, Vec<Ceiling<'_>>) {
        let limits = store.limits();
        let life_ms = limits.evictable_idle_ms.min(limits.session_idle_ms);
        let clock_ms = store.clock_ms().max(stamp_ms);
        let wanted: BTreeMap<_, _> = requests
            .iter()
            .filter(|(_, from_ms)| *from_ms != 0)
            .map(|(first, from_ms)| ((first.session, first.r#gen, first.user.clone()), *from_ms))
            .collect();
        let admitted = wanted
            .into_iter()
            .filter_map(|((session, generation, user), from_ms)| {
                let ceiling = self.confine(clock_ms, from_ms..from_ms.saturating_add(life_ms))?;
                let open = Mutation {
                    session,
                    r#gen: generation,
                    user,
                    operation: Some(Operation::OpenSession(OpenSession {})),
                    ..Mutation::default()
                };
                Some((Bytes::from(open.encode_to_vec()), ceiling))
            });
        admitted.unzip()
    }

    /// Keeps the shard's clock, which will be `clock_ms` at least, within `span`; `None` if it may be outside.
    fn confine(&self, clock_ms: u64, span: Range<u64>) -> Option<Ceiling<'_>> {
        let mut state = sync::lock(&self.0);
        if !span.contains(&clock_ms) || state.highest_ms >= span.end {
            return None;
        }
        let at_ms = span.end - 1;
        state.ceilings_ms.push(at_ms);
        Some(Ceiling {
            timestamps: self,
            at_ms,
        })
    }
}

impl Drop for Ceiling<'_> {
    fn drop(&mut self) {
        let ceilings = &mut sync::lock(&self.timestamps.0).ceilings_ms;
        if let Some(index) = ceilings.iter().position(|at_ms| *at_ms == self.at_ms) {
            ceilings.swap_remove(index);
        }
    }
}

impl LocalShard {
    /// The timestamp for a new entry in this shard's log.
    pub fn next_timestamp_ms(&self, host: &Host) -> u64 {
        self.timestamps.next(self.now_ms(host))
    }

    /// The present time on this shard's clock.
    pub(crate) fn now_ms(&self, host: &Host) -> u64 {
        let running_ms = self
            .timestamps
            .running_clock_ms(self.store.clock_ms(), host.uptime());
        host.now_ms().max(running_ms)
    }
}

impl Host {
    /// The timestamp for a new entry in a shard's log.
    pub(crate) fn entry_timestamp_ms(&self, shard: ShardId) -> u64 {
        let now_ms = self.now_ms();
        self.shard(shard)
            .map_or(now_ms, |local| local.next_timestamp_ms(self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_was_set_ahead_keeps_running() {
        let (timestamps, at) = (Timestamps::default(), Duration::from_millis);
        let mut shard_ms = 1_000_000;
        for uptime_ms in 5_000..=6_000 {
            shard_ms = timestamps.running_clock_ms(shard_ms, at(uptime_ms));
        }
        assert_eq!(shard_ms, 1_000_990);
        assert_eq!(timestamps.running_clock_ms(9_000_000, at(7_000)), 9_000_000);
        assert_eq!(timestamps.running_clock_ms(9_000_000, at(8_000)), 9_000_990);
    }

    #[test]
    fn a_session_is_opened_only_while_it_cannot_have_been_closed() {
        let timestamps = Timestamps::default();
        let opens = |clock_ms| timestamps.confine(clock_ms, 100..160).is_some();
        assert_eq!([99, 100, 159, 160].map(opens), [false, true, true, false]);
        timestamps.next(160);
        assert!(
            !opens(120),
            "an entry from before the clock jumped back may not be applied yet"
        );
    }

    #[test]
    fn an_entry_that_overtakes_an_opening_cannot_close_the_session() {
        let timestamps = Timestamps::default();
        let ceiling = timestamps.confine(120, 100..160);
        assert_eq!(timestamps.next(9_000), 159);
        drop(ceiling);
        assert_eq!(timestamps.next(9_000), 9_000);
    }
}
