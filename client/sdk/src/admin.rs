//! Operators' calls: a thin layer over the `Admin` service, with the client's connector and fail-over.
//!
//! A call that only looks is asked of one endpoint after another until one answers. A call that changes something
//! goes to the next endpoint only while it is certain that it had no effect; once it may have been received, a lost
//! connection is reported as [`AdminError::UnknownOutcome`], because asking again could do it twice.
//!
//! A host without a quorum of the placement group marks its answers as stale: see [`StaleAnswers`].

use std::{
    collections::VecDeque,
    error::Error,
    future::Future,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures_util::future::BoxFuture;
use tonic::{Code, Response, Status, metadata::MetadataMap, transport::Channel};

use crate::{
    config::ClientConfig,
    error::AdminError,
    proto::{
        CancelReply, CancelRequest, ChangeAdmissionReply, ChangeAdmissionRequest, ChangeLimitsReply,
        ChangeLimitsRequest, ChangeModelReply, ChangeModelRequest, ChangeWindowsReply, ChangeWindowsRequest,
        DepartureReply, DepartureRequest, DryRunReply, DryRunRequest, ExplainReply, ExplainRequest,
        HistoryReply, HistoryRequest, HostsReply, HostsRequest, InitReply, InitRequest, JoinReply,
        JoinRequest, LimitsReply, LimitsRequest, LoadReply, LoadRequest, MergeShardRequest, MigrationReply,
        MigrationsReply, MigrationsRequest, ModelsReply, ModelsRequest, MoveHomeRequest, MoveReplicaRequest,
        RecoverShardReply, RecoverShardRequest, ReplicaStatesReply, ReplicaStatesRequest, RestoreTrustReply,
        RestoreTrustRequest, ScrubReply, ScrubRequest, SetBalancerReply, SetBalancerRequest, ShardsReply,
        ShardsRequest, SplitShardRequest, StatusReply, StatusRequest, TrustReply, TrustRequest, UsageReply,
        UsageRequest, WindowsReply, WindowsRequest, admin_client,
    },
    seam::within,
    setback::{Kind, Refusal},
    shared::Shared,
    transport::{Relaying, connected, describe, ping},
};

type Admin = admin_client::AdminClient<Channel>;

/// A call that stores its reply elsewhere and returns the metadata. Without the reply's type, the code that dials and
/// fails over is compiled once, not for each method in each calling crate.
type Rpc<'a> = BoxFuture<'a, Result<MetadataMap, Status>>;

/// A client of the operators' service. Connects anew for each call: operators call rarely, and from scripts.
#[derive(Clone)]
pub struct AdminClient {
    pub(crate) shared: Arc<Shared>,
    on_stale: Option<StaleObserver>,
    stale_answers: StaleAnswers,
}

/// What a call that reads the cluster's state does with the answer of a host that has no quorum of the placement group.
///
/// It does not apply to the reply to a change, which may have taken effect, nor to what one named host says of itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StaleAnswers {
    /// Returns it, and tells the observer of [`AdminClient::on_stale`]. For callers that only display it.
    Accept,
    /// Asks all endpoints again until the deadline, and then fails with [`AdminError::Stale`]. For callers that decide
    /// from it.
    Refuse,
}

type StaleObserver = Arc<dyn Fn(&str) + Send + Sync>;

/// One of several endpoints that does not answer a ping in this time is asked last.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// Before the endpoints are asked again for an answer that is not stale.
const STALE_PAUSE: Duration = Duration::from_millis(100);

/// Whether a call may be repeated when its outcome is not known.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Looks,
    Changes,
    /// Acts, and does no harm when it is repeated.
    Idempotent,
}

/// Whether a host has marked its answer as stale.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Freshness {
    Current,
    Stale,
}

impl crate::Client {
    /// Makes operators' calls with this handle's endpoints, credentials and deadline.
    pub fn admin_client(&self) -> Result<AdminClient, AdminError> {
        AdminClient::new(ClientConfig {
            deadline: self.deadline(),
            ..self.config().clone()
        })
    }
}

impl AdminClient {
    /// Response metadata that marks an answer from a host without a quorum of the placement group.
    pub const STALE_METADATA: &str = "godwit-stale";
    /// Metadata that marks an error as a failure of authentication or authorization.
    pub const DENIED_METADATA: &str = "godwit-denied";

    /// A client that will use the configuration's endpoints in their order, and its deadline for each endpoint.
    pub fn new(config: ClientConfig) -> Result<Self, AdminError> {
        if config.endpoints.is_empty() {
            return Err(AdminError::Invalid {
                message: "no endpoints".into(),
            });
        }
        Ok(Self {
            shared: Shared::new(config),
            on_stale: None,
            stale_answers: StaleAnswers::Accept,
        })
    }

    /// Chooses what becomes of stale answers. A new client accepts them.
    #[must_use]
    pub fn with_stale_answers(mut self, stale_answers: StaleAnswers) -> Self {
        self.stale_answers = stale_answers;
        self
    }

    /// Calls `observer` with the endpoint whenever a call returns an answer that may be out of date, because its host
    /// is cut off from the placement group's quorum.
    #[must_use]
    pub fn on_stale(mut self, observer: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.on_stale = Some(Arc::new(observer));
        self
    }

    /// Makes the endpoint the first host of a new cluster.
    pub async fn init(&self, request: InitRequest) -> Result<InitReply, AdminError> {
        self.call(Effect::Changes, request, |mut admin, request| async move {
            admin.init(request).await
        })
        .await
    }

    /// Has a host join, or announce itself again.
    pub async fn join(&self, request: JoinRequest) -> Result<JoinReply, AdminError> {
        self.call(Effect::Changes, request, |mut admin, request| async move {
            admin.join(request).await
        })
        .await
    }

    /// How the host that answers, and the cluster as it sees it, are doing.
    pub async fn status(&self) -> Result<StatusReply, AdminError> {
        let request = StatusRequest {};
        self.call(Effect::Looks, request, |mut admin, request| async move {
            admin.status(request).await
        })
        .await
    }

    /// All hosts, but those that have left the cluster for good.
    pub async fn hosts(&self) -> Result<HostsReply, AdminError> {
        self.hosts_of(HostsRequest::default()).await
    }

    /// All hosts, and those that have left the cluster for good.
    pub async fn hosts_and_decommissioned(&self) -> Result<HostsReply, AdminError> {
        self.hosts_of(HostsRequest { decommissioned: true }).await
    }

    async fn hosts_of(&self, request: HostsRequest) -> Result<HostsReply, AdminError> {
        self.call(Effect::Looks, request, |mut admin, request| async move {
            admin.hosts(request).await
        })
        .await
    }

    /// Opens, cordons, drains or decommissions a host. Answers once the decision is logged.
    pub async fn change_admission(
        &self,
        request: ChangeAdmissionRequest,
    ) -> Result<ChangeAdmissionReply, AdminError> {
        self.call(Effect::Changes, request, |mut admin, request| async move {
            admin.change_admission(request).await
        })
        .await
    }

    /// Has a shard that lost its majority go on from one survivor, or only asks whether it would be refused. Answers
    /// once it is logged.
    pub async fn recover_shard(&self, request: RecoverShardRequest) -> Result<RecoverShardReply, AdminError> {
        self.call(Effect::Changes, request, |mut admin, request| async move {
            admin.recover_shard(request).await
        })
        .await
    }

    /// What a host still holds, and what each part of it waits for.
    pub async fn departure(&self, request: DepartureRequest) -> Result<DepartureReply, AdminError> {
        self.call(Effect::Looks, request, |mut admin, request| async move {
            admin.departure(request).await
        })
        .await
    }

    /// One shard, or all.
    pub async fn shards(&self, request: ShardsRequest) -> Result<ShardsReply, AdminError> {
        self.call(Effect::Looks, request, |mut admin, request| async move {
            admin.shards(request).await
        })
        .await
    }

    /// What the replicas on one host have applied. Asks the host at `address` and no other; it need not be among the
    /// configured endpoints.
    pub async fn replica_states_of(&self, address: &str) -> Result<ReplicaStatesReply, AdminError> {
        self.replica_states(address, ReplicaStatesRequest::default())
            .await
    }

    /// How far the log and the state of one shard's replicas on a host are, without fingerprints. Asks the host at
    /// `address` and no other.
    pub async fn replica_ends_of(
        &self,
        address: &str,
        shard_id: u64,
    ) -> Result<ReplicaStatesReply, AdminError> {
        let request = ReplicaStatesRequest {
            shard_id,
            brief: true,
        };
        self.replica_states(address, request).await
    }

    async fn replica_states(
        &self,
        address: &str,
        request: ReplicaStatesRequest,
    ) -> Result<ReplicaStatesReply, AdminError> {
        let ask = |mut admin: Admin| async move { admin.replica_states(request).await };
        self.ask_one(address, self.shared.config.deadline, Effect::Looks, ask)
            .await
    }

    /// The status of the host at `address`, which need not be among the configured endpoints.
    pub async fn status_of(&self, address: &str) -> Result<StatusReply, AdminError> {
        let ask = |mut admin: Admin| async move { admin.status(StatusRequest {}).await };
        self.ask_one(address, self.shared.config.deadline, Effect::Looks, ask)
            .await
    }

    /// What one host takes of its disk, and its alarms. Asks the host at `address` and no other; it need not be among the
    /// configured endpoints.
    pub async fn usage_of(&self, address: &str) -> Result<UsageReply, AdminError> {
        self.ask_usage(address, UsageRequest::default()).await
    }

    /// The same, with every keyspace as `tenants` instead of the largest tenants.
    pub async fn keyspace_usage_of(&self, address: &str) -> Result<UsageReply, AdminError> {
        self.ask_usage(address, UsageRequest { by_keyspace: true }).await
    }

    async fn ask_usage(&self, address: &str, request: UsageRequest) -> Result<UsageReply, AdminError> {
        let ask = |mut admin: Admin| async move { admin.usage(request).await };
        self.ask_one(address, self.shared.config.deadline, Effect::Looks, ask)
            .await
    }

    /// What one host has served since it was started. Asks the host at `address` and no other; it need not be among the
    /// configured endpoints.
    pub async fn load_of(&self, address: &str) -> Result<LoadReply, AdminError> {
        let ask = |mut admin: Admin| async move { admin.load(LoadRequest {}).await };
        self.ask_one(address, self.shared.config.deadline, Effect::Looks, ask)
            .await
    }

    /// Has the replicas of a shard compared. Asks the host at `address`, which must be the shard's home, and no other, and
    /// waits for at most `limit`; the scrub goes on when nobody waits for it any more.
    pub async fn scrub_at(
        &self,
        address: &str,
        shard_id: u64,
        limit: Duration,
    ) -> Result<ScrubReply, AdminError> {
        let ask = |mut admin: Admin| async move { admin.scrub(ScrubRequest { shard_id }).await };
        self.ask_one(address, limit, Effect::Looks, ask).await
    }

    /// The migrations under way, and those that have ended if asked for.
    pub async fn migrations(&self, request: MigrationsRequest) -> Result<MigrationsReply, AdminError> {
        self.call(Effect::Looks, request, |mut admin, request| async move {
            admin.migrations(request).await
        })
        .await
    }

    /// Moves a replica of a shard to another host. Answers once the migration is logged.
    pub async fn move_replica(&self, request: MoveReplicaRequest) -> Result<MigrationReply, AdminError> {
        self.call(Effect::Changes, request, |mut admin, request| async move {
            admin.move_replica(request).await
        })
        .await
    }

    /// Moves a shard's home to a host that has a voting replica. Answers once the move is logged.
    pub async fn move_home(&self, request: MoveHomeRequest) -> Result<MigrationReply, AdminError> {
        self.call(Effect::Changes, request, |mut admin, request| async move {
            admin.move_home(request).await
        })
        .await
    }

    /// Gives the upper part of a shard's range to a new shard. Answers once the split is logged. Without a key, repeat the
    /// call while the reply says [`is_searching`](MigrationReply::is_searching).
    pub async fn split_shard(&self, request: SplitShardRequest) -> Result<MigrationReply, AdminError> {
        self.call(Effect::Changes, request, |mut admin, request| async move {
            admin.split_shard(request).await
        })
        .await
    }

    /// Has a shard take over the keys of the next one. Answers once the merge is logged.
    pub async fn merge_shard(&self, request: MergeShardRequest) -> Result<MigrationReply, AdminError> {
        self.call(Effect::Changes, request, |mut admin, request| async move {
            admin.merge_shard(request).await
        })
        .await
    }

    /// What happened to a shard, a host or a migration.
    pub async fn history(&self, request: HistoryRequest) -> Result<HistoryReply, AdminError> {
        self.call(Effect::Looks, request, |mut admin, request| async move {
            admin.history(request).await
        })
        .await
    }

    /// How much may be under way at once, and whose proposals are paused.
    pub async fn limits(&self) -> Result<LimitsReply, AdminError> {
        let request = LimitsRequest {};
        self.call(Effect::Looks, request, |mut admin, request| async move {
            admin.limits(request).await
        })
        .await
    }

    /// Pauses or resumes origins, or changes single limits. Answers once the change is logged.
    pub async fn change_limits(&self, request: ChangeLimitsRequest) -> Result<ChangeLimitsReply, AdminError> {
        self.call(Effect::Changes, request, |mut admin, request| async move {
            admin.change_limits(request).await
        })
        .await
    }

    /// What each place is worth for a shard, and what forbids it.
    pub async fn explain(&self, shard_id: u64) -> Result<ExplainReply, AdminError> {
        let request = ExplainRequest { shard_id };
        self.call(Effect::Looks, request, |mut admin, request| async move {
            admin.explain(request).await
        })
        .await
    }

    /// What would be proposed now: of homes, or of replica sets as well.
    pub async fn dry_run(&self, replicas: bool) -> Result<DryRunReply, AdminError> {
        let request = DryRunRequest { replicas };
        self.call(Effect::Looks, request, |mut admin, request| async move {
            admin.dry_run(request).await
        })
        .await
    }

    /// The models that may forecast, with the file of one of them.
    pub async fn models(&self, with_file: &str) -> Result<ModelsReply, AdminError> {
        let with_file = with_file.to_owned();
        self.call(
            Effect::Looks,
            ModelsRequest { with_file },
            |mut admin, request| async move { admin.models(request).await },
        )
        .await
    }

    /// Keeps a model, lets another one forecast, or goes back to the one before. Answers once that is logged.
    pub async fn change_model(&self, request: ChangeModelRequest) -> Result<ChangeModelReply, AdminError> {
        self.call(Effect::Changes, request, |mut admin, request| async move {
            admin.change_model(request).await
        })
        .await
    }

    /// The maintenance windows.
    pub async fn windows(&self) -> Result<WindowsReply, AdminError> {
        let request = WindowsRequest {};
        self.call(Effect::Looks, request, |mut admin, request| async move {
            admin.windows(request).await
        })
        .await
    }

    /// Adds or removes a maintenance window. Answers once that is logged.
    pub async fn change_windows(
        &self,
        request: ChangeWindowsRequest,
    ) -> Result<ChangeWindowsReply, AdminError> {
        self.call(Effect::Changes, request, |mut admin, request| async move {
            admin.change_windows(request).await
        })
        .await
    }

    /// What moves were predicted to save and what they saved: records, trials, and at most `limit` verdicts.
    pub async fn trust(&self, limit: u32) -> Result<TrustReply, AdminError> {
        let request = TrustRequest { limit };
        self.call(Effect::Looks, request, |mut admin, request| async move {
            admin.trust(request).await
        })
        .await
    }

    /// Gives the policies of an origin their right to propose back. Answers once that is logged.
    pub async fn restore_trust(&self, request: RestoreTrustRequest) -> Result<RestoreTrustReply, AdminError> {
        self.call(Effect::Changes, request, |mut admin, request| async move {
            admin.restore_trust(request).await
        })
        .await
    }

    /// Gives a migration up before the point of no return. Answers once that is logged.
    pub async fn cancel(&self, request: CancelRequest) -> Result<CancelReply, AdminError> {
        self.call(Effect::Changes, request, |mut admin, request| async move {
            admin.cancel(request).await
        })
        .await
    }

    /// Chooses what proposes placements, and starts it afresh.
    pub async fn set_balancer(&self, request: SetBalancerRequest) -> Result<SetBalancerReply, AdminError> {
        self.call(Effect::Changes, request, |mut admin, request| async move {
            admin.set_balancer(request).await
        })
        .await
    }

    async fn call<Q, R, F>(
        &self,
        effect: Effect,
        request: Q,
        ask: impl Fn(Admin, Q) -> F + Sync,
    ) -> Result<R, AdminError>
    where
        Q: Clone + Sync,
        R: Send + Sync,
        F: Future<Output = Result<Response<R>, Status>> + Send,
    {
        let limit = self.shared.config.deadline;
        self.call_service(limit, effect, request, |channel, request| {
            ask(self.stub(channel), request)
        })
        .await
    }

    fn stub(&self, channel: Channel) -> Admin {
        Admin::new(channel).max_decoding_message_size(self.shared.config.limits.reply_bytes_max)
    }

    /// Asks the endpoints of any service in turn, each for at most `limit`.
    pub(crate) async fn call_service<Q, R, F>(
        &self,
        limit: Duration,
        effect: Effect,
        request: Q,
        ask: impl Fn(Channel, Q) -> F + Sync,
    ) -> Result<R, AdminError>
    where
        Q: Clone + Sync,
        R: Send + Sync,
        F: Future<Output = Result<Response<R>, Status>> + Send,
    {
        let reply = Mutex::new(None);
        let start = |channel| keep_reply(ask(channel, request.clone()), &reply);
        self.try_until_current(limit, effect, &start).await?;
        Ok(kept_reply(reply))
    }

    /// Outlasts an election, during which every host's answers may be stale.
    fn try_until_current<'a, 'call: 'a>(
        &'a self,
        limit: Duration,
        effect: Effect,
        start: &'a (dyn Fn(Channel) -> Rpc<'call> + Sync),
    ) -> BoxFuture<'a, Result<(), AdminError>> {
        Box::pin(async move {
            let clock = &self.shared.config.clock;
            let ends = clock.now().saturating_add(self.shared.config.deadline);
            loop {
                match self.try_endpoints(limit, effect, start).await {
                    Err(AdminError::Stale { .. }) if clock.now() < ends => clock.sleep(STALE_PAUSE).await,
                    outcome => return outcome,
                }
            }
        })
    }

    fn try_endpoints<'a, 'call: 'a>(
        &'a self,
        limit: Duration,
        effect: Effect,
        start: &'a (dyn Fn(Channel) -> Rpc<'call> + Sync),
    ) -> BoxFuture<'a, Result<(), AdminError>> {
        Box::pin(async move {
            let refuses_stale = effect == Effect::Looks && self.stale_answers == StaleAnswers::Refuse;
            let (mut cause, mut refused) = (String::new(), None);
            let mut endpoints: VecDeque<&String> = self.shared.config.endpoints.iter().collect();
            let mut unpinged = endpoints.len();
            while let Some(endpoint) = endpoints.pop_front() {
                // A change that was sent to a host that hangs could not be sent to another.
                let must_ping = unpinged > 0 && !endpoints.is_empty();
                unpinged = unpinged.saturating_sub(1);
                let answer = match self.connect(endpoint, Relaying::Needless).await {
                    Ok(channel)
                        if must_ping
                            && within(
                                &self.shared.config.clock,
                                PING_TIMEOUT.min(limit),
                                ping(channel.clone()),
                            )
                            .await
                            .is_err() =>
                    {
                        endpoints.push_back(endpoint);
                        continue;
                    }
                    Ok(channel) => {
                        let call = start(channel.clone());
                        self.wait_for_answer(endpoint, channel, limit, effect, call).await
                    }
                    // The fault may lie with this host's certificate.
                    Err(AdminError::PermissionDenied { message }) if !endpoints.is_empty() => {
                        Err(AdminError::Unreachable { cause: message })
                    }
                    Err(error) => Err(error),
                };
                match answer {
                    Ok(Freshness::Stale) if refuses_stale => refused = Some(endpoint.clone()),
                    Ok(freshness) => {
                        self.observe(endpoint, freshness);
                        return Ok(());
                    }
                    Err(AdminError::Unreachable { cause: next }) => cause = next,
                    Err(error) => return Err(error),
                }
            }
            Err(match refused {
                Some(endpoint) => AdminError::Stale { endpoint },
                None => AdminError::Unreachable { cause },
            })
        })
    }

    fn observe(&self, endpoint: &str, freshness: Freshness) {
        if let (Some(observer), Freshness::Stale) = (&self.on_stale, freshness) {
            observer(endpoint);
        }
    }

    /// `Unreachable`: the next endpoint may be asked.
    async fn ask_one<R, F>(
        &self,
        endpoint: &str,
        limit: Duration,
        effect: Effect,
        ask: impl FnOnce(Admin) -> F,
    ) -> Result<R, AdminError>
    where
        R: Send + Sync,
        F: Future<Output = Result<Response<R>, Status>> + Send,
    {
        self.ask_service(endpoint, limit, effect, |channel| ask(self.stub(channel)))
            .await
    }

    pub(crate) async fn ask_service<R, F>(
        &self,
        endpoint: &str,
        limit: Duration,
        effect: Effect,
        ask: impl FnOnce(Channel) -> F,
    ) -> Result<R, AdminError>
    where
        R: Send + Sync,
        F: Future<Output = Result<Response<R>, Status>> + Send,
    {
        let channel = self.connect(endpoint, Relaying::Allowed).await?;
        let reply = Mutex::new(None);
        let call = keep_reply(ask(channel.clone()), &reply);
        let freshness = self
            .wait_for_answer(endpoint, channel, limit, effect, call)
            .await?;
        self.observe(endpoint, freshness);
        Ok(kept_reply(reply))
    }

    fn connect<'f>(
        &'f self,
        endpoint: &'f str,
        relaying: Relaying,
    ) -> BoxFuture<'f, Result<Channel, AdminError>> {
        Box::pin(async move {
            connected(endpoint, &self.shared, relaying)
                .await
                .map_err(|setback| match setback.kind {
                    Kind::Refused(Refusal::Denied) => AdminError::PermissionDenied {
                        message: setback.cause,
                    },
                    Kind::Refused(_) => AdminError::Invalid {
                        message: setback.cause,
                    },
                    _ => AdminError::Unreachable { cause: setback.cause },
                })
        })
    }

    /// Host and shard ids repeat across clusters, so a host of another one counts as unreachable.
    async fn check_cluster(&self, endpoint: &str, channel: Channel) -> Result<(), AdminError> {
        let Some(expected) = &self.shared.config.cluster_id else {
            return Ok(());
        };
        let found = match self.stub(channel).status(StatusRequest {}).await {
            Ok(status) => status.into_inner().cluster_id,
            // Logging in needs no role, unlike the status. The host authorizes the call itself.
            Err(status) if status.metadata().contains_key(Self::DENIED_METADATA) => return Ok(()),
            Err(status) => return Err(failure_of(endpoint, Effect::Looks, &status)),
        };
        // A host that has yet to join has no id.
        if found.is_empty() || found == *expected {
            return Ok(());
        }
        Err(AdminError::Unreachable {
            cause: format!("{endpoint} belongs to cluster {found}, not {expected}"),
        })
    }

    fn wait_for_answer<'f>(
        &'f self,
        endpoint: &'f str,
        channel: Channel,
        limit: Duration,
        effect: Effect,
        call: Rpc<'f>,
    ) -> BoxFuture<'f, Result<Freshness, AdminError>> {
        Box::pin(async move {
            let mut in_flight = Effect::Looks;
            let checked_call = async {
                Box::pin(self.check_cluster(endpoint, channel)).await?;
                in_flight = effect;
                call.await.map_err(|status| failure_of(endpoint, effect, &status))
            };
            let answer = within(&self.shared.config.clock, limit, checked_call).await;
            match answer {
                Ok(Ok(metadata)) if metadata.contains_key(Self::STALE_METADATA) => Ok(Freshness::Stale),
                Ok(Ok(_)) => Ok(Freshness::Current),
                Ok(Err(error)) => Err(error),
                Err(_) => Err(lost(
                    in_flight,
                    format!("{endpoint}: no answer before the deadline"),
                )),
            }
        })
    }
}

impl std::fmt::Debug for AdminClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AdminClient")
            .field("endpoints", &self.shared.config.endpoints)
            .finish()
    }
}

/// Replaces an earlier reply, which was refused as stale.
fn keep_reply<'a, R: Send + Sync>(
    call: impl Future<Output = Result<Response<R>, Status>> + Send + 'a,
    reply: &'a Mutex<Option<R>>,
) -> Rpc<'a> {
    Box::pin(async move {
        let (metadata, message, _) = call.await?.into_parts();
        *reply.lock().unwrap_or_else(PoisonError::into_inner) = Some(message);
        Ok(metadata)
    })
}

fn kept_reply<R>(reply: Mutex<Option<R>>) -> R {
    let kept = reply.into_inner().unwrap_or_else(PoisonError::into_inner);
    kept.expect("a call that succeeds has a reply")
}

/// A status that a host sent is its word; one that the connection made up leaves the outcome open.
fn failure_of(endpoint: &str, effect: Effect, status: &Status) -> AdminError {
    let cause = format!("{endpoint}: {}", describe(status));
    match status.code() {
        _ if status.source().is_some() => lost(effect, cause),
        Code::Unavailable => AdminError::Unreachable { cause },
        // A host that checks rights also marks such a call as denied.
        Code::Unimplemented => AdminError::Incompatible { message: cause },
        _ if status.metadata().contains_key(AdminClient::DENIED_METADATA) => AdminError::PermissionDenied {
            message: status.message().to_owned(),
        },
        Code::Unknown | Code::Cancelled | Code::DeadlineExceeded | Code::Internal => lost(effect, cause),
        _ => AdminError::Refused {
            message: status.message().to_owned(),
        },
    }
}

fn lost(effect: Effect, cause: String) -> AdminError {
    match effect {
        Effect::Looks | Effect::Idempotent => AdminError::Unreachable { cause },
        Effect::Changes => AdminError::UnknownOutcome { cause },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_a_secure_host_lacks_is_incompatible() {
        let failure = |code, message: &str| {
            let mut status = Status::new(code, message);
            let marker = "1".parse().unwrap();
            status.metadata_mut().insert(AdminClient::DENIED_METADATA, marker);
            failure_of("a:7420", Effect::Changes, &status)
        };
        let unknown = failure(Code::Unimplemented, "unknown to this host");
        assert!(matches!(unknown, AdminError::Incompatible { .. }), "{unknown:?}");
        let denied = failure(Code::PermissionDenied, "this needs the role admin");
        assert!(
            matches!(denied, AdminError::PermissionDenied { .. }),
            "{denied:?}"
        );
    }
}
