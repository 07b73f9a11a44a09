//! A file that nobody uses gives up its cached pages. Most shards of a host are idle, and each would keep a cache's worth for ever.

use super::store::{Activity, ShardStore};
use crate::engine::WriteEngineError;

/// How often a file had been used at two moments.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CacheUse {
    at_last_look: u64,
    when_emptied: u64,
}

impl ShardStore {
    /// Whether pages are cached although the file was neither read nor written since the call before. Waits for no disk.
    pub fn is_cache_idle(&self) -> bool {
        let mut inner = self.shared.write();
        let uses = inner.engine.file_uses();
        let is_unused = std::mem::replace(&mut inner.cache_use.at_last_look, uses) == uses;
        is_unused && uses != inner.cache_use.when_emptied
    }

    /// Gives up the cached pages, unless the file is being written. Readers go on meanwhile. May wait for the disk, and
    /// takes the cache's size of memory once more for a moment.
    ///
    /// # Errors
    /// When the disk fails. The file holds what it did; the next checkpoint may fail as well.
    pub fn empty_cache(&self) -> Result<(), WriteEngineError> {
        let Some(_file) = self.shared.try_file() else {
            return Ok(());
        };
        let engine = match &*self.shared.read() {
            inner if inner.activity == Activity::Idle => inner.engine.clone(),
            _ => return Ok(()),
        };
        let emptied = engine.empty_cache();
        self.shared.write().cache_use.when_emptied = engine.file_uses();
        emptied
    }
}
