//! Which groups a host reports to the controller's poll.
//!
//! After the first report it names those that have changed or are migrating, and one page of the others in
//! rotation, which keeps sizes current. A poll therefore costs the same with any number of idle shards.

use std::ops::Bound;

use godwit_control::proto::{ObserveRequest, ReportCursor};
use placement::ShardId;
use raft::{ChangeCursor, Group};

use crate::host::Host;

const PAGE_SHARDS: usize = 64;

#[derive(Default)]
pub(super) struct Selection {
    pub(super) groups: Vec<Group>,
    pub(super) is_partial: bool,
    /// Selected shards that have no replica here.
    pub(super) absent: Vec<u64>,
    pub(super) next: Option<ReportCursor>,
}

pub(super) fn select(host: &Host, incarnation: u64, request: &ObserveRequest) -> Selection {
    let Some(raft) = host.raft() else {
        return Selection::default();
    };
    if let Some(shard) = request.only_shard {
        return Selection {
            groups: Vec::from_iter(raft.group(ShardId(shard))),
            ..Selection::default()
        };
    }
    let known = request.since.filter(|since| since.incarnation == incarnation);
    let since = known.unwrap_or_default();
    // Each change is reported twice: it is noted a moment before all of its effects can be read.
    let mut cursor = ChangeCursor(since.previous_change);
    let mut selected = raft.changed_groups(&mut cursor);
    let page = page(host, ShardId(since.page_after));
    let next = ReportCursor {
        incarnation,
        change: cursor.0,
        previous_change: since.change,
        page_after: page.last().map_or(0, |shard| shard.0),
    };
    selected.extend(page.into_iter().chain([ShardId::PLACEMENT]));
    selected.extend(request.migrating.iter().copied().map(ShardId));
    let mut selection = Selection {
        is_partial: known.is_some(),
        next: Some(next),
        ..Selection::default()
    };
    for shard in selected {
        let group = match shard {
            ShardId::PLACEMENT => host.placement().map(|local| local.group),
            _ => host.shard(shard).map(|local| local.group),
        };
        match group {
            Some(group) => selection.groups.push(group),
            None => selection.absent.push(shard.0),
        }
    }
    selection
}

fn page(host: &Host, after: ShardId) -> Vec<ShardId> {
    let shards = host.locked_shards();
    let rotated = shards
        .range((Bound::Excluded(after), Bound::Unbounded))
        .chain(shards.range(..=after));
    rotated.take(PAGE_SHARDS).map(|(shard, _)| *shard).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use client::proto::InitRequest;
    use client::proto::admin_client::AdminClient;
    use storage::sim_disk::SimDisk;

    use super::*;
    use crate::serve::testing::{ONE_SHARD, Served, eventually};

    #[tokio::test]
    async fn a_report_holds_one_page_and_what_has_changed() {
        let served = Served::start(&Arc::new(SimDisk::new(1)), |_, _| {}).await;
        let (host, count) = (&served.host, PAGE_SHARDS + 8);
        let mut admin = AdminClient::connect(served.endpoint.clone()).await.unwrap();
        admin
            .init(InitRequest {
                shards: count as u32,
                ..ONE_SHARD
            })
            .await
            .unwrap();
        for opened in 1..=count {
            eventually(|| host.shards().len() >= opened).await;
        }
        let poll = |since| {
            select(
                host,
                served.node.membership.incarnation(),
                &ObserveRequest {
                    since,
                    ..ObserveRequest::default()
                },
            )
        };

        let first = poll(None);
        assert_eq!((first.is_partial, first.groups.len()), (false, count + 1));
        let third = poll(poll(first.next).next);
        assert_eq!((third.is_partial, third.groups.len()), (true, PAGE_SHARDS + 1));
        let fourth = poll(third.next);
        let rotated: BTreeSet<_> = third.groups.iter().chain(&fourth.groups).map(Group::id).collect();
        assert_eq!(rotated.len(), count + 1);

        let doomed = host.shards().remove(0).group;
        served
            .node
            .replicas
            .destroy_replica(doomed.id(), doomed.replica())
            .await
            .unwrap();
        assert_eq!(poll(fourth.next).absent, [doomed.id().0]);
        let restarted = fourth.next.map(|next| ReportCursor {
            incarnation: !next.incarnation,
            ..next
        });
        assert!(!poll(restarted).is_partial);
        served.stop().await;
    }
}
