//! Who is calling, and what they may do.
//!
//! ```text
//! accept, dial       TLS below every protocol; a connection yields one principal
//! connection         ends connections that are no longer good, and bounds those that never were
//! passwords, tokens  logins, whose user replaces the connection's principal
//! methods, layer     the table of what each call needs, applied before any message is read
//! rights, replicate  this host's copy of the placement group's users, roles and mode
//! gate               holding clients back until that copy is confirmed, after a start or a pause
//! exposure           listeners that are open to a network
//! local_users        which users of this machine may reach a keyspace without credentials
//! lost_rights        fetching that copy again when its file is lost
//! audit              the record of changes, logins and refusals
//! ```
//!
//! Key ranges are checked where requests are decoded: `service::data::authorize`, and the etcd front end.

mod accept;
mod audit;
mod certificates;
mod connection;
mod dial;
mod exposure;
mod gate;
mod hashes;
mod host_api;
mod layer;
mod listener;
mod local_users;
mod lost_rights;
pub mod methods;
mod passwords;
mod principal;
mod replicate;
mod request_ids;
mod rights;
mod socket_owner;
mod tokens;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use client::Connector;
use placement::auth::Mode;
use tokio::sync::watch;
use tokio::time::Instant;

pub use accept::Port;
pub use audit::Event;
pub(crate) use certificates::{Certificates, watch_certificates};
pub use connection::{Connection, Secured};
pub use exposure::Exposed;
pub(crate) use exposure::{check_exposure, exposure_warning, watch_exposure};
pub(crate) use gate::keep_gate;
pub use hashes::{BCRYPT_COST_MAX, HashScheme};
pub(crate) use layer::{admit_at_port, authorize, pass_actor_on};
pub use listener::ListenerTls;
pub(crate) use lost_rights::record_rights;
pub use passwords::PasswordError;
pub use principal::{Actor, Denied, Principal, User};
pub use replicate::{ChangeError, Changed};
pub(crate) use replicate::{await_version, follow_auth, set_mode, sync_server};
pub use rights::{Rights, Verb};

use crate::config::SecurityConfig;
use crate::host::{StoredAuth, placeholder_auth};
use crate::sync::lock;

const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A host's certificates, rights and audit log.
pub struct Security {
    config: SecurityConfig,
    /// The connector below TLS.
    transport: Arc<dyn Connector>,
    /// The same for callers' requests. The host's own must find out who really answers at its address.
    forwarding: Arc<dyn Connector>,
    /// Of the host's own port, if that is a loopback socket.
    loopback_address: OnceLock<SocketAddr>,
    pub(crate) certificates: Option<Certificates>,
    pub(crate) connections: connection::Registry,
    pub(crate) audit: audit::Audit,
    rights: watch::Sender<Arc<Rights>>,
    gate: Arc<gate::Gate>,
    /// Set if this host started without its rights.
    loss: Option<lost_rights::Loss>,
    /// Held while new rights are stored and published.
    installing: Mutex<()>,
    passwords: passwords::Passwords,
    dial_epoch: AtomicU64,
    warned: Mutex<Option<Instant>>,
    pub(crate) request_ids: Mutex<request_ids::RecentIds>,
}

impl Security {
    pub(crate) fn new(
        config: SecurityConfig,
        certificates: Option<Certificates>,
        auth: StoredAuth,
        transport: Arc<dyn Connector>,
        forwarding: Arc<dyn Connector>,
        context: raft::HostContext,
    ) -> Arc<Self> {
        let (auth, loss) = match auth {
            StoredAuth::Found(auth) => (auth, None),
            StoredAuth::Lost(known) => (
                placeholder_auth(certificates.is_some()),
                Some(lost_rights::Loss::new(known)),
            ),
        };
        Arc::new(Self {
            loss,
            gate: gate::Gate::new(context),
            rights: watch::Sender::new(Rights::new(Arc::new(auth), config.stale_max_ms > 0)),
            config,
            certificates,
            transport,
            forwarding,
            loopback_address: OnceLock::new(),
            connections: Default::default(),
            audit: Default::default(),
            installing: Mutex::default(),
            passwords: Default::default(),
            dial_epoch: AtomicU64::new(0),
            warned: Mutex::default(),
            request_ids: Mutex::default(),
        })
    }

    /// The rights in force.
    pub fn rights(&self) -> Arc<Rights> {
        self.rights.borrow().clone()
    }

    /// Signals each change of the rights.
    pub fn changes(&self) -> watch::Receiver<Arc<Rights>> {
        self.rights.subscribe()
    }

    /// The mode in force.
    pub fn mode(&self) -> Mode {
        self.rights.borrow().auth.mode
    }

    /// Grows with each new mode or certificate. Connections of an earlier epoch should be drained, since the
    /// other side may soon end them.
    pub fn dial_epoch(&self) -> u64 {
        self.dial_epoch.load(Ordering::Acquire)
    }

    /// Applies the mode to the outcome of a client's check: a denial is ignored, logged or returned.
    pub fn enforce(&self, actor: &Actor, action: &str, checked: Result<(), Denied>) -> Result<(), Denied> {
        let Err(denied) = checked else { return Ok(()) };
        match self.mode() {
            Mode::Off | Mode::Prefer => {}
            Mode::Observe => self.record(Event::WouldRefuse, actor, action, &denied),
            Mode::Require => return Err(self.refuse(actor, action, denied)),
        }
        Ok(())
    }

    pub(crate) fn refuse(&self, actor: &Actor, action: &str, denied: Denied) -> Denied {
        self.record(Event::Refusal, actor, action, &denied);
        denied
    }

    /// Logs a failure that repeats until an operator acts.
    pub(crate) fn warn(&self, message: std::fmt::Arguments<'_>) {
        let mut warned = lock(&self.warned);
        if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned = Some(Instant::now());
            tracing::warn!("{message}");
        }
    }
}
