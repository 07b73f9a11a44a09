//! Counts each user's recent request ids, so that one who fills a shard's table stays out of its reserve.

use std::collections::BTreeMap;

use storage::shard::REQUEST_ID_LIFE_MS;

/// A user who has sent more through this host in two lifetimes of an id may not use the reserve.
const SHARE: u32 = 25_000;

/// Counts by user, for the present and the previous period of [`REQUEST_ID_LIFE_MS`].
#[derive(Debug, Default)]
pub(crate) struct RecentIds {
    period: u64,
    present: BTreeMap<String, u32>,
    previous: BTreeMap<String, u32>,
}

impl RecentIds {
    /// Counts one id. True if the user is within their share.
    pub(crate) fn count(&mut self, user: &str, now_ms: u64) -> bool {
        let period = now_ms / REQUEST_ID_LIFE_MS;
        for _ in 0..period.abs_diff(self.period).min(2) {
            self.previous = std::mem::take(&mut self.present);
        }
        self.period = period;
        let present = self.present.entry(user.to_owned()).or_default();
        *present = present.saturating_add(1);
        present.saturating_add(self.previous.get(user).copied().unwrap_or(0)) <= SHARE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_flooding_user_loses_the_reserve_and_only_until_the_ids_expire() {
        let mut recent = RecentIds::default();
        assert!((0..SHARE).all(|_| recent.count("zoe", REQUEST_ID_LIFE_MS - 1)));
        assert!(!recent.count("zoe", REQUEST_ID_LIFE_MS));
        assert!(recent.count("ann", REQUEST_ID_LIFE_MS));
        assert!(recent.count("zoe", 2 * REQUEST_ID_LIFE_MS));
    }
}
