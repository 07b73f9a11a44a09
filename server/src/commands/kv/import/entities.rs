//! Writing the entities of an import's window.
//!
//! New entities are created many to a transaction, in their regions and with their first keys. One that exists is moved
//! to its region before any write, so that no value passes through another. The keys that did not fit follow once all
//! entities exist, since writes that create the same entity would conflict.

use client::MutationError;
use client::entity::{Entity, EntityError, EntityTransaction, Moved, NewEntity};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use godwit_backup::{Room, is_refusal};

use super::window::Put;
use super::write::{Pace, Writer, run_all, split_while};
use crate::VerbError;
use crate::text::abridged;

/// Batches that begin together. Each takes several requests under one deadline, so on a slow link its small ones must
/// not queue behind the values of an earlier wave.
const WAVE_BATCHES: usize = 32;
/// Of a batch whose entities are moved, or whose keys are written one by one.
const SINGLES_AT_ONCE: usize = 16;
/// The marker and the locator.
const CREATION_WRITES: usize = 2;

/// What a window has of one entity.
struct Group<'p> {
    name: &'p str,
    /// The last that a row names.
    region: Option<&'p str>,
    /// The lowest of all its puts. A failure to place it is noted there, which keeps them all from being sent.
    line: u64,
    /// The puts that fit the transaction that creates it; at least one.
    first: &'p [Put<'p>],
    rest: &'p [Put<'p>],
}

impl<'p> Group<'p> {
    fn of(puts: &'p [Put<'p>]) -> Self {
        let (mut room, mut rest) = (Room::default(), &puts[1..]);
        room.take(CREATION_WRITES + 1, bytes_of(&puts[0]));
        let further = split_while(&mut rest, |put| room.take(1, bytes_of(put))).len();
        Self {
            name: puts[0].entity(),
            region: puts
                .iter()
                .filter_map(|put| put.region())
                .max()
                .map(|(_, region)| region),
            line: first_line(puts),
            first: &puts[..=further],
            rest,
        }
    }

    fn take_room(&self, room: &mut Room) -> bool {
        room.take(
            CREATION_WRITES + self.first.len(),
            self.first.iter().map(bytes_of).sum(),
        )
    }
}

impl Writer<'_> {
    /// Takes puts in the order of entity and key.
    pub(crate) async fn write_entities(&self, puts: &[Put<'_>]) {
        let mut groups = Vec::from_iter(puts.chunk_by(|a, b| a.entity() == b.entity()).map(Group::of));
        groups.sort_by_key(|group| group.region);
        let (mut rest, mut batches) = (&groups[..], Vec::new());
        while let Some(first) = rest.first() {
            let mut room = Room::default();
            let batch = split_while(&mut rest, |group| {
                group.region == first.region && group.take_room(&mut room)
            });
            batches.push(self.create_batch(batch, first.region).boxed());
        }
        run_in_waves(batches).await;
        let mut batches = Vec::new();
        for group in &groups {
            let mut rest = group.rest;
            while !rest.is_empty() {
                let mut room = Room::default();
                let batch = split_while(&mut rest, |put| room.take(1, bytes_of(put)));
                batches.push(self.update_batch(batch).boxed());
            }
        }
        run_in_waves(batches).await;
    }

    /// Places each entity, and writes its first puts.
    async fn create_batch(&self, batch: &[Group<'_>], region: Option<&str>) {
        let groups = Vec::from_iter(batch.iter().filter(|group| self.wants(group.line)));
        let puts = Vec::from_iter(groups.iter().map(|group| self.wanted(group.first)));
        let created = match self.create(&groups, &puts, region).await {
            Ok(created) => created,
            Err(error) if is_declined(&error) => vec![false; groups.len()],
            Err(error) => {
                let all = Vec::from_iter(groups.iter().flat_map(|group| [group.first, group.rest].concat()));
                return self.fail_in_entity(&all, error);
            }
        };
        let (mut placings, mut unwritten) = (Vec::new(), Vec::new());
        for ((group, puts), is_created) in groups.into_iter().zip(puts).zip(created) {
            if is_created {
                self.confirm(&puts);
            } else {
                placings.extend(region.map(|region| self.place(group, region).boxed()));
                unwritten.extend(puts);
            }
        }
        run_all(placings, SINGLES_AT_ONCE).await;
        self.update_batch(&unwritten).await;
    }

    async fn create(
        &self,
        groups: &[&Group<'_>],
        puts: &[Vec<Put<'_>>],
        region: Option<&str>,
    ) -> Result<Vec<bool>, EntityError> {
        if self.pace == Pace::Singles {
            return Ok(vec![false; groups.len()]);
        }
        let mut entities = Vec::new();
        for (group, puts) in groups.iter().zip(puts) {
            let with_keys = puts.iter().filter(|put| !put.key().is_empty());
            entities.push(NewEntity {
                entity: self.entity(group.name)?,
                pairs: with_keys.map(|put| put.parts(&self.client)).collect(),
            });
        }
        self.client.create_entities(&entities, region).await
    }

    async fn place(&self, group: &Group<'_>, region: &str) {
        if !self.wants(group.line) {
            return;
        }
        let moving = async {
            let entity = self.entity(group.name)?;
            entity.create().await?;
            entity.move_to(region).await
        };
        match moving.await {
            Ok(Moved::Done | Moved::AlreadyThere) => {}
            Ok(refusal) => {
                let message = format!(
                    "cannot move {} to {region}: {refusal}",
                    abridged(group.name.as_bytes())
                );
                self.fail(group.line, VerbError::Refused { message });
            }
            Err(error) => self.fail(group.line, error.into()),
        }
    }

    /// Writes to entities that probably exist.
    async fn update_batch(&self, batch: &[Put<'_>]) {
        let (mut singles, with_keys): (Vec<_>, Vec<_>) = self
            .wanted(batch)
            .into_iter()
            .partition(|put| put.key().is_empty());
        match self.update(&with_keys).await {
            Ok(true) => self.confirm(&with_keys),
            Err(error) if !is_declined(&error) => self.fail_in_entity(&with_keys, error),
            Ok(false) | Err(_) => singles.extend(with_keys),
        }
        // The first write to an entity may have to create it.
        let (mut first, mut rest) = (Vec::new(), Vec::new());
        for puts in singles.chunk_by(|a, b| a.entity() == b.entity()) {
            first.push(self.update_single(puts[0]).boxed());
            rest.extend(puts[1..].iter().map(|put| self.update_single(*put).boxed()));
        }
        run_all(first, SINGLES_AT_ONCE).await;
        run_all(rest, SINGLES_AT_ONCE).await;
    }

    /// False if the puts are to be written one by one.
    async fn update(&self, puts: &[Put<'_>]) -> Result<bool, EntityError> {
        if puts.len() <= 1 || self.pace == Pace::Singles {
            return Ok(false);
        }
        let mut transaction = EntityTransaction::new();
        for puts in puts.chunk_by(|a, b| a.entity() == b.entity()) {
            let entity = self.entity(puts[0].entity())?;
            for put in puts {
                transaction = transaction.then_in(&entity, put.action(&self.client));
            }
        }
        self.client.transact_entities(transaction).await.map(|_| true)
    }

    async fn update_single(&self, put: Put<'_>) {
        if !self.wants(put.line()) {
            return;
        }
        let writing = async {
            let (entity, (key, value, expiry)) = (self.entity(put.entity())?, put.parts(&self.client));
            match key.is_empty() {
                true => entity.create().await.map(drop),
                false => entity.put_with_ttl(key, value, expiry).await,
            }
        };
        match writing.await {
            Ok(()) => self.confirm(&[put]),
            Err(error) => self.fail_in_entity(&[put], error),
        }
    }

    fn fail_in_entity(&self, puts: &[Put<'_>], error: EntityError) {
        match error {
            EntityError::Write(error) => self.fail_puts(puts, error),
            EntityError::Invalid { message } => self.fail_puts(puts, MutationError::Invalid { message }),
            other => self.fail(first_line(puts), other.into()),
        }
    }

    fn entity(&self, name: &str) -> Result<Entity, EntityError> {
        self.access.entity(&self.client, name)
    }
}

/// Whether the puts of a transaction that has failed are to be written one by one.
fn is_declined(error: &EntityError) -> bool {
    match error {
        EntityError::Write(error) => is_refusal(error),
        other => matches!(other, EntityError::Invalid { .. }),
    }
}

fn first_line(puts: &[Put<'_>]) -> u64 {
    puts.iter().map(|put| put.line()).fold(u64::MAX, u64::min)
}

fn bytes_of(put: &Put<'_>) -> usize {
    put.entity().len() + put.key().len() + put.value_bytes()
}

async fn run_in_waves(mut batches: Vec<BoxFuture<'_, ()>>) {
    while !batches.is_empty() {
        let wave = Vec::from_iter(batches.drain(..WAVE_BATCHES.min(batches.len())));
        join_all(wave).await;
    }
}
