//! TLS and logins, as a [`Connector`].
//!
//! ```no_run
//! use godwit_client::{Client, ClientConfig, tls::TlsConnector};
//!
//! # async fn connect() -> Result<Client, Box<dyn std::error::Error>> {
//! let tls = TlsConnector::with_certificate("certs", "ann")?;
//! Ok(Client::connect(ClientConfig::new(["db1:7420"]).with_tls(tls)).await?)
//! # }
//! ```

use std::io;
use std::path::Path;
use std::sync::Arc;

use godwit_tls::rustls::{self, pki_types::CertificateDer};
pub use godwit_tls::{CertsDir, Error, Files, KeyPairFiles, Problem};
use godwit_tls::{Reloading, explain, server_name};
use tokio::io::AsyncWriteExt;

use crate::proto::{Greeting, GreetingReply, LoginRequest};
use crate::{BoxFuture, ByteStream, ClientConfig, Connector, TcpConnector};

const REPLY_BYTES_MAX: usize = 16 << 10;

/// Opens authenticated TLS connections. Each new connection uses the files as they are then.
#[derive(Clone)]
pub struct TlsConnector {
    files: Arc<Reloading>,
    /// `None` for a server that knows no greeting.
    greeting: Option<Greeting>,
    transport: Arc<dyn Connector>,
}

/// Why a connection failed in a way that trying again does not cure. It travels inside an [`io::Error`].
#[derive(Debug, thiserror::Error)]
pub enum Rejection {
    /// One side does not accept the other's certificate or protocol.
    #[error("TLS failed: {0}")]
    Handshake(String),
    /// The cluster does not accept the password, or has revoked the certificate.
    #[error("{0}")]
    Credentials(String),
}

impl Rejection {
    /// The rejection among the causes of `error`, if there is one.
    pub fn find<'e>(error: &'e (dyn std::error::Error + 'static)) -> Option<&'e Self> {
        let mut causes = std::iter::successors(Some(error), |cause| cause.source());
        causes.find_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref())
    }
}

impl TlsConnector {
    /// Connects as `user`, with `ca.crt`, `client.USER.crt` and `client.USER.key` of a directory.
    pub fn with_certificate(certs_dir: impl AsRef<Path>, user: &str) -> Result<Self, Error> {
        let directory = CertsDir(certs_dir.as_ref().to_owned());
        Self::new(Files {
            ca: directory.ca(None).certificate,
            own: Some(directory.client(user, None)),
        })
    }

    /// Connects as `user`. The password is sent only to hosts that a CA in `ca_file` vouches for.
    pub fn with_password(ca_file: impl AsRef<Path>, user: &str, password: &str) -> Result<Self, Error> {
        let login = Some(LoginRequest {
            user: user.to_owned(),
            password: Some(password.into()),
        });
        Ok(Self {
            greeting: Some(Greeting {
                login,
                ..Greeting::default()
            }),
            ..Self::new(Files {
                ca: ca_file.as_ref().to_owned(),
                own: None,
            })?
        })
    }

    /// Connects with files of any names.
    pub fn new(files: Files) -> Result<Self, Error> {
        Ok(Self {
            files: Arc::new(Reloading::open(files, None)?),
            greeting: Some(Greeting::default()),
            transport: Arc::new(TcpConnector),
        })
    }

    /// Connects to any gRPC server instead, such as an etcd or a keyspace's listener. No password is sent.
    #[must_use]
    pub fn for_grpc(self) -> Self {
        Self {
            greeting: None,
            ..self
        }
    }
}

impl std::fmt::Debug for TlsConnector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsConnector").finish_non_exhaustive()
    }
}

impl ClientConfig {
    /// Runs TLS over the connections of the present connector.
    #[must_use]
    pub fn with_tls(self, tls: TlsConnector) -> Self {
        Self {
            connector: Arc::new(TlsConnector {
                transport: self.connector,
                ..tls
            }),
            ..self
        }
    }
}

impl Connector for TlsConnector {
    fn connect(&self, address: &str) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        let (this, address) = (self.clone(), address.to_owned());
        Box::pin(async move {
            let stream = this.transport.connect(&address).await?;
            if let Err(error) = this.files.reload() {
                tracing::warn!(%error, "cannot reload certificates; keeping the previous ones");
            }
            let config = match this.greeting {
                Some(_) => this.files.current().client_config(),
                None => this.files.current().grpc_config(),
            };
            Ok(handshake(stream, address, config, this.greeting).await?.0)
        })
    }
}

/// A TLS connection, and the certificates that its server presented.
pub type Established = (Box<dyn ByteStream>, Vec<CertificateDer<'static>>);

/// The steps of [`TlsConnector`] on an open stream, for connectors that hold their own credentials.
pub fn handshake(
    stream: Box<dyn ByteStream>,
    address: String,
    config: Arc<rustls::ClientConfig>,
    greeting: Option<Greeting>,
) -> BoxFuture<io::Result<Established>> {
    Box::pin(async move {
        let name = server_name(&address).map_err(io::Error::other)?;
        let stream = tokio_rustls::TlsConnector::from(config)
            .connect(name, stream)
            .await
            .map_err(explained)?;
        let chain = stream
            .get_ref()
            .1
            .peer_certificates()
            .unwrap_or_default()
            .to_vec();
        let mut stream: Box<dyn ByteStream> = Box::new(stream);
        if let Some(greeting) = greeting {
            greet(&mut stream, &greeting).await.map_err(explained)?;
        }
        Ok((stream, chain))
    })
}

/// In TLS 1.3 a client learns only by reading that its certificate was refused. The greeting makes that a
/// failure to connect, and not a request of unknown outcome.
async fn greet(stream: &mut Box<dyn ByteStream>, greeting: &Greeting) -> io::Result<()> {
    let sending = async {
        stream.write_u8(wire::GREETING).await?;
        let mut writer = wire::Writer::new(&mut *stream, usize::MAX);
        writer.push(greeting).await?;
        writer.send().await
    };
    // If the host has closed the connection, its alert says why.
    drop(sending.await);
    let reply = wire::Reader::new(stream, REPLY_BYTES_MAX).next().await?;
    match reply.ok_or(io::ErrorKind::UnexpectedEof)? {
        GreetingReply { refused, .. } if refused.is_empty() => Ok(()),
        GreetingReply {
            refused,
            is_temporary: true,
        } => Err(io::Error::other(refused)),
        GreetingReply { refused, .. } => Err(io::Error::other(Rejection::Credentials(refused))),
    }
}

fn explained(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(cause) => io::Error::other(Rejection::Handshake(explain(cause))),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            io::Error::new(error.kind(), "the connection was closed during the TLS handshake")
        }
        None => error,
    }
}
