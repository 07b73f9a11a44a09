//! The moves that the table has decided on, as the task that runs them sees them.

use client::entity::Moved;
use client::entity::layout::slot_prefix;
use client::proto::{CollectionUsage, EntityMoves};
use placement::HostId;
use tokio::sync::futures::Notified;

use super::{Move, Notice};
use crate::host::Host;

/// Marks the requests of the mover, of erasures and of admin calls, which are not counted as accesses.
pub(crate) const MOVER_USER: &str = "godwit-mover";

/// A host's queued moves.
pub(crate) struct MoveQueue<'h>(pub(crate) &'h Host);

impl MoveQueue<'_> {
    pub(crate) fn is_empty(&self) -> bool {
        !self.0.tracker().table.has_queued()
    }

    /// Completes once a move has been added.
    pub(crate) fn added(&self) -> Notified<'_> {
        self.0.shared.entities.queued.notified()
    }

    /// Passes the moves that are due to `run`, and notifies their destinations.
    pub(crate) fn start(&self, moves_max: usize, run: impl Fn(Move, Notice)) {
        let host = self.0;
        let (map, mut notices) = (host.map(), std::mem::take(&mut host.tracker().table.proofs));
        let due = std::iter::from_fn(|| host.tracker().table.start(host.uptime_ms()));
        for (next, notice) in due.take(moves_max) {
            // It arrives before the entity, whose move takes several round trips.
            let target =
                map.shard_of(&[&slot_prefix(&next.collection, next.to), next.id.as_bytes()].concat());
            notices.extend(target.map(|shard| (HostId(shard.home), notice.clone())));
            run(next, notice);
        }
        super::exchange::send(host, notices);
    }

    /// Repeats the notice of an entity that has moved with its own shard, which any host of the region may lead.
    pub(crate) fn notify_region(&self, done: &Move, notice: &Notice) {
        let map = self.0.map();
        let mut routes = map.collections.iter();
        if routes.any(|route| route.name == done.collection && route.own_shard(&done.id).is_some()) {
            let region = super::region_of(&map, &done.collection, done.to);
            let hosts = map.hosts.iter().filter(|(_, host)| host.region == region);
            super::exchange::send(self.0, hosts.map(|(id, _)| (*id, notice.clone())).collect());
        }
    }

    /// Counts the outcome of a move that was started.
    pub(crate) fn finish<E>(&self, next: &Move, outcome: Result<Moved, E>) {
        let mut tracker = self.0.tracker();
        if let Some(usage) = tracker
            .usage
            .iter_mut()
            .find(|usage| usage.name == next.collection)
        {
            match outcome {
                Ok(Moved::Done) => self.count_move(usage, next),
                Ok(Moved::Pinned) => usage.pinned += 1,
                Ok(Moved::TooLarge) => usage.too_large += 1,
                Ok(Moved::AlreadyThere | Moved::Absent) => {}
                Err(_) => usage.failed += 1,
            }
        }
        tracker.table.finish(next, outcome.ok(), self.0.uptime_ms());
    }

    /// Viewers see these counts, so they name no entity.
    fn count_move(&self, usage: &mut CollectionUsage, done: &Move) {
        let map = self.0.map();
        let [from, to] = [done.from, done.to].map(|slot| super::region_of(&map, &done.collection, slot));
        let known = usage.routes.iter().position(|it| it.from == from && it.to == to);
        let before = known.map_or(0, |at| usage.routes.swap_remove(at).moves);
        usage.moves += 1;
        usage.routes.push(EntityMoves {
            from: from.to_owned(),
            to: to.to_owned(),
            moves: before + 1,
            last_ms: self.0.now_ms(),
        });
    }
}
