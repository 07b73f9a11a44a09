//! Admits a connection's requests, and chooses their keyspace.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

use godwit_node::config::EtcdConfig;
use godwit_node::security::{Actor, Connection, Denied, Event};
use http::header::{HOST, ORIGIN};
use http::uri::Authority;
use http::{Request, Version};
use placement::Keyspace;

use crate::api::Access;
use crate::error::Error;
use crate::front::{Binding, lock};

/// One connection at a listener.
pub(super) struct Selector {
    listener: Arc<Binding>,
    is_loopback: bool,
    connection: Arc<Connection>,
    /// The keyspace of the last request, on a shared listener.
    last: Mutex<Arc<Binding>>,
}

impl Selector {
    pub(super) fn new(listener: Arc<Binding>, bound: SocketAddr, connection: Arc<Connection>) -> Self {
        Self {
            last: Mutex::new(listener.clone()),
            listener,
            is_loopback: bound.ip().is_loopback(),
            connection,
        }
    }

    pub(super) fn admit<B>(
        &self,
        request: &Request<B>,
        remote: SocketAddr,
    ) -> Result<(Arc<Binding>, Access), Error> {
        let (host, path) = (&self.listener.front.host, request.uri().path());
        let refuse = |actor: &Actor, error: Error| {
            host.security().record(Event::Refusal, actor, path, &error);
            error
        };
        let actor = self
            .connection
            .begin_request()
            .map_err(|denied| refuse(&self.connection.anonymous(), denied.into()))?;
        host.security().require_rights(&actor)?;
        host.security()
            .enforce(&actor, path, self.connection.require_tls())?;
        let binding = self
            .choose(request, &actor)
            .map_err(|error| refuse(&actor, error))?;
        let access = Access::of_client(host, &binding.name, &self.connection, actor, request.headers());
        self.connection.admit_client(host, remote, &access.account)?;
        Ok((binding, access))
    }

    fn choose<B>(&self, request: &Request<B>, actor: &Actor) -> Result<Arc<Binding>, Error> {
        if request.headers().contains_key(ORIGIN) {
            return Err(Denied::WebPage.into());
        }
        let confined = actor.user().and_then(|user| user.keyspace.as_deref());
        // By DNS rebinding, a web page reaches a loopback port under a name of its own.
        let may_be_rebound =
            self.is_loopback && !self.connection.is_tls() && request.version() < Version::HTTP_2;
        let binding = match self.listener.name == EtcdConfig::SHARED {
            true => self.shared(
                self.foreign_label(request)
                    .as_deref()
                    .or(confined)
                    .unwrap_or(Keyspace::DEFAULT),
            )?,
            false if may_be_rebound && self.foreign_label(request).is_some() => return Err(Error::HostName),
            false => self.listener.clone(),
        };
        match confined.filter(|own| *own != binding.name) {
            Some(own) => Err(Denied::Confined(own.to_owned()).into()),
            None => Ok(binding),
        }
    }

    /// The first label of the name that the client asked for, unless that is an address or the host's own.
    fn foreign_label<B>(&self, request: &Request<B>) -> Option<String> {
        let name = match self.connection.is_tls() {
            true => self.connection.server_name(),
            false => request
                .uri()
                .host()
                .or_else(|| request.headers().get(HOST)?.to_str().ok()),
        };
        let (name, host) = (dns_name(name?)?, &self.listener.front.host);
        let etcd = &host.config().etcd;
        let mut own = etcd
            .advertise
            .iter()
            .chain(&etcd.listen)
            .map(|entry| EtcdConfig::split(entry).1)
            .chain([host.address(), "localhost"]);
        let is_own = own.any(|address| dns_name(address).as_ref() == Some(&name));
        name.split('.').next().filter(|_| !is_own).map(str::to_owned)
    }

    fn shared(&self, name: &str) -> Result<Arc<Binding>, Error> {
        Keyspace::check_name(name).map_err(|_| Error::HostName)?;
        let mut last = lock(&self.last);
        if last.name != name {
            *last = Arc::new(Binding::new(self.listener.front.clone(), name.to_owned()));
        }
        Ok(last.clone())
    }
}

/// The host of an authority in lowercase, unless it is an IP address.
fn dns_name(authority: &str) -> Option<String> {
    let parsed = authority.parse::<Authority>();
    let host = parsed
        .as_ref()
        .map_or(authority, Authority::host)
        .trim_matches(['[', ']', '.']);
    host.parse::<IpAddr>().is_err().then(|| host.to_ascii_lowercase())
}

/// The URL that selects `keyspace` on a shared listener. An IP address would lead to another keyspace.
pub(crate) fn url_on_shared(url: &str, keyspace: &str) -> Option<String> {
    let address = url.strip_prefix("http://")?;
    match address.parse::<SocketAddr>() {
        _ if keyspace == Keyspace::DEFAULT => Some(url.to_owned()),
        Ok(at) => at
            .ip()
            .is_loopback()
            .then(|| format!("http://{keyspace}.localhost:{}", at.port())),
        Err(_) => Some(format!("http://{keyspace}.{address}")),
    }
}
