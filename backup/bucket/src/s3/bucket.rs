//! Objects in an S3 bucket.
//!
//! Every request passes [`send`], which repeats it or not by its [`Answer`], and signs each attempt with fresh
//! credentials. Large objects move in parts and listings in pages, so a retry repeats one of those.
//!
//! The library cannot list unfinished multipart uploads, which are billed until they are aborted. So the id of each
//! is kept in an object of its own, and deleting that object aborts the upload.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use godwit_backup::Progress;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;

use super::answer::Answer;
use super::config::{Clients, PART_TIMEOUT};
use crate::RepositoryError;
use crate::point::{UPLOAD_SUFFIX, upload_name};
use crate::store::{Creation, Object, POINTS};

/// S3 needs 5 MiB in every part but the last.
const PART_BYTES_MIN: u64 = 8 << 20;
/// S3 allows 10,000. The rest is room for what packing and encryption add to the expected length.
const PARTS_MAX: u64 = 9_000;
const PARTS_AT_ONCE: usize = 4;
const DELETIONS_AT_ONCE: usize = 20;
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(3);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// About 20 s if each attempt fails at once.
const REQUEST: Patience = Patience {
    retries: 10,
    time: Duration::from_secs(45),
};
const TRANSFER: Patience = Patience {
    time: PART_TIMEOUT.saturating_add(REQUEST.time),
    ..REQUEST
};
/// Over a minute, since a part that fails costs all the others.
const PART: Patience = Patience {
    retries: 45,
    ..TRANSFER
};

pub(crate) struct Bucket {
    clients: Clients,
    prefix: Path,
}

/// For how long a request is repeated.
#[derive(Clone, Copy)]
struct Patience {
    retries: u32,
    time: Duration,
}

/// A request's last failure.
struct Failure {
    request: String,
    answer: Answer,
}

impl From<Failure> for RepositoryError {
    fn from(Failure { request, answer }: Failure) -> Self {
        let cause = answer.cause();
        match answer.is_transient() {
            true => Self::Request { request, cause },
            false => Self::Refused { request, cause },
        }
    }
}

impl Bucket {
    /// Sends no request.
    pub(crate) fn open(url: &str) -> Result<Self, RepositoryError> {
        let (name, prefix) = parse_url(url).ok_or_else(|| RepositoryError::Url(url.to_owned()))?;
        let clients = Clients::new(name)?;
        Ok(Self { clients, prefix })
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.clone().join(name)
    }

    /// Creates an object twice, reads it and deletes it. Warns of what will keep pruning from freeing space.
    pub(crate) async fn probe(&self, name: &str, warn: Progress<'_>) -> Result<(), RepositoryError> {
        let path = &self.path(name);
        self.create(name, b"probe".to_vec()).await?;
        let tested = async {
            if self.create(name, b"probe".to_vec()).await? == Creation::Created {
                return Err(RepositoryError::Unconditional);
            }
            Ok(send("read", path, REQUEST, || self.clients.requests.get(path))
                .await?
                .meta
                .version)
        };
        let (version, deleted) = (tested.await, self.delete(&[name.to_owned()]).await);
        if version?.is_some_and(|version| version != "null") {
            warn(
                "warning: the bucket keeps versions, so deleted backups stay, with any erased data in them. Give it a \
                 lifecycle rule with NoncurrentVersionExpiration and ExpiredObjectDeleteMarker"
                    .to_owned(),
            );
        }
        if let Err(error) = deleted {
            warn(format!(
                "warning: objects cannot be deleted, so old points will stay: {error}"
            ));
        }
        Ok(())
    }

    pub(crate) async fn list(&self, after: &str) -> Result<Vec<Object>, RepositoryError> {
        let (mut objects, prefix) = (Vec::new(), format!("{}/", self.prefix));
        let mut options = PaginatedListOptions {
            offset: (self.clients.lists_from_offset && !after.is_empty()).then(|| format!("{prefix}{after}")),
            ..PaginatedListOptions::default()
        };
        loop {
            let list = || {
                self.clients
                    .requests
                    .list_paginated(Some(&prefix), options.clone())
            };
            let page = send("listing", &self.prefix, REQUEST, list).await?;
            objects.extend(page.result.objects.iter().filter_map(|object| {
                let name = object.location.as_ref().strip_prefix(&prefix)?.to_owned();
                let bytes = object.size;
                (*name > *after).then_some(Object { name, bytes })
            }));
            options.page_token = page.page_token.filter(|token| !token.is_empty());
            if options.page_token.is_none() {
                return Ok(objects);
            }
        }
    }

    pub(crate) async fn read(&self, name: &str) -> Result<Option<Bytes>, RepositoryError> {
        let path = &self.path(name);
        let get = || async { self.clients.requests.get(path).await?.bytes().await };
        unless_absent(send("read", path, REQUEST, get).await)
    }

    /// Sends `If-None-Match: *`.
    pub(crate) async fn create(&self, name: &str, bytes: Vec<u8>) -> Result<Creation, RepositoryError> {
        let (path, bytes) = (&self.path(name), Bytes::from(bytes));
        let put = || {
            self.clients
                .requests
                .put_opts(path, bytes.clone().into(), PutMode::Create.into())
        };
        match send("creation", path, REQUEST, put).await {
            Ok(_) => Ok(Creation::Created),
            Err(failure) if failure.answer.is_present() => Ok(Creation::Exists),
            Err(failure) => Err(failure.into()),
        }
    }

    pub(crate) async fn upload(
        &self,
        name: &str,
        mut source: pipe::Receiver,
        bytes: u64,
        progress: Progress<'_>,
    ) -> Result<(), RepositoryError> {
        let Clients {
            requests, transfers, ..
        } = &self.clients;
        let (path, marker) = (&self.path(name), &self.path(&upload_name(name)));
        let part_bytes = part_bytes(bytes);
        let first = read_part(&mut source, part_bytes).await?;
        if (first.len() as u64) < part_bytes {
            send("upload", path, TRANSFER, || {
                transfers.put(path, first.clone().into())
            })
            .await?;
            return Ok(());
        }
        // An earlier attempt may have left an upload under the same marker.
        self.abort(&upload_name(name)).await?;
        let id = &send("upload", path, REQUEST, || requests.create_multipart(path)).await?;
        if let Err(failure) = send("upload", marker, REQUEST, || {
            requests.put(marker, id.clone().into())
        })
        .await
        {
            drop(requests.abort_multipart(path, id).await);
            return Err(failure.into());
        }
        let rest = stream::try_unfold(source, async |mut source| {
            let part = read_part(&mut source, part_bytes).await?;
            Ok::<_, RepositoryError>((!part.is_empty()).then_some((part, source)))
        });
        let put = async |(index, part): (usize, Result<Bytes, RepositoryError>)| {
            let part = part?;
            let put = || transfers.put_part(path, id, index, part.clone().into());
            Ok::<_, RepositoryError>(send("upload", path, PART, put).await?)
        };
        let mut meter = Meter::new("uploaded", bytes, progress);
        let parts = stream::iter([Ok(first)])
            .chain(rest)
            .enumerate()
            .map(put)
            .buffered(PARTS_AT_ONCE);
        let parts: Vec<_> = parts.inspect_ok(|_| meter.add(part_bytes)).try_collect().await?;
        let complete = || transfers.complete_multipart(path, id, parts.clone());
        if unless_absent(send("upload", path, PART, complete).await)?.is_none() {
            // An attempt whose reply was lost may have completed it.
            send("upload", path, REQUEST, || requests.head(path)).await?;
        }
        // Without the right to delete, the marker stays and the backup is still whole.
        drop(send("deletion", marker, REQUEST, || requests.delete(marker)).await);
        Ok(())
    }

    pub(crate) async fn download(
        &self,
        object: &Object,
        mut sink: pipe::Sender,
        progress: Progress<'_>,
    ) -> Result<(), RepositoryError> {
        let path = &self.path(&object.name);
        let patience = if object.bytes > PART_BYTES_MIN {
            PART
        } else {
            TRANSFER
        };
        let get_whole = move |start: u64| async move {
            let end = object.bytes.min(start + PART_BYTES_MIN);
            let part = self.clients.transfers.get_range(path, start..end).await?;
            let cut_off = || object_store::Error::Generic {
                store: "S3",
                source: "the reply was cut off".into(),
            };
            (part.len() as u64 == end - start)
                .then_some(part)
                .ok_or_else(cut_off)
        };
        let get = |start| send("download", path, patience, move || get_whole(start));
        let starts = (0..object.bytes).step_by(PART_BYTES_MIN as usize);
        let mut parts = stream::iter(starts).map(get).buffered(PARTS_AT_ONCE);
        let mut meter = Meter::new("downloaded", object.bytes, progress);
        while let Some(part) = parts.try_next().await? {
            sink.write_all(&part).await?;
            meter.add(part.len() as u64);
        }
        Ok(())
    }

    pub(crate) async fn delete(&self, names: &[String]) -> Result<(), RepositoryError> {
        let delete = async |name: &String| {
            self.abort(name).await?;
            let path = &self.path(name);
            unless_absent(send("deletion", path, REQUEST, || self.clients.requests.delete(path)).await)
                .map(drop)
        };
        stream::iter(names)
            .map(delete)
            .buffered(DELETIONS_AT_ONCE)
            .try_collect()
            .await
    }

    /// Aborts the multipart upload that `name` is the marker of, if it is one.
    async fn abort(&self, name: &str) -> Result<(), RepositoryError> {
        if let Some(data) = name.strip_suffix(UPLOAD_SUFFIX)
            && let Some(id) = self.read(name).await?
        {
            let (path, id) = (&self.path(data), String::from_utf8_lossy(&id).into_owned());
            let abort = || self.clients.requests.abort_multipart(path, &id);
            unless_absent(send("deletion", path, REQUEST, abort).await)?;
        }
        Ok(())
    }
}

/// Makes attempts until one succeeds, its answer is final, or the patience has run out.
async fn send<T, F: Future<Output = object_store::Result<T>>>(
    operation: &str,
    path: &Path,
    patience: Patience,
    attempt: impl Fn() -> F,
) -> Result<T, Failure> {
    let (began, mut retries, mut pause) = (Instant::now(), 0, RETRY_PAUSE_MIN);
    loop {
        let answer = match attempt().await {
            Ok(reply) => return Ok(reply),
            Err(error) => Answer::of(&error),
        };
        if !answer.is_transient() || retries == patience.retries || began.elapsed() > patience.time {
            let request = format!("the {operation} of {path}");
            return Err(Failure { request, answer });
        }
        tokio::time::sleep(pause).await;
        (retries, pause) = (retries + 1, RETRY_PAUSE_MAX.min(pause * 2));
    }
}

fn unless_absent<T>(outcome: Result<T, Failure>) -> Result<Option<T>, RepositoryError> {
    match outcome {
        Err(failure) if failure.answer.is_absent() => Ok(None),
        outcome => Ok(Some(outcome?)),
    }
}

/// The bucket's name, and the prefix of the points.
fn parse_url(url: &str) -> Option<(&str, Path)> {
    let rest = url.strip_prefix("s3://")?;
    let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
    let is_name = name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_allowed);
    let prefix = Path::parse(prefix).ok().filter(|_| !prefix.starts_with('/'))?;
    is_name.then(|| (name, prefix.join(POINTS)))
}

fn part_bytes(object_bytes: u64) -> u64 {
    object_bytes.div_ceil(PARTS_MAX).max(PART_BYTES_MIN)
}

/// Shorter than `bytes` only at the end.
async fn read_part(source: &mut pipe::Receiver, bytes: u64) -> Result<Bytes, RepositoryError> {
    let mut part = Vec::with_capacity(bytes as usize);
    source.take(bytes).read_to_end(&mut part).await?;
    Ok(part.into())
}

/// Reports a transfer every few seconds.
struct Meter<'a> {
    verb: &'static str,
    done: u64,
    total: u64,
    reported: Instant,
    progress: Progress<'a>,
}

impl<'a> Meter<'a> {
    fn new(verb: &'static str, total: u64, progress: Progress<'a>) -> Self {
        Self {
            verb,
            done: 0,
            total,
            reported: Instant::now(),
            progress,
        }
    }

    fn add(&mut self, bytes: u64) {
        self.done = self.total.min(self.done + bytes);
        if self.reported.elapsed() >= REPORT_INTERVAL {
            self.reported = Instant::now();
            (self.progress)(format!(
                "{} {} of {} MiB",
                self.verb,
                self.done >> 20,
                self.total >> 20
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_a_bucket_and_a_prefix() {
        for (url, prefix) in [
            ("s3://b", "points"),
            ("s3://b/", "points"),
            ("s3://b/x/y/", "x/y/points"),
            ("s3://b/a b%é", "a b%é/points"),
        ] {
            let (name, parsed) = parse_url(url).unwrap();
            assert_eq!((name, parsed.as_ref()), ("b", prefix));
        }
        for url in [
            "s3://",
            "s3:///x",
            "s3:/b",
            "s3://..",
            "s3://k:s@b/x",
            "s3://b//x",
            "s3://b/x/../y",
        ] {
            assert_eq!(parse_url(url), None, "{url}");
        }
    }

    #[test]
    fn parts_stay_within_the_limits_of_s3() {
        for bytes in (0..=42).flat_map(|power| [1_u64 << power, (1 << power) + 1]) {
            let part = part_bytes(bytes);
            assert!(
                (5 << 20..=5 << 30).contains(&part) && (bytes + bytes / 10).div_ceil(part) <= 10_000,
                "{bytes}"
            );
        }
    }
}
