//! The fake hosts: scripted replies to the control protocol, and a record of the orders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use godwit_control::profiler::{ShardWindow, WindowReport};
use godwit_control::proto::*;
use placement::{ClusterVersion, HostId, ReplicaId, Shard, ShardId, WindowId, Zone};
use storage::clock::Clock;
use tokio::time::Instant;
use tonic::Status;

use crate::log::Log;
use crate::transcript::Transcript;
use crate::transport::{Request, Response, unary};

/// How the hosts differ from what the placement state says.
#[derive(Default)]
pub(crate) struct Script {
    pub(crate) hosts: BTreeMap<HostId, HostScript>,
    pub(crate) shards: BTreeMap<ShardId, ShardScript>,
    /// The encoded status in the last poll.
    pub(crate) status: bytes::Bytes,
}

#[derive(Clone, Default)]
pub(crate) struct HostScript {
    pub(crate) is_silent: bool,
    /// Another host answers at its address.
    pub(crate) is_foreign: bool,
    pub(crate) is_full: bool,
    pub(crate) delay: Duration,
    pub(crate) clock_ahead: Duration,
    pub(crate) cpu_wait: Duration,
    pub(crate) refusal: String,
    /// Why it has no room for a split.
    pub(crate) shortage: String,
    pub(crate) supported: Option<u32>,
    /// The replicas that failed a scrub that it led.
    pub(crate) failed_scrubs: Vec<u64>,
    pub(crate) lacks: BTreeSet<ShardId>,
    pub(crate) round_trips: Vec<ZoneRoundTrip>,
}

#[derive(Clone, Default)]
pub(crate) struct ShardScript {
    pub(crate) leader: Option<HostId>,
    pub(crate) elections: u64,
    pub(crate) bytes: u64,
    /// From where it is read, how often a second, and since when.
    pub(crate) reads: Option<(Zone, u64, Instant)>,
}

#[derive(Clone)]
pub(crate) struct FakeHosts {
    pub(crate) log: Arc<Log>,
    pub(crate) transcript: Transcript,
    pub(crate) window_ms: u64,
    pub(crate) script: Arc<Mutex<Script>>,
}

impl FakeHosts {
    pub(crate) fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().unwrap()
    }

    pub(crate) async fn answer(&self, host: HostId, request: Request) -> Response {
        let own = self.script().hosts.entry(host).or_default().clone();
        if own.is_silent {
            std::future::pending::<()>().await;
        }
        if own.is_foreign {
            return Status::permission_denied("another host").into_http();
        }
        if !own.delay.is_zero() {
            tokio::time::sleep(own.delay).await;
        }
        let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
        let order = |order: Option<Order>, shard: u64, detail: String| {
            let term = order.unwrap().controller_term;
            let line = format!("{host}: {method} s{shard} {detail}(term {term})");
            self.transcript.note_once(line);
            OrderReply {
                refused: own.refusal.clone(),
                view: None,
            }
        };
        let supported = own.supported.unwrap_or(ClusterVersion::LATEST.0);
        macro_rules! reply {
            ($it:tt: $kind:ty => $reply:expr) => {
                unary(request, |$it: $kind| $reply).await
            };
        }
        match method.as_str() {
            "Observe" => reply!(it: ObserveRequest => self.observe(host, &own, it)),
            "Version" => reply!(_: VersionRequest => VersionReply { supported }),
            "TakeWindow" => reply!(it: TakeWindowRequest => self.take_window(host, WindowId(it.window))),
            "AccessTotals" => reply!(_: AccessTotalsRequest => self.access_totals(host)),
            "SampledVisits" => reply!(_: SampledVisitsRequest => SampledVisitsReply::default()),
            "RoomForSplit" => {
                reply!(_: RoomForSplitRequest => RoomForSplitReply { shortage: own.shortage.clone() })
            }
            "MiddleKey" => {
                reply!(it: MiddleKeyRequest => self.middle_key(ShardId(it.shard_id)))
            }
            "CreateReplica" => {
                reply!(it: CreateReplicaOrder => order(it.order, it.shard_id, format!("r{} ", it.replica_id)))
            }
            "DestroyReplica" => {
                reply!(it: DestroyReplicaOrder => order(it.order, it.shard_id, format!("r{} ", it.replica_id)))
            }
            "InitializeGroup" => {
                reply!(it: InitializeGroupOrder => order(it.order, it.shard_id, String::new()))
            }
            "TransferHome" => {
                reply!(it: TransferHomeOrder => order(it.order, it.shard_id, format!("to r{} ", it.to_replica)))
            }
            "ChangeMembers" => {
                reply!(it: ChangeMembersOrder => order(it.order, it.shard_id, format!("{:?} ", it.change.unwrap())))
            }
            "SplitShard" => {
                reply!(it: SplitShardOrder => order(it.order, it.shard_id, format!("at {:?} ", it.at)))
            }
            "StepMerge" => {
                reply!(it: StepMergeOrder => order(it.order, it.shard_id, format!("{:?} ", it.step.unwrap())))
            }
            "StageSplit" => {
                reply!(it: StageSplitOrder => staged(order(it.order, it.shard_id, String::new())))
            }
            "StageMerge" => {
                reply!(it: StageMergeOrder => staged(order(it.order, it.shard_id, String::new())))
            }
            _ => {
                self.transcript
                    .note_once(format!("{host}: {method} has no scripted reply"));
                Status::unimplemented(method.clone()).into_http()
            }
        }
    }

    /// `m` if the shard has it, and otherwise a key near its start.
    fn middle_key(&self, shard: ShardId) -> MiddleKeyReply {
        let state = self.log.state();
        let range = &state.shard(shard).unwrap().range;
        let key = match range.contains(b"m") {
            true => b"m".to_vec(),
            false => [&range.start[..], &[1]].concat(),
        };
        MiddleKeyReply {
            key: key.into(),
            is_searching: false,
        }
    }

    fn observe(&self, host: HostId, own: &HostScript, request: ObserveRequest) -> ObserveReply {
        self.script().status = request.balancer;
        let state = self.log.state();
        let running = state.shards().values().filter(|shard| {
            shard.ready
                && !own.lacks.contains(&shard.id)
                && request.only_shard.is_none_or(|id| id == shard.id.0)
        });
        ObserveReply {
            groups: running.filter_map(|shard| self.view(host, shard)).collect(),
            failed_scrubs: own.failed_scrubs.clone(),
            short_of_space: own.is_full,
            cpu_wait_micros: own.cpu_wait.as_micros() as u64,
            clock_ms: self.transcript.now_ms() + own.clock_ahead.as_millis() as u64,
            round_trips: own.round_trips.clone(),
            era: request.era,
            is_open: true,
            ..ObserveReply::default()
        }
    }

    fn view(&self, host: HostId, shard: &Shard) -> Option<GroupView> {
        let replica_on = |host| {
            let (id, _) = shard.replicas.iter().find(|(_, replica)| replica.host == host)?;
            Some(id.0)
        };
        let scripted = self.scripted(shard);
        let (voters, learners) = shard
            .replicas
            .keys()
            .map(|id| id.0)
            .partition(|id| shard.is_voter(ReplicaId(*id)));
        let progress = shard.replicas.keys().map(|id| Progress {
            replica_id: id.0,
            acknowledged_ms_ago: Some(0),
            ..Progress::default()
        });
        Some(GroupView {
            shard_id: shard.id.0,
            replica_id: replica_on(host)?,
            raft_term: 1 + scripted.elections,
            leader: replica_on(scripted.leader?)?,
            voters: vec![Voters { replicas: voters }],
            learners,
            membership_index: shard.membership_index,
            conf_ver: shard.epoch.conf_ver,
            r#gen: shard.epoch.generation,
            bytes: scripted.bytes,
            progress: progress.collect(),
            ..GroupView::default()
        })
    }

    /// The first home leads until the script names another host.
    fn scripted(&self, shard: &Shard) -> ShardScript {
        let mut script = self.script();
        let scripted = script.shards.entry(shard.id).or_default();
        scripted.leader = scripted.leader.or(shard.home_host());
        scripted.clone()
    }

    /// The scripted reads of the shards that `host` leads.
    fn served(&self, host: HostId) -> Vec<(ShardId, (Zone, u64, Instant))> {
        let state = self.log.state();
        let served = state.data_shards().filter_map(|shard| {
            let scripted = self.scripted(shard);
            Some((
                shard.id,
                scripted.reads.filter(|_| scripted.leader == Some(host))?,
            ))
        });
        served.collect()
    }

    fn take_window(&self, host: HostId, window: WindowId) -> TakeWindowReply {
        let mut report = WindowReport::empty(window, host);
        for (shard, (zone, per_s, _)) in self.served(host) {
            let mut seen = ShardWindow::default();
            let count = per_s * self.window_ms / 1_000;
            self.transcript.note(format_args!(
                "{host}: hands in {count} reads of {shard} from {zone}"
            ));
            seen.origins.entry(zone).or_default().get.count = count;
            report.shards.insert(shard, seen);
        }
        TakeWindowReply {
            report: serde_json::to_vec(&report).unwrap().into(),
        }
    }

    fn access_totals(&self, host: HostId) -> AccessTotalsReply {
        let totals = self
            .served(host)
            .into_iter()
            .map(|(shard, (zone, per_s, since))| AccessTotal {
                shard_id: shard.0,
                origin: zone.0,
                reads: per_s * since.elapsed().as_millis() as u64 / 1_000,
                ..AccessTotal::default()
            });
        AccessTotalsReply {
            totals: totals.collect(),
            ..AccessTotalsReply::default()
        }
    }
}

fn staged(reply: OrderReply) -> StageSplitReply {
    StageSplitReply {
        staged: reply.refused.is_empty(),
        refused: reply.refused,
    }
}
