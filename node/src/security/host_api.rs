//! How this layer attaches to a host: the hooks that the host calls, and the methods that front ends call.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use client::{ByteStream, Connector};
use futures_util::future::BoxFuture;
use http::HeaderMap;
use placement::auth::{AuthChange, ClusterRole, Mode, Secret};
use placement::{Command, Response};
use tonic::Status;

use super::{
    Actor, ChangeError, Changed, Connection, Denied, HashScheme, PasswordError, Port, Secured, Security,
    User, accept, audit, dial, layer, passwords, replicate, tokens,
};
use crate::host::{AuthHooks, Extended, Host, ProposeFailure};

impl Extended for Host {
    type Extension = Arc<Security>;
}

impl AuthHooks for Arc<Security> {
    fn founding_command(&self, host: &Host) -> Option<Command> {
        let (from, to) = (Mode::Off, Mode::Require);
        (self.mode() == to).then(|| replicate::auth_command(host, AuthChange::SetMode { from, to }))
    }

    fn adopt<'f>(
        &'f self,
        host: &'f Host,
        seed: &'f str,
        cluster_id: String,
    ) -> BoxFuture<'f, Result<(), Status>> {
        Box::pin(replicate::adopt_auth(host, seed, cluster_id))
    }

    fn lacks_rights(&self) -> bool {
        self.has_lost_rights()
    }

    fn refused_by(&self, seed: &str, status: &Status) {
        self.warn(format_args!("{seed} refuses this host: {}", status.message()));
    }

    fn departures_at<'f>(
        &'f self,
        address: &'f str,
    ) -> BoxFuture<'f, Option<godwit_control::proto::Departures>> {
        Box::pin(async move { super::dial::departures_at(self, address).await.ok()? })
    }

    fn propose<'f>(
        &'f self,
        host: &'f Host,
        command: &'f Command,
    ) -> BoxFuture<'f, Result<Response, ProposeFailure>> {
        Box::pin(async move {
            match Actor::current() {
                Some(actor) => audit::propose_for(host, actor, command).await,
                None => host.propose_to_leader(command).await,
            }
        })
    }
}

impl Host {
    /// This host's certificates, rights and audit log.
    pub fn security(&self) -> &Arc<Security> {
        self.extension()
    }

    /// Does the TLS handshake, if the caller begins one. Plaintext is passed on in every mode, so that its
    /// first request can be refused in a form that the client understands.
    pub fn accept(
        &self,
        stream: Box<dyn ByteStream>,
        remote: SocketAddr,
        port: Port,
    ) -> BoxFuture<'static, io::Result<Secured>> {
        accept::accept(self, stream, remote, port)
    }

    /// A connector with a caller's rights in place of this host's, and a key that is equal for callers who
    /// may share its connections.
    pub fn connector_for(&self, actor: &Actor) -> (Bytes, Arc<dyn Connector>) {
        dial::connector_for(self, actor)
    }

    /// Checks a request to the console or for metrics. `None` needs only TLS.
    pub async fn admit_http(
        &self,
        connection: &Connection,
        headers: &HeaderMap,
        action: &str,
        role: Option<ClusterRole>,
    ) -> Result<(), Denied> {
        layer::admit_http(self, connection, headers, action, role).await
    }

    /// Hashes a new password.
    pub async fn hash_password(&self, password: String) -> Result<Secret, PasswordError> {
        passwords::hash_password(self, HashScheme::Argon2, password).await
    }

    /// The same for a keyspace's user, if possible with a hash that etcd can verify.
    pub async fn hash_keyspace_password(&self, password: String) -> Result<Secret, PasswordError> {
        passwords::hash_password(self, HashScheme::Bcrypt, password).await
    }

    /// Checks the password of a keyspace's user, or of the cluster's. An unknown user gets the same answer
    /// as a wrong password, after the same work.
    pub async fn log_in(
        &self,
        from: &Actor,
        keyspace: Option<&str>,
        name: &str,
        password: &str,
    ) -> Result<User, Denied> {
        passwords::log_in(self, from, keyspace, name, password).await
    }

    /// Serves a `Login` call with these extensions. Returns a token, and when it expires.
    pub fn serve_login(
        &self,
        extensions: &http::Extensions,
        name: String,
        password: String,
    ) -> BoxFuture<'static, Result<(String, u64), Status>> {
        let (host, actor) = (self.clone(), Actor::of(extensions));
        let connection = extensions.get::<Arc<Connection>>().cloned();
        Box::pin(async move {
            let user = host.log_in(&actor, None, &name, &password).await?;
            if let Some(connection) = connection {
                connection.mark_authenticated();
            }
            host.issue_token(user).map_err(Status::from)
        })
    }

    /// Commits a change for a caller who may make it, and waits until the hosts enforce it.
    pub fn change_auth(
        &self,
        actor: Actor,
        change: AuthChange,
    ) -> BoxFuture<'static, Result<Changed, ChangeError>> {
        replicate::change_auth(self, actor, change)
    }

    /// Copies newer rights. With `confirm` it fails unless they are the newest.
    pub async fn refresh_auth(&self, confirm: bool) -> Result<(), Status> {
        replicate::refresh_auth(self, confirm).await
    }

    /// A token for a user who has just logged in, and when it expires.
    pub fn issue_token(&self, user: User) -> Result<(String, u64), Denied> {
        tokens::issue_token(self, user)
    }

    /// The user of a token that was issued in this keyspace, or in the cluster, for the present password.
    pub fn verify_token(&self, token: &str, keyspace: Option<&str>) -> Result<User, Denied> {
        tokens::verify_token(self, token, keyspace)
    }
}
