//! The operations on named objects that a bucket and a directory share.

use bytes::Bytes;
use godwit_backup::Progress;
use tokio::net::unix::pipe;

use crate::RepositoryError;
use crate::directory::Directory;
use crate::s3::Bucket;

/// Below the repository's URL. A listing then never pages through other objects of the bucket.
pub(crate) const POINTS: &str = "points";

pub(crate) enum Store {
    Bucket(Bucket),
    Directory(Directory),
}

#[derive(Debug)]
pub(crate) struct Object {
    pub(crate) name: String,
    pub(crate) bytes: u64,
}

/// The outcome of a conditional write.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Creation {
    Created,
    /// Also if an earlier try of the same write created it.
    Exists,
}

impl Store {
    /// The objects whose names sort after `after`, in any order.
    pub(crate) async fn list(&self, after: &str) -> Result<Vec<Object>, RepositoryError> {
        match self {
            Self::Bucket(bucket) => bucket.list(after).await,
            Self::Directory(directory) => directory.list(after),
        }
    }

    pub(crate) async fn read(&self, name: &str) -> Result<Option<Bytes>, RepositoryError> {
        match self {
            Self::Bucket(bucket) => bucket.read(name).await,
            Self::Directory(directory) => directory.read(name),
        }
    }

    /// Creates a small object atomically and durably, unless it exists. `temporary` is a name that nobody else uses.
    pub(crate) async fn create(
        &self,
        name: &str,
        temporary: &str,
        bytes: Vec<u8>,
    ) -> Result<Creation, RepositoryError> {
        match self {
            Self::Bucket(bucket) => bucket.create(name, bytes).await,
            Self::Directory(directory) => directory.create(name, temporary, &bytes),
        }
    }

    /// Writes an object of about `bytes` durably. Until then, only its [upload](crate::point::upload_name) exists.
    pub(crate) async fn upload(
        &self,
        name: &str,
        source: pipe::Receiver,
        bytes: u64,
        progress: Progress<'_>,
    ) -> Result<(), RepositoryError> {
        match self {
            Self::Bucket(bucket) => bucket.upload(name, source, bytes, progress).await,
            Self::Directory(directory) => directory.upload(name, source).await,
        }
    }

    pub(crate) async fn download(
        &self,
        object: &Object,
        sink: pipe::Sender,
        progress: Progress<'_>,
    ) -> Result<(), RepositoryError> {
        match self {
            Self::Bucket(bucket) => bucket.download(object, sink, progress).await,
            Self::Directory(directory) => directory.download(&object.name, sink).await,
        }
    }

    /// Objects that do not exist are no error.
    pub(crate) async fn delete(&self, names: &[String]) -> Result<(), RepositoryError> {
        match self {
            Self::Bucket(bucket) => bucket.delete(names).await,
            Self::Directory(directory) => directory.delete(names),
        }
    }
}
