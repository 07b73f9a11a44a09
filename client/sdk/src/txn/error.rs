//! How a transaction fails.

use crate::error::{End, Failure, MutationError};
use crate::setback::Refusal;

/// Why [`Client::run`](crate::Client::run) failed. Only [`TxError::UnknownOutcome`] leaves open whether the
/// transaction took effect.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TxError {
    /// The application's own error. The reads that led to it were consistent.
    #[error("{0}")]
    Aborted(Box<dyn std::error::Error + Send + Sync>),
    /// A read or the commit failed, or conflicts lasted until the deadline.
    #[error(transparent)]
    Failed(MutationError),
    /// The commit was sent and not answered. All of its writes take effect, or none.
    #[error(transparent)]
    UnknownOutcome(MutationError),
}

impl TxError {
    /// An error with which the application ends a transaction.
    pub fn abort(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Aborted(error.into())
    }

    /// Whether the transaction may have taken effect, or may yet.
    #[must_use]
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, Self::UnknownOutcome(_))
    }
}

impl From<Failure> for TxError {
    fn from(failure: Failure) -> Self {
        match failure.is_outcome_unknown() {
            true => Self::UnknownOutcome(failure.into()),
            false => Self::Failed(failure.into()),
        }
    }
}

impl Failure {
    pub(crate) fn refused(refusal: Refusal, cause: impl Into<String>) -> Self {
        Self {
            end: End::Refused(refusal),
            attempts: 1,
            cause: cause.into(),
        }
    }

    pub(crate) fn misanswered() -> Self {
        Self {
            end: End::UnknownOutcome,
            attempts: 1,
            cause: "a transaction was answered with another operation's result".to_owned(),
        }
    }

    pub(crate) fn is_outcome_unknown(&self) -> bool {
        matches!(self.end, End::UnknownOutcome | End::SessionExpired)
    }
}
