//! Cumulative access counts of one replica. Windows do not reset them, so any reader can derive rates.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use super::origins::ORIGINS_MAX;

const NAME_BYTES_MAX: usize = 64;

/// Accesses by origin since the replica was opened.
#[derive(Debug, Default)]
pub(crate) struct AccessTotals(Mutex<BTreeMap<String, u64>>);

impl AccessTotals {
    /// Clients choose the names, so one too many replaces the least used.
    pub(crate) fn count(&self, origin: &str) {
        let origin = &origin[..origin.floor_char_boundary(NAME_BYTES_MAX)];
        let mut totals = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(total) = totals.get_mut(origin) {
            *total += 1;
            return;
        }
        if totals.len() == ORIGINS_MAX {
            let least = totals.values().min().copied();
            totals.retain(|_, total| Some(*total) != least);
        }
        totals.insert(origin.to_owned(), 1);
    }

    pub(crate) fn by_origin(&self) -> BTreeMap<String, u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
