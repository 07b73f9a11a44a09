//! `godwit admin can-stop`: whether every Raft group keeps its quorum without a host.
//!
//! A voter counts only if it has just applied all that its group had committed, so one that is still catching up after
//! its own restart does not. The answer reserves nothing: stop one host at a time. Without a quorum of the placement
//! group nobody knows which groups need a host, so none can stop.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::proto::{ShardStatus, ShardsRequest};
use placement::ShardId;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::flags::CanStopArgs;
use crate::calls::{connect, probe, stale};
use crate::commands::admin::command::Operator;
use crate::commands::admin::listing::Report;
use crate::{Exit, VerbError};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A smaller group needs all of its voters, so waiting helps it only if it is to grow.
const VOTERS_MIN: usize = 3;
const NAMES_MAX: usize = 10;

impl Operator<'_> {
    pub(crate) async fn can_stop(&self, args: &CanStopArgs) -> Result<Report, VerbError> {
        let deadline = Instant::now() + Duration::from_secs(args.timeout);
        let mut host = match args.host {
            Some(host) => host,
            None => {
                // A host knows its own id without a quorum.
                let first = stale::for_display(&connect::operator_of_first(self.connect)?);
                let status = first.status().await;
                status
                    .map_err(connect::failed(self.connect, "godwit admin status"))?
                    .host_id
            }
        };
        loop {
            let groups = async {
                // The address may have passed to another host, unknown to a stale answer.
                if let Some(address) = &args.address {
                    host = probe::host_id_at(&self.calls, self.connect, address).await?;
                }
                self.groups_that_need(host).await
            }
            .await;
            let is_final = match &groups {
                Ok(groups) => self.stay_small(groups).await,
                Err(VerbError::Stale { .. }) => false,
                Err(error) => host == 0 || !matches!(error, VerbError::Unreachable { .. }),
            };
            if is_final || Instant::now() >= deadline {
                let mut report = match groups {
                    Err(VerbError::Stale { endpoint }) => {
                        stale::warn(&endpoint);
                        report(host, &[ShardId::PLACEMENT.0])
                    }
                    groups => report(host, &Vec::from_iter(groups?.iter().map(|group| group.shard_id))),
                };
                report.document["waiting_helps"] = (!is_final).into();
                return Ok(report);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// A group is small for a while when it is new, or when a damaged replica is being replaced.
    async fn stay_small(&self, groups: &[ShardStatus]) -> bool {
        if groups.is_empty() || groups.iter().any(|group| voters(group).count() >= VOTERS_MIN) {
            return groups.is_empty();
        }
        tokio::try_join!(self.calls.hosts(), self.calls.rules()).is_ok_and(|(members, rules)| {
            let stays_small =
                |group: &ShardStatus| group.shard_id != 0 && (rules.replication_factor as usize) < VOTERS_MIN;
            members.hosts.len() < VOTERS_MIN || groups.iter().all(stays_small)
        })
    }

    async fn groups_that_need(&self, host: u64) -> Result<Vec<ShardStatus>, VerbError> {
        let placement = ShardsRequest {
            shard_id: 0,
            placement_group: true,
        };
        let (members, placement, data) = tokio::try_join!(
            self.calls.hosts(),
            self.calls.shards(placement),
            self.calls.shards(ShardsRequest::default())
        )
        .map_err(connect::failed(self.connect, "godwit admin hosts"))?;
        if members.hosts.iter().all(|member| member.host_id != host) {
            return Err(VerbError::NoHost(host));
        }
        let others = members.hosts.iter().filter(|member| member.host_id != host);
        let (replies, _) =
            probe::call_each(&self.calls, others, |address| self.calls.health_of(address)).await;
        let own = replies
            .into_iter()
            .filter(|(asked, reply)| reply.host_id == *asked);
        let current =
            BTreeMap::from_iter(own.map(|(asked, reply)| (asked, BTreeSet::from_iter(reply.current_shards))));
        let needs_host = |group: &ShardStatus| {
            let answers = voters(group).filter_map(|voter| current.get(&voter));
            let left = answers.filter(|ids| ids.contains(&group.shard_id));
            voters(group).any(|voter| voter == host) && 2 * left.count() <= voters(group).count()
        };
        let keyspaces = data.keyspaces.into_iter().filter_map(|keyspace| keyspace.shard);
        let groups = placement.shards.into_iter().chain(data.shards).chain(keyspaces);
        Ok(groups.filter(needs_host).collect())
    }
}

fn voters(group: &ShardStatus) -> impl Iterator<Item = u64> {
    let voters = group.replicas.iter().filter(|replica| replica.role == "voter");
    voters.map(|replica| replica.host_id)
}

/// `ids` are those of the groups that need the host.
fn report(host: u64, ids: &[u64]) -> Report {
    let mut names = Vec::from_iter(ids.iter().take(NAMES_MAX).map(|id| match id {
        0 => "the placement group".to_owned(),
        id => format!("shard {id}"),
    }));
    if ids.len() > NAMES_MAX {
        names.push(format!("and {} more", ids.len() - NAMES_MAX));
    }
    let (text, exit) = match ids.is_empty() {
        true => (format!("host {host} can stop"), Exit::Ok),
        false => (
            format!("without host {host} there is no quorum of {}", names.join(", ")),
            Exit::Unsound,
        ),
    };
    Report {
        text,
        document: json!({ "host_id": host, "can_stop": ids.is_empty(), "needed_by": ids }),
        exit,
    }
}
