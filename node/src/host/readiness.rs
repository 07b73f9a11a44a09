//! Whether a host is ready.
//!
//! A host is ready while it can serve any client request, itself or through another host. Otherwise a load balancer would
//! turn the loss of one shard into the loss of all. The strict checks, for rolling restarts, also need every replica to
//! do its part.

use placement::ShardId;

use crate::host::{AlarmKind, Host, outdated_reason};

/// Bounds how often a client reconnects if it finds no other host.
const CONNECTION_AGE_MIN: std::time::Duration = std::time::Duration::from_secs(1);

/// One thing that readiness rests on.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Check {
    pub(crate) name: &'static str,
    /// What is wrong, if anything.
    pub(crate) problem: Option<String>,
}

/// Whether the host can serve clients.
pub(crate) fn checks(host: &Host) -> Vec<Check> {
    checks_with(
        host,
        replicas_closed(host),
        no_quorum(host).filter(|_| !reaches_a_shard(host)),
    )
}

/// Whether the host does its part in every group in which it votes.
pub(crate) fn strict_checks(host: &Host) -> Vec<Check> {
    let replicas = replicas_closed(host).or_else(|| replica_failed(host));
    let mut checks = checks_with(host, replicas, no_quorum(host));
    checks.push(Check {
        name: "disk",
        problem: host
            .has_alarm(AlarmKind::SlowDisk)
            .then(|| "the disk is stalled".to_owned()),
    });
    checks
}

fn checks_with(host: &Host, replicas: Option<String>, quorum: Option<String>) -> Vec<Check> {
    let check = |name, problem| Check { name, problem };
    vec![
        check("running", stopping(host)),
        check("joined", not_joined(host)),
        check("replicas", replicas),
        check("log", host.log().check().err().map(|fault| fault.to_string())),
        check("quorum", quorum),
        check("service", degraded(host)),
    ]
}

fn reaches_a_shard(host: &Host) -> bool {
    let (liveness, map) = (host.liveness(), host.map());
    map.routes().any(|route| {
        let shard = ShardId(route.shard_id);
        host.has_quorum(shard) && liveness.has_majority(shard, &route.hosts)
    })
}

impl Host {
    /// Why the host is not ready, as `/readyz` reports it; `None` if it is ready.
    pub fn unready_reason(&self) -> Option<String> {
        checks(self).into_iter().find_map(|check| check.problem)
    }

    /// Completes when a client's connection should be asked to go elsewhere, since the host stays unready.
    pub fn until_unready(&self) -> client::BoxFuture<()> {
        let mut is_unready = self.quorums().is_unready.subscribe();
        Box::pin(async move {
            tokio::time::sleep(CONNECTION_AGE_MIN).await;
            drop(is_unready.wait_for(|is_unready| *is_unready).await);
        })
    }
}

fn stopping(host: &Host) -> Option<String> {
    host.stop()
        .is_cancelled()
        .then(|| "the host is stopping".to_owned())
}

/// Only the blame of peers counts, which cannot fall on most hosts at once.
fn degraded(host: &Host) -> Option<String> {
    Some(format!("the host is degraded: {}", host.raft()?.degradation()?))
}

fn no_quorum(host: &Host) -> Option<String> {
    let lost = host.quorums().lost();
    match lost.first() {
        Some(&ShardId::PLACEMENT) => Some(format!(
            "no quorum of the placement group and {} shards",
            lost.len() - 1
        )),
        Some(first) => Some(format!(
            "no quorum of shard {} and {} more",
            first.0,
            lost.len() - 1
        )),
        None if host.is_member() && host.placement().is_none() && host.is_unobserved() => {
            Some("no contact with a controller".to_owned())
        }
        None => None,
    }
}

fn not_joined(host: &Host) -> Option<String> {
    if host.auth().lacks_rights() {
        return Some("the host has lost its `auth` file, and has yet to fetch the rights".to_owned());
    }
    match host.cluster_id() {
        None => Some("the host belongs to no cluster yet".to_owned()),
        Some(_) => outdated_reason(host),
    }
}

fn replicas_closed(host: &Host) -> Option<String> {
    (!host.is_member()).then(|| "the host's replicas are not open yet".to_owned())
}

fn replica_failed(host: &Host) -> Option<String> {
    if let Some((shard, _)) = host.neighbours().stuck().first_key_value() {
        return Some(format!("{shard}: stuck in a merge; see `godwit admin alarms`"));
    }
    let groups = host.groups().into_iter();
    let mut failed = groups.filter_map(|group| Some((group.id(), group.failure()?)));
    failed.next().map(|(shard, reason)| format!("{shard}: {reason}"))
}
