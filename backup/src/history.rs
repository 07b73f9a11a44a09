//! Marks that tell a history from another one with the same revision numbers.
//!
//! A cluster that has returned to a disk image uses its revisions again. The last changes that a backup holds of a shard
//! are then always among the lost ones, so a mark has digests of just those. It names no key.

use std::collections::BTreeMap;

use client::{Client, KeyRange, WatchError, WatchFrom, WatchOptions};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

/// Several, since a client may end all its work with the same write.
const REVISIONS: u64 = 8;

/// The marks of shards and keyspaces, by names that the writer chooses.
pub type History = BTreeMap<String, Mark>;

/// What changed in the last revisions up to one, as far as they were retained.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    revision: u64,
    /// One for each revision, the newest first. They are short, because they are not encrypted.
    digests: Vec<u16>,
}

impl Mark {
    /// Without changes, for a store that retains those after `oldest`.
    #[must_use]
    pub fn new(revision: u64, oldest: u64) -> Self {
        let digests = vec![0; revision.saturating_sub(oldest).min(REVISIONS) as usize];
        Self { revision, digests }
    }

    /// The last revision that it covers.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The revision before the first that it covers.
    #[must_use]
    pub fn after(&self) -> u64 {
        self.revision.saturating_sub(self.digests.len() as u64)
    }

    /// Adds the change of one key, in any order. One of another revision is ignored.
    pub fn add(&mut self, revision: u64, key: &[u8], value: &[u8], version: u64) {
        let age = self.revision.checked_sub(revision);
        if let Some(digest) = age.and_then(|age| self.digests.get_mut(age as usize)) {
            let parts = [
                &(key.len() as u64).to_le_bytes(),
                key,
                value,
                &version.to_le_bytes(),
            ];
            let checksum = parts.into_iter().fold(0, crc32c::crc32c_append);
            *digest = digest.wrapping_add(checksum as u16);
        }
    }

    /// Whether all those revisions were compacted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.digests.is_empty()
    }

    /// Whether another mark of the same revision has the same changes, as far as both have any.
    #[must_use]
    pub fn agrees_with(&self, other: &Self) -> bool {
        self.digests.iter().zip(&other.digests).all(|(a, b)| a == b)
    }

    /// Reads the mark of a range. It waits until the range has reached `revision`.
    pub fn read(client: &Client, range: KeyRange, revision: u64) -> BoxFuture<'_, Result<Self, WatchError>> {
        Box::pin(async move {
            let mut mark = Self::new(revision, 0);
            loop {
                match mark.fill(client, range.clone()).await {
                    Err(WatchError::Compacted { oldest, .. }) => {
                        mark = Self::new(revision, oldest.max(mark.after() + 1));
                    }
                    filled => return filled.map(|()| mark),
                }
            }
        })
    }

    async fn fill(&mut self, client: &Client, range: KeyRange) -> Result<(), WatchError> {
        if self.is_empty() {
            return Ok(());
        }
        // The range may have been split since. Each part has the history from before that.
        let parts = client.parts_of(&range).into_iter();
        for part in parts.filter(|part| part.start != part.end) {
            let options = WatchOptions {
                from: WatchFrom::After(self.after()),
                previous: false,
            };
            let mut watch = client.watch(part, options).await?;
            while watch.position().lowest_revision() < self.revision {
                for event in watch.next().await?.events {
                    let pair = event.pair;
                    self.add(pair.mod_revision, &pair.key, &pair.value, pair.version);
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(oldest: u64, changes: &[(u64, &str, &str)]) -> Mark {
        let mut mark = Mark::new(20, oldest);
        for (revision, key, value) in changes {
            mark.add(*revision, key.as_bytes(), value.as_bytes(), 1);
        }
        mark
    }

    #[test]
    fn marks_agree_on_what_both_retain() {
        let (a, b, c) = ((19, "a", "1"), (20, "b", "1"), (20, "c", "1"));
        let saved = mark(0, &[a, b, c]);
        for (later, agrees) in [
            (mark(0, &[c, b, a, (21, "d", "1"), (12, "d", "1")]), true),
            (mark(19, &[b, c]), true),
            (mark(25, &[]), true),
            (mark(0, &[(19, "a", "2"), b, c]), false),
            (mark(0, &[(19, "a1", ""), b, c]), false),
            (mark(19, &[b]), false),
        ] {
            assert_eq!(saved.agrees_with(&later), agrees, "{later:?}");
        }
        assert!(mark(20, &[]).is_empty() && !mark(19, &[]).is_empty());
    }
}
