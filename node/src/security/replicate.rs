//! Changing the rights, and bringing them to every host.
//!
//! A host copies them from its placement replica, or polls the one whose shard map it follows. It stores each
//! revision, so that a restart cannot lower the mode, and keeps serving by it when it is cut off.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use client::BoxFuture;
use futures_util::FutureExt;
use futures_util::future::{join_all, select_ok};
use godwit_control::proto::auth_sync_client::AuthSyncClient;
use godwit_control::proto::auth_sync_server::{AuthSync, AuthSyncServer};
use godwit_control::proto::{CatchUpReply, CatchUpRequest, FetchAuthReply, FetchAuthRequest};
use placement::auth::{Auth, AuthChange, Mode};
use placement::{Accepted, ClusterVersion, Command, HostId, Refusal};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::tokens::fresh_key;
use super::{Actor, Denied, Rights, lock};
use crate::host::{FolderError, Host, ProposeFailure};

pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Below the five seconds that etcdctl waits for a change.
pub(super) const HOST_TIMEOUT: Duration = Duration::from_secs(3);
/// For calls on the connections that the next mode ends.
const DRAIN_PAUSE: Duration = Duration::from_secs(2);

/// A committed change.
#[derive(Debug)]
pub struct Changed {
    /// The revision that it made.
    pub revision: u64,
    /// The hosts that have not confirmed it.
    pub lagging: Vec<HostId>,
}

/// Why rights were not changed, as far as is known.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ChangeError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Propose(#[from] ProposeFailure),
    #[error("the mode stays {}, as host {} does not confirm it: start or decommission it", .0.name(), .1.0)]
    Lagging(Mode, HostId),
    #[error("host {} at {} is not ready for TLS, which needs --certs-dir: {}", .0.0, .1, .2)]
    NoTls(HostId, String, std::io::Error),
}

impl From<ChangeError> for Status {
    fn from(error: ChangeError) -> Self {
        let code = match error {
            ChangeError::Propose(ProposeFailure::NoLeader(_)) => Code::Unavailable,
            ChangeError::Propose(ProposeFailure::Unknown(_)) => Code::Unknown,
            _ => Code::FailedPrecondition,
        };
        Self::new(code, error.to_string())
    }
}

pub(super) fn unavailable(error: impl ToString) -> Status {
    Status::unavailable(error.to_string())
}

pub(super) fn change_auth(
    host: &Host,
    actor: Actor,
    change: AuthChange,
) -> BoxFuture<Result<Changed, ChangeError>> {
    let host = host.clone();
    Box::pin(async move {
        let command = auth_command(&host, change);
        await_version(&host, command.version_required()).await?;
        match super::audit::propose_for(&host, actor, &command)
            .await?
            .into_result()?
        {
            Accepted::AuthChanged(revision) => Ok(distribute(&host, revision).await),
            other => Err(ProposeFailure::Unknown(format!("an unexpected answer: {other:?}")).into()),
        }
    })
}

/// A host that has just started learns the version from the controller's next poll.
pub(crate) async fn await_version(host: &Host, required: ClusterVersion) -> Result<(), Refusal> {
    let began = Instant::now();
    while host.cluster_version() < required {
        if began.elapsed() >= HOST_TIMEOUT {
            let active = host.cluster_version();
            return Err(Refusal::VersionTooLow { required, active });
        }
        sleep(RETRY_PAUSE).await;
    }
    Ok(())
}

/// Keeps a change of users or roles that would be refused out of the placement log, which all tenants share.
/// The refusal counts only if this host's copy of the rights is confirmed to be the newest.
pub(super) async fn foreseen_refusal(host: &Host, command: &Command) -> Option<Refusal> {
    let Command::ChangeAuth {
        change: AuthChange::Realm(keyspace, change),
        ..
    } = command
    else {
        return None;
    };
    let refusal = || host.security().rights().auth.refusal(keyspace.as_deref(), change);
    refusal()?;
    timeout(HOST_TIMEOUT, host.refresh_auth(true)).await.ok()?.ok()?;
    refusal().map(Refusal::Auth)
}

pub(crate) fn auth_command(host: &Host, change: AuthChange) -> Command {
    Command::ChangeAuth {
        change,
        fresh_key: fresh_key(),
        now_ms: host.now_ms(),
    }
}

/// Goes to `goal` one mode at a time, each once all hosts are in the one before.
pub(crate) async fn set_mode(host: &Host, actor: Actor, goal: Mode) -> Result<Changed, ChangeError> {
    let auth = host.security().rights().auth.clone();
    let (mut from, mut changed) = (auth.mode, distribute(host, auth.revision).await);
    while from != goal {
        let to = from.toward(goal);
        // Hosts treat each other alike in the two highest modes.
        if let Some(host) = changed.lagging.first().filter(|_| from != Mode::Require) {
            return Err(ChangeError::Lagging(from, *host));
        }
        match from {
            Mode::Off => probe_members(host).await?,
            Mode::Prefer => sleep(DRAIN_PAUSE).await,
            Mode::Observe | Mode::Require => {}
        }
        changed = host
            .change_auth(actor.clone(), AuthChange::SetMode { from, to })
            .await?;
        if (from, to) == (Mode::Prefer, Mode::Observe) {
            // Until now anybody could fetch the token key, as a host does.
            changed = host.change_auth(actor.clone(), AuthChange::RevokeTokens).await?;
        }
        from = to;
    }
    Ok(changed)
}

async fn probe_members(host: &Host) -> Result<(), ChangeError> {
    let probes = host
        .map()
        .hosts
        .clone()
        .into_iter()
        .map(|(id, member)| async move {
            let probed =
                wire::stall_timeout(HOST_TIMEOUT, super::dial::probe_tls(host, &member.address)).await;
            probed
                .map_err(Into::into)
                .flatten()
                .map_err(|error| ChangeError::NoTls(id, member.address, error))
        });
    join_all(probes).await.into_iter().collect()
}

async fn distribute(host: &Host, revision: u64) -> Changed {
    let calls = host
        .map()
        .hosts
        .clone()
        .into_iter()
        .map(|(id, member)| async move {
            let call = async {
                // Seeded bug B113: a change of the rights returns before the other hosts enforce it.
                if id == host.id() || storage::seeded_bug::is_on("B113") {
                    return catch_up_auth(host, revision).await;
                }
                let request = CatchUpRequest {
                    cluster_id: host.cluster_id().unwrap_or_default(),
                    revision,
                };
                sync_client(host, &member.address)?
                    .catch_up(request)
                    .await
                    .map(drop)
            };
            (!matches!(timeout(HOST_TIMEOUT, call).await, Ok(Ok(())))).then_some(id)
        });
    let lagging = Vec::from_iter(join_all(calls).await.into_iter().flatten());
    if !lagging.is_empty() {
        tracing::warn!(revision, ?lagging, "some hosts have not confirmed the rights");
    }
    Changed { revision, lagging }
}

async fn catch_up_auth(host: &Host, revision: u64) -> Result<(), Status> {
    let catching_up = async {
        while host.refresh_auth(false).await.is_err() || host.security().rights().auth.revision < revision {
            sleep(RETRY_PAUSE).await;
        }
    };
    timeout(HOST_TIMEOUT, catching_up).await.map_err(unavailable)
}

pub(crate) async fn follow_auth(host: Host) {
    let (security, stale_max) = (
        host.security(),
        Duration::from_millis(host.config().security.stale_max_ms),
    );
    let mut confirmed: Option<Instant> = None;
    loop {
        let began = Instant::now();
        if let Ok(Ok(())) = timeout(HOST_TIMEOUT, host.refresh_auth(!stale_max.is_zero())).await {
            confirmed = Some(began);
        }
        let is_stale = !stale_max.is_zero() && confirmed.is_none_or(|at| at.elapsed() > stale_max);
        if is_stale != security.rights().is_stale {
            security
                .rights
                .send_modify(|rights| *rights = Rights::new(rights.auth.clone(), is_stale));
        }
        tokio::join!(
            sleep(POLL_INTERVAL),
            register_certificate(&host),
            register_own_cas(&host)
        );
    }
}

/// Lets the placement group revoke this host's certificate when the host is decommissioned.
async fn register_certificate(host: &Host) {
    let auth = host.security().rights().auth.clone();
    if let Some(tls) = host.security().certificates.as_ref().map(|files| files.current())
        && auth.mode > Mode::Off
        && !host.security().has_lost_rights()
        && auth.host_serials.get(&host.id()) != Some(tls.serial())
    {
        let command = auth_command(host, AuthChange::HostSerial(host.id(), tls.serial().clone()));
        drop(timeout(POLL_INTERVAL, host.propose(&command)).await);
    }
}

/// Makes the other hosts' listeners refuse the keyspaces for which this one demands a certificate from their own CA.
async fn register_own_cas(host: &Host) {
    let own = BTreeSet::from_iter(host.config().etcd.with_own_ca().map(str::to_owned));
    let recorded = host.security().rights().auth.own_cas.get(&host.id()).cloned();
    if own != recorded.unwrap_or_default() && !host.security().has_lost_rights() {
        let change = host.change_auth(Actor::default(), AuthChange::OwnCas(host.id(), own));
        drop(timeout(POLL_INTERVAL, change).await);
    }
}

/// Copies the newest rights from the first placement replica that can confirm them. This host's own may be far behind.
pub(super) fn confirm_anywhere(host: Host) -> BoxFuture<Result<(), Status>> {
    Box::pin(async move {
        let (host, map) = (&host, host.map());
        let mut sources = vec![refresh_auth(host, true).boxed()];
        let others = map.placement.values().filter(|id| **id != host.id());
        for member in others.filter_map(|id| map.hosts.get(id)) {
            sources.push(copy_from(host, &member.address, true).boxed());
        }
        select_ok(sources).await.map(drop)
    })
}

async fn copy_from(host: &Host, address: &str, confirm: bool) -> Result<(), Status> {
    let known_revision = match host.security().has_lost_rights() {
        true => return Err(Denied::RightsLost.into()),
        false => host.security().rights().auth.revision,
    };
    let request = FetchAuthRequest {
        cluster_id: host.cluster_id().unwrap_or_default(),
        known_revision,
        confirm,
    };
    let newer = fetch_auth(sync_client(host, address)?, request).await?;
    newer.map_or(Ok(()), |auth| install_auth(host, auth).map_err(unavailable))
}

pub(super) async fn refresh_auth(host: &Host, confirm: bool) -> Result<(), Status> {
    if host.security().has_lost_rights() {
        let auth = Box::pin(super::lost_rights::fetch(host)).await?;
        return install_auth(host, auth).map_err(unavailable);
    }
    let Some(local) = host.live_placement() else {
        let followed = host.channels().followed();
        let address = followed.ok_or_else(|| unavailable("no placement replica is in reach"))?;
        return copy_from(host, &address, confirm).await;
    };
    if confirm {
        local.group.read_index_here().await.map_err(unavailable)?;
    }
    let known_revision = host.security().rights().auth.revision;
    let newer = Some(local.machine.state().auth())
        .filter(|auth| auth.revision > known_revision)
        .cloned();
    newer.map_or(Ok(()), |auth| install_auth(host, auth).map_err(unavailable))
}

/// Takes a cluster's rights before this host becomes its member, and so before it serves anything.
pub(crate) async fn adopt_auth(host: &Host, seed: &str, cluster_id: String) -> Result<(), Status> {
    let auth = fetch_auth(
        sync_client(host, seed)?,
        FetchAuthRequest {
            cluster_id,
            ..Default::default()
        },
    )
    .await?;
    install_auth(host, auth.unwrap_or_default()).map_err(unavailable)
}

/// Fails at a server that does not know the call, which may be no host at all.
pub(super) async fn fetch_auth(
    mut client: AuthSyncClient<Channel>,
    request: FetchAuthRequest,
) -> Result<Option<Auth>, Status> {
    let encoded = client.fetch(request).await?.into_inner().auth;
    let decoded = (!encoded.is_empty())
        .then(|| serde_json::from_slice(&encoded))
        .transpose();
    decoded.map_err(|_| Status::internal("the rights cannot be decoded"))
}

fn sync_client(host: &Host, address: &str) -> Result<AuthSyncClient<Channel>, Status> {
    host.channels()
        .channel(address)
        .map(client_on)
        .map_err(unavailable)
}

pub(super) fn client_on(channel: Channel) -> AuthSyncClient<Channel> {
    AuthSyncClient::new(channel).max_decoding_message_size(usize::MAX)
}

/// Enforces them even if they cannot be stored: a full disk must not hold up a revocation.
fn install_auth(host: &Host, auth: Auth) -> Result<(), FolderError> {
    let security = host.security();
    let _installing = lock(&security.installing);
    let (before, auth) = (security.rights().auth.clone(), Arc::new(auth));
    if auth.revision < before.revision || auth == before && !security.has_lost_rights() {
        return Ok(());
    }
    security.gate.note_revision(auth.revision);
    match host.folder().write_auth(&auth) {
        Err(error) if auth.mode != before.mode || !host.is_member() => return Err(error),
        Err(error) => tracing::error!(%error, "cannot store the rights"),
        Ok(()) => {}
    }
    security
        .rights
        .send_modify(|rights| *rights = Rights::new(auth.clone(), rights.is_stale));
    security.connections.sweep(&auth);
    if let Some(loss) = &security.loss {
        loss.end();
    }
    if auth.mode != before.mode {
        tracing::info!(mode = auth.mode.name(), "the security mode has changed");
        super::certificates::redial(host);
    }
    Ok(())
}

pub(crate) struct SyncService(Host);

pub(crate) fn sync_server(host: Host) -> AuthSyncServer<SyncService> {
    AuthSyncServer::new(SyncService(host))
}

impl SyncService {
    fn check_cluster(&self, cluster_id: &str) -> Result<(), Status> {
        let is_ours = self.0.cluster_id().is_some_and(|ours| ours == cluster_id);
        is_ours
            .then_some(())
            .ok_or_else(|| unavailable("this host is no member of that cluster"))
    }
}

#[godwit_rpc::service]
impl AuthSync for SyncService {
    async fn fetch(&self, request: Request<FetchAuthRequest>) -> Result<Response<FetchAuthReply>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        if self.0.security().has_lost_rights() {
            return Err(Denied::RightsLost.into());
        }
        match self.0.placement() {
            Some(_) => self.0.refresh_auth(request.confirm).await?,
            None if request.confirm => return Err(unavailable("this host has no placement replica")),
            None => {}
        }
        let auth = self.0.security().rights().auth.clone();
        // A founder requires TLS before its first entry says so, and must not pass for a plaintext cluster.
        let is_news = auth.revision > request.known_revision || auth.revision == 0 && auth.mode > Mode::Off;
        let encoded = is_news
            .then(|| serde_json::to_vec(&auth))
            .transpose()
            .map_err(unavailable)?;
        Ok(Response::new(FetchAuthReply {
            auth: encoded.unwrap_or_default().into(),
        }))
    }

    async fn catch_up(&self, request: Request<CatchUpRequest>) -> Result<Response<CatchUpReply>, Status> {
        self.check_cluster(&request.get_ref().cluster_id)?;
        catch_up_auth(&self.0, request.get_ref().revision).await?;
        Ok(Response::new(CatchUpReply {}))
    }
}
