//! Objects in an S3 bucket, configured by the `AWS_*` variables. The only user of `object_store`.
//!
//! The library pages through listings, and retries lost connections and server errors such as 503 Slow Down. Large
//! objects move in parts, so a retry repeats one part and memory holds a few.
//!
//! The library cannot list unfinished multipart uploads, which are billed until they are aborted. So the id of each
//! is kept in an object of its own, and deleting that object aborts the upload.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use godwit_backup::Progress;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{BackoffConfig, ClientConfigKey, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;

use crate::RepositoryError;
use crate::point::{UPLOAD_SUFFIX, upload_name};
use crate::store::{Creation, Object, POINTS};

/// S3 needs 5 MiB in every part but the last.
const PART_BYTES_MIN: u64 = 8 << 20;
/// S3 allows 10,000. The rest is room for what packing and encryption add to the expected length.
const PARTS_MAX: u64 = 9_000;
const PARTS_AT_ONCE: usize = 4;
/// Lets the smallest parts cross a link of 1 Mbit/s. Other requests have the library's 30 s.
const PART_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_TIMEOUT: Duration = Duration::from_secs(45);
/// About 20 s if each fails at once.
const RETRIES: usize = 10;
/// Over a minute.
const PART_RETRIES: usize = 45;
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Bucket {
    requests: AmazonS3,
    /// With the time to move a part.
    transfers: AmazonS3,
    /// The same with more retries, since a part that fails costs all the others.
    parts: AmazonS3,
    prefix: Path,
}

impl Bucket {
    /// Sends no request.
    pub(crate) fn open(url: &str) -> Result<Self, RepositoryError> {
        let (name, prefix) = parse_url(url).ok_or_else(|| RepositoryError::Url(url.to_owned()))?;
        // reqwest is built without a provider of its own. Installing one fails only if the process has one.
        #[allow(
            deprecated,
            reason = "as in godwit-tls: aws-lc would add minutes to each build"
        )]
        let provider = rustls::crypto::ring::default_provider();
        drop(provider.install_default());
        let builder = configure(AmazonS3Builder::from_env())?.with_bucket_name(name);
        let timeout = format!("{}s", PART_TIMEOUT.as_secs());
        let transfers = match std::env::var_os("AWS_TIMEOUT") {
            None => builder
                .clone()
                .with_config(Key::Client(ClientConfigKey::Timeout), timeout),
            Some(_) => builder.clone(),
        };
        let build = |builder: AmazonS3Builder, count, retry_timeout| {
            let built = builder.with_retry(retries(count, retry_timeout)).build();
            built.map_err(|error| RepositoryError::Configuration(error.into()))
        };
        Ok(Self {
            requests: build(builder, RETRIES, RETRY_TIMEOUT)?,
            transfers: build(transfers.clone(), RETRIES, PART_TIMEOUT + RETRY_TIMEOUT)?,
            parts: build(transfers, PART_RETRIES, PART_TIMEOUT + RETRY_TIMEOUT)?,
            prefix,
        })
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.clone().join(name)
    }

    pub(crate) async fn list(&self, after: &str) -> Result<Vec<Object>, RepositoryError> {
        let mut listing = match after {
            "" => self.requests.list(Some(&self.prefix)),
            _ => self
                .requests
                .list_with_offset(Some(&self.prefix), &self.path(after)),
        };
        let (mut objects, prefix) = (Vec::new(), format!("{}/", self.prefix));
        while let Some(object) = listing.try_next().await.map_err(failed)? {
            objects.extend(object.location.as_ref().strip_prefix(&prefix).map(|name| Object {
                name: name.to_owned(),
                bytes: object.size,
            }));
        }
        Ok(objects)
    }

    pub(crate) async fn read(&self, name: &str) -> Result<Option<Bytes>, RepositoryError> {
        match self.requests.get(&self.path(name)).await {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            found => Ok(Some(found.map_err(failed)?.bytes().await.map_err(failed)?)),
        }
    }

    /// Sends `If-None-Match: *`.
    pub(crate) async fn create(&self, name: &str, bytes: Vec<u8>) -> Result<Creation, RepositoryError> {
        let path = self.path(name);
        match self
            .requests
            .put_opts(&path, bytes.into(), PutMode::Create.into())
            .await
        {
            Ok(_) => Ok(Creation::Created),
            Err(object_store::Error::AlreadyExists { .. }) => Ok(Creation::Exists),
            Err(error) => Err(failed(error)),
        }
    }

    pub(crate) async fn upload(
        &self,
        name: &str,
        mut source: pipe::Receiver,
        bytes: u64,
        progress: Progress<'_>,
    ) -> Result<(), RepositoryError> {
        let (path, marker) = (&self.path(name), self.path(&upload_name(name)));
        let part_bytes = part_bytes(bytes);
        let first = read_part(&mut source, part_bytes).await?;
        if (first.len() as u64) < part_bytes {
            return self
                .transfers
                .put(path, first.into())
                .await
                .map(drop)
                .map_err(failed);
        }
        // An earlier attempt may have left an upload under the same marker.
        self.abort(&upload_name(name)).await?;
        let id = &self.requests.create_multipart(path).await.map_err(failed)?;
        if let Err(error) = self.requests.put(&marker, id.clone().into()).await {
            drop(self.requests.abort_multipart(path, id).await);
            return Err(failed(error));
        }
        let rest = stream::try_unfold(source, async |mut source| {
            let part = read_part(&mut source, part_bytes).await?;
            Ok::<_, RepositoryError>((!part.is_empty()).then_some((part, source)))
        });
        let put = async |(index, part): (usize, Result<Vec<u8>, RepositoryError>)| {
            self.parts
                .put_part(path, id, index, part?.into())
                .await
                .map_err(failed)
        };
        let mut meter = Meter::new("uploaded", bytes, progress);
        let parts = stream::iter([Ok(first)])
            .chain(rest)
            .enumerate()
            .map(put)
            .buffered(PARTS_AT_ONCE);
        let parts = parts.inspect_ok(|_| meter.add(part_bytes)).try_collect().await?;
        self.parts
            .complete_multipart(path, id, parts)
            .await
            .map_err(failed)?;
        // Without the right to delete, the marker stays and the backup is still whole.
        drop(self.requests.delete(&marker).await);
        Ok(())
    }

    pub(crate) async fn download(
        &self,
        object: &Object,
        mut sink: pipe::Sender,
        progress: Progress<'_>,
    ) -> Result<(), RepositoryError> {
        let path = &self.path(&object.name);
        let client = match object.bytes > PART_BYTES_MIN {
            true => &self.parts,
            false => &self.transfers,
        };
        let get = |start: u64| client.get_range(path, start..object.bytes.min(start + PART_BYTES_MIN));
        let starts = (0..object.bytes).step_by(PART_BYTES_MIN as usize);
        let mut parts = stream::iter(starts).map(get).buffered(PARTS_AT_ONCE);
        let mut meter = Meter::new("downloaded", object.bytes, progress);
        while let Some(part) = parts.try_next().await.map_err(failed)? {
            sink.write_all(&part).await?;
            meter.add(part.len() as u64);
        }
        Ok(())
    }

    pub(crate) async fn delete(&self, names: &[String]) -> Result<(), RepositoryError> {
        for name in names {
            self.abort(name).await?;
        }
        let paths = Vec::from_iter(names.iter().map(|name| Ok(self.path(name))));
        let mut deletions = self.requests.delete_stream(stream::iter(paths).boxed());
        while let Some(deleted) = deletions.next().await {
            unless_absent(deleted.map(drop))?;
        }
        Ok(())
    }

    /// Aborts the multipart upload that `name` is the marker of, if it is one.
    async fn abort(&self, name: &str) -> Result<(), RepositoryError> {
        if let Some(data) = name.strip_suffix(UPLOAD_SUFFIX)
            && let Some(id) = self.read(name).await?
        {
            let id = String::from_utf8_lossy(&id).into_owned();
            unless_absent(self.requests.abort_multipart(&self.path(data), &id).await)?;
        }
        Ok(())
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

fn configure(mut builder: AmazonS3Builder) -> Result<AmazonS3Builder, RepositoryError> {
    let value = |key| builder.get_config_value(&key);
    let has = |key| value(key).is_some_and(|value| !value.is_empty());
    let has_keys = has(Key::AccessKeyId) && has(Key::SecretAccessKey);
    // Otherwise the library would wait for a cloud's metadata address, wherever the program runs.
    if !(has_keys
        || has(Key::WebIdentityTokenFile) && has(Key::RoleArn)
        || has(Key::ContainerCredentialsRelativeUri)
        || has(Key::ContainerCredentialsFullUri) && has(Key::ContainerAuthorizationTokenFile)
        || has(Key::MetadataEndpoint))
    {
        return Err(RepositoryError::NoCredentials);
    }
    // These go into HTTP headers. A secret that was read from a file often ends in a line break.
    for (key, name) in [
        (Key::AccessKeyId, "AWS_ACCESS_KEY_ID"),
        (Key::Token, "AWS_SESSION_TOKEN"),
        (Key::Region, "AWS_REGION"),
    ] {
        if value(key).is_some_and(|value| !value.bytes().all(|byte| byte.is_ascii_graphic())) {
            let rule = "be ASCII, without spaces or line breaks";
            return Err(RepositoryError::Variable { name, rule });
        }
    }
    let Some(endpoint) = value(Key::S3Endpoint).or_else(|| value(Key::Endpoint)) else {
        return Ok(builder);
    };
    match reqwest::Url::parse(&endpoint).as_ref().map(reqwest::Url::scheme) {
        Ok("https") => {}
        // With keys, nothing else needs TLS, so the machine may lack root certificates.
        Ok("http") => {
            let no_roots = Key::Client(ClientConfigKey::NoSystemCertificates);
            builder = builder
                .with_allow_http(true)
                .with_config(no_roots, has_keys.to_string());
        }
        _ => {
            let (name, rule) = (
                "AWS_ENDPOINT_URL",
                "be a URL that begins with http:// or https://",
            );
            return Err(RepositoryError::Variable { name, rule });
        }
    }
    Ok(builder)
}

fn retries(max_retries: usize, retry_timeout: Duration) -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig {
            init_backoff: Duration::from_millis(200),
            max_backoff: Duration::from_secs(3),
            base: 3.0,
        },
        max_retries,
        retry_timeout,
    }
}

fn part_bytes(object_bytes: u64) -> u64 {
    object_bytes.div_ceil(PARTS_MAX).max(PART_BYTES_MIN)
}

/// Shorter than `bytes` only at the end.
async fn read_part(source: &mut pipe::Receiver, bytes: u64) -> Result<Vec<u8>, RepositoryError> {
    let mut part = Vec::with_capacity(bytes as usize);
    source.take(bytes).read_to_end(&mut part).await?;
    Ok(part)
}

fn failed(error: object_store::Error) -> RepositoryError {
    use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
    match error {
        NotFound { source, .. } | PermissionDenied { source, .. } | Unauthenticated { source, .. } => {
            RepositoryError::Refused(source)
        }
        error => RepositoryError::Request(error.into()),
    }
}

fn unless_absent(outcome: object_store::Result<()>) -> Result<(), RepositoryError> {
    match outcome {
        Err(object_store::Error::NotFound { .. }) => Ok(()),
        outcome => outcome.map_err(failed),
    }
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

    #[test]
    fn a_bad_configuration_is_refused_before_any_request() {
        let keys = || {
            AmazonS3Builder::new()
                .with_access_key_id("a")
                .with_secret_access_key("b")
        };
        for (builder, named) in [
            (AmazonS3Builder::new(), "no credentials"),
            (keys().with_secret_access_key(""), "no credentials"),
            (keys().with_access_key_id("a\n"), "AWS_ACCESS_KEY_ID must"),
            (keys().with_endpoint("localhost:9000"), "AWS_ENDPOINT_URL must"),
        ] {
            let error = configure(builder).unwrap_err().to_string();
            assert!(error.starts_with(named), "{error}");
        }
    }
}
