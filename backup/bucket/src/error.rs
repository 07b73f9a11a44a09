//! Failures of a repository.

use std::error::Error;
use std::io;
use std::path::PathBuf;

use godwit_backup::StreamError;

/// Why a repository was not opened, read or written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum RepositoryError {
    #[error("{0}:// URLs are not supported")]
    Scheme(String),
    #[error(
        "{0} is not of the form s3://BUCKET/PREFIX, with letters, digits, `.`, `-` and `_` in the bucket's name, \
         and no empty, `.` or `..` segment in the prefix"
    )]
    Url(String),
    #[error(
        "no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_WEB_IDENTITY_TOKEN_FILE and \
         AWS_ROLE_ARN. For the role of an EC2 instance, set AWS_METADATA_ENDPOINT"
    )]
    NoCredentials,
    #[error("{name} must {rule}")]
    Variable { name: &'static str, rule: &'static str },
    #[error("cannot set up the S3 client; check the AWS_* variables: {}", causes(&**.0))]
    Configuration(Box<dyn Error + Send + Sync>),
    #[error("S3 refused {request}: {cause}")]
    Refused { request: String, cause: String },
    #[error("{request} failed in S3: {cause}")]
    Request { request: String, cause: String },
    #[error(
        "the S3 server ignores conditional writes (If-None-Match), so two writers could damage each other's backups; \
         use another server, or a directory"
    )]
    Unconditional,
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("cannot stream the backup: {0}")]
    Stream(#[from] io::Error),
    #[error("encrypted backups need the program `age` in PATH: {0}")]
    NoAge(io::Error),
    #[error("cannot encrypt: {0}")]
    Encrypt(String),
    #[error("cannot decrypt {object}; the identity is wrong or the object is damaged: {cause}")]
    Decrypt { object: String, cause: String },
    #[error("cannot unlock {}: {cause}", path.display())]
    Locked { path: PathBuf, cause: String },
    #[error("{0} is encrypted: name the file with its private key in --identity")]
    NoIdentity(String),
    #[error("{object}: {source}")]
    Unpack { object: String, source: StreamError },
    #[error("{object} is damaged: {reason}")]
    Damaged { object: String, reason: String },
    #[error("point {0} is missing; `godwit backup list` shows those that --at can still restore")]
    Missing(u64),
    #[error(
        "the full backup of point {0} is missing; `godwit backup list` shows the points that --at can still restore"
    )]
    MissingBase(u64),
    #[error("another process has written point {0} to the same destination; only one may write there")]
    Taken(u64),
}

impl RepositoryError {
    /// Whether an object of a chain is missing, or is not what was written.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Missing(_) | Self::MissingBase(_) | Self::Damaged { .. }
        )
    }

    pub(crate) fn in_file(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        |source| Self::File {
            path: path.into(),
            source,
        }
    }
}

/// An HTTP error's own text omits the cause, such as a refused connection or an unknown certificate.
pub(crate) fn causes(error: &(dyn Error + 'static)) -> String {
    let text = error.to_string();
    let innermost = std::iter::successors(Some(error), |error| Error::source(*error)).last();
    match innermost
        .map(ToString::to_string)
        .filter(|cause| !text.contains(cause))
    {
        Some(cause) => format!("{text}: {cause}"),
        None => text,
    }
}
