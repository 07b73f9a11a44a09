//! The changes of a part of an entity, across its moves.
//!
//! The reader follows one [stay](super::stay) at a time, and at its end the [trail](super::trail) gives the next. So
//! it needs only the entity's slot, and the directory once the entity has left that.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{self, BoxFuture, Either, FutureExt, select, select_ok};
use futures_util::stream::{self, BoxStream, StreamExt};

use super::resume_token::Position;
use super::stay::{End, Stay, Step};
use super::trail::Trail;
use super::{Change, Entity, EntityError, ResumeToken};
use crate::seam::within;
use crate::watch::OUTAGE_MIN;
use crate::{KeyRange, ReadError, ReadMode, WatchError};

/// After so long without an answer from where the entity is expected, it is looked for in all slots.
const PATIENCE: Duration = Duration::from_secs(1);
/// No key can be as long.
const PREFIX_BYTES_MAX: usize = 128 << 10;

/// What [`EntityChanges`] delivers at a time.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Batch {
    /// Changes were missed, so scan the keys again. The following batches have all that a new scan lacks.
    pub reset: bool,
    /// Of whole transactions, in order; only a deletion of over 65,536 keys is divided. None after a reset, and while
    /// only the token advances.
    pub changes: Vec<Change>,
    /// Resumes exactly after this batch.
    pub resume_token: ResumeToken,
}

/// The changes of an entity's keys. Dropping it ends the watch.
pub struct EntityChanges {
    batches: BoxStream<'static, Result<Batch, EntityError>>,
    token: ResumeToken,
}

struct Reader {
    entity: Entity,
    range: KeyRange,
    /// After the last batch. `None`: a reset is due.
    position: Option<Position>,
    stay: Option<Stay>,
    trail: Trail,
}

impl Entity {
    /// The changes of the keys with a prefix, from a token or else from now. The entity may have any size, and need not
    /// exist. A move is no change, and destroying the entity deletes each key. It does not count as a use.
    ///
    /// To miss nothing after a scan, pass the [`resume_token`](super::Page::resume_token) of its first page, and do not
    /// read the other pages in the mode `Stale`. Changes that those pages have may then come again.
    pub fn changes(
        &self,
        prefix: impl Into<Bytes>,
        from: Option<ResumeToken>,
    ) -> BoxFuture<'_, Result<EntityChanges, EntityError>> {
        let range = KeyRange::prefix(prefix.into());
        Box::pin(async move {
            if range.start.len() > PREFIX_BYTES_MAX {
                return Err(EntityError::invalid(format!(
                    "a prefix may have {PREFIX_BYTES_MAX} bytes"
                )));
            }
            let entity = self
                .through(&self.client.with_read_mode(ReadMode::Index))
                .passive();
            entity.client.known_collection(entity.collection()).await?;
            let (position, token) = match from {
                Some(token) => (entity.position_of(token)?, token),
                None => {
                    let now = entity.position_now().await?;
                    (Some(now), entity.token_at(now))
                }
            };
            let mut reader = Reader {
                entity,
                range,
                position,
                stay: None,
                trail: Trail::default(),
            };
            reader.begin().await?;
            let batches = stream::unfold(reader, |mut reader| async { Some((reader.next().await, reader)) });
            Ok(EntityChanges {
                batches: batches.boxed(),
                token,
            })
        })
    }

    /// The present position, if that is known to be of another stay.
    async fn elsewhere(&self, position: Position) -> Option<Position> {
        let now = self.position_now().await.ok();
        now.filter(|now| now.slot != position.slot)
    }

    /// The present position. If the entity exists, it needs neither the directory nor any other slot.
    fn position_now(&self) -> BoxFuture<'_, Result<Position, EntityError>> {
        Box::pin(async move {
            let slots = self.client.known_collection(self.collection()).await?.slots.len() as u32;
            let probe = |slot: u32| {
                let probing = async move {
                    let found = self.client.get(self.marker(slot).key).await.map_err(drop)?;
                    let (slot, revision) = (Some(slot), found.revision);
                    found.pair.map(|_| Position { slot, revision }).ok_or(())
                };
                probing.boxed()
            };
            let probes = Vec::from_iter((0..slots).map(probe));
            let anywhere = async {
                self.client.config().clock.sleep(PATIENCE).await;
                match probes.is_empty() {
                    true => None,
                    false => select_ok(probes).await.ok().map(|(position, _)| position),
                }
            };
            match select(self.looked_up().boxed(), anywhere.boxed()).await {
                Either::Left((Err(error), anywhere)) if is_outage(&error) => anywhere.await.ok_or(error),
                Either::Left((found, _)) => found,
                Either::Right((Some(found), _)) => Ok(found),
                Either::Right((None, looking)) => looking.await,
            }
        })
    }
}

impl EntityChanges {
    /// Waits for the next batch. Giving up waiting loses nothing, and after an error it tries again.
    pub async fn next(&mut self) -> Result<Batch, EntityError> {
        let batch = self.batches.next().await.expect("the stream is endless")?;
        self.token = batch.resume_token;
        Ok(batch)
    }

    /// Resumes exactly after the batches that [`next`](Self::next) has returned.
    #[must_use]
    pub fn resume_token(&self) -> ResumeToken {
        self.token
    }
}

impl std::fmt::Debug for EntityChanges {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EntityChanges").finish_non_exhaustive()
    }
}

impl Reader {
    /// Opens the first stay, so that a refusal comes at once. It does not wait for a slot that the entity has left.
    async fn begin(&mut self) -> Result<(), EntityError> {
        let Some(position) = self.position else {
            return Ok(());
        };
        let has_left = async {
            self.entity.client.config().clock.sleep(PATIENCE).await;
            if self.entity.elsewhere(position).await.is_none() {
                future::pending::<()>().await;
            }
        };
        let stay = match select(Stay::open(&self.entity, &self.range, position), has_left.boxed()).await {
            Either::Left((stay, _)) => stay?,
            Either::Right(_) => None,
        };
        self.stay = stay;
        Ok(())
    }

    async fn next(&mut self) -> Result<Batch, EntityError> {
        while let Some(position) = self.position {
            let changes = match self.step(position).await {
                Ok(Step::Changes(changes, after)) => {
                    self.position = Some(after);
                    return Ok(self.batch(changes, after));
                }
                Ok(Step::Ended(end)) => self.follow(position, end).await?,
                Ok(Step::Lost) => break,
                Err(error) => return self.escape(position, error).await,
            };
            if let Some(after) = self.position.filter(|_| !changes.is_empty()) {
                return Ok(self.batch(changes, after));
            }
        }
        self.position = None;
        let now = self.entity.position_now().await?;
        Ok(self.reset(now))
    }

    /// Keeps the stay only while that goes on.
    async fn step(&mut self, position: Position) -> Result<Step, EntityError> {
        let stay = match self.stay.take() {
            Some(stay) => Some(stay),
            None => Stay::open(&self.entity, &self.range, position).await?,
        };
        let Some(mut stay) = stay else {
            return Ok(Step::Lost);
        };
        let client = &self.entity.client;
        loop {
            let waited = within(
                &client.config().clock,
                client.deadline().max(OUTAGE_MIN),
                stay.next(),
            )
            .await;
            if let Ok(step) = waited {
                let step = step?;
                self.stay = matches!(step, Step::Changes(..)).then_some(stay);
                return Ok(step);
            }
            // A watch waits for hosts that are down for as long as it takes.
            if stay.is_interrupted() && self.entity.elsewhere(position).await.is_some() {
                return Ok(Step::Lost);
            }
        }
    }

    /// Goes to the next stay, and returns the changes on the way.
    async fn follow(&mut self, position: Position, end: End) -> Result<Vec<Change>, EntityError> {
        let after = self
            .entity
            .position_after(&mut self.trail, position.slot, end.revision)
            .await;
        let after = match after.map_err(EntityError::from) {
            // The entity may be here, although the directory or a slot on its way is not.
            Err(error) if is_outage(&error) => self.entity.position_now().await.map(|_| None)?,
            after => after?,
        };
        let deletions = match after.is_some_and(|after| after.slot.is_none()) {
            true => end.deletions(&self.entity, &self.range, position.slot).await,
            false => Ok(Vec::new()),
        };
        let (after, deletions) = match deletions {
            Err(WatchError::Compacted { .. } | WatchError::Invalid { .. }) => (None, Vec::new()),
            deletions => (after, deletions?),
        };
        self.position = after;
        Ok(deletions)
    }

    /// The changes in an unavailable slot are out of reach, but must not hold up an entity that has left it.
    async fn escape(&mut self, position: Position, error: EntityError) -> Result<Batch, EntityError> {
        if is_outage(&error)
            && let Some(now) = self.entity.elsewhere(position).await
        {
            return Ok(self.reset(now));
        }
        Err(error)
    }

    fn reset(&mut self, now: Position) -> Batch {
        (self.position, self.trail) = (Some(now), Trail::default());
        Batch {
            reset: true,
            ..self.batch(Vec::new(), now)
        }
    }

    fn batch(&self, changes: Vec<Change>, after: Position) -> Batch {
        Batch {
            reset: false,
            changes,
            resume_token: self.entity.token_at(after),
        }
    }
}

fn is_outage(error: &EntityError) -> bool {
    matches!(
        error,
        EntityError::Read(ReadError::Deadline { .. } | ReadError::Unavailable { .. })
            | EntityError::Watch(WatchError::Deadline { .. })
    )
}
