//! Watches that begin and go on while some shards are unavailable. Their parts keep retrying, and catch up later.

use std::time::Duration;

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

    /// Counts these ranges as lacking from the start. Their parts have no position, so they begin at the
    /// present.
    pub(crate) fn without_position_in(mut self, ranges: &[KeyRange]) -> Self {
        for part in self.parts.values_mut().filter(|part| part.lies_in(ranges)) {
            (part.after, part.down_since) = (None, Some(Duration::ZERO));
        }
        self
    }

    /// Whether a host serves any of these ranges.
    pub(crate) fn has_begun_in(&self, ranges: &[KeyRange]) -> bool {
        !ranges.is_empty()
            && self
                .parts
                .values()
                .any(|part| part.has_begun() && part.lies_in(ranges))
    }

    /// The keys whose shards are unavailable, in order.
    pub(crate) fn lacking(&self) -> Vec<KeyRange> {
        let now = self.now();
        let parts = self.parts.values().filter(|part| self.is_lacking(part, now));
        parts.map(|part| part.range.clone()).collect()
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
    fn lies_in(&self, ranges: &[KeyRange]) -> bool {
        ranges.iter().any(|range| range.contains(&self.range.start))
    }
}
