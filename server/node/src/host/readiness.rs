//! Whether a host is ready.
//!
//! A host is ready when it can do its part: it belongs to a cluster, its replicas are open and none has given up, its log
//! takes entries, it is in contact with the quorum of every group in which it votes, and it is not about to stop.

use placement::ShardId;

use crate::host::Host;

/// One thing that readiness rests on.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Check {
    pub(crate) name: &'static str,
    /// What is wrong, if anything.
    pub(crate) problem: Option<String>,
}

/// All that readiness rests on.
pub(crate) fn checks(host: &Host) -> Vec<Check> {
    let check = |name, problem| Check { name, problem };
    vec![
        check("running", stopping(host)),
        check("joined", not_joined(host)),
        check("replicas", replicas_closed(host)),
        check("log", host.log().check().err().map(|fault| fault.to_string())),
        check("quorum", no_quorum(host)),
    ]
}

impl Host {
    /// Why the host is not ready, as `/readyz` reports it; `None` if it is ready.
    pub fn unready_reason(&self) -> Option<String> {
        checks(self).into_iter().find_map(|check| check.problem)
    }
}

fn stopping(host: &Host) -> Option<String> {
    host.stop()
        .is_cancelled()
        .then(|| "the host is stopping".to_owned())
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
    host.cluster_id()
        .is_none()
        .then(|| "the host belongs to no cluster yet".to_owned())
}

fn replicas_closed(host: &Host) -> Option<String> {
    if !host.is_member() {
        return Some("the host's replicas are not open yet".to_owned());
    }
    if let Some((shard, _)) = host.neighbours().stuck().first_key_value() {
        return Some(format!("{shard}: stuck in a merge; see `godwit admin alarms`"));
    }
    let groups = host.groups().into_iter();
    let mut failed = groups.filter_map(|group| Some((group.id(), group.failure()?)));
    failed.next().map(|(shard, reason)| format!("{shard}: {reason}"))
}
