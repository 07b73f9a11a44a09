//! Name resolution that outlasts a slow or failing name server.
//!
//! Every connection looks its name up again, so a changed address is used at once. A lookup that is late or fails
//! falls back on the last answer. Lookups run on threads of their own, one for each name, so that one which takes
//! longer than an attempt to connect still serves the next attempt.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

/// How long a connection waits for a lookup if it has an earlier answer.
const FRESH_WAIT: Duration = Duration::from_millis(250);
const NAMES_MAX: usize = 4_096;

pub(crate) static SYSTEM: LazyLock<Resolver> =
    LazyLock::new(|| Resolver::new(|name| Ok(name.to_socket_addrs()?.collect())));

type LookUp = fn(&str) -> io::Result<Vec<SocketAddr>>;

pub(crate) struct Resolver {
    look_up: LookUp,
    names: Mutex<BTreeMap<String, watch::Sender<Name>>>,
}

#[derive(Default)]
struct Name {
    /// Of the last lookup that succeeded.
    addresses: Vec<SocketAddr>,
    /// Of the last lookup.
    error: Option<io::Error>,
    is_pending: bool,
    /// The fallback is logged once, until a lookup is in time again.
    is_degraded: bool,
}

impl Resolver {
    fn new(look_up: LookUp) -> Self {
        Self {
            look_up,
            names: Mutex::default(),
        }
    }

    /// The addresses of `host:port`.
    pub(crate) async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let name = self.begin_lookup(address);
        let mut changes = name.subscribe();
        let wait = if changes.borrow().addresses.is_empty() {
            Duration::MAX
        } else {
            FRESH_WAIT
        };
        let is_late = tokio::time::timeout(wait, changes.wait_for(|name| !name.is_pending))
            .await
            .is_err();
        let mut found = Ok(Vec::new());
        name.send_if_modified(|name| {
            let failure = match &name.error {
                _ if is_late => Some(io::ErrorKind::TimedOut.into()),
                error => error
                    .as_ref()
                    .map(|error| io::Error::new(error.kind(), error.to_string())),
            };
            found = name.answer(address, failure);
            false
        });
        found
    }

    fn begin_lookup(&self, address: &str) -> watch::Sender<Name> {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        if names.len() >= NAMES_MAX && !names.contains_key(address) {
            names.pop_first();
        }
        let name = names.entry(address.to_owned()).or_default().clone();
        if name.send_if_modified(|name| !std::mem::replace(&mut name.is_pending, true)) {
            let (look_up, address, shared) = (self.look_up, address.to_owned(), name.clone());
            let spawned = std::thread::Builder::new().name("dns".to_owned()).spawn(move || {
                let found = look_up(&address);
                shared.send_modify(|name| name.finish(found));
            });
            if let Err(error) = spawned {
                name.send_modify(|name| name.finish(Err(error)));
            }
        }
        name
    }
}

impl Name {
    fn finish(&mut self, found: io::Result<Vec<SocketAddr>>) {
        self.error = found.map(|addresses| self.addresses = addresses).err();
        self.is_pending = false;
    }

    fn answer(&mut self, address: &str, failure: Option<io::Error>) -> io::Result<Vec<SocketAddr>> {
        let was_degraded = std::mem::replace(&mut self.is_degraded, failure.is_some());
        match failure {
            Some(error) if self.addresses.is_empty() => return Err(error),
            Some(error) if !was_degraded => {
                tracing::warn!(address, %error, "a DNS lookup is slow or fails; using the last known address");
            }
            _ => {}
        }
        Ok(self.addresses.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicU16, Ordering::SeqCst};

    use super::*;

    static LOOKUPS: AtomicU16 = AtomicU16::new(0);
    static RELEASE: Barrier = Barrier::new(2);

    /// Fails, answers, fails, hangs until it is released, and then fails for good.
    fn unreliable(_: &str) -> io::Result<Vec<SocketAddr>> {
        let port = LOOKUPS.fetch_add(1, SeqCst);
        if port == 3 {
            RELEASE.wait();
        }
        match port {
            1 | 3 => Ok(vec![([127, 0, 0, 1], port).into()]),
            _ => Err(io::Error::other("no such name")),
        }
    }

    #[tokio::test]
    async fn the_last_answer_serves_until_a_late_one_replaces_it() {
        let resolver = Resolver::new(unreliable);
        let port = async || resolver.resolve("host:1").await.map(|found| found[0].port());
        assert_eq!(port().await.unwrap_err().to_string(), "no such name");
        while LOOKUPS.load(SeqCst) < 4 {
            assert_eq!(port().await.unwrap(), 1);
        }
        assert_eq!((port().await.unwrap(), LOOKUPS.load(SeqCst)), (1, 4));
        RELEASE.wait();
        let mut changes = resolver.begin_lookup("host:1").subscribe();
        drop(changes.wait_for(|name| !name.is_pending).await);
        assert_eq!(port().await.unwrap(), 3);
    }
}
