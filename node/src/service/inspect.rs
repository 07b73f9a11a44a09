//! The `Inspect` service: health, per-shard load, leases and diagnostics of this host alone.

use std::collections::BTreeMap;
use std::time::Duration;

use client::proto::inspect_server::{Inspect, InspectServer};
use client::proto::{
    DiagnosticsReply, FailedCheck, HostHealthReply, HostLeasesReply, HostTransactionsReply, InspectRequest,
    ListedLease, ShardCounters, ShardLeases, ShardLoadsReply,
};
use futures_util::future::join_all;
use godwit_control::profiler::{Profiler, Totals};
use serde_json::Value;
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status};

use crate::host::{AlarmKind, Host, LocalShard};
use crate::monitor;
use crate::upkeep::alarms::Alarms;
use crate::upkeep::transactions::open_transactions;

/// Longer than an election with the default settings.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(4);
const TRANSACTIONS_MAX: usize = 1_000;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct InspectService {
    host: Host,
    alarms: Alarms,
}

pub(super) fn server(host: Host, alarms: Alarms) -> InspectServer<InspectService> {
    InspectServer::new(InspectService { host, alarms })
}

#[godwit_rpc::service]
impl Inspect for InspectService {
    async fn host_health(&self, _: Request<InspectRequest>) -> Result<Response<HostHealthReply>, Status> {
        let (mut current_shards, missing) = confirm_quorums(&self.host).await;
        if self.host.unready_reason().is_some() || self.host.has_alarm(AlarmKind::SlowDisk) {
            current_shards.clear();
        }
        let quorum = ("read_index", missing);
        let checks = crate::host::strict_checks(&self.host)
            .into_iter()
            .map(|check| (check.name, check.problem));
        let failed = checks.chain([quorum]).filter_map(|(name, problem)| {
            Some(FailedCheck {
                name: name.to_owned(),
                detail: problem?,
            })
        });
        Ok(Response::new(HostHealthReply {
            failed: failed.collect(),
            host_id: self.host.id().0,
            current_shards,
        }))
    }

    async fn shard_loads(&self, _: Request<InspectRequest>) -> Result<Response<ShardLoadsReply>, Status> {
        let mut sums = BTreeMap::from_iter(
            self.host
                .locked_shards()
                .keys()
                .map(|id| (*id, Totals::default())),
        );
        for (shard, _, totals) in self.host.profiler().into_iter().flat_map(Profiler::totals) {
            sums.entry(shard).or_default().add(totals);
        }
        let shards = sums.into_iter().map(|(shard, sum)| ShardCounters {
            shard_id: shard.0,
            reads: sum.reads,
            writes: sum.writes,
            bytes: sum.bytes,
        });
        Ok(Response::new(ShardLoadsReply {
            uptime_ms: u64::try_from(self.host.uptime().as_millis()).unwrap_or(u64::MAX),
            shards: shards.collect(),
        }))
    }

    async fn host_leases(&self, _: Request<InspectRequest>) -> Result<Response<HostLeasesReply>, Status> {
        let mut led = self.host.shards();
        led.retain(|local| local.group.is_leader());
        let shards = join_all(led.iter().map(|local| leases(&self.host, local))).await;
        Ok(Response::new(HostLeasesReply {
            shards: shards.into_iter().flatten().collect(),
        }))
    }

    async fn host_transactions(
        &self,
        _: Request<InspectRequest>,
    ) -> Result<Response<HostTransactionsReply>, Status> {
        let (mut open, metrics) = (open_transactions(&self.host), &self.host.metrics().transactions);
        open.truncate(TRANSACTIONS_MAX);
        Ok(Response::new(HostTransactionsReply {
            open,
            waiting: metrics.waiting.get().unsigned_abs(),
            commits: metrics.commits.get(),
            conflicts: metrics.conflicts.get(),
            lock_waits: metrics.lock_waits.get_sample_count(),
            recoveries: metrics.recoveries.get(),
        }))
    }

    async fn diagnostics(&self, _: Request<InspectRequest>) -> Result<Response<DiagnosticsReply>, Status> {
        let (host, alarms) = (self.host.clone(), self.alarms.clone());
        let metrics = self
            .host
            .blocking(move || monitor::metrics_text(&host, &alarms))
            .await;
        let metrics = metrics.map_err(|error| Status::internal(error.to_string()))?;
        let settings = serde_json::to_value(self.host.config());
        let mut settings = settings.map_err(|error| Status::internal(error.to_string()))?;
        redact_text(&mut settings);
        Ok(Response::new(DiagnosticsReply {
            metrics: String::from_utf8_lossy(&metrics).into_owned(),
            settings: settings.to_string(),
        }))
    }
}

/// The groups whose voter here has caught up with a quorum, and the problem if there are others.
async fn confirm_quorums(host: &Host) -> (Vec<u64>, Option<String>) {
    let mut groups = host.groups();
    groups.retain(|group| group.is_voter());
    let confirmations = groups.iter().map(|group| {
        timeout(QUORUM_TIMEOUT, async move {
            while group.read_index_here().await.is_err() {
                sleep(RETRY_PAUSE).await;
            }
            group.id().0
        })
    });
    let current = Vec::from_iter(join_all(confirmations).await.into_iter().flatten());
    let missing = groups.len() - current.len();
    let problem =
        (missing > 0).then(|| format!("no quorum in {missing} of its {} Raft groups", groups.len()));
    (current, problem)
}

/// `None` if no quorum confirms that this host leads the shard.
async fn leases(host: &Host, local: &LocalShard) -> Option<ShardLeases> {
    timeout(QUORUM_TIMEOUT, local.group.read_index())
        .await
        .ok()?
        .ok()?;
    let leases = local.store.leases().into_iter().map(|lease| {
        let first = local.store.lease_start(lease.id).unwrap_or_default();
        let (found, _) = local.store.lease(lease.id, &first, 1);
        let key = found.map(|(_, keys)| keys.first().unwrap_or(&first).clone());
        ListedLease {
            id: lease.id,
            ttl_ms: lease.ttl_ms,
            left_ms: local.lease_clock.left_ms(host, &lease),
            keys_total: lease.keys,
            key: key.unwrap_or_default(),
        }
    });
    Some(ShardLeases {
        shard_id: local.group.id().0,
        leases: leases.collect(),
    })
}

/// Redacts by type and not by name, so that a secret setting added later cannot leak.
fn redact_text(value: &mut Value) {
    match value {
        Value::String(text) => "(redacted)".clone_into(text),
        Value::Array(items) => items.iter_mut().for_each(redact_text),
        Value::Object(fields) => fields.values_mut().for_each(redact_text),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
