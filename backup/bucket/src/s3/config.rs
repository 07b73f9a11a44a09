//! The clients of a bucket, from the `AWS_*` variables. They retry nothing themselves.

use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::{Certificate, ClientConfigKey, ClientOptions, RetryConfig};

use crate::RepositoryError;

/// Lets the smallest parts cross a link of 1 Mbit/s. Other requests have the library's 30 s.
pub(crate) const PART_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) struct Clients {
    pub(crate) requests: AmazonS3,
    /// With the time to move a part.
    pub(crate) transfers: AmazonS3,
    /// False for a bucket of S3 Express.
    pub(crate) lists_from_offset: bool,
}

impl Clients {
    /// Sends no request.
    pub(crate) fn new(bucket: &str) -> Result<Self, RepositoryError> {
        Self::of(AmazonS3Builder::from_env(), bucket)
    }

    pub(super) fn of(builder: AmazonS3Builder, bucket: &str) -> Result<Self, RepositoryError> {
        // reqwest is built without a provider of its own. Installing one fails only if the process has one.
        #[allow(
            deprecated,
            reason = "as in godwit-tls: aws-lc would add minutes to each build"
        )]
        let provider = rustls::crypto::ring::default_provider();
        drop(provider.install_default());
        let once = RetryConfig {
            max_retries: 0,
            ..RetryConfig::default()
        };
        let builder = configure(builder)?;
        let is_set = |key| {
            builder
                .get_config_value(&key)
                .is_some_and(|value| value == "true")
        };
        let lists_from_offset = !is_set(Key::S3Express);
        let roots = match is_set(Key::Client(ClientConfigKey::NoSystemCertificates)) {
            true if is_set(Key::Client(ClientConfigKey::AllowHttp)) => Roots::default(),
            _ => Roots::from_env()?,
        };
        let builder = builder
            .with_bucket_name(bucket)
            .with_retry(once)
            // `DeleteObjects` refuses a key within a 200, whose code the library shows only in a text.
            .with_disable_bulk_delete(true)
            .with_http_connector(roots);
        let timeout = format!("{}s", PART_TIMEOUT.as_secs());
        let transfers = match std::env::var_os("AWS_TIMEOUT") {
            None => builder
                .clone()
                .with_config(Key::Client(ClientConfigKey::Timeout), timeout),
            Some(_) => builder.clone(),
        };
        let build = |builder: AmazonS3Builder| {
            let built = builder.build();
            built.map_err(|error| RepositoryError::Configuration(error.into()))
        };
        Ok(Self {
            requests: build(builder)?,
            transfers: build(transfers)?,
            lists_from_offset,
        })
    }
}

/// Connects with the certificates of `AWS_CA_BUNDLE`, which the library does not read, beside the system's.
#[derive(Debug, Default)]
struct Roots(Vec<Certificate>);

impl Roots {
    fn from_env() -> Result<Self, RepositoryError> {
        let (name, rule) = ("AWS_CA_BUNDLE", "name a readable file of PEM certificates");
        let Some(path) = std::env::var_os(name).filter(|path| !path.is_empty()) else {
            return Ok(Self::default());
        };
        let roots = std::fs::read(path)
            .ok()
            .and_then(|pem| Certificate::from_pem_bundle(&pem).ok());
        let roots = roots.filter(|roots| !roots.is_empty());
        roots.map(Self).ok_or(RepositoryError::Variable { name, rule })
    }
}

impl HttpConnector for Roots {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let roots = self.0.iter().cloned();
        ReqwestConnector::default()
            .connect(&roots.fold(options.clone(), ClientOptions::with_root_certificate))
    }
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
    let endpoint = value(Key::S3Endpoint).or_else(|| value(Key::Endpoint));
    // A bucket with Object Lock refuses an upload without a checksum.
    if !has(Key::Checksum) {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let Some(endpoint) = endpoint else {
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

#[cfg(test)]
mod tests {
    use super::*;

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
