//! Becoming part of a cluster, and coming back to it.
//!
//! The first host makes the cluster: its identity file names the cluster and holds the first command of the placement
//! log until that command is applied, so a crash at any point of `init` is resumed at the next start. Another host asks
//! the placement group for an id; the token in its folder makes asking again harmless.

use std::collections::BTreeMap;
use std::time::Duration;

use client::proto::{InitRequest, JoinRequest};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use godwit_control::proto::MapUpdate;
use godwit_control::reminder::Reminder;
use placement::{
    Accepted, Bootstrap, ClusterVersion, Command, HostId, Limits, Partition, Refusal, Response, Rules,
    TrustLimits,
};
use raft::{HostIdentity, RaftHost, RaftOptions};
use storage::seeded_bug;

use super::Membership;
use super::callers::CALL_MEMORY;
use super::discovery::PROBE_TIMEOUT;
use crate::host::{FIRST_REPLICA, FORMAT, FolderError, HostFailure, Identity, ShardMap, format_for};
use crate::replicas::ReplicaError;

const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// Longer than a seed searches for the placement leader.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);

/// Why a cluster was not made.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// The host belongs to one.
    #[error("this host belongs to cluster {0} already")]
    AlreadyMember(String),
    /// The host was told to join another.
    #[error("this host is configured to join a cluster, and its --join list does not lead to itself")]
    Joining,
    /// The cluster of the `join` list exists.
    #[error("{seed} of the --join list belongs to cluster {cluster} already")]
    SeedIsMember { seed: String, cluster: String },
    /// Another host has claimed the `join` list.
    #[error("another host of the --join list is creating the cluster already")]
    Contended,
    /// The hosts that do not answer might have a cluster.
    #[error(
        "only {reached} of the hosts in --join answer; a majority of {needed} is needed to create their cluster"
    )]
    TooFewSeeds { reached: usize, needed: usize },
    /// A cluster, named if its id is known, has a member at this address.
    #[error(
        "the hosts of {} are calling this address, so `init` would create a second cluster beside theirs. To \
         return this host to them, restart it with --join and their addresses. If their cluster is retired, \
         stop them and wait {} s, or give this host another address",
        .0.as_ref().map_or("a cluster".to_owned(), |id| format!("cluster {}", id.escape_debug())),
        CALL_MEMORY.as_secs()
    )]
    Called(Option<String>),
    /// The request makes no sense.
    #[error("{0}")]
    Invalid(String),
    /// The host cannot do it.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The placement group does not start.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// The placement group does not answer.
    #[error("the placement group does not answer: {0}")]
    Placement(String),
}

/// The data folder and a host that it was to join are of different clusters.
#[derive(Debug, thiserror::Error)]
#[error("the data folder belongs to cluster {ours}, but {seed} to cluster {theirs}; nothing was changed")]
pub struct OtherCluster {
    seed: String,
    ours: String,
    theirs: String,
}

/// Where a refusal to let a host join names the id under which it was decommissioned.
pub(crate) const DECOMMISSIONED: &str = "godwit-decommissioned";

/// Why a host has no identity.
enum NotJoined {
    /// It may have one later.
    Yet(String),
    /// It had one: it joined, did not hear of it, and was decommissioned.
    Decommissioned(HostId),
}

impl NotJoined {
    fn of(status: &tonic::Status) -> Self {
        let named = status.metadata().get(DECOMMISSIONED);
        let id = named.and_then(|id| id.to_str().ok()?.parse().ok());
        match id {
            Some(id) => Self::Decommissioned(HostId(id)),
            None => Self::Yet(status.message().to_owned()),
        }
    }
}

/// How long a seed may take to say which cluster it belongs to.
const SEED_TIMEOUT: Duration = Duration::from_millis(500);

impl Membership {
    /// Makes this host the first of a new cluster.
    pub(crate) async fn init(&self, request: InitRequest) -> Result<String, InitError> {
        let _changing = self.replicas.lock_changes().await;
        if let Some(cluster) = self.host.cluster_id() {
            return Err(InitError::AlreadyMember(cluster));
        }
        let random = &self.host.env().context;
        let cluster_id = format!("{:016x}{:016x}", random.next_u64(), random.next_u64());
        let mut bootstrap = self.bootstrap_command(&cluster_id, request)?;
        // A request that cannot succeed must not claim the seeds.
        let mut encoded = self.encode_first_entry(bootstrap.clone())?;
        if !self.host.config().join.is_empty() {
            // Shards that start on fewer hosts would acknowledge writes with fewer copies.
            let copies = self.claim_seeds().await?.min(bootstrap.rules.replication_factor);
            bootstrap.hosts_before_create = bootstrap.hosts_before_create.max(copies);
            encoded = self.encode_first_entry(bootstrap)?;
        }
        self.check_no_member_calls()?;
        let identity = Identity {
            format: format_for(self.host.supported_version()),
            cluster_id: Some(cluster_id.clone()),
            host_id: HostId::FIRST.0,
            bootstrap: Some(encoded),
            ..self.host.identity().clone()
        };
        self.host.folder().write_identity(&identity)?;
        self.adopt(identity);
        self.finish_init().await?;
        Ok(cluster_id)
    }

    fn encode_first_entry(&self, bootstrap: Bootstrap) -> Result<Vec<u8>, InitError> {
        let command = self.first_entry(bootstrap);
        let encoded = placement::encode(&command).map_err(|e| InitError::Invalid(e.to_string()))?;
        // Now, because the identity cannot be taken back.
        placement::check_sizes(&encoded, placement::FIRST_ENTRY_BYTES_MAX)
            .map_err(|refusal| InitError::Invalid(refusal.to_string()))?;
        Ok(encoded)
    }

    fn bootstrap_command(&self, cluster_id: &str, request: InitRequest) -> Result<Bootstrap, InitError> {
        let partition = match request.split_at.is_empty() {
            true => Partition::Count(request.shards),
            false => Partition::SplitAt(request.split_at.iter().map(|key| key.to_vec()).collect()),
        };
        partition.ranges().map_err(InitError::Invalid)?;
        let mut rules = Rules::default();
        if request.replication_factor > 0 {
            rules.replication_factor = request.replication_factor;
        }
        let balancer = &self.host.config().balancer;
        let limits = Limits {
            moves_in_max: balancer.host_moves_max,
            moves_out_max: balancer.host_moves_max,
            home_dwell_windows: u64::from(balancer.dwell_windows),
            move_dwell_windows: u64::from(balancer.replica_dwell_windows),
            dead_after_ms: balancer.dead_after_ms,
            trust: TrustLimits {
                moves: balancer.trust_moves,
                share_ppm: balancer.trust_share_ppm,
                windows: balancer.trust_windows,
            },
            ..Limits::default()
        };
        // Once the identity is written there is no way back.
        if let Some(fault) = rules.fault().or(limits.fault()) {
            return Err(InitError::Invalid(fault));
        }
        Ok(Bootstrap {
            cluster_id: cluster_id.to_owned(),
            host: self.host.description(),
            rules,
            limits,
            partition,
            hosts_before_create: request.hosts,
            shard_limits: self.host.shard_limits().by_name(),
            now_ms: self.host.now_ms(),
        })
    }

    /// Makes the placement group of a host whose identity says that it is the first, as far as that was not done.
    pub(crate) async fn finish_init(&self) -> Result<(), InitError> {
        let Some(command) = self.host.identity().bootstrap.clone() else {
            return Ok(());
        };
        if self.host.placement().is_none() {
            self.replicas.open_placement(FIRST_REPLICA).await?;
        }
        let Some(local) = self.host.placement() else {
            return Ok(());
        };
        let members = BTreeMap::from([(FIRST_REPLICA, HostId::FIRST)]);
        let failed = |e: raft::ProposeError| InitError::Placement(e.to_string());
        local.group.initialize(&members).await.map_err(failed)?;
        while local.machine.state().cluster_id().is_none() {
            match self.host.propose_here(command.clone().into()).await {
                Ok(Some(Response::Refused(refusal))) if local.machine.state().cluster_id().is_none() => {
                    return Err(InitError::Invalid(refusal.to_string()));
                }
                Ok(Some(_)) => break,
                Ok(None) | Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
        let identity = Identity {
            bootstrap: None,
            ..self.host.identity().clone()
        };
        self.host.folder().write_identity(&identity)?;
        self.host.publish_identity(identity);
        Ok(())
    }

    /// Asks the cluster for an identity, until it has one, or hears that it had one and was let go.
    ///
    /// Also returns once `init` has given it one. A seed that hangs holds up no other.
    pub(crate) async fn join(&self) -> Result<(), FolderError> {
        let mut reminder = Reminder::default();
        while self.host.cluster_id().is_none() {
            let mut reason =
                "no host of --join answers as a member; a new cluster needs `godwit init`".to_owned();
            let probes = self
                .resolve_seeds(PROBE_TIMEOUT)
                .await
                .into_iter()
                .map(|seed| async move {
                    wire::stall_timeout(PROBE_TIMEOUT, self.cluster_of(&seed))
                        .await
                        .ok()??;
                    Some(seed)
                });
            let mut members: FuturesUnordered<_> = probes.collect();
            while let Some(member) = members.next().await {
                let Some(seed) = member.filter(|_| self.host.cluster_id().is_none()) else {
                    continue;
                };
                match tokio::time::timeout(JOIN_TIMEOUT, self.ask_to_join(&seed)).await {
                    Ok(Ok(identity)) => return self.take_identity(identity).await,
                    Ok(Err(NotJoined::Decommissioned(id))) => {
                        self.host.fail(HostFailure::Decommissioned(id));
                        return std::future::pending().await;
                    }
                    Ok(Err(NotJoined::Yet(refusal))) => reason = format!("{seed}: {refusal}"),
                    Err(_) => reason = format!("{seed}: no answer"),
                }
            }
            if self.host.cluster_id().is_none() && reminder.is_due(&reason, self.host.uptime()) {
                tracing::info!(reason, "cannot join yet");
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    async fn take_identity(&self, identity: Identity) -> Result<(), FolderError> {
        let _changing = self.replicas.lock_changes().await;
        if self.host.cluster_id().is_none() {
            self.pass_identity_failpoint()?;
            self.host.folder().write_identity(&identity)?;
            self.adopt(identity);
        }
        Ok(())
    }

    fn pass_identity_failpoint(&self) -> Result<(), FolderError> {
        let passed = storage::failpoint!(self.host.failpoints(), "host.join.before_identity");
        passed.map_err(|source| FolderError::Io {
            path: "identity".into(),
            source,
        })
    }

    async fn ask_to_join(&self, seed: &str) -> Result<Identity, NotJoined> {
        let channel = self.host.channels().connect(seed).await;
        let channel = channel.map_err(|status| NotJoined::Yet(status.message().to_owned()))?;
        let description = self.host.description();
        // Machines from one image share a token if the image was taken after a first start.
        let token = match seeded_bug::is_on("B20") {
            true => description.token,
            false => format!("{}@{}", description.token, description.address),
        };
        let request = JoinRequest {
            cluster_id: String::new(),
            host_id: 0,
            address: description.address,
            zone: description.zone.0,
            region: description.region.0,
            capacity_bytes: description.capacity_bytes,
            token: token.clone(),
        };
        let mut admin = client::proto::admin_client::AdminClient::new(channel);
        let reply = admin
            .join(self.with_version(request))
            .await
            .map_err(|status| NotJoined::of(&status))?
            .into_inner();
        self.host
            .auth()
            .adopt(&self.host, seed, reply.cluster_id.clone())
            .await
            .map_err(|status| NotJoined::of(&status))?;
        self.learn_peers(&reply.peers);
        Ok(Identity {
            format: format_for(ClusterVersion(reply.cluster_version)).max(FORMAT),
            cluster_id: Some(reply.cluster_id),
            host_id: reply.host_id,
            token,
            ..self.host.identity().clone()
        })
    }

    /// Finds out whether a seed belongs to another cluster than this host's folder. A seed that does not answer at once
    /// says nothing.
    pub(crate) async fn check_seeds(&self) -> Result<(), OtherCluster> {
        let ours = self.host.cluster_id().unwrap_or_default();
        let asking = self.host.config().join.iter().map(|seed| async move {
            let theirs = tokio::time::timeout(SEED_TIMEOUT, self.cluster_of(seed))
                .await
                .ok()??;
            Some((seed.clone(), theirs))
        });
        let other = join_all(asking)
            .await
            .into_iter()
            .flatten()
            .find(|(_, theirs)| *theirs != ours);
        match other {
            Some((seed, theirs)) => Err(OtherCluster { seed, ours, theirs }),
            None => Ok(()),
        }
    }

    async fn cluster_of(&self, seed: &str) -> Option<String> {
        let mut kv = client::proto::kv_client::KvClient::new(self.host.channels().connect(seed).await.ok()?);
        let reply = kv
            .shard_map(client::proto::ShardMapRequest { known_version: 0 })
            .await
            .inspect_err(|status| {
                if status.code() == tonic::Code::Unauthenticated {
                    self.host.auth().refused_by(seed, status);
                }
            })
            .ok()?;
        Some(reply.into_inner().cluster_id).filter(|id| !id.is_empty())
    }

    fn learn_peers(&self, encoded: &[u8]) {
        let map = <MapUpdate as prost::Message>::decode(encoded)
            .ok()
            .and_then(|u| ShardMap::from_update(u).ok());
        if let Some(map) = map {
            self.host.set_map(map);
        }
    }

    /// Takes on an identity: from now on the host can hold replicas.
    pub(crate) fn adopt(&self, identity: Identity) {
        let cluster_id = identity.cluster_id.clone().unwrap_or_default();
        let id = identity.host_id;
        let raft_identity = HostIdentity { cluster_id, host: id };
        self.host.publish_identity(identity);
        let env = self.host.env().clone();
        self.host
            .raft_slot()
            .get_or_init(|| RaftHost::new(raft_identity, self.raft_options(), env, self.host.log().clone()))
            .set_wall_clock(self.host.clock());
        let seed = self.host.env().context.next_u64();
        self.host.start_profiler(seed);
    }

    fn raft_options(&self) -> RaftOptions {
        let timings = &self.host.config().raft;
        RaftOptions {
            heartbeat: Duration::from_millis(timings.heartbeat_ms),
            election_min: Duration::from_millis(timings.election_min_ms),
            election_max: Duration::from_millis(timings.election_max_ms),
            hibernate_after: Duration::from_millis(timings.hibernate_after_ms),
            snapshot_entries: timings.snapshot_entries,
            keep_entries: timings.keep_entries,
            snapshots: self.host.snapshot_limits(),
            unsaved_bytes_max: self.host.memory_sizes().unsaved_bytes_max(),
            ..RaftOptions::default()
        }
    }

    /// Tells the placement group that this host is here, at this address, and carries out what it is owed.
    pub(crate) async fn announce(&self) {
        let mut reminder = Reminder::default();
        loop {
            let command = Command::JoinHost {
                host_id: self.host.id(),
                host: self.host.description(),
                now_ms: self.host.now_ms(),
            };
            let mut answer = self.host.propose(&command).await;
            // The refusal shows that the cluster knows the wrapper, which this host may not have learned yet.
            if self.host.config().widen_jurisdictions
                && matches!(answer, Ok(Response::Refused(Refusal::Widens(_))))
            {
                answer = self
                    .host
                    .auth()
                    .propose(&self.host, &Command::Widen(Box::new(command)))
                    .await;
            }
            let reason = match answer {
                Ok(Response::Accepted(Accepted::Joined { owed, .. })) => {
                    return self.replicas.pay_tombstones(owed).await;
                }
                Ok(Response::Accepted(_)) => return,
                // Its predecessor at this address is not known to be gone yet.
                Ok(Response::Refused(refusal @ Refusal::AddressInUse(_))) => refusal.to_string(),
                // Seeded bug B82: a host that wakes ignores this refusal too.
                Ok(Response::Refused(Refusal::HostRemoved(_))) if storage::seeded_bug::is_on("B82") => return,
                Ok(Response::Refused(Refusal::HostRemoved(id))) => {
                    return self.host.fail(HostFailure::Decommissioned(id));
                }
                Ok(Response::Refused(refusal)) => return self.host.fail(HostFailure::NotTakenBack(refusal)),
                Err(e) => e.to_string(),
            };
            if reminder.is_due(&reason, self.host.uptime()) {
                tracing::warn!(reason, "cannot announce this host yet");
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}
