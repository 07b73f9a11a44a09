//! An etcd listener's own certificate and client CA, which are independent of the cluster's and of its mode.
//!
//! Such a listener speaks only TLS. Its CA vouches for users of one keyspace, and only at this listener. As in
//! etcd, a connection outlasts its certificate's expiry. A revocation ends it.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{BoxFuture, ByteStream};
use godwit_control::reminder::Reminder;
use godwit_tls::rustls::ServerConfig;
use godwit_tls::rustls::pki_types::CertificateDer;
use godwit_tls::{Certificate, Credentials, Error, Files, Identity, Problem, Reloading};
use tokio::io::AsyncReadExt;
use tokio_rustls::TlsAcceptor;

use super::connection::{Session, is_revoked};
use super::{Actor, Connection, Denied, Event, Port, Secured, User, accept, lock};
use crate::config::{EtcdConfig, ListenerFiles};
use crate::host::Host;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const PROTOCOLS: [&str; 2] = ["h2", "http/1.1"];

/// The TLS of a listener with its own files.
pub struct ListenerTls {
    keyspace: String,
    paths: ListenerFiles,
    files: Reloading,
    config: Mutex<Arc<ServerConfig>>,
}

impl ListenerTls {
    /// Reads the files for an entry of `etcd.listen`; `None` if it uses the host's.
    pub fn read(config: &EtcdConfig, entry: &str) -> Result<Option<Arc<Self>>, Error> {
        let Some(paths) = config.files_of(entry) else {
            return Ok(None);
        };
        let files = Files {
            // Without a CA no client is verified, so any certificate can stand in.
            ca: paths.ca.as_ref().unwrap_or(&paths.own.certificate).clone(),
            own: Some(paths.own.clone()),
        };
        let files = Reloading::open(files, None)?;
        Ok(Some(Arc::new(Self {
            keyspace: EtcdConfig::split(entry).0.to_owned(),
            config: Mutex::new(server_config(&paths, &files.current())?),
            paths,
            files,
        })))
    }

    /// Takes the files anew whenever they change.
    pub async fn follow_files(self: Arc<Self>, host: Host) {
        let mut reminder = Reminder::default();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let tls = self.clone();
            if let Err(error) = host.blocking(move || tls.reload()).await
                && reminder.is_due(&error.to_string(), host.uptime())
            {
                tracing::error!(%error, "cannot reload an etcd listener's certificates; keeping the previous ones");
            }
        }
    }

    /// Like [`Host::accept`].
    pub fn accept(
        self: &Arc<Self>,
        host: &Host,
        stream: Box<dyn ByteStream>,
        remote: SocketAddr,
    ) -> BoxFuture<io::Result<Secured>> {
        let (tls, host, connection) = (
            self.clone(),
            host.clone(),
            accept::register(host, remote, Port::Etcd),
        );
        Box::pin(async move {
            accept::secure(
                &host,
                &connection,
                Port::Etcd,
                tls.open(&host, stream, &connection),
            )
            .await
        })
    }

    fn reload(&self) -> Result<(), Error> {
        if self.files.reload()? {
            *lock(&self.config) = server_config(&self.paths, &self.files.current())?;
            tracing::info!(
                keyspace = self.keyspace,
                "reloaded an etcd listener's certificates"
            );
        }
        Ok(())
    }

    async fn open(
        &self,
        host: &Host,
        stream: Box<dyn ByteStream>,
        connection: &Connection,
    ) -> io::Result<(Box<dyn ByteStream>, u8)> {
        let acceptor = TlsAcceptor::from(lock(&self.config).clone());
        let mut stream = acceptor
            .accept(stream)
            .await
            .inspect_err(|error| accept::audit_handshake(host, connection, error))?;
        let actor = match stream.get_ref().1.peer_certificates() {
            Some([leaf, ..]) => self.identify(host, connection, leaf),
            _ => Ok(connection.anonymous()),
        };
        let is_user = actor.as_ref().is_ok_and(|actor| actor.user().is_some());
        connection.session.get_or_init(|| Session {
            actor,
            server_name: None,
        });
        if is_user {
            connection.mark_authenticated();
        }
        let first = stream.read_u8().await?;
        Ok((Box::new(stream), first))
    }

    /// The handshake has verified `leaf`.
    fn identify(
        &self,
        host: &Host,
        connection: &Connection,
        leaf: &CertificateDer<'static>,
    ) -> Result<Actor, Denied> {
        let unusable = |problem: Problem| Denied::Certificate(problem.to_string());
        let leaf = Certificate::parse(leaf.clone()).map_err(unusable)?;
        if is_revoked(&host.security().rights().auth, &leaf.serial) {
            return Err(Denied::Revoked(leaf.serial));
        }
        connection.own_ca_serial.get_or_init(|| leaf.serial.clone());
        let (name, keyspace) = match leaf.identity {
            Identity::User { name, keyspace } => (name, keyspace),
            // No user has the empty name, so it counts only while Auth is off.
            Identity::Unclear => (String::new(), None),
            Identity::Host(_) | Identity::Authority => return Err(unusable(Problem::NoIdentity)),
        };
        // The listener refuses a user who is confined to another keyspace.
        let keyspace = keyspace.or_else(|| Some(self.keyspace.clone()));
        let actor = connection.anonymous().as_user(User {
            name,
            keyspace,
            password_version: None,
        });
        host.security()
            .record(Event::Login, &actor, "certificate", &leaf.serial);
        Ok(actor)
    }
}

fn server_config(paths: &ListenerFiles, credentials: &Credentials) -> Result<Arc<ServerConfig>, Error> {
    match &paths.ca {
        Some(ca) => credentials
            .mutual_server_config(&PROTOCOLS)
            .map_err(|problem| problem.at(ca)),
        None => credentials
            .anonymous_server_config(&PROTOCOLS)
            .map_err(|problem| problem.at(&paths.own.certificate)),
    }
}
