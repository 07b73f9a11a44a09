//! Batches of neighbouring pairs, each written by one transaction. Restores and `kv import` share them.
//!
//! A batch is sized for the default limits. A cluster with lower ones refuses it, and so does any cluster if one pair is
//! too large or not allowed. The caller then writes pair by pair, which also names the key that fails.

use client::{Action, Client, KeyRange, MutationError, Transaction};
use futures_util::future::BoxFuture;

/// Of a batch that is written pair by pair.
pub const PUTS_AT_ONCE: usize = 8;
/// The default of `limits.transaction_actions_max`.
const WRITES_MAX: usize = 128;
/// Of keys and values. A larger pair is a batch of its own.
const BYTES_MAX: usize = 256 << 10;

/// What a batch can still take. The first item always fits. By default it may span shards.
#[derive(Debug, Default)]
pub struct Room {
    keys: KeyRange,
    writes: usize,
    bytes: usize,
}

/// What became of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Batched {
    /// All of it is written.
    Written,
    /// None of it is: the caller must write pair by pair.
    Declined,
}

impl Room {
    /// For keys in the shard of `first`, as far as the client knows.
    #[must_use]
    pub fn in_shard_of(client: &Client, first: &[u8]) -> Self {
        Self {
            keys: client.locate(first).range,
            ..Self::default()
        }
    }

    /// Counts a pair if it fits, and returns whether it does.
    pub fn take_pair(&mut self, key: &[u8], value_bytes: usize) -> bool {
        (self.writes == 0 || self.keys.contains(key)) && self.take(1, key.len() + value_bytes)
    }

    /// The same for writes that must stay together, wherever their keys lie.
    pub fn take(&mut self, writes: usize, bytes: usize) -> bool {
        let fits = self.writes == 0 || self.writes + writes <= WRITES_MAX && self.bytes + bytes <= BYTES_MAX;
        if fits {
            (self.writes, self.bytes) = (self.writes + writes, self.bytes + bytes);
        }
        fits
    }
}

/// Makes one transaction of several actions on distinct keys.
///
/// # Errors
/// Any failure but a [refusal](is_refusal). Its outcome may be unknown.
pub fn write_batch(client: &Client, actions: Vec<Action>) -> BoxFuture<'_, Result<Batched, MutationError>> {
    Box::pin(async move {
        if actions.len() <= 1 {
            return Ok(Batched::Declined);
        }
        match client
            .transact(actions.into_iter().fold(Transaction::new(), Transaction::then))
            .await
        {
            Ok(_) => Ok(Batched::Written),
            Err(error) if is_refusal(&error) => Ok(Batched::Declined),
            Err(error) => Err(error),
        }
    })
}

/// Whether a write had no effect because of its size or its keys, so that a part of it or another write may succeed.
#[must_use]
pub fn is_refusal(error: &MutationError) -> bool {
    use MutationError::{Conflict, Invalid, PermissionDenied, TooLarge};
    matches!(
        error,
        TooLarge { .. } | Invalid { .. } | PermissionDenied { .. } | Conflict { .. }
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_ends_at_a_count_a_size_or_the_end_of_its_shard() {
        let taken = |key: &str, value_bytes| {
            let mut room = Room {
                keys: KeyRange::prefix("a"),
                ..Room::default()
            };
            (0..1_000)
                .take_while(|_| room.take_pair(key.as_bytes(), value_bytes))
                .count()
        };
        assert_eq!(taken("a", 0), WRITES_MAX);
        assert_eq!(taken("a", BYTES_MAX / 2 - 1), 2);
        assert_eq!(taken("a", BYTES_MAX / 2), 1);
        assert_eq!(taken("a", BYTES_MAX * 4), 1);
        assert_eq!(taken("b", 0), 1);
    }
}
