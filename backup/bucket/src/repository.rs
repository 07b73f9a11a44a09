//! Writing, reading and pruning points.
//!
//! A backup is packed, encrypted and uploaded through pipes, and read back the same way, so it is on the local disk
//! only once. Every step can be repeated after a failure whose outcome is unknown.

use std::cell::Cell;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use godwit_backup::{Backup, History, Progress, StreamError, create_private_directory, pack, unpack};
use tokio::net::unix::pipe;
use tokio::task::spawn_blocking;

use crate::age::{Filter, Identity};
use crate::directory::Directory;
use crate::point::{number_prefix, record_name, upload_name};
use crate::s3::Bucket;
use crate::store::{Creation, Object, Store};
use crate::{Catalog, Identities, Kind, Point, Record, RepositoryError, Stored};

pub(crate) const POINTS_AT_ONCE: usize = 8;
const POINTS_A_LINE: usize = 200;
const BUFFER_BYTES: usize = 64 << 10;

pub(crate) type Pending<'a, T> = LocalBoxFuture<'a, Result<T, RepositoryError>>;

/// A place that holds restore points.
pub struct Repository {
    pub(crate) store: Store,
    url: String,
    /// Of the last point whose data was uploaded. Encrypting that again would give other bytes than the record names.
    uploaded: Cell<Option<Record>>,
    /// A record that was sent without an answer, and may still arrive.
    in_flight: Cell<Option<Record>>,
}

/// A point to publish.
pub struct Draft<'a> {
    /// Its place.
    pub point: &'a Point,
    /// Its files.
    pub backup: &'a Backup,
    /// The public keys to encrypt it to, if any.
    pub recipients: &'a [String],
    /// For [`Record::history`].
    pub history: &'a History,
    /// What [`Repository::upload`] returned for the base of a rebased point.
    pub base: Option<Stored>,
    /// For [`Record::keep`].
    pub keep: Option<Duration>,
}

impl Repository {
    /// Takes `s3://BUCKET/PREFIX` or a directory. Sends no request and creates nothing.
    pub fn open(location: &Path) -> Result<Self, RepositoryError> {
        let url = location.to_string_lossy().into_owned();
        let is_in_scheme = |c: char| c.is_ascii_alphanumeric() || "+-.".contains(c);
        // A URL is also a valid relative path, and must never be taken for one.
        let store = match url.split_once("://") {
            _ if url.starts_with("s3:") => Store::Bucket(Bucket::open(&url)?),
            Some((scheme, _)) if scheme.chars().all(is_in_scheme) => {
                return Err(RepositoryError::Scheme(scheme.to_owned()));
            }
            _ => Store::Directory(Directory::new(location)),
        };
        Ok(Self {
            store,
            url,
            uploaded: Cell::new(None),
            in_flight: Cell::new(None),
        })
    }

    /// Whether it is in S3.
    #[must_use]
    pub fn is_bucket(&self) -> bool {
        matches!(self.store, Store::Bucket(_))
    }

    /// False for a path that has not been [prepared](Self::prepare), such as a plain backup's.
    #[must_use]
    pub fn exists(&self) -> bool {
        match &self.store {
            Store::Bucket(_) => true,
            Store::Directory(directory) => directory.exists(),
        }
    }

    /// Creates the directory, if it is one.
    pub fn prepare(&self) -> Result<(), RepositoryError> {
        match &self.store {
            Store::Bucket(_) => Ok(()),
            Store::Directory(directory) => directory.prepare(),
        }
    }

    /// Tests that a bucket can hold points, with an object that is named after the unique `id`. Only writers call it.
    pub fn probe<'a>(&'a self, id: &'a str, warn: Progress<'a>) -> Pending<'a, ()> {
        Box::pin(async move {
            match &self.store {
                Store::Bucket(bucket) => bucket.probe(&format!("probe-{id}"), warn).await,
                Store::Directory(_) => Ok(()),
            }
        })
    }

    /// Lists all points.
    pub fn catalog(&self) -> Pending<'_, Catalog> {
        Box::pin(async move {
            let mut catalog = Catalog::new(self.store.list("").await?);
            if catalog.broken() > 0 {
                // A listing is no snapshot: it may show a new record, and miss an object that was written just before.
                catalog = Catalog::new(self.store.list("").await?).through(catalog.last_number());
            }
            for number in catalog.contested() {
                match self.record(number).await {
                    Ok(record) => catalog.settle(number, &record.data),
                    // It stays contested, and so counts as missing.
                    Err(RepositoryError::Damaged { .. } | RepositoryError::Missing(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(catalog)
        })
    }

    /// Fails with [`RepositoryError::Taken`] if a point after `number` is committed.
    pub fn check_last(&self, number: u64) -> Pending<'_, ()> {
        Box::pin(async move {
            match self.tail(number).await?.last_number() {
                last if last > number => Err(RepositoryError::Taken(last)),
                _ => Ok(()),
            }
        })
    }

    /// Lists the points from a number on.
    async fn tail(&self, number: u64) -> Result<Catalog, RepositoryError> {
        Ok(Catalog::new(self.store.list(&number_prefix(number)).await?))
    }

    /// Reads a point's record.
    pub fn record(&self, number: u64) -> Pending<'_, Record> {
        Box::pin(async move {
            let name = record_name(number);
            let bytes = self
                .store
                .read(&name)
                .await?
                .ok_or(RepositoryError::Missing(number))?;
            Record::decode(&bytes).map_err(|error| self.damaged(&name, error))
        })
    }

    /// Uploads and commits a point. After a failure, repeat it or [abandon](Self::abandon) the point.
    ///
    /// # Errors
    /// [`RepositoryError::Taken`] if another writer was first, and [damage](RepositoryError::is_damage) if the previous
    /// point is not the one that it builds on.
    pub fn publish<'a>(&'a self, draft: &'a Draft<'a>, progress: Progress<'a>) -> Pending<'a, ()> {
        Box::pin(async move {
            let (point, number) = (draft.point, draft.point.number);
            // The conditional write alone would admit a writer that slept until its next number was pruned.
            let tail = self.tail(number.saturating_sub(1)).await?;
            let last = tail.last_number();
            if last < number {
                let has_data = tail.has_data(point);
                let previous = self.link(tail, draft).await?;
                let record = match self
                    .uploaded
                    .take()
                    .filter(|it| has_data && it.data == point.data_name())
                {
                    Some(record) => record,
                    None => {
                        let stored = self
                            .upload(point, draft.backup, draft.recipients, progress)
                            .await?;
                        Record::new(draft, stored, previous)
                    }
                };
                self.uploaded.set(Some(record.clone()));
                self.in_flight.set(Some(record.clone()));
                let creation = self.commit(number, &record).await;
                self.in_flight.take();
                if creation? == Creation::Created {
                    return Ok(());
                }
            }
            match self.is_committed(point).await? {
                true => Ok(()),
                false => Err(RepositoryError::Taken(last.max(number))),
            }
        })
    }

    async fn commit(&self, number: u64, record: &Record) -> Result<Creation, RepositoryError> {
        let (name, temporary) = (record_name(number), upload_name(&record.data));
        self.store.create(&name, &temporary, record.encode()).await
    }

    async fn is_committed(&self, point: &Point) -> Result<bool, RepositoryError> {
        match self.record(point.number).await {
            Err(RepositoryError::Missing(_)) => Ok(false),
            record => Ok(record?.data == point.data_name()),
        }
    }

    /// Writes the data of a point, or a [base](Point::base), without committing it.
    pub fn upload<'a>(
        &'a self,
        point: &'a Point,
        backup: &'a Backup,
        recipients: &'a [String],
        progress: Progress<'a>,
    ) -> Pending<'a, Stored> {
        Box::pin(async move {
            let (packed, mut sink) = io::pipe()?;
            let (filter, encrypted) = Filter::encrypt(packed, recipients)?;
            let (bytes, backup) = (backup.packed_bytes()?, backup.clone());
            let (stream, mut measured) = io::pipe()?;
            // If the upload ends early, its closed pipe ends the filter and these threads.
            let packing = spawn_blocking(move || pack(&backup, &mut sink));
            let measuring = spawn_blocking(move || measure(encrypted, |chunk| measured.write_all(chunk)));
            let stream = pipe::Receiver::from_owned_fd(stream.into())?;
            self.store
                .upload(&point.data_name(), stream, bytes, progress)
                .await?;
            if let Some(message) = filter.failure().await? {
                return Err(RepositoryError::Encrypt(message));
            }
            packing.await.map_err(io::Error::other)??;
            Ok(measuring.await.map_err(io::Error::other)??)
        })
    }

    /// Deletes what was written of a point or a base, unless the point is committed after all. A commit that was
    /// interrupted is completed, since its record could otherwise arrive after the data is gone.
    pub fn abandon<'a>(&'a self, point: &'a Point) -> Pending<'a, ()> {
        Box::pin(async move {
            if point.kind != Kind::Base
                && let Some(record) = self.in_flight.take()
            {
                self.commit(point.number, &record).await?;
            }
            match self.is_committed(point).await? {
                true => Ok(()),
                false => {
                    self.store
                        .delete(&[upload_name(&point.data_name()), point.data_name()])
                        .await
                }
            }
        })
    }

    /// Deletes the chains that no time within `keep` needs, and what failed writers have left. Returns the number of
    /// deleted points. It spares the bases from the number `pending` on, which no point uses yet.
    pub fn prune<'a>(&'a self, catalog: &'a Catalog, keep: Duration, pending: u64) -> Pending<'a, usize> {
        Box::pin(async move {
            let garbage = catalog.garbage(keep, pending);
            self.store.delete(&garbage.records).await?;
            self.store.delete(&garbage.rest).await?;
            Ok(garbage.records.len())
        })
    }

    /// Downloads the chain of a point into directories in `parent`, and returns them oldest first. The caller verifies
    /// their files.
    pub fn fetch<'a>(
        &'a self,
        catalog: &'a Catalog,
        number: u64,
        identities: &'a Identities,
        parent: &'a Path,
        progress: Progress<'a>,
    ) -> Pending<'a, Vec<PathBuf>> {
        Box::pin(async move {
            let chain = catalog.chain(number)?;
            let identities = match chain.iter().find(|point| point.is_encrypted) {
                None => &[],
                Some(point) => match identities.unlocked(progress).await? {
                    [] => return Err(RepositoryError::NoIdentity(self.describe(&point.data_name()))),
                    identities => identities,
                },
            };
            let fetch = async |(index, point): (usize, &&Point)| {
                if index > 0 && index % POINTS_A_LINE == 0 {
                    progress(format!("points fetched: {index} of {}", chain.len()));
                }
                let object = Object {
                    name: point.data_name(),
                    bytes: catalog.bytes(point),
                };
                let identities = if point.is_encrypted { identities } else { &[] };
                if point.kind == Kind::Base {
                    // Its manifest names its anchor's, which the chain checks.
                    let directory = parent.join(format!("base-{}-{}", point.number, point.id));
                    self.download(&object, identities, &directory, progress).await?;
                    return Ok(directory);
                }
                let directory = parent.join(format!("point-{}-{}", point.number, point.id));
                let (record, ()) = futures_util::future::try_join(
                    self.record(point.number),
                    self.download(&object, identities, &directory, progress),
                )
                .await?;
                match Backup::open(&directory) {
                    Ok(backup) if record.data == object.name && record.manifest == backup.manifest => {
                        Ok(directory)
                    }
                    Ok(_) => Err(self.damaged(&object.name, "it does not match its record")),
                    Err(error) => Err(self.damaged(&object.name, error)),
                }
            };
            let fetches = stream::iter(chain.iter().enumerate()).map(fetch);
            fetches.buffered(POINTS_AT_ONCE).try_collect().await
        })
    }

    async fn download(
        &self,
        object: &Object,
        identities: &[Identity],
        directory: &Path,
        progress: Progress<'_>,
    ) -> Result<(), RepositoryError> {
        let staging = directory.with_extension("unpacking");
        create_private_directory(&staging)?;
        let (stored, sink) = io::pipe()?;
        let (filter, packed) = Filter::decrypt(stored, identities)?;
        let parent = staging.clone();
        let unpacking =
            spawn_blocking(move || unpack(BufReader::with_capacity(BUFFER_BYTES, packed), &parent));
        let sink = pipe::Sender::from_owned_fd(sink.into())?;
        // A failure closes the pipes on both sides, so the stages' errors are ranked to find the first cause.
        match self.store.download(object, sink, progress).await {
            Err(RepositoryError::Stream(error)) if error.kind() == ErrorKind::BrokenPipe => {}
            downloaded => downloaded?,
        }
        let object = self.describe(&object.name);
        match (
            unpacking.await.map_err(io::Error::other)?,
            filter.failure().await?,
        ) {
            (Err(source @ StreamError::Io(_)), _) | (Err(source), None) => {
                Err(RepositoryError::Unpack { object, source })
            }
            (_, Some(cause)) => Err(RepositoryError::Decrypt { object, cause }),
            (Ok(unpacked), None) => {
                std::fs::rename(&unpacked[0], directory)?;
                Ok(std::fs::remove_dir(staging)?)
            }
        }
    }

    fn describe(&self, name: &str) -> String {
        format!(
            "{}/{}/{name}",
            self.url.trim_end_matches('/'),
            crate::store::POINTS
        )
    }

    pub(crate) fn damaged(&self, name: &str, reason: impl ToString) -> RepositoryError {
        RepositoryError::Damaged {
            object: self.describe(name),
            reason: reason.to_string(),
        }
    }
}

/// Reads a stream to its end, and passes each chunk on.
pub(crate) fn measure(input: impl Read, mut each: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<Stored> {
    let (mut input, mut stored) = (BufReader::with_capacity(BUFFER_BYTES, input), Stored::default());
    loop {
        let chunk = input.fill_buf()?;
        if chunk.is_empty() {
            return Ok(stored);
        }
        stored.add(chunk);
        each(chunk)?;
        let length = chunk.len();
        input.consume(length);
    }
}
