//! A member that has lost its `auth` file.
//!
//! It serves only hosts until it has fetched the rights again. They count only if the placement group's quorum confirms
//! them: a replica's own checkpoint may be older than a revocation, or than the mode `require`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use client::Connector;
use futures_util::FutureExt;
use futures_util::future::select_ok;
use godwit_control::proto::FetchAuthRequest;
use placement::auth::{Auth, Mode};
use tonic::Status;
use tonic::transport::Endpoint;

use super::replicate::{HOST_TIMEOUT, POLL_INTERVAL, client_on, fetch_auth, unavailable};
use super::{Actor, Denied, Security};
use crate::host::{Host, Transport};
use crate::membership::Membership;
use crate::sync::lock;

/// Whether a host still lacks the rights that it had.
pub(super) struct Loss {
    is_pending: AtomicBool,
    transport: Transport,
}

impl Loss {
    pub(super) fn new(transport: Transport) -> Self {
        tracing::warn!(
            "this host has no usable `auth` file, and refuses clients until it has fetched the rights from the \
             placement group; if it cannot, stop this host and copy `auth` from another"
        );
        Self {
            is_pending: AtomicBool::new(true),
            transport,
        }
    }

    /// Call it after the rights are in force.
    pub(super) fn end(&self) {
        if self.is_pending.swap(false, Ordering::Release) {
            tracing::info!("fetched the rights; clients are served");
        }
    }
}

impl Security {
    /// Whether this host has lost its rights, and has yet to fetch them.
    pub(crate) fn has_lost_rights(&self) -> bool {
        self.loss
            .as_ref()
            .is_some_and(|loss| loss.is_pending.load(Ordering::Acquire))
    }

    /// Refuses all but hosts while the rights are lost. Every listener calls it before it serves a request.
    pub fn require_rights(&self, actor: &Actor) -> Result<(), Denied> {
        match self.has_lost_rights() && !actor.is_host() {
            true => Err(Denied::RightsLost),
            false => Ok(()),
        }
    }
}

/// Keeps what a later start needs to notice that `auth` is lost: that file, and the identity's record of it.
pub(crate) async fn record_rights(host: Host, membership: Membership) {
    let mut changes = host.security().changes();
    loop {
        changes.mark_unchanged();
        if record(&host, &membership).await.is_none() {
            tokio::time::sleep(POLL_INTERVAL).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn record(host: &Host, membership: &Membership) -> Option<()> {
    let security = host.security();
    if security.has_lost_rights() {
        return None;
    }
    // The directory is of a release that stored no empty rights, or it had lost them by then.
    if !host.folder().has("auth").ok()? {
        let confirmed = tokio::time::timeout(HOST_TIMEOUT, host.refresh_auth(true));
        confirmed.await.ok()?.ok()?;
        let _installing = lock(&security.installing);
        host.folder().write_auth(&security.rights().auth).ok()?;
    }
    let transport = Transport::of(&security.rights().auth);
    membership.record_transport(transport).await.ok()
}

/// The cluster's newest rights, from the first source that has them. The local replica does not suffice: in the mode
/// `off` its leader dials in plaintext, which this host refuses if it has certificates.
pub(super) async fn fetch(host: &Host) -> Result<Auth, Status> {
    let map = host.map();
    let others = map.placement.values().filter(|id| **id != host.id());
    let others = others.filter_map(|id| Some(&map.hosts.get(id)?.address));
    let mut sources = vec![from_own_replica(host).boxed()];
    let may_be_plaintext = may_be_plaintext(host);
    for address in others.chain(&host.config().join) {
        sources.push(from_peer(host, address, host.connector()).boxed());
        if may_be_plaintext {
            sources.push(from_plaintext_peer(host, address).boxed());
        }
    }
    Ok(select_ok(sources).await?.0)
}

async fn from_own_replica(host: &Host) -> Result<Auth, Status> {
    let local = host
        .live_placement()
        .ok_or_else(|| unavailable("this host has no placement replica"))?;
    local.group.read_index_here().await.map_err(unavailable)?;
    let state = local.machine.state();
    // The first entry may raise the mode.
    state
        .cluster_id()
        .ok_or_else(|| unavailable("the cluster is being created"))?;
    Ok(state.auth().clone())
}

async fn from_peer(host: &Host, address: &str, connector: Arc<dyn Connector>) -> Result<Auth, Status> {
    let endpoint = Endpoint::try_from(format!("http://{address}")).map_err(unavailable)?;
    let request = FetchAuthRequest {
        cluster_id: host.cluster_id().unwrap_or_default(),
        known_revision: 0,
        confirm: true,
    };
    let client = client_on(client::grpc::lazy_channel(&endpoint, connector));
    Ok(fetch_auth(client, request).await?.unwrap_or_default())
}

/// The first host of a plaintext cluster to get certificates reaches no other with them.
fn may_be_plaintext(host: &Host) -> bool {
    let security = host.security();
    let has_seen_tls = host.look_at_placement(|state| state.auth().mode > Mode::Off);
    security.certificates.is_some()
        && security
            .loss
            .as_ref()
            .is_some_and(|loss| loss.transport != Transport::Tls)
        && has_seen_tls != Some(true)
}

/// Rights of a higher mode count only if they arrive over TLS.
async fn from_plaintext_peer(host: &Host, address: &str) -> Result<Auth, Status> {
    let auth = from_peer(host, address, host.security().transport.clone()).await?;
    match auth.mode {
        Mode::Off => Ok(auth),
        _ => Err(unavailable("the cluster uses TLS")),
    }
}
