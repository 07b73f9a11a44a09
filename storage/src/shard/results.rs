//! The budget for the results of one entry.
//!
//! Results decide nothing and sessions do not remember them, so replicas need not agree on them. Followers and
//! replay have no budget. A leader ends an entry long before its budget does (see `admission`). If that estimate
//! was wrong, the remaining mutations are executed and answered like retries: with their outcome, but no pairs.

use super::machine::{KeyValue, Outcome, OutcomeKind};

/// Memory of a decoded operation, a row or a returned pair beside its key and value, roughly.
pub(super) const ITEM_BYTES: u64 = 256;

/// The bytes that results may still take. A mutation that begins within them gets all of its results.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Results(u64);

impl Results {
    pub(super) const FULL: Self = Self(64 << 20);
    pub(super) const NONE: Self = Self(0);

    pub(super) fn of(is_awaited: bool) -> Self {
        if is_awaited { Self::FULL } else { Self::NONE }
    }

    pub(super) fn are_wanted(self) -> bool {
        self.0 > 0
    }

    /// Counts an outcome's pairs, or drops them if the budget is used up.
    pub(super) fn charge(&mut self, outcome: &mut Outcome) {
        if self.are_wanted() {
            let bytes = |pair: &mut KeyValue| ITEM_BYTES + (pair.key.len() + pair.value.len()) as u64;
            self.0 = self
                .0
                .saturating_sub(outcome.pairs_mut().into_iter().map(bytes).sum());
            return;
        }
        match &mut outcome.kind {
            OutcomeKind::Applied { previous: pair, .. } | OutcomeKind::CasFailed { current: pair, .. } => {
                *pair = None
            }
            OutcomeKind::Transacted { acted, .. } => *acted = None,
            _ => return,
        }
        outcome.replayed = true;
    }
}
