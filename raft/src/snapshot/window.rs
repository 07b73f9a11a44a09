//! Delay-based flow control, which keeps a snapshot from filling the link's queue.
//!
//! As in BBR, the window is the highest recent delivery rate times a little more than the shortest recent round trip.
//! It grows while acknowledgements come sooner than that, and shrinks when other traffic delays them. A round is over
//! when a message that was sent in it is acknowledged.
//!
//! It does not yield below the rate that outruns the shard's writers, or the copy would never end.

use std::collections::VecDeque;
use std::time::Duration;

const BYTES_MIN: u64 = 64 << 10;
/// The receiver's HTTP/2 window. It also bounds what the sender keeps for resuming.
const BYTES_MAX: u64 = 4 << 20;
/// Assumed during the first rounds, in which TCP's slow start sets the pace.
const INITIAL_BYTES_PER_S: f64 = (4 << 20) as f64;
/// A copy may add a quarter to the round trip, or this much.
const QUEUE_MIN: Duration = Duration::from_millis(5);
/// The longest queue through which the required rate is kept up. The link may not carry that rate.
const QUEUE_MAX: Duration = Duration::from_millis(250);
/// For how many rounds a rate counts.
const RATE_ROUNDS: usize = 3;
/// For how many rounds a round trip counts.
const DELAY_ROUNDS: usize = 32;
/// One round in so many empties the queue, which would otherwise come to pass for distance.
const DRAIN_ROUNDS: u64 = 12;

/// The bytes that one connection may have unacknowledged. Times are the host's uptime.
pub(super) struct Window {
    bytes: u64,
    /// The rate below which it does not yield.
    pub(super) required_bytes_per_s: u64,
    /// The shortest of the whole connection, which a standing queue cannot raise.
    base_round_trip: Duration,
    sent_bytes: u64,
    acked_bytes: u64,
    in_flight: VecDeque<Sent>,
    round: u64,
    /// Newest first, and never empty.
    rounds: VecDeque<Round>,
}

struct Sent {
    at: Duration,
    round: u64,
    bytes: u64,
    acked_bytes_before: u64,
}

struct Round {
    bytes_per_s: f64,
    round_trip: Duration,
    longest_round_trip: Duration,
}

impl Window {
    pub(super) fn new(round_trip: Duration) -> Self {
        let assumed = Round {
            bytes_per_s: INITIAL_BYTES_PER_S,
            round_trip,
            longest_round_trip: round_trip,
        };
        let mut window = Self {
            bytes: 0,
            required_bytes_per_s: 0,
            base_round_trip: round_trip,
            sent_bytes: 0,
            acked_bytes: 0,
            in_flight: VecDeque::new(),
            round: 1,
            rounds: [assumed].into(),
        };
        window.bytes = window.target_bytes();
        window
    }

    pub(super) fn is_open(&self) -> bool {
        self.sent_bytes - self.acked_bytes < self.bytes.max(self.required_bytes())
    }

    pub(super) fn messages_in_flight(&self) -> usize {
        self.in_flight.len()
    }

    pub(super) fn note_sent(&mut self, now: Duration, bytes: u64) {
        self.sent_bytes += bytes;
        self.in_flight.push_back(Sent {
            at: now,
            round: self.round,
            bytes,
            acked_bytes_before: self.acked_bytes,
        });
    }

    /// Acknowledges the oldest message in flight, if there is one.
    pub(super) fn note_acked(&mut self, now: Duration) {
        let Some(sent) = self.in_flight.pop_front() else {
            return;
        };
        self.acked_bytes += sent.bytes;
        let round_trip = now.saturating_sub(sent.at).max(Duration::from_micros(1));
        let bytes_per_s = (self.acked_bytes - sent.acked_bytes_before) as f64 / round_trip.as_secs_f64();
        if sent.round == self.round {
            self.keep_rate_unless_queued();
            self.round += 1;
            self.rounds.push_front(Round {
                bytes_per_s,
                round_trip,
                longest_round_trip: round_trip,
            });
            self.rounds.truncate(DELAY_ROUNDS);
        }
        self.base_round_trip = self.base_round_trip.min(round_trip);
        let round = &mut self.rounds[0];
        round.bytes_per_s = round.bytes_per_s.max(bytes_per_s);
        round.round_trip = round.round_trip.min(round_trip);
        round.longest_round_trip = round.longest_round_trip.max(round_trip);
        // It opens gradually, since a burst would queue too.
        self.bytes = self.target_bytes().min(self.bytes + sent.bytes / 3);
    }

    /// A round that was slow without a queue waited for a disk or a processor, and says nothing about the link.
    fn keep_rate_unless_queued(&mut self) {
        // The first rounds, and those after a drain, have no queue anyway.
        let is_steady = !matches!(self.round % DRAIN_ROUNDS, 1 | 2);
        if is_steady && self.rounds[0].round_trip <= self.shortest_round_trip() * 9 / 8 {
            self.rounds[0].bytes_per_s = self.rounds[0].bytes_per_s.max(self.rounds[1].bytes_per_s);
        }
    }

    /// The spread of round trips in the calmest recent rounds. A standing queue has none, but busy hosts do, and
    /// yielding to it would starve the copy.
    fn jitter(&self) -> Duration {
        // Until then, the spread may be the queue of the initial window.
        if self.rounds.len() <= 2 * RATE_ROUNDS + 1 {
            return Duration::ZERO;
        }
        let pairs = self.rounds.iter().zip(self.rounds.iter().skip(1)).skip(1);
        let spreads = pairs
            .map(|(a, b)| a.longest_round_trip.max(b.longest_round_trip) - a.round_trip.min(b.round_trip));
        spreads.take(DRAIN_ROUNDS as usize).min().unwrap_or_default()
    }

    fn shortest_round_trip(&self) -> Duration {
        self.rounds
            .iter()
            .map(|round| round.round_trip)
            .min()
            .unwrap_or_default()
    }

    fn target_bytes(&self) -> u64 {
        let rates = self
            .rounds
            .iter()
            .take(RATE_ROUNDS)
            .map(|round| round.bytes_per_s);
        let shortest = self.shortest_round_trip();
        let mut allowed = shortest + QUEUE_MIN.max(shortest / 4).max((self.jitter() * 2).min(shortest));
        if self.round.is_multiple_of(DRAIN_ROUNDS) {
            allowed /= 2;
        }
        ((rates.fold(0.0, f64::max) * allowed.as_secs_f64()) as u64).clamp(BYTES_MIN, BYTES_MAX)
    }

    /// What keeps up the required rate, except while the queue drains.
    fn required_bytes(&self) -> u64 {
        if self.round.is_multiple_of(DRAIN_ROUNDS) {
            return 0;
        }
        let recent = self.rounds.iter().take(RATE_ROUNDS);
        let longest = recent
            .map(|round| round.longest_round_trip)
            .max()
            .unwrap_or_default();
        let allowed = longest.min(self.base_round_trip + QUEUE_MAX);
        ((self.required_bytes_per_s as f64 * allowed.as_secs_f64()) as u64).min(BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECE: u64 = 16 << 10;
    const MS: Duration = Duration::from_millis(1);

    /// Runs copies that start 3 s apart over a link with an endless queue. From 10 s on, other traffic takes
    /// `other_percent` of it. Returns the copies' share of the rest, and the p99 of the queue in round trips.
    fn simulate(
        mbit: u64,
        round_trip: Duration,
        copies: u32,
        other_percent: u32,
        required_bytes_per_s: u64,
    ) -> (f64, f64) {
        let piece_time = Duration::from_micros(PIECE * 8 / mbit);
        let (mut senders, mut queues) = (Vec::new(), Vec::new());
        let (mut free_at, mut used, mut spare) = (Duration::ZERO, Duration::ZERO, Duration::ZERO);
        for ms in 0..300_000 {
            let now = MS * ms;
            let other = if ms < 10_000 {
                Duration::ZERO
            } else {
                MS * other_percent / 100
            };
            free_at = free_at.max(now) + other;
            spare += MS - other;
            queues.push(free_at - now);
            if ms % 3_000 == 0 && ms / 3_000 < copies {
                senders.push((Window::new(free_at - now + round_trip), VecDeque::new()));
            }
            for (window, acks) in &mut senders {
                window.required_bytes_per_s = required_bytes_per_s;
                while acks.front().is_some_and(|at| *at <= now) {
                    acks.pop_front();
                    window.note_acked(now);
                }
                while window.is_open() {
                    window.note_sent(now, PIECE);
                    free_at += piece_time;
                    used += piece_time;
                    acks.push_back(free_at + round_trip);
                }
            }
        }
        queues.sort();
        (
            used.div_duration_f64(spare),
            queues[queues.len() * 99 / 100].div_duration_f64(round_trip),
        )
    }

    #[test]
    fn copies_take_the_spare_bandwidth_and_keep_the_queue_short() {
        for case @ (mbit, round_trip_ms, copies, other_percent) in [
            (100, 80, 1, 0),
            (100, 200, 1, 0),
            (10, 200, 1, 0),
            (100, 80, 1, 60),
            (100, 80, 2, 0),
            (100, 200, 2, 30),
        ] {
            let (share, queue) = simulate(mbit, MS * round_trip_ms, copies, other_percent, 0);
            assert!(share > 0.75 && queue < 0.5, "{case:?}: {share}, {queue}");
        }
    }

    #[test]
    fn a_required_rate_that_the_link_lacks_builds_no_endless_queue() {
        let round_trip = MS * 80;
        for (required, other_percent) in [(1_200_000, 0), (1_500_000, 0), (1_250_000, 50)] {
            let (share, queue) = simulate(10, round_trip, 1, other_percent, required);
            let excess = required as f64 / f64::from(12_500 * (100 - other_percent));
            let (queue, bound) = (
                round_trip.mul_f64(queue),
                (round_trip + QUEUE_MAX).mul_f64(excess),
            );
            assert!(share > 0.75 && queue < bound, "{required}: {share}, {queue:?}");
        }
    }

    #[test]
    fn a_long_fast_link_does_not_lift_the_bound_on_memory() {
        let (share, _) = simulate(1_000, MS * 1_000, 1, 0, 0);
        assert!(share * 125e6 <= BYTES_MAX as f64, "{share}");
    }

    #[test]
    fn a_sender_that_has_little_for_a_while_keeps_its_window() {
        let mut window = Window::new(MS * 100);
        for round in 0..8 {
            let pieces = if round == 0 { 32 } else { 1 };
            (0..pieces).for_each(|_| window.note_sent(MS * 100 * round, PIECE));
            (0..pieces).for_each(|_| window.note_acked(MS * 100 * (round + 1)));
        }
        assert!(window.bytes >= 32 * PIECE, "{}", window.bytes);
    }

    #[test]
    fn a_copy_outruns_writers_whose_bursts_delay_it() {
        const REQUIRED: u64 = 2 << 20;
        let (mut window, mut acks) = (Window::new(MS * 20), VecDeque::new());
        window.required_bytes_per_s = REQUIRED;
        for ms in 0..30_000 {
            let now = MS * ms;
            while acks.front().is_some_and(|at| *at <= now) {
                acks.pop_front();
                window.note_acked(now);
            }
            while window.is_open() {
                window.note_sent(now, PIECE);
                acks.push_back(now + MS * if ms % 2_000 < 160 { 20 } else { 150 });
            }
        }
        assert!(
            window.acked_bytes > 30 * REQUIRED * 3 / 4,
            "{}",
            window.acked_bytes
        );
    }

    #[test]
    fn jitter_does_not_starve_a_copy() {
        let (mut window, mut acks, mut random) = (Window::new(MS * 80), VecDeque::new(), 1_u32);
        let (mut free_at, mut jitter) = (Duration::ZERO, Duration::ZERO);
        for ms in 0..30_000 {
            let now = MS * ms;
            if ms % 20 == 0 {
                random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                jitter = MS * (10 + (random >> 16) % 50);
            }
            while acks.front().is_some_and(|at| *at <= now) {
                acks.pop_front();
                window.note_acked(now);
            }
            while window.is_open() {
                window.note_sent(now, PIECE);
                free_at = free_at.max(now) + Duration::from_micros(PIECE * 8 / 100);
                acks.push_back(free_at + MS * 80 + jitter);
            }
        }
        let share = window.acked_bytes as f64 / (30.0 * 12.5e6);
        assert!(share > 0.85, "{share}");
    }
}
