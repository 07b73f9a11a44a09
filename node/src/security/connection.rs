//! The connections of a host with certificates, on all listeners and to all peers.
//!
//! Where TLS is required, a connection is a stranger until it has authenticated. Strangers are bounded in
//! number, age, bytes and requests. Any connection ends once its certificate is revoked, expired or no longer
//! trusted, or the mode no longer allows it.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use client::ByteStream;
use futures_util::task::AtomicWaker;
use godwit_budget::{Account, Socket};
use godwit_net::{Demoted, TooManyConnections};
use godwit_tls::Certificate;
use godwit_tls::rustls::pki_types::CertificateDer;
use placement::auth::{Auth, Mode};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use super::certificates::Tls;
use super::gate::Gate;
use super::{Actor, Denied, lock};
use crate::host::Host;

const STRANGER_LIFE: Duration = Duration::from_secs(10);
/// Reading pauses here, and goes on if a token among these bytes turns out to be good.
const STRANGER_BYTES_MAX: usize = 64 << 10;
const STRANGER_REQUESTS_MAX: u32 = 128;
/// Lets calls finish on a connection whose CA was retired.
const DISTRUST_GRACE: Duration = Duration::from_secs(5);

/// What is known of one connection.
pub struct Connection {
    /// `None` if this host dialed.
    remote: Option<SocketAddr>,
    opened: Instant,
    pub(super) session: OnceLock<Session>,
    pub(super) presented: OnceLock<Presented>,
    /// The serial number of a certificate from the listener's own CA.
    pub(super) own_ca_serial: OnceLock<String>,
    /// Whether the caller's socket belongs to a trusted user of this machine, once that was looked up.
    pub(super) has_trusted_owner: OnceLock<bool>,
    /// The gate will wake it.
    pub(super) is_held: AtomicBool,
    /// The gate has let its bytes pass.
    was_admitted: AtomicBool,
    is_stranger: AtomicBool,
    is_authenticated: AtomicBool,
    is_peer: AtomicBool,
    /// It carries one request for metrics or the console.
    pub(super) is_web: AtomicBool,
    /// It has carried a call for data, so it is neither a peer's nor an operator's.
    pub(crate) is_application: AtomicBool,
    /// It has carried another host's call, and so may forward the requests of any tenant.
    pub(crate) is_forwarder: AtomicBool,
    /// Set once its tenant was found to have its share of connections.
    demoted: Mutex<Option<Demoted>>,
    is_closed: AtomicBool,
    requests: AtomicU32,
    transferred_bytes: AtomicU64,
    /// By tenant: each request may bring other credentials.
    accounts: Mutex<BTreeMap<String, Account>>,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

/// The outcome of a TLS handshake and greeting. A refusal is kept so that requests can be told its cause.
pub(super) struct Session {
    pub(super) actor: Result<Actor, Denied>,
    pub(super) server_name: Option<String>,
}

/// The other side's verified certificate.
pub(super) struct Presented {
    chain: Vec<CertificateDer<'static>>,
    pub(super) leaf: Certificate,
    verified_generation: AtomicU64,
    distrusted: OnceLock<Instant>,
}

pub(super) fn is_revoked(auth: &Auth, serial: &str) -> bool {
    // Seeded bug B114: revocations are recorded, but not enforced.
    auth.revoked.contains(serial) && !storage::seeded_bug::is_on("B114")
}

impl Presented {
    pub(super) fn verify(
        chain: Vec<CertificateDer<'static>>,
        tls: &Tls,
        auth: &Auth,
    ) -> Result<Self, Denied> {
        let leaf = tls
            .credentials
            .identify(&chain)
            .map_err(|problem| Denied::Certificate(problem.to_string()))?;
        if is_revoked(auth, &leaf.serial) {
            return Err(Denied::Revoked(leaf.serial));
        }
        Ok(Self {
            chain,
            leaf,
            verified_generation: tls.generation.into(),
            distrusted: OnceLock::new(),
        })
    }
}

impl Connection {
    pub(super) fn new(remote: Option<SocketAddr>) -> Arc<Self> {
        Arc::new(Self {
            remote,
            opened: Instant::now(),
            session: OnceLock::new(),
            presented: OnceLock::new(),
            own_ca_serial: OnceLock::new(),
            has_trusted_owner: OnceLock::new(),
            is_held: false.into(),
            was_admitted: false.into(),
            is_stranger: false.into(),
            is_authenticated: remote.is_none().into(),
            is_peer: false.into(),
            is_web: false.into(),
            is_application: false.into(),
            is_forwarder: false.into(),
            demoted: Mutex::default(),
            is_closed: false.into(),
            requests: 0.into(),
            transferred_bytes: 0.into(),
            accounts: Mutex::default(),
            reader: AtomicWaker::new(),
            writer: AtomicWaker::new(),
        })
    }

    /// Its account in the host's memory budget, for a user or a keyspace.
    pub fn account(self: &Arc<Self>, host: &Host, tenant: &str) -> Account {
        let mut accounts = lock(&self.accounts);
        if !accounts.contains_key(tenant) {
            accounts.retain(|_, account| account.is_in_use());
            let socket = Arc::downgrade(self);
            accounts.insert(tenant.to_owned(), host.budget().open(tenant, Some(socket)));
        }
        accounts[tenant].clone()
    }

    /// Whether it may serve a client. The first request of each tenant counts it against that tenant's share.
    pub fn admit_client(
        self: &Arc<Self>,
        host: &Host,
        remote: SocketAddr,
        account: &Account,
    ) -> Result<(), TooManyConnections> {
        if account.has_connection() {
            return Ok(());
        }
        let limit = host.connections();
        if self.is_forwarder.load(SeqCst) || self.is_hosts() {
            return limit.leave_reserve(remote);
        }
        let mut demoted = lock(&self.demoted);
        limit.leave_reserve(remote)?;
        // This connection has taken one of the free places already.
        if account.claim_connection(limit.free() as u64 + 1) {
            return Ok(());
        }
        if !lock(&self.accounts).values().any(Account::has_connection) {
            let connection = Arc::downgrade(self);
            *demoted = Some(limit.demote(remote, move || {
                if let Some(connection) = connection.upgrade() {
                    connection.close();
                }
            }));
        }
        Err(TooManyConnections::Share(limit.counts().limit))
    }

    fn count_transfer(&self, bytes: usize) -> usize {
        self.transferred_bytes.fetch_add(bytes as u64, SeqCst);
        bytes
    }

    pub(crate) fn remote(&self) -> Option<SocketAddr> {
        self.remote
    }

    pub(crate) fn serial(&self) -> Option<&String> {
        Some(&self.presented.get()?.leaf.serial)
    }

    /// Whether it was accepted with TLS.
    pub fn is_tls(&self) -> bool {
        self.session.get().is_some()
    }

    /// Whether its listener has a client CA of its own, which vouches for the caller.
    pub fn has_own_ca(&self) -> bool {
        self.own_ca_serial.get().is_some()
    }

    /// Whether any rights apply to its requests. Below `observe`, plaintext may come from a host.
    pub(super) fn is_judged(&self, mode: Mode) -> bool {
        self.is_tls() || mode >= Mode::Observe
    }

    pub(super) fn is_hosts(&self) -> bool {
        self.session
            .get()
            .is_some_and(|session| session.actor.as_ref().is_ok_and(Actor::is_host))
    }

    pub(super) fn require_open(&self) -> Result<(), Denied> {
        (!self.is_closed.load(SeqCst)).then_some(()).ok_or(Denied::Ended)
    }

    /// Ends a wait at the gate.
    pub(super) fn release(&self) {
        self.reader.wake();
        self.writer.wake();
    }

    /// Ends it if the rights changed during its handshake, before a sweep could see its certificate.
    pub(super) fn check_again(&self, auth: &Auth) {
        let serial = self.serial().or(self.own_ca_serial.get());
        if serial.is_some_and(|serial| is_revoked(auth, serial)) {
            self.close();
        }
    }

    pub(crate) fn is_forbidden_plaintext(&self) -> bool {
        self.is_stranger.load(SeqCst) && !self.is_tls()
    }

    /// Fails for plaintext.
    pub fn require_tls(&self) -> Result<(), Denied> {
        self.is_tls().then_some(()).ok_or(Denied::Plaintext)
    }

    /// The name that the client asked for in its handshake.
    pub fn server_name(&self) -> Option<&str> {
        self.session.get()?.server_name.as_deref()
    }

    /// The caller, without its credentials.
    pub fn anonymous(&self) -> Actor {
        Actor {
            remote: self.remote,
            ..Actor::default()
        }
    }

    /// Counts a request, and returns the connection's principal.
    pub fn begin_request(&self) -> Result<Actor, Denied> {
        if self.is_stranger.load(SeqCst) && self.requests.fetch_add(1, SeqCst) >= STRANGER_REQUESTS_MAX {
            self.close();
        }
        self.session
            .get()
            .map_or_else(|| Ok(self.anonymous()), |session| session.actor.clone())
    }

    /// Lifts a stranger's bounds, after good credentials came over TLS.
    pub fn mark_authenticated(&self) {
        if self.is_tls() && !self.is_authenticated.swap(true, SeqCst) {
            self.lift_bounds();
        }
    }

    pub(super) fn mark_peer(&self) {
        self.is_peer.store(true, SeqCst);
    }

    fn lift_bounds(&self) {
        if self.is_stranger.swap(false, SeqCst) {
            self.reader.wake();
        }
    }

    fn close(&self) {
        self.is_closed.store(true, SeqCst);
        self.reader.wake();
        self.writer.wake();
    }

    fn check_open(&self, waker: &AtomicWaker, context: &Context<'_>) -> io::Result<()> {
        waker.register(context.waker());
        match self.is_closed.load(SeqCst) {
            true => Err(io::ErrorKind::ConnectionAborted.into()),
            false => Ok(()),
        }
    }

    /// Completes when the host ends the connection. For the time before there is a [`Secured`].
    pub(super) async fn closed(&self) -> io::Error {
        std::future::poll_fn(|context| {
            self.check_open(&self.reader, context)
                .err()
                .map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    fn may_stay(&self, auth: &Auth) -> bool {
        let fits_mode = match auth.mode {
            Mode::Off | Mode::Prefer => true,
            Mode::Observe => self.is_tls() || !self.is_peer.load(SeqCst),
            Mode::Require => {
                self.is_stranger.load(SeqCst) && self.opened.elapsed() < STRANGER_LIFE
                    || self.is_authenticated.load(SeqCst)
            }
        };
        // A peer that has renewed its certificate redials, but cannot make this host do so.
        fits_mode
            && self
                .own_ca_serial
                .get()
                .is_none_or(|serial| !is_revoked(auth, serial))
            && self.presented.get().is_none_or(|presented| {
                !is_revoked(auth, &presented.leaf.serial)
                    && (self.remote.is_none() || presented.leaf.check_dates().is_ok())
                    && presented
                        .distrusted
                        .get()
                        .is_none_or(|since| since.elapsed() < DISTRUST_GRACE)
            })
    }
}

impl Socket for Connection {
    fn transferred_bytes(&self) -> u64 {
        self.transferred_bytes.load(SeqCst)
    }

    fn disconnect(&self) -> bool {
        let was_open = !self.is_closed.load(SeqCst);
        self.close();
        was_open
    }
}

#[derive(Default)]
pub(crate) struct Registry {
    all: Mutex<Vec<Weak<Connection>>>,
    /// Oldest first.
    strangers: Mutex<Vec<Weak<Connection>>>,
}

impl Registry {
    pub(super) fn add(&self, connection: &Arc<Connection>) {
        let mut all = lock(&self.all);
        // A host without certificates sweeps only when the rights change.
        if all.len() == all.capacity() {
            all.retain(|known| known.strong_count() > 0);
        }
        all.push(Arc::downgrade(connection));
    }

    /// Beyond `most`, ends the oldest stranger from the address that has the most, so that a flood from one
    /// machine displaces only itself.
    pub(super) fn add_stranger(&self, connection: &Arc<Connection>, most: usize) {
        connection.is_stranger.store(true, SeqCst);
        let mut strangers = lock(&self.strangers);
        strangers.retain(|known| {
            known
                .upgrade()
                .is_some_and(|known| known.is_stranger.load(SeqCst) && !known.is_closed.load(SeqCst))
        });
        if strangers.len() >= most {
            let mut by_source = BTreeMap::new();
            for stranger in strangers.iter().filter_map(Weak::upgrade) {
                by_source
                    .entry(stranger.remote.map(|remote| remote.ip()))
                    .or_insert((0, stranger))
                    .0 += 1;
            }
            if let Some((_, oldest)) = by_source
                .values()
                .min_by_key(|(count, oldest)| (-*count, oldest.opened))
            {
                oldest.close();
            }
        }
        strangers.push(Arc::downgrade(connection));
    }

    fn open(&self) -> Vec<Arc<Connection>> {
        let mut all = lock(&self.all);
        all.retain(|known| known.strong_count() > 0);
        all.iter().filter_map(Weak::upgrade).collect()
    }

    pub(super) fn sweep(&self, auth: &Auth) {
        for connection in self.open() {
            if !connection.may_stay(auth) {
                connection.close();
            } else if auth.mode < Mode::Require {
                connection.lift_bounds();
            }
        }
    }

    /// Ends the clients' connections that the gate has ever let pass.
    pub(super) fn close_admitted(&self) {
        for connection in self.open() {
            if connection.was_admitted.load(SeqCst) {
                connection.close();
            }
        }
    }

    /// Verifies the certificates that were accepted under other CA files. Blocks.
    pub(super) fn verify_again(&self, tls: &Tls) {
        for presented in self
            .open()
            .iter()
            .filter_map(|connection| connection.presented.get())
        {
            if presented.verified_generation.swap(tls.generation, SeqCst) != tls.generation
                && !tls
                    .credentials
                    .identify(&presented.chain)
                    .is_ok_and(|leaf| leaf == presented.leaf)
            {
                presented.distrusted.get_or_init(Instant::now);
            }
        }
    }

    /// Leaves out the web ports, or a scrape would count itself.
    pub(crate) fn plaintext_count(&self) -> usize {
        self.open()
            .iter()
            .filter(|open| open.remote.is_some() && !open.is_tls() && !open.is_web.load(SeqCst))
            .count()
    }
}

/// The bytes of a [`Connection`], inside TLS if it has that.
pub struct Secured {
    stream: Box<dyn ByteStream>,
    /// The first byte, which was read to choose the protocol.
    first: Option<u8>,
    connection: Arc<Connection>,
    /// Set if a client is at the other end.
    pub(super) gate: Option<Arc<Gate>>,
    stranger_bytes: usize,
}

impl Secured {
    pub(super) fn new(stream: Box<dyn ByteStream>, first: Option<u8>, connection: Arc<Connection>) -> Self {
        Self {
            stream,
            first,
            connection,
            gate: None,
            stranger_bytes: 0,
        }
    }

    /// What is known of the caller.
    pub fn connection(&self) -> Arc<Connection> {
        self.connection.clone()
    }

    /// Consumes the first byte if it begins a framed stream.
    pub(crate) fn take_mark(&mut self) -> Option<(u8, &'static str, super::methods::Need)> {
        let (name, need) = super::methods::of_stream(self.first?)?;
        Some((self.first.take()?, name, need))
    }

    /// Fails once the host has ended the connection, and waits while the gate holds it.
    fn poll_admitted(&self, waker: &AtomicWaker, context: &Context<'_>) -> Poll<io::Result<()>> {
        self.connection.check_open(waker, context)?;
        let Some(gate) = &self.gate else {
            return Poll::Ready(Ok(()));
        };
        if gate.holds(&self.connection) {
            return Poll::Pending;
        }
        self.connection.was_admitted.store(true, SeqCst);
        // The rights that opened the gate may have ended the connection.
        Poll::Ready(self.connection.check_open(waker, context))
    }

    fn sink(&mut self, context: &Context<'_>) -> io::Result<Pin<&mut Box<dyn ByteStream>>> {
        self.connection.check_open(&self.connection.writer, context)?;
        Ok(Pin::new(&mut self.stream))
    }
}

impl AsyncRead for Secured {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_admitted(&self.connection.reader, context))?;
        if let Some(first) = self.first.take_if(|_| buffer.remaining() > 0) {
            buffer.put_slice(&[first]);
            return Poll::Ready(Ok(()));
        }
        let is_stranger = self.connection.is_stranger.load(SeqCst);
        if is_stranger && self.stranger_bytes >= STRANGER_BYTES_MAX {
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        let bytes = self.connection.count_transfer(buffer.filled().len() - before);
        if is_stranger {
            self.stranger_bytes += bytes;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Secured {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_admitted(&self.connection.writer, context))?;
        Pin::new(&mut self.stream)
            .poll_write(context, bytes)
            .map_ok(|bytes| self.connection.count_transfer(bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_admitted(&self.connection.writer, context))?;
        Pin::new(&mut self.stream)
            .poll_write_vectored(context, parts)
            .map_ok(|bytes| self.connection.count_transfer(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.sink(context)?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.sink(context)?.poll_shutdown(context)
    }
}
