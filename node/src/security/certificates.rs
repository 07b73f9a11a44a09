//! This host's certificate files, which it reads again when they change.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use godwit_tls::rustls::{ClientConfig, ServerConfig};
use godwit_tls::{CertsDir, Credentials, Error, Files, KeyPairFiles, Reloading};
use tokio::signal::unix::{SignalKind, signal};

use super::lock;
use crate::config::SecurityConfig;
use crate::host::Host;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct Certificates {
    files: Reloading,
    current: Mutex<Arc<Tls>>,
    pub(crate) has_failed: AtomicBool,
}

/// The settings that one reading of the files gives.
pub(crate) struct Tls {
    pub(super) generation: u64,
    pub(crate) credentials: Arc<Credentials>,
    pub(super) client: Arc<ClientConfig>,
    pub(super) http1: Arc<ServerConfig>,
    pub(super) http2: Arc<ServerConfig>,
}

impl Tls {
    fn new(credentials: Arc<Credentials>, generation: u64) -> Arc<Self> {
        let server = |protocols: &[&str]| {
            credentials
                .server_config(protocols)
                .expect("a host has a certificate and a CA")
        };
        Arc::new(Self {
            generation,
            client: credentials.client_config(),
            http1: server(&["http/1.1"]),
            http2: server(&["h2", "http/1.1"]),
            credentials,
        })
    }

    pub(super) fn serial(&self) -> &String {
        &self.credentials.chain()[0].serial
    }
}

impl Certificates {
    /// `None` if the settings name no files.
    pub(crate) fn open(config: &SecurityConfig, address: &str) -> Result<Option<Self>, Error> {
        let Some(ca) = config.ca() else { return Ok(None) };
        let own = match config.cert_file.clone().zip(config.key_file.clone()) {
            Some((certificate, key)) => KeyPairFiles { certificate, key },
            None => CertsDir(config.certs_dir.clone().unwrap_or_default()).find_host(address)?,
        };
        let path = own.certificate.clone();
        let files = Reloading::open(Files { ca, own: Some(own) }, Some(address))?;
        let tls = Tls::new(files.current(), 0);
        tracing::info!(certificate = %path.display(), serial = tls.serial(), "serving TLS");
        Ok(Some(Self {
            files,
            current: Mutex::new(tls),
            has_failed: false.into(),
        }))
    }

    pub(crate) fn current(&self) -> Arc<Tls> {
        lock(&self.current).clone()
    }
}

/// Follows the files, at once on SIGHUP, and ends the connections that may not stay.
pub(crate) async fn watch_certificates(host: Host) {
    let mut hangups = signal(SignalKind::hangup()).ok();
    let mut reported = None;
    loop {
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            Some(()) = async { hangups.as_mut()?.recv().await } => reported = None,
        }
        let reloading = host.clone();
        let failure = host
            .blocking(move || reload_certificates(&reloading))
            .await
            .err()
            .map(|error| error.to_string());
        if let Some(error) = failure.as_ref().filter(|_| failure != reported) {
            tracing::error!(error, "cannot reload certificates; keeping the previous ones");
        }
        reported = failure;
        host.security().connections.sweep(&host.security().rights().auth);
    }
}

fn reload_certificates(host: &Host) -> Result<(), Error> {
    let Some(certificates) = &host.security().certificates else {
        return Ok(());
    };
    let reloaded = certificates.files.reload();
    certificates
        .has_failed
        .store(reloaded.is_err(), Ordering::Relaxed);
    if let Ok(true) = reloaded {
        let tls = Tls::new(
            certificates.files.current(),
            certificates.current().generation + 1,
        );
        *lock(&certificates.current) = tls.clone();
        redial(host);
        tracing::info!(serial = tls.serial(), "reloaded certificates");
    }
    host.security().connections.verify_again(&certificates.current());
    reloaded.map(drop)
}

/// Sends further calls to hosts over new connections, and lets those in progress finish.
pub(super) fn redial(host: &Host) {
    host.security().dial_epoch.fetch_add(1, Ordering::AcqRel);
    host.channels().forget_all();
}
