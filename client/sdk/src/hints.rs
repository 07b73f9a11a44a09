//! What hosts report beside their replies: the shard map's version, and their clocks.
//!
//! Both only save round trips. A wrong version costs a fetch or a redirect, and a wrong clock makes the client
//! open a session with a request of its own.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio::sync::watch;

/// A shard's leader opens a session with its first write even if its clock is this far behind.
const SKEW_MAX_MS: u64 = 10_000;

/// How long reads go to the home after their holder has failed.
const HOLDER_PAUSE: Duration = Duration::from_secs(10);

/// The latest reports of all hosts.
#[derive(Default)]
pub(crate) struct Hints {
    /// The highest map version, and the address of the host that reported it.
    pub(crate) map: watch::Sender<(u64, String)>,
    /// By address: a host's clock, and the client's when it arrived.
    clocks: Mutex<BTreeMap<String, (u64, Duration)>>,
    /// By address: until when reads avoid a holder.
    failed_holders: Mutex<BTreeMap<String, Duration>>,
}

impl Hints {
    pub(crate) fn note_map(&self, address: &str, version: u64) {
        self.map.send_if_modified(|newest| {
            let is_newer = version > newest.0;
            if is_newer {
                *newest = (version, address.to_owned());
            }
            is_newer
        });
    }

    /// 0 is no time.
    pub(crate) fn note_clock(&self, address: &str, clock_ms: u64, now: Duration) {
        if clock_ms > 0 {
            self.clocks().insert(address.to_owned(), (clock_ms, now));
        }
    }

    /// `Request.open_session_ms` for a session that begins now at `address`. `None` before any host has
    /// reported its clock.
    pub(crate) fn open_session_ms(&self, address: &str, now: Duration) -> Option<u64> {
        let clocks = self.clocks();
        let (clock_ms, at) = clocks.get(address).or_else(|| clocks.values().next())?;
        let passed_ms = u64::try_from(now.saturating_sub(*at).as_millis()).ok()?;
        Some(
            clock_ms
                .saturating_add(passed_ms)
                .saturating_sub(SKEW_MAX_MS)
                .max(1),
        )
    }

    /// What the host clock that is furthest ahead showed at `then`. Clients of the same hosts agree on it.
    pub(crate) fn latest_clock_ms(&self, then: Duration) -> Option<u64> {
        let shown =
            |(clock_ms, at): &(u64, Duration)| (Duration::from_millis(*clock_ms) + then).saturating_sub(*at);
        let latest = self.clocks().values().map(shown).max()?;
        u64::try_from(latest.as_millis()).ok()
    }

    pub(crate) fn note_failed_holder(&self, address: &str, now: Duration) {
        self.failed_holders()
            .insert(address.to_owned(), now + HOLDER_PAUSE);
    }

    pub(crate) fn avoids_holder(&self, address: &str, now: Duration) -> bool {
        self.failed_holders()
            .get(address)
            .is_some_and(|until| now < *until)
    }

    fn failed_holders(&self) -> MutexGuard<'_, BTreeMap<String, Duration>> {
        self.failed_holders.lock().expect("no panic under this lock")
    }

    fn clocks(&self) -> MutexGuard<'_, BTreeMap<String, (u64, Duration)>> {
        self.clocks.lock().expect("no holder of the clocks panics")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_are_implicit_once_a_host_has_reported_its_clock() {
        let (hints, now) = (Hints::default(), Duration::from_secs(3));
        assert_eq!(hints.open_session_ms("a", now), None);
        hints.note_clock("a", 50_000, Duration::from_secs(1));
        assert_eq!(hints.open_session_ms("b", now), Some(42_000));
        hints.note_clock("b", 0, now);
        assert_eq!(hints.open_session_ms("b", now), Some(42_000));
        hints.note_clock("b", 60_000, now);
        assert_eq!(hints.open_session_ms("b", now), Some(50_000));
    }
}
