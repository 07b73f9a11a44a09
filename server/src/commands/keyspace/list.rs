//! `godwit keyspace list`.

use std::collections::BTreeMap;
use std::time::Duration;

use client::AdminError;
use client::grpc::stall_timeout;
use client::proto::{ShardStatus, TenantUsage};
use futures_util::stream::{self, StreamExt};
use godwit_etcd::admin::{Admin, KeyspaceInfo};
use godwit_etcd::copy::{Summary, summarize};
use godwit_etcd::{Endpoint, pb};
use godwit_jobs::KeyspaceError;
use placement::Keyspace;
use serde_json::{Value, json};

use super::manage::Output;
use crate::calls::{connect, probe};
use crate::cli::ConnectArgs;
use crate::commands::admin::documents;
use crate::commands::admin::listing::SilentHost;
use crate::output::notice;
use crate::text::{self, numbers, words};

/// A keyspace or host that does not answer is listed without its usage.
const USAGE_TIMEOUT: Duration = Duration::from_secs(3);
const KEYSPACES_AT_ONCE: usize = 64;

#[derive(Clone, Copy)]
struct Usage {
    summary: Summary,
    bytes: u64,
}

/// What keyspaces take of the hosts. The sums lack those that are silent.
#[derive(Default)]
struct Taken {
    by_name: BTreeMap<String, TenantUsage>,
    silent: Vec<SilentHost>,
}

impl Taken {
    /// An import is charged to the keyspace that it becomes.
    fn of(&self, keyspace: &KeyspaceInfo) -> Option<&TenantUsage> {
        self.by_name.get(Keyspace::final_name(&keyspace.settings.name))
    }
}

pub(super) async fn list(hosts: &ConnectArgs, admin: &Admin) -> Result<Output, KeyspaceError> {
    let measured =
        stream::iter(admin.list().await?).map(async |keyspace| (usage(admin, &keyspace).await, keyspace));
    let measured = measured.buffered(KEYSPACES_AT_ONCE).collect::<Vec<_>>();
    let (keyspaces, taken) = tokio::join!(measured, Box::pin(taken(hosts)));
    let taken = taken.unwrap_or_default();
    for host in &taken.silent {
        notice(format!("the sums lack host {}: {}", host.host_id, host.cause));
    }
    let listed = keyspaces.iter().map(|(usage, keyspace)| {
        let mut document = document(keyspace);
        document["revision"] = json!(usage.map(|usage| usage.summary.revision));
        document["keys"] = json!(usage.map(|usage| usage.summary.keys));
        document["used_bytes"] = json!(usage.map(|usage| usage.bytes));
        let taken = taken.of(keyspace);
        document["memory_bytes"] = json!(taken.map(TenantUsage::memory_bytes));
        document["connections"] = json!(taken.map(|taken| taken.connections));
        document["watches"] = json!(taken.map(|taken| taken.watches));
        document["work"] = json!(taken.map(|taken| taken.work));
        document["work_per_s"] = json!(taken.map(|taken| taken.work_per_s));
        document
    });
    let columns = [
        words("name"),
        numbers("shard"),
        numbers("home"),
        words("voters"),
        numbers("revision"),
        numbers("keys"),
        numbers("used"),
        numbers("quota"),
        numbers("memory"),
        numbers("connections"),
        numbers("watches"),
        numbers("work/s"),
        words("rules"),
    ];
    let table = text::table(
        columns,
        keyspaces
            .iter()
            .map(|(usage, keyspace)| row(keyspace, *usage, &taken)),
    );
    let silent_hosts = documents::each(&taken.silent, documents::silent_host);
    Ok((
        json!({ "keyspaces": Vec::from_iter(listed), "silent_hosts": silent_hosts }),
        table,
    ))
}

/// The ids and homes of the keyspaces' shards, which the list of shards leaves out.
pub(crate) async fn shards(hosts: &ConnectArgs) -> Result<Vec<ShardStatus>, KeyspaceError> {
    let keyspaces = Box::pin(async { Ok::<_, KeyspaceError>(super::connect(hosts).await?.list().await?) })
        .await?
        .into_iter();
    Ok(keyspaces
        .map(|keyspace| ShardStatus {
            shard_id: keyspace.shard.0,
            home: keyspace.home,
            ..Default::default()
        })
        .collect())
}

async fn usage(admin: &Admin, keyspace: &KeyspaceInfo) -> Option<Usage> {
    let store = admin.open(keyspace.shard);
    let both = async { tokio::try_join!(summarize(&store), store.call(pb::StatusRequest {})) };
    let (summary, status) = stall_timeout(USAGE_TIMEOUT, both).await.ok()?.ok()?;
    Some(Usage {
        summary,
        bytes: status.db_size_in_use.cast_unsigned(),
    })
}

async fn taken(hosts: &ConnectArgs) -> Option<Taken> {
    let finding = async {
        let calls = connect::operator_for_display(hosts).await.ok()?;
        let members = calls.hosts().await.ok()?.hosts;
        Some((calls, members))
    };
    let (calls, members) = stall_timeout(USAGE_TIMEOUT, Box::pin(finding)).await.ok()??;
    let (calls, present) = (
        &calls,
        members.iter().filter(|host| host.state != "decommissioned"),
    );
    let (replies, silent) = probe::call_each(calls, present, |address| async move {
        let answer = stall_timeout(USAGE_TIMEOUT, Box::pin(calls.keyspace_usage_of(address))).await;
        answer.map_err(|_| AdminError::Unreachable {
            cause: format!("{address}: no answer within {} s", USAGE_TIMEOUT.as_secs()),
        })?
    })
    .await;
    let tenants = client::tenants::summed(replies.iter().map(|(_, reply)| reply)).into_iter();
    let named = tenants.filter_map(|tenant| Some((tenant.keyspace()?.to_owned(), tenant)));
    Some(Taken {
        by_name: named.collect(),
        silent,
    })
}

pub(super) fn document(
    KeyspaceInfo {
        shard,
        settings,
        home,
        voters,
        ..
    }: &KeyspaceInfo,
) -> Value {
    json!({
        "name": settings.name,
        "shard_id": shard.0,
        "home": home,
        "voters": voters,
        "quota_bytes": settings.quota_bytes,
        "retention_ms": settings.retention_ms,
        "max_request_bytes": settings.request_bytes_max,
        "max_txn_ops": settings.txn_ops_max,
        "survive": settings.survive.map(|goal| goal.to_string()),
        "reads": settings.reads.map(|rule| rule.to_string()),
        "regions": settings.regions,
        "home_region": settings.home,
    })
}

fn row(keyspace: &KeyspaceInfo, usage: Option<Usage>, taken: &Taken) -> [String; 13] {
    let bound = if taken.silent.is_empty() { "" } else { ">=" };
    let reported = |show: fn(&TenantUsage) -> String| match taken.of(keyspace) {
        Some(sum) => format!("{bound}{}", show(sum)),
        None => "-".to_owned(),
    };
    let measured = |show: fn(Usage) -> String| usage.map_or("-".to_owned(), show);
    [
        keyspace.settings.name.clone(),
        keyspace.shard.0.to_string(),
        text::id(keyspace.home),
        Vec::from_iter(keyspace.voters.iter().map(u64::to_string)).join(","),
        measured(|usage| usage.summary.revision.to_string()),
        measured(|usage| usage.summary.keys.to_string()),
        measured(|usage| text::bytes(usage.bytes)),
        text::bytes(keyspace.settings.quota_bytes),
        reported(|taken| text::bytes(taken.memory_bytes())),
        reported(|taken| taken.connections.to_string()),
        reported(|taken| taken.watches.to_string()),
        reported(|taken| text::bytes(taken.work_per_s)),
        text::escaped(rules(&keyspace.settings).as_bytes()),
    ]
}

fn rules(settings: &Keyspace) -> String {
    let regions = Vec::from_iter(settings.regions.iter().map(|region| region.0.as_str())).join(",");
    let rules = [
        settings.survive.map(|goal| format!("survive={goal}")),
        settings.reads.map(|rule| format!("reads={rule}")),
        (!regions.is_empty()).then(|| format!("regions={regions}")),
        settings.home.as_ref().map(|home| format!("home={home}")),
        settings.retention_ms.map(|ms| format!("retention-ms={ms}")),
        settings
            .request_bytes_max
            .map(|bytes| format!("max-request-bytes={bytes}")),
        settings.txn_ops_max.map(|count| format!("max-txn-ops={count}")),
    ];
    Vec::from_iter(rules.into_iter().flatten()).join(" ")
}
