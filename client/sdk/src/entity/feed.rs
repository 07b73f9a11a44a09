//! Watching a whole collection: one watch of its slots and one of its directory, which [`Reorder`] combines.
//!
//! Both must start where no transaction is half seen, so a new watch starts from a snapshot. Both go on without the shards
//! that are unavailable. A watch that begins meanwhile starts from a cut of the others. Only a clock could
//! say where the lost shards stood at that moment, so it ends as compacted when one of them is back.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, pending, select, try_join};

use super::feed_token::FeedToken;
use super::layout;
use super::outline::{Reread, Rereads};
use super::reorder::Reorder;
use super::{Change, Collection, EntityError, Gap};
use crate::seam::within;
use crate::txn::{Keeper, between};
use crate::watch::{Charge, Needs, common};
use crate::{
    Event, KeyRange, ReadError, SnapshotToken, Watch, WatchError, WatchFrom, WatchOptions, WatchPosition,
    seeded_bug,
};

const HELD_BYTES_MAX: usize = 256 << 20;
/// Only a forced recovery, or the repair of a partial restore, leaves an entity's events unmatched for good.
const HELD_TIME_MAX: Duration = Duration::from_secs(120);
/// How often an idle watch checks what it lacks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A new watch looks for unavailable shards if its snapshot takes longer.
const PROBE_DELAY: Duration = Duration::from_millis(300);

/// Where a watch of a collection begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CollectionFrom {
    /// With the changes after the call. It takes a snapshot, of the available shards if some are not. The
    /// watch then has no position in the others, and ends with [`WatchError::Compacted`] when one of them is
    /// back.
    Now,
    /// With exactly the changes that this [`Collection::snapshot`] lacks.
    Snapshot(SnapshotToken),
    /// Exactly after what another watch had returned when it gave this [`CollectionWatch::token`].
    Token(Bytes),
}

/// A watched collection. Dropping it ends the watch.
pub struct CollectionWatch {
    collection: Collection,
    /// Of the slots, and of the directory.
    watches: [Watch; 2],
    reorder: Reorder,
    /// For what `reorder` holds.
    charge: Charge,
    rereads: Rereads,
    /// Until both watches have passed the token that they were resumed from.
    replay: Option<FeedToken>,
    /// The one that is polled first.
    turn: usize,
    /// The clock of held events. It stands still while the caller is busy, and during an outage.
    waited: Duration,
    outage: Outage,
}

/// What a watch lacks.
#[derive(Default)]
struct Outage {
    ranges: Vec<KeyRange>,
    gaps: Vec<Gap>,
    /// Whether events may have been held since an outage, so that tokens carry steps.
    has_old_events: bool,
    /// When the revisions of held events are kept next.
    keep_at: Duration,
    /// What was unavailable when the first watch began.
    unstarted: Vec<KeyRange>,
}

enum Received {
    /// With the index of their watch.
    Events(usize, Vec<Event>),
    Reread(Reread),
}

/// Counts a wait when it ends, also if the caller has given it up.
struct Waiting<'a> {
    clock: &'a dyn crate::Clock,
    began: Duration,
    waited: &'a mut Duration,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        *self.waited += self.clock.now().saturating_sub(self.began);
    }
}

impl Collection {
    /// Watches the keys of all entities. Each entity's changes arrive once and in order, and a move is no change.
    /// Destroying an entity deletes each of its keys. There is no order between entities.
    ///
    /// It goes on and resumes while some shards are unavailable, and catches up on them later. See
    /// [`CollectionWatch::lacking`], and [`CollectionFrom::Now`] for a watch that begins meanwhile.
    pub fn watch(&self, from: CollectionFrom) -> BoxFuture<'_, Result<CollectionWatch, EntityError>> {
        Box::pin(async move {
            let client = &self.client;
            client.known_collection(&self.name).await?;
            let start = match from {
                CollectionFrom::Now => self.present().await?,
                CollectionFrom::Snapshot(token) => FeedToken::at(client.position_of(&token)?),
                CollectionFrom::Token(token) => FeedToken::decode(token).ok_or_else(|| {
                    EntityError::invalid("the token does not come from a watch of a collection")
                })?,
            };
            let watched = [
                format!("{}/at/", self.name).into(),
                layout::locator_prefix(&self.name),
            ];
            let watched = watched.map(KeyRange::prefix);
            let mut unstarted = start.unstarted.clone();
            unstarted.retain(|lost| watched.iter().any(|keys| common(keys, lost).is_some()));
            let watch = |index: usize, position, previous, needs| {
                let from = WatchFrom::Position(position);
                let options = WatchOptions { from, previous };
                let watch = Watch::new(client, watched[index].clone(), options)?;
                let watch = watch
                    .needing(needs)
                    .outlining_after(0)
                    .without_position_in(&unstarted);
                Ok::<_, WatchError>(watch.begin(client.deadline()))
            };
            let [slots, directory] = start.starts();
            let watches = try_join(
                watch(0, slots, false, Needs::Any)?,
                watch(1, directory, true, Needs::Nothing)?,
            );
            let mut watch = CollectionWatch {
                collection: self.clone(),
                watches: watches.await?.into(),
                reorder: Reorder::resumed(&start.steps),
                charge: Charge::for_reordered(client),
                rereads: Rereads::default(),
                turn: 0,
                waited: Duration::ZERO,
                outage: Outage {
                    has_old_events: !start.steps.is_empty(),
                    unstarted,
                    ..Outage::default()
                },
                replay: Some(start).filter(|it| !it.held.is_empty()),
            };
            watch.note_lacking();
            Ok(watch)
        })
    }

    async fn present(&self) -> Result<FeedToken, EntityError> {
        let client = &self.client;
        let lost = match select(Box::pin(self.snapshot()), Box::pin(self.find_lost())).await {
            Either::Left((Ok(token), _)) => return Ok(FeedToken::at(client.position_of(&token)?)),
            Either::Left((Err(error), lost)) => lost.await.ok_or(error)?,
            Either::Right((None, token)) => return Ok(FeedToken::at(client.position_of(&token.await?)?)),
            Either::Right((Some(lost), _)) => lost,
        };
        let keys = self.keys();
        // A shard outside the collection may be lost too, with the outcome of a transaction that has locks here.
        let mut left_out = lost.clone();
        left_out.extend([
            between(&Bytes::new(), &keys.start),
            between(&keys.end, &Bytes::new()),
        ]);
        let cut = match client.cut_of(keys.clone(), &left_out).await {
            Err(ReadError::PermissionDenied { .. }) => client.cut_of(keys, &lost).await?,
            cut => cut?,
        };
        Ok(FeedToken {
            unstarted: lost,
            ..FeedToken::at(WatchPosition::of(cut.pieces()))
        })
    }

    /// `None` unless a watch can begin without some of the shards.
    async fn find_lost(&self) -> Option<Vec<KeyRange>> {
        let client = &self.client;
        client.config().clock.sleep(PROBE_DELAY).await;
        let probe = Watch::new(client, self.keys(), WatchOptions::default()).ok()?;
        let probe = probe.needing(Needs::Any).begin(client.deadline()).await.ok()?;
        Some(probe.lacking()).filter(|lost| !lost.is_empty())
    }
}

impl CollectionWatch {
    /// The next changes, each with its entity's id; none: a note of progress, or [`Self::lacking`] has changed.
    /// Giving up waiting loses nothing.
    ///
    /// # Errors
    /// After [`WatchError::Compacted`], scan the collection again. After any other, a new watch can resume from the token.
    #[expect(
        clippy::should_implement_trait,
        reason = "it is asynchronous, like that of every watch"
    )]
    pub fn next(&mut self) -> BoxFuture<'_, Result<Vec<(String, Change)>, EntityError>> {
        Box::pin(async move {
            loop {
                self.check_unstarted()?;
                self.check_held()?;
                self.keep_held();
                let received = self.receive().await?;
                let is_news = matches!(received, Some(Received::Events(..)));
                match received {
                    Some(Received::Events(index, events)) => self.take(index, events),
                    Some(Received::Reread(reread)) => self.take_reread(reread)?,
                    None => {}
                }
                let (has_changed, changes) = (self.note_lacking(), self.reorder.take_ready());
                // The next check reports a lack of room.
                self.charge.try_resize(self.reorder.bytes());
                if is_news || has_changed || !changes.is_empty() {
                    return Ok(changes);
                }
            }
        })
    }

    /// What was unavailable when [`Self::next`] last returned. An entity counts as in its slot until the watch has seen
    /// it leave, so one that moved away just before an outage waits too.
    #[must_use]
    pub fn lacking(&self) -> &[Gap] {
        &self.outage.gaps
    }

    /// Resumes exactly after the changes that [`Self::next`] has returned, in any program, until they are compacted.
    #[must_use]
    pub fn token(&self) -> Bytes {
        self.state().encode()
    }

    fn state(&self) -> FeedToken {
        let (held, steps) = match self.outage.has_old_events {
            true => self.reorder.held_beside_steps(),
            false => (self.reorder.held().collect(), Vec::new()),
        };
        let mut token = FeedToken {
            seen: self.watches.each_ref().map(Watch::position),
            held,
            steps,
            unstarted: self.outage.unstarted.clone(),
        };
        if let Some(replay) = &self.replay {
            token.add_rest_of(replay);
        }
        token
    }

    fn take(&mut self, index: usize, mut events: Vec<Event>) {
        // They follow a gap, which the next check reports.
        let unstarted = &self.outage.unstarted;
        events.retain(|event| !unstarted.iter().any(|range| range.contains(&event.pair.key)));
        if let Some(replay) = &self.replay {
            events.retain(|event| replay.is_owed(index, event));
        }
        self.reorder.push(events, self.waited);
        let positions = || self.watches.iter().map(Watch::position);
        self.replay
            .take_if(|it| positions().zip(&it.seen).all(|(now, seen)| now.has_reached(seen)));
    }

    fn take_reread(&mut self, Reread { marker, events, .. }: Reread) -> Result<(), WatchError> {
        match events {
            // It is still wanted, and starts again once its shard is available.
            Err(WatchError::Deadline { .. }) => {}
            events => self.reorder.fill(&marker, events?, self.waited),
        }
        Ok(())
    }

    /// Returns whether the gaps have changed.
    fn note_lacking(&mut self) -> bool {
        let (Collection { client, name }, outage) = (&self.collection, &mut self.outage);
        let mut ranges = outage.unstarted.clone();
        ranges.extend(self.watches.iter().flat_map(Watch::lacking));
        outage.has_old_events = !ranges.is_empty() || outage.has_old_events && !self.reorder.is_empty();
        if ranges == outage.ranges {
            return false;
        }
        let route = client.cluster.directory.find(name);
        let gaps = route
            .map(|route| Gap::all_in(&route, &ranges))
            .unwrap_or_default();
        outage.ranges = ranges;
        std::mem::replace(&mut outage.gaps, gaps) != outage.gaps
    }

    /// Keeps what a token would read again from compaction, while it waits for a lost shard.
    fn keep_held(&mut self) {
        let client = &self.collection.client;
        let now = client.config().clock.now();
        if !self.outage.ranges.is_empty() && now >= self.outage.keep_at {
            self.outage.keep_at = now + CHECK_INTERVAL;
            Keeper::keep_changes(client, self.state().held.into_iter());
        }
    }

    /// The two watches take turns, or a busy one would leave the other's events unmatched. `None`: nothing
    /// has come.
    async fn receive(&mut self) -> Result<Option<Received>, WatchError> {
        let (client, lacking) = (&self.collection.client, &self.outage.ranges);
        let wanted = self.reorder.wanted();
        let wanted = wanted.filter(|(marker, _)| !lacking.iter().any(|range| range.contains(marker)));
        let is_backlogged = self.rereads.start(client, wanted);
        let clock = &client.config().clock;
        let mut uncounted = Duration::ZERO;
        let _waiting = Waiting {
            clock: &**clock,
            began: clock.now(),
            waited: if self.outage.ranges.is_empty() {
                &mut self.waited
            } else {
                &mut uncounted
            },
        };
        self.turn ^= 1;
        let mut watches = self.watches.each_mut();
        watches.rotate_left(self.turn);
        let [first, second] = watches.map(|watch| Box::pin(watch.next()));
        let (turn, rereads) = (self.turn, &mut self.rereads);
        let any = async {
            tokio::select! {
                biased;
                Some(reread) = rereads.next(&**clock) => Ok(Received::Reread(reread)),
                update = first, if !is_backlogged => update.map(|it| Received::Events(turn, it.events)),
                update = second, if !is_backlogged => update.map(|it| Received::Events(turn ^ 1, it.events)),
                else => pending().await,
            }
        };
        within(clock, CHECK_INTERVAL, any).await.ok().transpose()
    }

    fn check_unstarted(&self) -> Result<(), WatchError> {
        let has_returned = |watch: &Watch| watch.has_begun_in(&self.outage.unstarted);
        // Seeded bug B172: a watch that began in an outage goes on when the lost shards are back.
        if !self.watches.iter().any(has_returned) || seeded_bug::is_on("B172") {
            return Ok(());
        }
        let message =
            "a shard that was unavailable when the watch began is back, and may have had changes since";
        Err(WatchError::Compacted {
            message: message.to_owned(),
            oldest: 0,
        })
    }

    fn check_held(&mut self) -> Result<(), WatchError> {
        let message = match self.reorder.oldest() {
            Some((since, id)) if self.waited > since + HELD_TIME_MAX => format!(
                "the events of the entity {id:?} have not matched its directory entry for {HELD_TIME_MAX:?}, \
                 as after a forced recovery"
            ),
            _ if self.reorder.bytes() > HELD_BYTES_MAX => {
                format!("over {HELD_BYTES_MAX} bytes of events wait for other shards")
            }
            _ if self.charge.try_resize(self.reorder.bytes()) => return Ok(()),
            _ => return Err(WatchError::NoMemory),
        };
        Err(WatchError::Compacted { message, oldest: 0 })
    }
}

impl std::fmt::Debug for CollectionWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CollectionWatch").finish_non_exhaustive()
    }
}
