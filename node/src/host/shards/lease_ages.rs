//! The ages of one shard's leases, as one replica measures them.
//!
//! An age counts from when this replica first saw the lease at its present renewal count, or from an age in the
//! log if that is higher. Both are lower bounds, so a lease is never taken for older than it is.

use std::collections::BTreeMap;
use std::time::Duration;

use storage::seeded_bug;
use storage::shard::{EndedLease, LeaseAge, LeaseTimer};

/// Leases that one entry ends, at most.
const ENDED_MAX: usize = 8_192;
/// Ages that one entry records, at most.
const LOGGED_MAX: usize = 65_536;
/// The most time that a restart of all replicas adds to a lease.
const UNLOGGED_MS_MAX: u64 = 60_000;
/// Smaller differences are not worth an entry.
const UNLOGGED_MS_MIN: u64 = 500;

#[derive(Debug, Default)]
pub(super) struct Ages(BTreeMap<u64, Timed>);

#[derive(Debug, Clone, Copy)]
struct Timed {
    timer: LeaseTimer,
    /// The lease was `age_ms` old at this reading of the shard's clock.
    at: Duration,
    age_ms: u64,
}

impl Timed {
    fn age_ms(&self, now: Duration) -> u64 {
        self.age_ms + now.saturating_sub(self.at).as_millis() as u64
    }

    fn unlogged_ms(&self, now: Duration) -> u64 {
        self.age_ms(now).saturating_sub(self.timer.logged.age_ms)
    }

    /// A lease that is renewed every third of its TTL never gets here.
    fn unlogged_ms_max(&self) -> u64 {
        (self.timer.ttl_ms / 2).clamp(2 * UNLOGGED_MS_MIN, UNLOGGED_MS_MAX)
    }
}

impl Ages {
    /// Takes in the shard's leases, which must have been read before `now`.
    pub(crate) fn update(&mut self, timers: Vec<LeaseTimer>, now: Duration) {
        let timed = |timer: LeaseTimer| {
            let LeaseAge { id, renewals, age_ms } = timer.logged;
            // Seeded bug B29: a renewal does not count.
            let known = self
                .0
                .get(&id)
                .filter(|known| known.timer.logged.renewals == renewals || seeded_bug::is_on("B29"));
            match known.filter(|known| known.age_ms(now) >= age_ms) {
                Some(known) => (id, Timed { timer, ..*known }),
                None => (
                    id,
                    Timed {
                        timer,
                        at: now,
                        age_ms,
                    },
                ),
            }
        };
        self.0 = timers.into_iter().map(timed).collect();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The age of a lease at a renewal count; 0 if it was not measured.
    pub(super) fn age_ms(&self, id: u64, renewals: u64, now: Duration) -> u64 {
        let known = self
            .0
            .get(&id)
            .filter(|known| known.timer.logged.renewals == renewals);
        known.map_or(0, |known| known.age_ms(now))
    }

    /// The leases that are older than their TTL, an eighth of it for clocks of different rates, and `grace_ms`.
    pub(super) fn expired(&self, now: Duration, grace_ms: u64, margin_max_ms: u64) -> Vec<EndedLease> {
        let expired = self.0.iter().filter(|(_, timed)| {
            timed.age_ms(now) > timed.timer.ttl_ms + (timed.timer.ttl_ms / 8).min(margin_max_ms) + grace_ms
        });
        expired
            .take(ENDED_MAX)
            .map(|(id, timed)| EndedLease {
                id: *id,
                renewals: timed.timer.logged.renewals,
            })
            .collect()
    }

    /// The ages to log now. Once one is due, those that are halfway share its entry.
    pub(super) fn due(&self, now: Duration) -> Vec<LeaseAge> {
        match self
            .0
            .values()
            .any(|timed| timed.unlogged_ms(now) >= timed.unlogged_ms_max())
        {
            true => self.ahead_of_log(now, |timed| timed.unlogged_ms_max() / 2),
            false => Vec::new(),
        }
    }

    /// Every age that the log would noticeably understate.
    pub(super) fn unlogged(&self, now: Duration) -> Vec<LeaseAge> {
        self.ahead_of_log(now, |_| UNLOGGED_MS_MIN)
    }

    fn ahead_of_log(&self, now: Duration, by_ms: impl Fn(&Timed) -> u64) -> Vec<LeaseAge> {
        let ahead = self
            .0
            .values()
            .filter(|timed| timed.unlogged_ms(now) >= by_ms(timed));
        ahead
            .take(LOGGED_MAX)
            .map(|timed| LeaseAge {
                age_ms: timed.age_ms(now),
                ..timed.timer.logged
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn lease(id: u64, renewals: u64, age_ms: u64) -> LeaseTimer {
        LeaseTimer {
            ttl_ms: 8_000,
            logged: LeaseAge { id, renewals, age_ms },
        }
    }

    fn expired(ages: &mut Ages, ms: u64, leases: &[LeaseTimer]) -> Vec<(u64, u64)> {
        ages.update(leases.to_vec(), at(ms));
        ages.expired(at(ms), 0, u64::MAX)
            .iter()
            .map(|ended| (ended.id, ended.renewals))
            .collect()
    }

    #[test]
    fn a_lease_ends_after_its_length_since_it_was_seen_renewed() {
        let ages = &mut Ages::default();
        assert_eq!(expired(ages, 0, &[lease(1, 1, 0), lease(2, 1, 0)]), []);
        let renewed = [lease(1, 2, 0), lease(2, 1, 0)];
        assert_eq!(expired(ages, 5_000, &renewed), []);
        assert_eq!(expired(ages, 9_000, &renewed), [], "clocks may differ");
        assert_eq!(expired(ages, 9_001, &renewed), [(2, 1)]);
        assert_eq!(expired(ages, 14_001, &renewed[..1]), [(1, 2)]);
        assert_eq!(
            expired(ages, 14_002, &renewed[..1]),
            [(1, 2)],
            "until the log ends it"
        );
        assert_eq!(expired(ages, 14_003, &[lease(1, 3, 0)]), []);
    }

    #[test]
    fn a_new_replica_continues_from_the_logged_age_and_an_old_one_does_not_count_it_twice() {
        let (old, new) = (&mut Ages::default(), &mut Ages::default());
        old.update(vec![lease(1, 1, 0)], at(0));
        assert_eq!(old.due(at(3_999)), []);
        let logged = lease(1, 1, 4_000);
        assert_eq!(old.due(at(4_000)), [logged.logged]);
        for ages in [old, new] {
            assert_eq!(expired(ages, 4_000, &[logged]), []);
            assert_eq!(expired(ages, 9_000, &[logged]), []);
            assert_eq!(expired(ages, 9_001, &[logged]), [(1, 1)]);
        }
    }
}
