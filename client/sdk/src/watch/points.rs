//! Consistent points: a watch that advances from one snapshot to the next.
//!
//! Each part has a ceiling, its revision in the latest snapshot. A part that meets a later change stops before it,
//! so that change stays in the shard and nothing is buffered. When all parts have reached their ceilings, the events
//! so far add up to the snapshot. The next one is taken only if a part has stopped, so an idle watch takes none.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;

use super::options::{WatchError, WatchFrom, WatchOptions, WatchPosition, WatchUpdate};
use super::part::{Part, State};
use super::running::{OUTAGE_MIN, Watch};
use crate::proto::{self, WatchEvents};
use crate::retry::Backoff;
use crate::shared::Shared;
use crate::{Client, KeyRange, ReadError, ReadMode, SnapshotToken, seeded_bug};

/// A snapshot may delay writers, so the next waits this many times as long as it took, within these bounds.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Snapshots that time out in a row before the watch ends.
const FAILURES_MAX: u32 = 3;

/// What [`Watch::next_item`] returns.
#[derive(Debug, Clone, PartialEq)]
pub enum WatchItem {
    /// Changes, or a progress notification.
    Update(WatchUpdate),
    /// A copy with all updates so far equals this snapshot: it holds every transaction whole or not at all.
    Consistent(SnapshotToken),
}

/// The snapshots of one watch.
pub(super) struct Points {
    client: Client,
    range: KeyRange,
    /// The snapshot that the parts are advancing to.
    target: Option<SnapshotToken>,
    /// A task, since writers would wait for a snapshot that the application has stopped polling.
    taking: JoinSet<Taken>,
    /// The earliest time of the next snapshot; `None` before the first.
    next_at: Option<Duration>,
    failures: u32,
}

/// A snapshot, and the earliest time of the next.
pub(super) type Taken = (Result<SnapshotToken, ReadError>, Duration);

impl Client {
    /// Like [`watch`](Self::watch), and [`Watch::next_item`] also returns consistent points: one at the start, and
    /// one after every run of changes, ten a second at most.
    ///
    /// Each point takes a [`snapshot`](Self::snapshot) of the range, which delays its events and may delay writers.
    pub async fn watch_consistent(
        &self,
        range: KeyRange,
        mut options: WatchOptions,
    ) -> Result<Watch, WatchError> {
        let client = self.with_read_mode(ReadMode::Index);
        if options.from == WatchFrom::Now {
            // The shards' own present moments could divide a transaction.
            let snapshot = client.snapshot(range.clone()).await.map_err(watch_error)?;
            options.from = self.after_snapshot(&snapshot.token())?;
        }
        let points = Points {
            client: client.with_deadline(self.deadline().max(OUTAGE_MIN)),
            range: range.clone(),
            target: None,
            taking: JoinSet::new(),
            next_at: None,
            failures: 0,
        };
        let watch = Watch::new(self, range, options)?.with_points(points);
        watch.begin(self.deadline()).await
    }

    /// The start for a watch of exactly the changes that a snapshot lacks, in its range or a part of it.
    ///
    /// # Errors
    /// [`WatchError::Invalid`] for a token of another cluster.
    pub fn after_snapshot(&self, token: &SnapshotToken) -> Result<WatchFrom, WatchError> {
        Ok(WatchFrom::Position(self.position_of(token)?))
    }

    pub(crate) fn position_of(&self, token: &SnapshotToken) -> Result<WatchPosition, WatchError> {
        Ok(WatchPosition::of(token.within(self.shared(), &token.range())?))
    }
}

impl Points {
    /// Returns the point that the parts have reached, or starts the next snapshot if one is needed.
    pub(super) fn advance(&mut self, parts: &BTreeMap<Bytes, Part>) -> Option<SnapshotToken> {
        if self.target.is_some() {
            // Seeded bug B93: a point does not wait for the last part.
            let ignored = usize::from(seeded_bug::is_on("B93"));
            let is_behind = parts.values().rev().skip(ignored).any(Part::is_below_ceiling);
            return self.target.take_if(|_| !is_behind);
        }
        let has_stopped = |part: &Part| matches!(part.state, State::AtCeiling);
        if self.taking.is_empty()
            && (self.next_at.is_none() || self.failures > 0 || parts.values().any(has_stopped))
        {
            let at = self.next_at.unwrap_or_default();
            self.taking
                .spawn(take(self.client.clone(), self.range.clone(), at));
        }
        None
    }

    /// Waits for the snapshot in progress; `None` if there is none. Cancel safe.
    pub(super) async fn taken(&mut self) -> Option<Taken> {
        self.taking.join_next().await?.ok()
    }

    /// Lets the parts advance to a snapshot.
    pub(super) fn aim(
        &mut self,
        (snapshot, next_at): Taken,
        parts: &mut BTreeMap<Bytes, Part>,
    ) -> Result<(), WatchError> {
        self.next_at = Some(next_at);
        self.failures += 1;
        let token = match snapshot.map_err(watch_error) {
            Err(WatchError::Deadline { .. }) if self.failures < FAILURES_MAX => return Ok(()),
            snapshot => snapshot?,
        };
        let shared = self.client.shared();
        raise_ceilings(shared, parts, &token.within(shared, &self.range)?);
        (self.target, self.failures) = (Some(token), 0);
        Ok(())
    }
}

impl Part {
    /// Removes the events above the ceiling, and stops if there are any.
    pub(super) fn cap(&mut self, received: &mut WatchEvents) {
        let revision = |event: &proto::Event| event.pair.as_ref().map_or(0, |pair| pair.mod_revision);
        let allowed = received
            .events
            .partition_point(|event| revision(event) <= self.ceiling);
        if let Some(first_above) = received.events.get(allowed) {
            received.revision = revision(first_above) - 1;
            received.events.truncate(allowed);
            self.state = State::AtCeiling;
        }
    }

    fn is_below_ceiling(&self) -> bool {
        self.after.unwrap_or(0) < self.ceiling
    }

    pub(super) fn restart(&mut self) {
        self.state = State::Waiting {
            until: Duration::ZERO,
        };
    }
}

async fn take(client: Client, range: KeyRange, at: Duration) -> Taken {
    let clock = &client.config().clock;
    clock.sleep(at.saturating_sub(clock.now())).await;
    let began = clock.now();
    let token = client.snapshot(range).await.map(|snapshot| snapshot.token());
    let pause = clock.now().saturating_sub(began) * PAUSE_FACTOR;
    (token, clock.now() + pause.clamp(PAUSE_MIN, PAUSE_MAX))
}

/// `pieces` cover the same keys as the parts, but splits and merges may have given them other boundaries.
fn raise_ceilings(shared: &Shared, parts: &mut BTreeMap<Bytes, Part>, pieces: &[(KeyRange, u64)]) {
    for (piece, _) in pieces {
        if let Some((_, part)) = parts.range_mut(..piece.start.clone()).next_back()
            && part.range.contains(&piece.start)
        {
            part.restart();
            let rest = part.split_off(&piece.start, Backoff::new(shared));
            parts.insert(piece.start.clone(), rest);
        }
    }
    for (piece, revision) in pieces {
        let from_start = parts.range_mut(piece.start.clone()..);
        for (_, part) in from_start.take_while(|(start, _)| piece.contains(start)) {
            part.ceiling = *revision;
            // If only other keys of the shard have changed, a running watch would not learn of the revision until
            // the next progress notification. A new one does at once.
            if part.is_below_ceiling() && part.has_begun() {
                part.restart();
            }
        }
    }
}

fn watch_error(error: ReadError) -> WatchError {
    match error {
        ReadError::Deadline { cause, .. } | ReadError::Unavailable { cause, .. } => {
            WatchError::Deadline { cause }
        }
        ReadError::PermissionDenied { message } => WatchError::PermissionDenied { message },
        ReadError::WrongCluster { message } => WatchError::WrongCluster { message },
        ReadError::Incompatible { message } => WatchError::Incompatible { message },
        other => WatchError::Invalid {
            message: other.to_string(),
        },
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;
    use crate::{ClientConfig, KeyValue};

    const KEYS: u8 = 8;
    const REVISIONS: u64 = 50;

    fn key(byte: u8) -> Bytes {
        vec![byte].into()
    }

    #[test]
    fn parts_deliver_exactly_the_changes_of_a_snapshot_whatever_its_boundaries() {
        let shared = Shared::new(ClientConfig::new(["unused"]));
        for seed in 0..200 {
            let mut random = SmallRng::seed_from_u64(seed);
            let changes = Vec::from_iter((1..=REVISIONS).map(|mod_revision| KeyValue {
                key: key(random.random_range(0..KEYS)),
                mod_revision,
                ..KeyValue::default()
            }));
            let whole = Part::new(KeyRange::of(key(0)..key(KEYS)), Some(0), Backoff::new(&shared));
            let (mut parts, mut delivered) = (BTreeMap::from([(key(0), whole)]), Vec::new());
            for floor in (0..REVISIONS).step_by(10) {
                let bounds =
                    Vec::from_iter((0..=KEYS).filter(|at| at % KEYS == 0 || random.random_bool(0.2)));
                let piece = |at: &[u8]| {
                    (
                        KeyRange::of(key(at[0])..key(at[1])),
                        floor + random.random_range(0..10),
                    )
                };
                let pieces = Vec::from_iter(bounds.windows(2).map(piece));
                raise_ceilings(&shared, &mut parts, &pieces);
                for part in parts
                    .values_mut()
                    .filter(|part| !matches!(part.state, State::AtCeiling))
                {
                    let own = changes.iter().filter(|pair| part.range.contains(&pair.key));
                    let events = Vec::from_iter(own.map(|pair| proto::Event {
                        pair: Some(pair.clone()),
                        ..proto::Event::default()
                    }));
                    let update = part.update(WatchEvents {
                        events,
                        revision: REVISIONS,
                    });
                    delivered.extend(
                        update
                            .into_iter()
                            .flat_map(|update| update.events)
                            .map(|event| event.pair),
                    );
                }
                let is_included = |pair: &&KeyValue| {
                    pieces
                        .iter()
                        .any(|(keys, revision)| keys.contains(&pair.key) && pair.mod_revision <= *revision)
                };
                delivered.sort_by_key(|pair| pair.mod_revision);
                assert!(
                    delivered.iter().eq(changes.iter().filter(is_included)),
                    "seed {seed}"
                );
                assert!(!parts.values().any(Part::is_below_ceiling), "seed {seed}");
            }
        }
    }
}
