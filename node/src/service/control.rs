//! The control service: the placement log's front door, the shard map, and a controller's orders.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use controller::HomeSearches;
use futures_util::{Stream, StreamExt, stream};
use godwit_control::confined::Confined;
use godwit_control::proto::change_members_order::Change;
use godwit_control::proto::control_server::{Control, ControlServer};
use godwit_control::proto::{
    AccessTotal, AccessTotalsReply, AccessTotalsRequest, ChangeMembersOrder, ClaimReply, ClaimRequest,
    CopyWindowsReply, CopyWindowsRequest, CreateReplicaOrder, DeletionNotice, DeletionVerdict,
    DestroyReplicaOrder, EraReply, EraRequest, EraseOrder, EraseProgress, FenceReplicaOrder, GroupView,
    IdentifyReply, IdentifyRequest, InitializeGroupOrder, InventoryReply, InventoryRequest, ListWindowsReply,
    ListWindowsRequest, MapUpdate, MiddleKeyReply, MiddleKeyRequest, MoverAck, MoverNotice, ObserveReply,
    ObserveRequest, Order, OrderReply, Progress, ProposeReply, ProposeRequest, ReopenReplicaOrder,
    RoomForSplitReply, RoomForSplitRequest, SampledVisitsReply, SampledVisitsRequest, ScrubOutcome,
    ScrubQuery, SnapshotOnItsWay, SpaceNotice, SpaceNoticeReply, SplitShardOrder, StageMergeOrder,
    StageSplitOrder, StageSplitReply, StepMergeOrder, TakeWindowReply, TakeWindowRequest, TransferHomeOrder,
    VersionReply, VersionRequest, Voters, WatchMapRequest,
};
use placement::{ClusterVersion, Era, HostId, KeyRange, Predecessor, ReplicaId, ShardId, WindowId};
use raft::{ChangeError, ConfStamp, Group, MemberChange, SnapshotProgress};
use storage::seeded_bug;
use storage::shard::ShardStore;
use tonic::{Request, Response, Status};

use super::middle_keys::MiddleKeys;
use crate::host::{DiskJob, Host, entities};
use crate::membership::Membership;
use crate::node::Node;
use crate::replicas::{Absorber, Beginning, Replicas};
use crate::upkeep::erasure::{self, Eraser};
use crate::upkeep::scrub::Scrubber;
use crate::upkeep::{degraded, former_ranges};
use crate::windows::Windows;

/// The largest control message.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Time for a new group's leader to connect to a host that has just joined.
const FIRST_LEADER_WAIT: Duration = Duration::from_secs(2);
/// A map is sent this often even when nothing changed, so that a follower notices a dead stream.
const MAP_PERIOD: Duration = Duration::from_secs(2);

/// Serves the control protocol.
#[derive(Clone)]
pub(crate) struct ControlService {
    pub(super) host: Host,
    pub(super) replicas: Replicas,
    membership: Membership,
    windows: Windows,
    scrubber: Scrubber,
    eraser: Eraser,
    service: degraded::Service,
    middle_keys: MiddleKeys,
    cut_searches: Arc<Mutex<HomeSearches>>,
}

impl ControlService {
    pub(super) fn new(node: &Node) -> Self {
        Self {
            host: node.host.clone(),
            replicas: node.replicas.clone(),
            membership: node.membership.clone(),
            windows: node.windows.clone(),
            scrubber: node.scrubber.clone(),
            eraser: node.eraser.clone(),
            service: node.service.clone(),
            middle_keys: MiddleKeys::default(),
            cut_searches: Arc::default(),
        }
    }

    pub(crate) fn server(self) -> ControlServer<Self> {
        ControlServer::new(self)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    fn check_cluster(&self, cluster_id: &str) -> Result<(), Status> {
        match self.host.cluster_id() {
            Some(known) if known == cluster_id => Ok(()),
            Some(_) => Err(Status::permission_denied("this host belongs to another cluster")),
            None => {
                self.membership.note_member_call(Some(cluster_id));
                Err(Status::unavailable("this host belongs to no cluster yet"))
            }
        }
    }

    fn check_host(&self, meant: u64) -> Result<(), Status> {
        match self.host.id().0 {
            here if here == meant => Ok(()),
            here => Err(Status::permission_denied(format!(
                "this is host {here}, not host {meant}"
            ))),
        }
    }

    fn group(&self, shard: u64) -> Option<Group> {
        self.host.raft()?.group(ShardId(shard))
    }

    /// Only who obeys tells of its group: one who refuses may be of another cluster, whose shards have the same ids.
    fn reply(&self, shard: u64, refused: Option<String>) -> Response<OrderReply> {
        let group = self.group(shard).filter(|_| refused.is_none());
        let view = group.map(|group| view(&self.host, &group));
        Response::new(OrderReply {
            refused: refused.unwrap_or_default(),
            view,
        })
    }

    /// Has an order about a whole replica carried out, whether or not the controller is still there at the end: a replica
    /// that is half made, or half gone, would be what the next order comes upon.
    async fn carry_out(
        &self,
        shard: u64,
        order: impl Future<Output = Result<(), String>> + Send + 'static,
    ) -> Result<Response<OrderReply>, Status> {
        let obeyed = super::carry_out(&self.host, order).await?;
        Ok(self.reply(shard, obeyed.err()))
    }

    /// Admits an order for a group that must be here.
    pub(super) fn admit(&self, order: Option<&Order>, shard: u64) -> Result<(u64, Group), String> {
        let term = self.replicas.admit(order).map_err(|e| e.to_string())?;
        let group = self
            .group(shard)
            .ok_or_else(|| format!("shard {shard} has no replica here"))?;
        Ok((term, group))
    }

    /// Admits an order to make a replica, once those of the data folder are open: it may be one of them, and the host would
    /// end when it came upon it; and after each restart orders for all of them would wait.
    fn admit_new(&self, order: Option<&Order>) -> Result<u64, String> {
        match self.host.is_member() {
            true => self.replicas.admit(order).map_err(|e| e.to_string()),
            false => Err("this host is still opening its replicas".to_owned()),
        }
    }

    async fn create(&self, order: CreateReplicaOrder) -> Result<(), String> {
        self.admit_new(order.order.as_ref())?;
        let beginning = Beginning {
            range: KeyRange {
                start: order.start.to_vec(),
                end: order.end.map(|end| end.to_vec()),
            },
            generation: order.r#gen,
            limits: order.limits.into_iter().collect(),
        };
        let (shard, replica) = (ShardId(order.shard_id), ReplicaId(order.replica_id));
        let created = match order.successor_of {
            None => self.replicas.create_replica(shard, replica, beginning).await,
            Some(of) => {
                let of = Predecessor {
                    shard: ShardId(of.shard_id),
                    replica: ReplicaId(of.replica_id),
                    generation: of.r#gen,
                };
                self.replicas
                    .create_successor(shard, replica, beginning, of)
                    .await
            }
        };
        self.service.note_creation(&created, self.host.uptime());
        created.map_err(|e| e.to_string())
    }

    async fn initialize(&self, order: InitializeGroupOrder) -> Result<(), String> {
        let (_, group) = self.admit(order.order.as_ref(), order.shard_id)?;
        let members: BTreeMap<ReplicaId, HostId> = order
            .members
            .into_iter()
            .map(|member| (ReplicaId(member.replica_id), HostId(member.host_id)))
            .collect();
        // Initializing campaigns without a pre-vote, which would depose a leader that has yet to reach this host.
        if order.awaits_leader && group.status().last_index.is_none() {
            group.wait_for_leader(FIRST_LEADER_WAIT).await;
        }
        group.initialize(&members).await.map_err(|e| e.to_string())
    }

    async fn change(&self, order: ChangeMembersOrder) -> Result<(), String> {
        let (controller_term, group) = self.admit(order.order.as_ref(), order.shard_id)?;
        let stamp = ConfStamp {
            conf_ver: order.conf_ver,
            migration: order.migration,
            controller_term,
        };
        let joint = group.status().voters.len() > 1;
        let change = match order.change.ok_or("no change was named")? {
            Change::AddLearner(member) => MemberChange::AddLearner {
                replica: ReplicaId(member.replica_id),
                host: HostId(member.host_id),
            },
            Change::Switch(_) | Change::SetVoters(_) if joint => MemberChange::FinishJoint,
            // Seeded bug B30: a shift is recorded, and the old voters keep their votes.
            Change::SetVoters(_) if seeded_bug::is_on("B30") => {
                MemberChange::SetVoters(group.status().voters.into_iter().flatten().collect())
            }
            Change::SetVoters(voters) => {
                MemberChange::SetVoters(voters.replicas.into_iter().map(ReplicaId).collect())
            }
            Change::Switch(switch) => MemberChange::Switch {
                promote: switch.promote.map(ReplicaId),
                demote: switch.demote.map(ReplicaId),
            },
            Change::Remove(replica) => MemberChange::Remove {
                replica: ReplicaId(replica),
            },
        };
        group
            .change_members(change, stamp, order.decided_on)
            .await
            .map_err(|e: ChangeError| e.to_string())
    }

    async fn transfer(&self, order: TransferHomeOrder) -> Result<(), String> {
        let (_, group) = self.admit(order.order.as_ref(), order.shard_id)?;
        let timeout = Duration::from_millis(order.timeout_ms);
        if let Some(local) = self.host.shard(group.id()) {
            local.log_lease_ages(&self.host).await;
        }
        group
            .transfer(ReplicaId(order.to_replica), timeout)
            .await
            .map_err(|e| e.to_string())
    }

    async fn fence(&self, order: FenceReplicaOrder) -> Result<(), String> {
        self.replicas
            .admit(order.order.as_ref())
            .map_err(|e| e.to_string())?;
        let (shard, replica) = (ShardId(order.shard_id), ReplicaId(order.replica_id));
        self.replicas
            .fence_replica(shard, replica, order.migration)
            .await
            .map_err(|e| e.to_string())
    }

    async fn reopen(&self, order: ReopenReplicaOrder) -> Result<(), String> {
        let term = self.admit_new(order.order.as_ref())?;
        self.replicas
            .reopen_replica(&order, term)
            .await
            .map_err(|e| e.to_string())
    }

    async fn destroy(&self, order: DestroyReplicaOrder) -> Result<(), String> {
        self.replicas
            .admit(order.order.as_ref())
            .map_err(|e| e.to_string())?;
        let (shard, replica) = (ShardId(order.shard_id), ReplicaId(order.replica_id));
        let destroyed = match order.absorbed_by {
            None => self.replicas.destroy_replica(shard, replica).await,
            Some(by) => {
                let by = Absorber {
                    shard: ShardId(by.shard_id),
                    replica: ReplicaId(by.replica_id),
                    generation: by.r#gen,
                };
                self.replicas.destroy_absorbed(shard, replica, by).await
            }
        };
        destroyed.map_err(|e| e.to_string())
    }
}

type MapUpdates = Pin<Box<dyn Stream<Item = Result<MapUpdate, Status>> + Send>>;

#[godwit_rpc::service]
impl Control for ControlService {
    type WatchMapStream = MapUpdates;

    async fn propose(&self, request: Request<ProposeRequest>) -> Result<Response<ProposeReply>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        placement::decode(&request.command).map_err(|e| Status::invalid_argument(e.to_string()))?;
        let proposed = self.host.propose_here(request.command).await;
        let leader = || {
            let leader = self.host.placement()?.group.leader_host()?;
            Some(self.host.map().hosts.get(&leader)?.address.clone())
        };
        let reply = match proposed.map_err(|e| Status::unknown(e.to_string()))? {
            Some(response) => {
                let response = serde_json::to_vec(&response).map_err(|e| Status::internal(e.to_string()))?;
                ProposeReply {
                    response: response.into(),
                    leader: String::new(),
                }
            }
            None => ProposeReply {
                response: Default::default(),
                leader: leader().unwrap_or_default(),
            },
        };
        Ok(Response::new(reply))
    }

    async fn watch_map(&self, request: Request<WatchMapRequest>) -> Result<Response<MapUpdates>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        if self.host.live_placement().is_none() {
            return Err(Status::unavailable("this host has no placement replica"));
        }
        let maps = self.host.maps();
        let updates = stream::unfold((maps, None), move |(mut maps, sent)| async move {
            if sent.is_some() {
                drop(tokio::time::timeout(MAP_PERIOD, maps.changed()).await);
            }
            let map = maps.borrow_and_update().clone();
            let update = match sent {
                Some(version) if request.accepts_changes => map.update_with(&map.changes_since(version)),
                _ => map.update(),
            };
            Some((Ok(update), (maps, Some(map.version))))
        });
        let stop = self.host.stop().clone().cancelled_owned();
        Ok(Response::new(updates.take_until(stop).boxed()))
    }

    async fn observe(&self, request: Request<ObserveRequest>) -> Result<Response<ObserveReply>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        self.check_host(request.to_host)?;
        if self.host.is_disk_hung() && request.from_host != request.to_host {
            // It then counts as down, and is replaced like any failed host.
            return Err(Status::unavailable("this host's disk hangs"));
        }
        let era = self.host.era().0;
        if era != request.era {
            self.membership.note_era(Era(request.era), request.from_address);
            return Ok(Response::new(ObserveReply {
                era,
                ..ObserveReply::default()
            }));
        }
        self.membership
            .note_wal_records(HostId(request.from_host), request.wal_records);
        self.host.note_poll(&request);
        if let Some(Err(error)) = request
            .prune
            .as_ref()
            .map(|floor| self.replicas.prune_tombstones(floor))
        {
            tracing::debug!(%error, "tombstones were not pruned");
        }
        self.host.follow_snapshot_pace(&request);
        if request.declared_dead {
            self.membership.called_back().notify_one();
        }
        // Before the selection, which would lack the replicas that are opened in between.
        let (is_open, splitting_off) = (self.host.is_member(), self.host.successions().pending());
        let selection = super::report::select(&self.host, self.membership.incarnation(), &request);
        // All of them would be more with every replica that has ever been here.
        let asked = request.doomed.into_iter();
        let tombstones = asked.filter(|replica| self.replicas.has_tombstone(ReplicaId(*replica)));
        let (disk, short_since_ms) = self.host.space().own();
        let degraded = self.service.evidence();
        Ok(Response::new(ObserveReply {
            short_of_space: short_since_ms.is_some(),
            room_bytes: disk.room_bytes(&self.host.config().storage),
            used_bytes: disk.used_bytes,
            memory_used_bytes: self.host.uncached_memory_bytes(),
            memory_alarm_bytes: self.host.memory_alarm_bytes(),
            impaired: self.host.memory().own().1.is_some()
                || self.host.has_alarm(crate::host::AlarmKind::SlowDisk)
                || degraded.is_some(),
            degraded,
            cpu_wait_micros: self
                .host
                .raft()
                .filter(|_| !self.host.config().emulation.ample_cpu)
                .map_or(0, |raft| raft.cpu_wait().as_micros() as u64),
            clock_ms: self.host.now_ms(),
            wal_records: self.host.log().stats().records,
            tombstone_count: self.replicas.tombstone_count(),
            round_trips: self.host.round_trips().report(),
            next: selection.next,
            is_partial: selection.is_partial,
            absent: selection.absent,
            groups: selection
                .groups
                .iter()
                .map(|group| view(&self.host, group))
                .collect(),
            tombstones: tombstones.collect(),
            fenced: self.replicas.fenced_replicas(),
            era,
            is_open,
            splitting_off: splitting_off.iter().map(|shard| shard.0).collect(),
            failed_scrubs: self.scrubber.failed_replicas(),
            cut_off: self.host.quorums().lost().iter().map(|shard| shard.0).collect(),
        }))
    }

    async fn identify(&self, request: Request<IdentifyRequest>) -> Result<Response<IdentifyReply>, Status> {
        Ok(Response::new(self.membership.identify(request.into_inner())))
    }

    async fn inventory(
        &self,
        request: Request<InventoryRequest>,
    ) -> Result<Response<InventoryReply>, Status> {
        self.check_cluster(&request.get_ref().cluster_id)?;
        match self.host.is_member() {
            true => Ok(Response::new(
                self.replicas
                    .inventory(request.into_inner().unconfirmed.into_iter().collect())
                    .await,
            )),
            false => Err(Status::unavailable("it is still starting")),
        }
    }

    async fn era(&self, request: Request<EraRequest>) -> Result<Response<EraReply>, Status> {
        self.check_cluster(&request.get_ref().cluster_id)?;
        self.membership
            .describe_era(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn claim(&self, request: Request<ClaimRequest>) -> Result<Response<ClaimReply>, Status> {
        let granted = self.membership.grant_claim(request.into_inner().incarnation);
        Ok(Response::new(ClaimReply { granted }))
    }

    async fn version(&self, request: Request<VersionRequest>) -> Result<Response<VersionReply>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        self.check_host(request.to_host)?;
        let prepared = self
            .membership
            .prepare_for(ClusterVersion(request.announced))
            .await;
        prepared.map_err(|e| Status::internal(e.to_string()))?;
        Ok(Response::new(VersionReply {
            supported: self.host.supported_version().0,
        }))
    }

    async fn create_replica(
        &self,
        request: Request<CreateReplicaOrder>,
    ) -> Result<Response<OrderReply>, Status> {
        let order = request.into_inner();
        let shard = order.shard_id;
        let service = self.clone();
        self.carry_out(shard, async move { service.create(order).await })
            .await
    }

    async fn initialize_group(
        &self,
        request: Request<InitializeGroupOrder>,
    ) -> Result<Response<OrderReply>, Status> {
        let order = request.into_inner();
        let shard = order.shard_id;
        Ok(self.reply(shard, self.initialize(order).await.err()))
    }

    async fn change_members(
        &self,
        request: Request<ChangeMembersOrder>,
    ) -> Result<Response<OrderReply>, Status> {
        let order = request.into_inner();
        let shard = order.shard_id;
        Ok(self.reply(shard, self.change(order).await.err()))
    }

    async fn transfer_home(
        &self,
        request: Request<TransferHomeOrder>,
    ) -> Result<Response<OrderReply>, Status> {
        let order = request.into_inner();
        let shard = order.shard_id;
        Ok(self.reply(shard, self.transfer(order).await.err()))
    }

    async fn destroy_replica(
        &self,
        request: Request<DestroyReplicaOrder>,
    ) -> Result<Response<OrderReply>, Status> {
        let order = request.into_inner();
        let shard = order.shard_id;
        let service = self.clone();
        self.carry_out(shard, async move { service.destroy(order).await })
            .await
    }

    async fn room_for_split(
        &self,
        request: Request<RoomForSplitRequest>,
    ) -> Result<Response<RoomForSplitReply>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        self.check_host(request.to_host)?;
        let local = self.host.shard(ShardId(request.shard_id));
        let shortage = local.and_then(|local| self.claim_for_split(&local, DiskJob::Split).err());
        Ok(Response::new(RoomForSplitReply {
            shortage: shortage.map(|it| it.to_string()).unwrap_or_default(),
        }))
    }

    async fn stage_split(
        &self,
        request: Request<StageSplitOrder>,
    ) -> Result<Response<StageSplitReply>, Status> {
        Ok(stage_reply(self.stage(request.into_inner()).await))
    }

    async fn stage_merge(
        &self,
        request: Request<StageMergeOrder>,
    ) -> Result<Response<StageSplitReply>, Status> {
        Ok(stage_reply(self.stage_absorbed(request.into_inner()).await))
    }

    async fn split_shard(&self, request: Request<SplitShardOrder>) -> Result<Response<OrderReply>, Status> {
        let order = request.into_inner();
        let shard = order.shard_id;
        Ok(self.reply(shard, self.split(order).await.err()))
    }

    async fn step_merge(&self, request: Request<StepMergeOrder>) -> Result<Response<OrderReply>, Status> {
        let order = request.into_inner();
        let shard = order.shard_id;
        Ok(self.reply(shard, self.step_merge(order).await.err()))
    }

    async fn purge_splits(
        &self,
        request: Request<godwit_control::proto::PurgeSplitsOrder>,
    ) -> Result<Response<godwit_control::proto::PurgeSplitsReply>, Status> {
        let order = request.into_inner();
        self.check_cluster(&order.cluster_id)?;
        self.check_host(order.to_host)?;
        let shards = Vec::from_iter(order.shards.iter().map(|it| (ShardId(it.shard_id), it.r#gen)));
        let shards_left = former_ranges::purge_splits(&self.host, shards).await as u64;
        // While its map comes from release 0.6, this host cannot learn the jurisdictions.
        let confined = Confined::decode(&order.confined).filter(|_| self.host.map().confined.is_some());
        Ok(Response::new(godwit_control::proto::PurgeSplitsReply {
            shards_left,
            has_confined_names: confined.is_some_and(|it| !self.windows.has_withheld(&it)),
        }))
    }

    async fn middle_key(
        &self,
        request: Request<MiddleKeyRequest>,
    ) -> Result<Response<MiddleKeyReply>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        self.check_host(request.to_host)?;
        let local = self.host.shard(ShardId(request.shard_id));
        let local = local.ok_or_else(|| Status::unavailable("the shard has no replica here"))?;
        let key = self.middle_keys.find(&self.host, local).await.transpose()?;
        Ok(Response::new(MiddleKeyReply {
            is_searching: key.is_none(),
            key: key.unwrap_or_default(),
        }))
    }

    async fn fence_replica(
        &self,
        request: Request<FenceReplicaOrder>,
    ) -> Result<Response<OrderReply>, Status> {
        let order = request.into_inner();
        let shard = order.shard_id;
        let service = self.clone();
        self.carry_out(shard, async move { service.fence(order).await })
            .await
    }

    async fn reopen_replica(
        &self,
        request: Request<ReopenReplicaOrder>,
    ) -> Result<Response<OrderReply>, Status> {
        let order = request.into_inner();
        let shard = order.shard_id;
        let service = self.clone();
        self.carry_out(shard, async move { service.reopen(order).await })
            .await
    }

    async fn tell_space(&self, request: Request<SpaceNotice>) -> Result<Response<SpaceNoticeReply>, Status> {
        let notice = request.into_inner();
        self.check_cluster(&notice.cluster_id)?;
        self.check_host(notice.to_host)?;
        let from = HostId(notice.from_host);
        let resource = if notice.of_memory {
            self.host
                .stored()
                .note_other(from, notice.headroom, self.host.uptime());
            self.host.memory()
        } else {
            self.host.space()
        };
        resource.note_other(from, notice.is_short, self.host.uptime());
        Ok(Response::new(SpaceNoticeReply {}))
    }

    async fn reserve_deletion(
        &self,
        request: Request<DeletionNotice>,
    ) -> Result<Response<DeletionVerdict>, Status> {
        let notice = request.into_inner();
        self.check_cluster(&notice.cluster_id)?;
        self.check_host(notice.to_host)?;
        Ok(Response::new(super::data::deletions::reserve_for_home(
            &self.host, notice,
        )))
    }

    async fn erase(&self, request: Request<EraseOrder>) -> Result<Response<EraseProgress>, Status> {
        let order = request.into_inner();
        self.check_cluster(&order.cluster_id)?;
        self.check_host(order.to_host)?;
        // An erasure proposes entries of the served version.
        if let Some(reason) = crate::host::outdated_reason(&self.host) {
            return Err(Status::unavailable(reason));
        }
        let (has_ended, wait, failure) = match self.eraser.request(order.id) {
            erasure::Progress::Running(wait) => (false, wait.to_string(), String::new()),
            erasure::Progress::Done => (true, String::new(), String::new()),
            erasure::Progress::Failed(error) => (true, String::new(), error.to_string()),
        };
        Ok(Response::new(EraseProgress {
            has_ended,
            failure,
            wait,
            is_thorough: true,
        }))
    }

    async fn notify_mover(&self, request: Request<MoverNotice>) -> Result<Response<MoverAck>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        self.check_host(request.to_host)?;
        entities::receive(&self.host, &request)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(Response::new(MoverAck {}))
    }

    async fn sampled_visits(
        &self,
        request: Request<SampledVisitsRequest>,
    ) -> Result<Response<SampledVisitsReply>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        self.check_host(request.to_host)?;
        Ok(Response::new(entities::sampled_visits(
            &self.host,
            &request.collection,
        )))
    }

    async fn scrub_outcome(&self, request: Request<ScrubQuery>) -> Result<Response<ScrubOutcome>, Status> {
        let query = request.into_inner();
        self.check_cluster(&query.cluster_id)?;
        self.check_host(query.to_host)?;
        Ok(Response::new(self.scrubber.scrub_finding(&query).into()))
    }

    async fn take_window(
        &self,
        request: Request<TakeWindowRequest>,
    ) -> Result<Response<TakeWindowReply>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        self.check_host(request.to_host)?;
        let host = self.host.clone();
        // A busy window's report has megabytes, and this thread also sends the heartbeats.
        let encode = move || Some(serde_json::to_vec(&host.hand_in(WindowId(request.window))?));
        let report = self
            .host
            .blocking(encode)
            .await
            .ok_or_else(|| Status::unavailable("this host counts nothing yet"))?
            .map_err(|e| Status::internal(e.to_string()))?;
        Ok(Response::new(TakeWindowReply {
            report: report.into(),
        }))
    }

    async fn access_totals(
        &self,
        request: Request<AccessTotalsRequest>,
    ) -> Result<Response<AccessTotalsReply>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        self.check_host(request.to_host)?;
        let rows = self
            .host
            .profiler()
            .into_iter()
            .flat_map(|profiler| profiler.totals());
        let totals = rows.map(|(shard, origin, totals)| AccessTotal {
            shard_id: shard.0,
            origin: origin.0,
            reads: totals.reads,
            rule_reads: totals.rule_reads,
            quorumless_reads: totals.quorumless_reads,
            writes: totals.writes,
        });
        let shards = Vec::from_iter(request.sample_shards.into_iter().map(placement::ShardId));
        let samples = self.host.profiler().map(|profiler| profiler.resample(&shards));
        let (mut samples, map) = (samples.unwrap_or_default(), self.host.map());
        let cuts =
            crate::sync::lock(&self.cut_searches).answer(&request.cut_orders, map.confined(), &mut samples);
        for (shard, sample) in &mut samples {
            sample.withhold(|key| map.stand_in(*shard, key));
        }
        let samples = serde_json::to_vec(&samples).unwrap_or_default();
        let traffic = self.host.region_traffic().rows();
        Ok(Response::new(AccessTotalsReply {
            samples: samples.into(),
            cuts: cuts.into(),
            totals: totals.collect(),
            traffic: traffic
                .iter()
                .map(|row| prost::Message::encode_to_vec(row).into())
                .collect(),
            deserted_slots: self.host.deserted_slots(),
        }))
    }

    async fn list_windows(
        &self,
        request: Request<ListWindowsRequest>,
    ) -> Result<Response<ListWindowsReply>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        self.check_host(request.to_host)?;
        let windows = self.windows.list_windows().await;
        let windows = windows.map_err(|e| Status::unavailable(e.to_string()))?;
        Ok(Response::new(ListWindowsReply { windows }))
    }

    async fn copy_windows(
        &self,
        request: Request<CopyWindowsRequest>,
    ) -> Result<Response<CopyWindowsReply>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        self.check_host(request.to_host)?;
        let windows = self.windows.give_windows(request.windows).await;
        let windows = windows.map_err(|e| Status::unavailable(e.to_string()))?;
        Ok(Response::new(CopyWindowsReply { windows }))
    }
}

fn snapshot_on_its_way(progress: SnapshotProgress) -> SnapshotOnItsWay {
    match progress {
        SnapshotProgress::Waiting | SnapshotProgress::Installing { .. } => SnapshotOnItsWay {
            waits: true,
            sent_bytes: 0,
        },
        SnapshotProgress::Sending { bytes } => SnapshotOnItsWay {
            waits: false,
            sent_bytes: bytes,
        },
    }
}

/// What this host knows of a group. Counts of entries, so that an empty log is 0.
fn view(host: &Host, group: &Group) -> GroupView {
    let (status, local) = (group.status(), host.shard(group.id()));
    let entries = |last: Option<u64>| last.map_or(0, |index| index + 1);
    let progress = status.progress.iter().map(|(replica, progress)| Progress {
        replica_id: replica.0,
        matched: entries(progress.matched),
        acknowledged_ms_ago: progress
            .acknowledged_ago
            .map(|ago| u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)),
        snapshot: progress.snapshot.map(snapshot_on_its_way),
        snapshot_bytes: progress.snapshot_bytes,
        entry_bytes: if status.learners.contains(replica) {
            group.mean_entry_bytes(entries(progress.matched))
        } else {
            0
        },
    });
    GroupView {
        shard_id: group.id().0,
        replica_id: status.replica.0,
        raft_term: status.term,
        leader: status.leader.map_or(0, |leader| leader.0),
        voters: status
            .voters
            .iter()
            .map(|voters| Voters {
                replicas: voters.iter().map(|voter| voter.0).collect(),
            })
            .collect(),
        learners: status.learners.iter().map(|learner| learner.0).collect(),
        membership_index: status.membership_index.unwrap_or(0),
        conf_ver: status.stamp.conf_ver,
        migration: status.stamp.migration,
        last_index: entries(status.last_index),
        progress: progress.collect(),
        purged: entries(status.purged_index),
        is_corrupt: local
            .as_ref()
            .is_some_and(|local| local.store.corruption().is_some()),
        bytes: local.as_ref().map_or(0, |local| local.store.stats().bytes),
        index_bytes: local.as_ref().map_or(0, |local| local.store.index_bytes()),
        live_index_bytes: local.as_ref().map_or(0, |local| local.store.live_index_bytes()),
        retained_bytes: local.as_ref().map_or(0, |local| local.store.used_bytes()),
        r#gen: local
            .as_ref()
            .map_or(0, |local| reported_generation(&local.store)),
    }
}

fn stage_reply(staged: Result<bool, String>) -> Response<StageSplitReply> {
    Response::new(StageSplitReply {
        staged: matches!(staged, Ok(true)),
        refused: staged.err().unwrap_or_default(),
    })
}

/// A freeze counts only once it is durable: the merge goes ahead on the strength of it.
fn reported_generation(store: &ShardStore) -> u64 {
    let generation = store.generation();
    let is_pending = store.is_frozen() && !store.is_durably_frozen_at(generation);
    // A freeze between the reads above must not take back the generation before it.
    generation - u64::from(is_pending && store.generation() == generation)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt;
    use godwit_control::proto::control_client::ControlClient;
    use storage::disk::Disk;
    use storage::sim_disk::SimDisk;

    use super::*;
    use crate::serve::testing::{Served, eventually};

    /// As a controller signs that came after all others.
    fn signed(host: &Host) -> Option<Order> {
        Some(Order {
            cluster_id: host.cluster_id()?,
            to_host: host.id().0,
            controller_term: 1_000,
        })
    }

    /// A large state takes its receiver minutes to install; the migration was given up for standing still.
    #[test]
    fn a_snapshot_that_is_being_installed_waits() {
        assert!(
            snapshot_on_its_way(SnapshotProgress::Installing {
                since: Duration::ZERO
            })
            .waits
        );
        assert!(!snapshot_on_its_way(SnapshotProgress::Sending { bytes: 1 }).waits);
    }

    /// A controller would take what it says of its own shards for theirs.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_host_of_another_cluster_says_nothing_of_its_groups() {
        let served = Served::start(&Arc::new(SimDisk::new(1)), |_, _| {}).await;
        served.init().await;
        let mut control = ControlClient::connect(served.endpoint.clone()).await.unwrap();
        let shard = served
            .host
            .groups()
            .iter()
            .map(|group| group.id().0)
            .max()
            .unwrap();
        let mut transfer = async |cluster_id: &str| {
            let order = TransferHomeOrder {
                order: Some(Order {
                    cluster_id: cluster_id.to_owned(),
                    to_host: served.host.id().0,
                    controller_term: 1_000,
                }),
                shard_id: shard,
                ..TransferHomeOrder::default()
            };
            control.transfer_home(order).await.unwrap().into_inner()
        };
        let stranger = transfer("another").await;
        assert!(!stranger.refused.is_empty());
        assert_eq!(stranger.view, None);
        served.stop().await;
    }

    /// Its replica would be neither here nor gone, and the next order would come upon it.
    #[tokio::test(flavor = "multi_thread")]
    async fn an_order_is_carried_out_although_its_controller_goes_away() {
        let disk = Arc::new(SimDisk::new(1));
        let served = Served::start(&disk, |_, _| {}).await;
        served.init().await;
        let host = &served.host;
        let group = host
            .groups()
            .into_iter()
            .find(|group| group.id() != ShardId::PLACEMENT);
        let (shard, replica) = group.map(|group| (group.id(), group.replica())).unwrap();
        let order = DestroyReplicaOrder {
            order: signed(host),
            shard_id: shard.0,
            replica_id: replica.0,
            absorbed_by: None,
        };
        let service = ControlService::new(&served.node);
        let file = host.replica_file(shard, replica);
        drop(service.destroy_replica(Request::new(order)).now_or_never());
        eventually(|| !disk.exists(&file).unwrap()).await;
        served.stop().await;
    }

    /// It may be one of those that are still to be opened: the host would end when it came upon it.
    #[tokio::test(flavor = "multi_thread")]
    async fn no_replica_is_made_before_those_of_the_folder_are_open() {
        let served = Served::start(&Arc::new(SimDisk::new(1)), |_, _| {}).await;
        served.init().await;
        let host = &served.host;
        let service = ControlService::new(&served.node);
        let make = async || {
            let order = CreateReplicaOrder {
                order: signed(host),
                shard_id: 90,
                replica_id: 90,
                r#gen: 1,
                ..CreateReplicaOrder::default()
            };
            let reply = service.create_replica(Request::new(order)).await;
            reply.unwrap().into_inner().refused
        };
        host.set_member(false);
        let refused = make().await;
        assert!(refused.contains("opening"), "{refused}");
        host.set_member(true);
        assert_eq!(make().await, "");
        served.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_host_tells_of_those_that_it_destroyed_which_are_asked_for() {
        let served = Served::start(&Arc::new(SimDisk::new(1)), |_, _| {}).await;
        served.init().await;
        let host = &served.host;
        for replica in [90, 91] {
            let destroyed = served
                .node
                .replicas
                .destroy_replica(ShardId(9), ReplicaId(replica))
                .await;
            destroyed.unwrap();
        }
        let service = ControlService::new(&served.node);
        let destroyed = async |doomed: Vec<u64>| {
            let request = ObserveRequest {
                cluster_id: host.cluster_id().unwrap(),
                to_host: host.id().0,
                doomed,
                ..ObserveRequest::default()
            };
            let reply = service.observe(Request::new(request)).await;
            reply.unwrap().into_inner().tombstones
        };
        assert_eq!(destroyed(vec![91, 92]).await, [91]);
        assert!(destroyed(Vec::new()).await.is_empty());
        served.stop().await;
    }
}
