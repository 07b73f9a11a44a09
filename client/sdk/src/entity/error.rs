//! How an operation on entities fails.

use crate::error::Failure;
use crate::{Client, MutationError, ReadError, TxError, WatchError};

/// Why an operation on entities failed. Only [`EntityError::Write`] can leave its outcome open.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EntityError {
    /// A name, key, token or comparison is not allowed.
    #[error("invalid request: {message}")]
    Invalid {
        /// What is wrong with it.
        message: String,
    },
    /// The collection does not exist.
    #[error("there is no collection {name:?}; `godwit collection create` makes one")]
    UnknownCollection {
        /// Its name.
        name: String,
    },
    /// The region has no hosts, or the collection's rules exclude it.
    #[error(
        "the collection has no open slot in region {region:?}: no host is there, or its rule excludes it; \
         `godwit collection list` shows its regions"
    )]
    UnknownRegion {
        /// Its name.
        region: String,
    },
    /// A read failed, or the lookup of the collection.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A write failed.
    #[error(transparent)]
    Write(#[from] MutationError),
    /// A watch failed.
    #[error(transparent)]
    Watch(#[from] WatchError),
}

impl EntityError {
    /// Whether the operation may have taken effect, or may yet.
    #[must_use]
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, Self::Write(error) if error.is_outcome_unknown())
    }

    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::Invalid {
            message: message.into(),
        }
    }
}

impl From<EntityError> for TxError {
    fn from(error: EntityError) -> Self {
        Self::abort(error)
    }
}

impl Client {
    pub(super) fn read_failed(&self, failure: Failure) -> EntityError {
        EntityError::Read(self.failed(failure).into())
    }

    pub(super) fn write_failed(&self, failure: Failure) -> EntityError {
        EntityError::Write(self.mutation_failed(failure))
    }
}
