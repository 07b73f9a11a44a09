//! Steal time: how long the processors of a virtual machine were ready to run, and its hypervisor ran somebody else.
//!
//! It comes and goes within seconds, and latencies with it. Stores that take turns meet it alike; the phases of one load, which
//! follow each other, do not. So it is told beside them. Nothing is corrected by it: what is measured may be among its causes.

use std::time::Duration;

use tokio::time::Instant;

const LOOK_PAUSE: Duration = Duration::from_millis(250);

/// What was stolen over a while.
#[derive(Clone, Debug, Default)]
pub(crate) struct Steal {
    /// With the seconds since the beginning, in order.
    looks: Vec<(f64, Ticks)>,
}

/// Clock ticks of all processors since the machine started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ticks {
    stolen: u64,
    all: u64,
}

impl Steal {
    /// Does `work`, and looks meanwhile.
    pub(crate) async fn during<T>(work: impl Future<Output = T>) -> (T, Self) {
        let (mut steal, began) = (Self::default(), Instant::now());
        let (mut work, mut looks) = (std::pin::pin!(work), tokio::time::interval(LOOK_PAUSE));
        loop {
            tokio::select! {
                done = &mut work => return (done, steal),
                _ = looks.tick() => {
                    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
                    steal.note(began.elapsed().as_secs_f64(), &stat);
                }
            }
        }
    }

    /// Takes in what `/proc/stat` said so many seconds after the beginning.
    pub(crate) fn note(&mut self, at_s: f64, stat: &str) {
        self.looks.extend(Ticks::parse(stat).map(|ticks| (at_s, ticks)));
    }

    /// The share of the processors' time, 0 to 1, between the looks nearest to two moments. None where the system does not tell.
    pub(crate) fn share(&self, from_s: f64, to_s: f64) -> Option<f64> {
        let (from, to) = (self.nearest(from_s)?, self.nearest(to_s)?);
        let (stolen, all) = (to.stolen.checked_sub(from.stolen)?, to.all.checked_sub(from.all)?);
        (all > 0).then(|| stolen as f64 / all as f64)
    }

    fn nearest(&self, at_s: f64) -> Option<Ticks> {
        let apart = |(look_s, _): &(f64, Ticks)| (look_s - at_s).abs();
        let nearest = self.looks.iter().min_by(|a, b| apart(a).total_cmp(&apart(b)));
        nearest.map(|(_, ticks)| *ticks)
    }
}

impl Ticks {
    /// Steal is the eighth figure of the first line; those behind it are part of earlier ones (proc_stat(5)).
    fn parse(stat: &str) -> Option<Self> {
        let figures = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace();
        let ticks: Vec<u64> = figures.take(8).map_while(|figure| figure.parse().ok()).collect();
        Some(Self {
            stolen: *ticks.get(7)?,
            all: ticks.iter().sum(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_of_what_was_counted_between_two_looks() {
        let mut steal = Steal::default();
        steal.note(0.0, "cpu  100 0 0 100 0 0 0 900 0 0\ncpu0 1 1 1 1 1 1 1 1 1 1\n");
        steal.note(1.01, "cpu  200 0 25 125 0 0 0 950 70 0\n");
        steal.note(1.99, "cpu  400 0 25 125 0 0 0 950 70 0\n");
        assert_eq!(steal.share(0.0, 1.0), Some(0.25));
        assert_eq!(steal.share(1.0, 2.0), Some(0.0));
        assert_eq!(steal.share(0.0, 9.0), Some(0.125));
        assert_eq!(steal.share(1.0, 1.1), None, "one look is no while");
    }

    #[test]
    fn a_system_that_does_not_tell_is_not_taken_for_a_quiet_one() {
        let mut steal = Steal::default();
        steal.note(0.0, "cpu  1 2 3 4\n");
        steal.note(1.0, "cpu  5 6 7 8\n");
        assert_eq!(steal.share(0.0, 1.0), None);
    }
}
