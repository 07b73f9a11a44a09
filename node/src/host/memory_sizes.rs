//! The sizes that follow the host's memory limit, and the parts that keep one of their own.

use super::Host;
use crate::config::CheckpointConfig;
use crate::memory::Sizes;
use crate::sync;

impl Host {
    /// The present memory limit and what follows from it. Read it anew for each decision.
    pub(crate) fn memory_sizes(&self) -> Sizes {
        *sync::read(&self.shared.memory_sizes)
    }

    /// The settings of checkpoints, with the present sizes.
    pub(crate) fn checkpoint_config(&self) -> CheckpointConfig {
        let sizes = self.memory_sizes();
        CheckpointConfig {
            dirty_bytes_max: sizes.dirty_bytes_max,
            row_cache_bytes: sizes.row_cache_bytes,
            ..self.config().checkpoint.clone()
        }
    }

    /// What is held beyond a smaller size is not taken away here, but drains or is folded.
    pub(crate) fn resize_memory(&self, sizes: Sizes) {
        *sync::write(&self.shared.memory_sizes) = sizes;
        self.budget().resize(sizes.limit_bytes as usize);
        self.log().resize_tail(sizes.tail_bytes as usize);
        if let Some(raft) = self.raft() {
            raft.limit_unsaved(sizes.unsaved_bytes_max());
        }
        self.limit_connections();
        self.follow_collections();
    }
}
