//! Making a folded shard whole again: splits and merges divide and join only indexes that are in memory.
//!
//! The table is read into the index in slices, while the shard serves. Nothing is written: the file keeps a valid base
//! until the next checkpoint drops it.

use super::fold::SLICE_PAUSE;
use super::levels::SLICE_KEYS;
use crate::shard::entry::{Body, Entry};
use crate::shard::mvcc::read::ReadError;
use crate::shard::store::ShardStore;

/// Why a shard is still folded.
#[derive(Debug, thiserror::Error)]
pub enum UnfoldError {
    /// A checkpoint is folding it; try again afterwards.
    #[error("the shard's key index is being folded")]
    Busy,
    /// The table could not be read.
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl ShardStore {
    /// Whether the entry is a split that needs [`ShardStore::unfold`] first. If it is a split, no fold begins until it
    /// is applied.
    pub fn must_unfold_for(&self, entry: &Entry) -> bool {
        let Body::Split(split) = &entry.body else {
            return false;
        };
        let mut inner = self.shared.write();
        inner.folding.is_splitting = inner.state.check_split(split).is_ok();
        inner.folding.is_splitting && inner.is_folded()
    }

    /// Reads all of the key index into memory. The caller must first have ruled out the next fold.
    ///
    /// # Errors
    /// While a fold is in progress, and if the table is damaged.
    pub fn unfold(&self) -> Result<(), UnfoldError> {
        let unfolded = self.read_base();
        if let Err(UnfoldError::Read(error)) = &unfolded {
            error.note_in(&self.shared);
        }
        unfolded
    }

    fn read_base(&self) -> Result<(), UnfoldError> {
        let (base, _unfolding) = match &*self.shared.read() {
            inner if inner.folding.is_running => return Err(UnfoldError::Busy),
            inner => (inner.state.keys.base().cloned(), inner.folding.unfolding.clone()),
        };
        let Some(base) = base else { return Ok(()) };
        let (mut blocks, mut is_done) = (base.heads.blocks(), false);
        while !is_done {
            let mut slice = Vec::new();
            while slice.len() < SLICE_KEYS && !is_done {
                match blocks.next().transpose().map_err(ReadError::from) {
                    Ok(Some(block)) => slice.extend(block),
                    Ok(None) => is_done = true,
                    Err(error) => return Err(self.abandon(error)),
                }
            }
            let mut inner = self.shared.write();
            let keys = &mut inner.state.keys;
            // Another caller has finished, or a snapshot has replaced the state.
            if !keys.base().is_some_and(|current| current.is(&base)) {
                return Ok(());
            }
            slice.into_iter().for_each(|(key, head)| keys.restore(key, head));
            if is_done && let Err(missing) = keys.drop_base() {
                drop(inner);
                return Err(self.abandon(ReadError::Corrupt(format!(
                    "the table heads lacks {missing} keys"
                ))));
            }
            drop(inner);
            std::thread::sleep(SLICE_PAUSE);
        }
        Ok(())
    }

    /// Frees what was restored, which the next fold would take for new versions.
    fn abandon(&self, error: ReadError) -> UnfoldError {
        self.shared.trim_index();
        error.into()
    }
}
