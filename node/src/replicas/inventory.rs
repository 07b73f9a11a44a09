//! What a host reports of its replicas to a placement group that is being rebuilt, or is adopting shards.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use godwit_control::inventory::{CONFIRM_TIMEOUT, Holdings};
use godwit_control::proto::{InventoryReply, PlacementReplica, ShardReplica};
use placement::{Epoch, FoundShard, KeyRange, ObservedHome};
use raft::Group;

use super::Replicas;
use crate::host::{LocalPlacement, LocalShard};

const APPLY_PAUSE: Duration = Duration::from_millis(10);

impl Replicas {
    /// Reports the `unconfirmed` shards and those that the map lacks, or all if none is named.
    pub(crate) async fn inventory(&self, unconfirmed: BTreeSet<u64>) -> InventoryReply {
        // Read first: what follows must come after the last order of an earlier era.
        let (era, map) = (self.host.era().0, self.host.map());
        let is_named = |local: &LocalShard| unconfirmed.contains(&local.group.id().0);
        let locals = self
            .host
            .shards_where(|it| unconfirmed.is_empty() || is_named(it) || map.route(it.group.id()).is_none());
        let frozen = self.host.shards_where(|local| local.store.is_frozen());
        let frozen = BTreeSet::from_iter(frozen.iter().map(|local| local.store.range().start));
        let reports = locals
            .iter()
            .map(|local| report(local, is_named(local).then_some(CONFIRM_TIMEOUT), &frozen));
        let holdings = Holdings {
            host: self.host.description(),
            shards: join_all(Vec::from_iter(reports)).await,
        };
        // A learner that the placement state has missed is only debris.
        let voters = locals.iter().filter(|local| local.group.is_voter());
        let shards = voters.map(|local| ShardReplica {
            shard_id: local.group.id().0,
            replica_id: local.group.replica().0,
            r#gen: local.store.generation(),
        });
        InventoryReply {
            placement: self.placement_replica(),
            shards: shards.collect(),
            era,
            holdings: serde_json::to_vec(&holdings)
                .expect("plain fields make a document")
                .into(),
        }
    }

    fn placement_replica(&self) -> Option<PlacementReplica> {
        let LocalPlacement { group, .. } = self.host.placement()?;
        let end = self
            .host
            .raft()?
            .log_end(group.replica())
            .ok()?
            .unwrap_or_default();
        Some(PlacementReplica {
            replica_id: group.replica().0,
            last_term: end.term,
            last_leader: end.leader,
            last_index: end.index,
            has_quorum: group.is_in_contact(),
        })
    }
}

/// `frozen` has the first keys of this host's frozen replicas.
async fn report(
    local: &LocalShard,
    confirm_within: Option<Duration>,
    frozen: &BTreeSet<Bytes>,
) -> FoundShard {
    let LocalShard { group, store, .. } = local;
    let leader = match confirm_within {
        Some(timeout) => tokio::time::timeout(timeout, confirm_leadership(group))
            .await
            .ok()
            .flatten(),
        None => None,
    };
    let (range, status, members) = (store.range(), group.status(), group.newest_members());
    let is_frozen = store.is_frozen();
    FoundShard {
        shard: group.id(),
        epoch: Epoch {
            generation: range.r#gen,
            conf_ver: status.stamp.conf_ver,
        },
        is_frozen,
        is_merging: is_frozen || range.end.as_ref().is_some_and(|end| frozen.contains(end)),
        leader: leader
            .filter(|_| status.membership_index == Some(members.index) && store.generation() == range.r#gen),
        members,
        range: match store.limits().is_keyspace() {
            true => KeyRange::empty(),
            false => KeyRange {
                start: range.start.into(),
                end: range.end.map(Into::into),
            },
        },
    }
}

/// Waits until a leader has heard from its quorum, and has applied all that is in its log now.
async fn confirm_leadership(group: &Group) -> Option<ObservedHome> {
    let raft_term = group.leading_term().filter(|_| group.is_in_contact())?;
    let last_index = group.vitals().last_index;
    group.read_index_here().await.ok()?;
    while group.vitals().applied.map(|at| at.index) < last_index {
        tokio::time::sleep(APPLY_PAUSE).await;
    }
    let replica = group.replica();
    (group.leading_term() == Some(raft_term)).then_some(ObservedHome { replica, raft_term })
}
