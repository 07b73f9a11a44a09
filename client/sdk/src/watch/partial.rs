//! Watches that begin and go on while some shards are unavailable. Their parts keep retrying, and catch up later.

use std::time::Duration;

use super::options::WatchPosition;
use super::part::Part;
use super::running::Watch;
use crate::KeyRange;

/// A part that has failed for this long, or for half of the deadline, is lacking. Most changes of a home take less.
pub(super) const LACKING_AFTER: Duration = Duration::from_secs(2);

/// The shards without which a watch fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    All,
    Any,
    Nothing,
}

impl Watch {
    pub(crate) fn needing(mut self, needs: Needs) -> Self {
        self.needs = needs;
        self
    }

    /// Lets the parts at revision 0 in these ranges begin at a Unix time. Their shards were unavailable then.
    pub(crate) fn since(mut self, ranges: &[KeyRange], unix_ms: u64) -> Self {
        for part in self.parts.values_mut().filter(|part| part.after == Some(0)) {
            if ranges.iter().any(|range| range.contains(&part.range.start)) {
                (part.after, part.since_ms, part.down_since) = (None, Some(unix_ms), Some(Duration::ZERO));
            }
        }
        self
    }

    /// The keys whose shards are unavailable, in order.
    pub(crate) fn lacking(&self) -> Vec<KeyRange> {
        let now = self.now();
        let parts = self.parts.values().filter(|part| self.is_lacking(part, now));
        parts.map(|part| part.range.clone()).collect()
    }

    /// Whether it has handed out everything up to a position, which may have more keys.
    pub(crate) fn has_reached(&self, target: &WatchPosition) -> bool {
        let position = self.position();
        let is_reached = |part: &Part| position.revision_of(&part.range.start) >= part.highest_in(target);
        self.parts.values().all(is_reached)
    }

    /// Restarts the parts that are behind. A running one would learn of other keys' revisions only after seconds.
    pub(crate) fn hurry_to(&mut self, target: &WatchPosition) {
        for part in self.parts.values_mut() {
            if part.has_begun() && part.after < part.highest_in(target) {
                part.restart();
            }
        }
    }

    fn is_lacking(&self, part: &Part, now: Duration) -> bool {
        part.down_since
            .is_some_and(|since| now >= since + self.lacking_after)
    }

    pub(super) fn has_begun(&self) -> bool {
        let (now, goes_on) = (self.now(), self.outlasts_outage());
        self.parts
            .values()
            .all(|part| part.has_begun() || goes_on && self.is_lacking(part, now))
    }

    pub(super) fn outlasts_outage(&self) -> bool {
        match self.needs {
            Needs::All => false,
            Needs::Any => self.parts.values().any(Part::has_begun),
            Needs::Nothing => true,
        }
    }
}

impl Part {
    fn highest_in(&self, position: &WatchPosition) -> Option<u64> {
        position
            .within(&self.range)?
            .into_iter()
            .map(|(_, revision)| revision)
            .max()
    }
}
