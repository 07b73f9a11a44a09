//! The latest single accesses of a window, in bounded memory.
//!
//! The accesses of a host are counted through, and every [`TRAIL_MAX`] of them begin a new span. Of the last two spans all
//! are kept, so the latest are always there, and an access costs no more than a place at the end of a vector.

use placement::ShardId;

use super::OriginId;

/// Most single touches kept of one window, the latest ones: on a host, of the whole cluster, and on disk.
pub const TRAIL_MAX: usize = 8_192;

/// What is kept of an access until its window ends.
#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub(super) at_ms: u64,
    pub(super) shard: ShardId,
    pub(super) origin: OriginId,
    /// Digests.
    pub(super) key: u64,
    pub(super) prefix: u64,
    pub(super) user: u64,
}

/// The latest accesses of some shards.
#[derive(Debug, Default)]
pub(super) struct Trail {
    span: u64,
    /// Those of the span.
    latest: Vec<Step>,
    /// Those of the span before, or of an earlier one where these shards had none in it.
    earlier: Vec<Step>,
    /// How many there were, kept or not.
    pub(super) accesses: u64,
}

impl Trail {
    /// Adds an access, the `number`th of the host. Numbers rise.
    pub(super) fn add(&mut self, number: u64, step: Step) {
        let span = number / TRAIL_MAX as u64;
        if span != self.span {
            self.span = span;
            std::mem::swap(&mut self.latest, &mut self.earlier);
            self.latest.clear();
        }
        self.latest.push(step);
        self.accesses += 1;
    }

    /// All that is kept, and some more.
    pub(super) fn into_steps(self) -> impl Iterator<Item = Step> {
        self.earlier.into_iter().chain(self.latest)
    }
}
