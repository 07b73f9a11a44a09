//! What is read or worked out for a change before the step that makes it.

use super::intents::ReadSpan;
use super::mvcc::listed::{KeyList, Target};
use super::mvcc::values::StoredValues;
use super::sliced::DeferredScans;
use super::staged::Decoded;

/// A whole entry has only `stored`. The rest comes from the [slices](super::sliced) before one mutation, and
/// changes no outcome: the step works out whatever is missing.
#[derive(Default)]
pub(super) struct Inputs {
    pub(super) stored: StoredValues,
    /// The keys of the ranges and leases that it may delete.
    pub(super) lists: Vec<KeyList>,
    /// The ranges that it validates, and whether each still holds.
    pub(super) validated: Vec<(ReadSpan, bool)>,
    /// Its staged keys, except those that were recorded ahead.
    pub(super) staged: Option<Decoded>,
    /// If present, it leaves its scans here.
    pub(super) scans: Option<DeferredScans>,
}

impl Inputs {
    pub(super) fn list(&self, target: &Target) -> Option<&KeyList> {
        self.lists.iter().find(|list| list.target == *target)
    }

    pub(super) fn take_list(&mut self, target: &Target) -> Option<KeyList> {
        let at = self.lists.iter().position(|list| list.target == *target)?;
        Some(self.lists.swap_remove(at))
    }
}
