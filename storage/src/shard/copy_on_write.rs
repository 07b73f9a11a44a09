//! Copy-on-write for the tables of a shard's state.
//!
//! A clone takes constant time, so a split or merge gets a table under the shard's lock, and copies it after releasing
//! that. A change of a table that is still shared copies it first. That is correct, but may take long under the lock:
//! whoever holds a clone must know that the table does not change meanwhile.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

/// A value that shares its memory with its clones until one of them is changed.
#[derive(Debug, Clone, Default)]
pub(crate) struct CopyOnWrite<T>(Arc<T>);

impl<T: Clone> CopyOnWrite<T> {
    /// Copies the value if it is shared.
    pub(crate) fn into_inner(self) -> T {
        Arc::unwrap_or_clone(self.0)
    }
}

impl<T> From<T> for CopyOnWrite<T> {
    fn from(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T> Deref for CopyOnWrite<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Clone> DerefMut for CopyOnWrite<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }
}
