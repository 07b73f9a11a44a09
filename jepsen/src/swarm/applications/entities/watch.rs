//! A copy of entities that is listed from a snapshot, and then follows the collection's watch from changing clients.
//!
//! Writers add 1 to each entity's sequence number, and destroy the entity only at a multiple of [`DESTROYED_AT`]. No
//! other key gets a value twice. So the events alone show gaps, repetitions and moves, whatever became of a write.

use std::cell::RefCell;
use std::collections::BTreeMap;

use anyhow::ensure;
use bytes::Bytes;
use client::entity::{
    Change, Collection, CollectionFrom, CollectionWatch, Entity, EntityError, EntityTransaction,
};
use client::{Action, Client, Compare, SnapshotToken, WatchError};
use futures_util::future::{join_all, join3};

use super::changes::Reader;
use super::history::text;
use super::latecomers::Latecomers;
use super::regions::{COLLECTION, Regions};
use crate::swarm::applications::Run;

pub(super) const ENTITIES: usize = 3;
pub(super) const SEQUENCE: &str = "sequence";
const DESTROYED_AT: i64 = 5;
/// Two such transactions make the first entity's moves staged.
const KEYS_PER_TRANSACTION: usize = 65;

/// By id and key.
pub(super) type Contents = BTreeMap<(String, Bytes), Bytes>;

struct Follower<'a> {
    regions: &'a Regions<'a>,
    /// Of this part's ids.
    prefix: String,
    copy: RefCell<Contents>,
}

pub(in crate::swarm) async fn work(run: &Run<'_>) {
    let Some(regions) = &Regions::connect(run).await else {
        return;
    };
    let follower = Follower {
        regions,
        prefix: run.part().to_string(),
        copy: RefCell::default(),
    };
    let readers = Vec::from_iter((0..ENTITIES).map(|number| Reader::new(regions, number)));
    let latecomers = Latecomers::new(regions);
    let writing = async {
        let writers = join_all((0..ENTITIES).map(|number| keep_writing(regions, number)));
        join3(writers, keep_moving(regions), keep_gathering(regions)).await;
        run.settle("the copy", async || follower.compare().await).await;
        for reader in &readers {
            run.settle("the changes", async || reader.compare().await).await;
        }
        Box::pin(latecomers.check()).await;
    };
    tokio::select! {
        biased;
        () = Box::pin(writing) => {}
        () = Box::pin(follower.keep_following()) => {}
        () = Box::pin(latecomers.keep_following()) => {}
        _ = join_all(readers.iter().map(Reader::keep_following)) => {}
    }
    regions.check_layout().await;
}

async fn keep_gathering(regions: &Regions<'_>) {
    while regions.run.is_on() {
        drop(Box::pin(regions.gather_quorums()).await);
        regions.run.pause(2_000).await;
    }
}

async fn keep_moving(regions: &Regions<'_>) {
    while regions.run.is_on() {
        regions.run.pause(300).await;
        regions.move_away(regions.run.below(ENTITIES)).await;
    }
}

async fn keep_writing(regions: &Regions<'_>, number: usize) {
    let run = regions.run;
    for unique in (0..usize::MAX).take_while(|_| run.is_on()) {
        let client = regions.any_client();
        let entity = regions.entity(client, number);
        drop(Box::pin(write(run, client, &entity, unique)).await);
        run.pause(200).await;
    }
}

async fn write(run: &Run<'_>, client: &Client, entity: &Entity, unique: usize) -> Result<(), EntityError> {
    let sequence = entity.add(SEQUENCE, 1).await?;
    if sequence == 1 && entity.id().ends_with("-0") {
        for prefix in ["a", "é"] {
            let puts = (0..KEYS_PER_TRANSACTION)
                .map(|key| Action::put(format!("{prefix}/{key}"), unique.to_string()));
            let fill = puts.fold(EntityTransaction::new(), |all, put| all.then_in(entity, put));
            client.transact_entities(fill).await?;
        }
    } else if sequence % DESTROYED_AT == 0 && run.below(2) == 0 {
        let unchanged =
            EntityTransaction::new().when_in(entity, Compare::value(SEQUENCE, sequence.to_string()));
        if client
            .transact_entities(unchanged.then_destroy(entity))
            .await?
            .succeeded()
        {
            run.note("destructions");
        }
    } else if run.below(3) == 0 {
        entity
            .put(format!("é/{}", run.below(3)), unique.to_string())
            .await?;
    }
    Ok(())
}

impl Follower<'_> {
    /// Never returns.
    async fn keep_following(&self) {
        loop {
            if let Err(error) = Box::pin(self.follow()).await {
                tracing::debug!(%error, "the collection is listed again");
                self.regions.run.pause(400).await;
            }
        }
    }

    /// Lists and watches, until the position is compacted or it chooses to list again.
    async fn follow(&self) -> Result<(), EntityError> {
        let run = self.regions.run;
        let snapshot = self.collection().snapshot().await?;
        let listed = self.list(Some(&snapshot)).await?;
        self.copy.replace(listed);
        run.note("listings");
        let mut from = CollectionFrom::Snapshot(snapshot);
        loop {
            match self.watch_briefly(&mut from).await {
                Err(error @ EntityError::Watch(WatchError::Compacted { .. })) => return Err(error),
                Err(error) => tracing::debug!(%error, "the collection's watch is resumed"),
                Ok(()) if run.is_on() && run.below(8) == 0 => return Ok(()),
                Ok(()) => run.note("resumptions"),
            }
            run.pause(200).await;
        }
    }

    /// Advances `from`, also if it fails.
    async fn watch_briefly(&self, from: &mut CollectionFrom) -> Result<(), EntityError> {
        let collection = self.collection();
        let mut watch = collection.watch(from.clone()).await?;
        let ended = tokio::select! {
            biased;
            () = self.regions.run.pause(1_500) => Ok(()),
            error = self.receive(&mut watch) => Err(error),
        };
        *from = CollectionFrom::Token(watch.token());
        ended
    }

    async fn receive(&self, watch: &mut CollectionWatch) -> EntityError {
        let run = self.regions.run;
        loop {
            let changes = match watch.next().await {
                Ok(changes) => changes,
                Err(error) => return error,
            };
            for (id, change) in changes.into_iter().filter(|(id, _)| id.starts_with(&self.prefix)) {
                let (key, value) = match change {
                    Change::Put(pair) => (pair.key, Some(pair.value)),
                    Change::Delete(key) => (key, None),
                };
                run.report(&id, apply(&mut self.copy.borrow_mut(), &id, key, value));
                run.note("events");
                if !watch.lacking().is_empty() {
                    run.note("events-in-outage");
                }
            }
        }
    }

    async fn list(&self, snapshot: Option<&SnapshotToken>) -> Result<Contents, EntityError> {
        let (mut contents, mut next) = (Contents::new(), Some(Bytes::from(self.prefix.clone())));
        let (run, collection) = (self.regions.run, self.collection());
        while let Some(start) = next {
            let page = collection
                .scan(start, 50 + run.below(100) as u32, snapshot)
                .await?;
            let own = page
                .pairs
                .into_iter()
                .filter(|(id, _)| id.starts_with(&self.prefix));
            contents.extend(own.map(|(id, pair)| ((id, pair.key), pair.value)));
            next = page.next;
        }
        Ok(contents)
    }

    async fn compare(&self) -> anyhow::Result<()> {
        let stored = self.list(None).await?;
        let copy = self.copy.borrow();
        for key in copy.keys().chain(stored.keys()) {
            let (own, stored) = (copy.get(key), stored.get(key));
            ensure!(own == stored, "{key:?} is {own:?}, and {stored:?} in a scan");
        }
        Ok(())
    }

    fn collection(&self) -> Collection {
        let client = self.regions.any_client();
        client.collection(COLLECTION).expect("the name is valid")
    }
}

/// `None` is a deletion.
pub(super) fn apply(copy: &mut Contents, id: &str, key: Bytes, value: Option<Bytes>) -> anyhow::Result<()> {
    let place = (id.to_owned(), key.clone());
    let former = match &value {
        Some(value) => copy.insert(place, value.clone()),
        None => copy.remove(&place),
    };
    let number = |value: &Option<Bytes>| {
        value
            .as_ref()
            .map_or(0, |it| text(it).parse::<i64>().unwrap_or(-1))
    };
    let follows = match &value {
        _ if key != SEQUENCE => true,
        Some(_) => number(&value) == number(&former) + 1,
        None => number(&former) % DESTROYED_AT == 0,
    };
    ensure!(
        follows && value != former,
        "an event is missing, repeated or part of a move: {key:?} went from {former:?} to {value:?}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_repetitions_and_moves_are_found() {
        for (key, events, is_ok) in [
            (SEQUENCE, "1 2 3 4 5 - 1", true),
            (SEQUENCE, "1 3", false),
            (SEQUENCE, "1 2 2", false),
            (SEQUENCE, "1 2 3 4 - 1", false),
            (SEQUENCE, "1 2 3 4 5 - 5", false),
            (SEQUENCE, "1 2 3 4 5 - -", false),
            ("other", "7 3 - 9", true),
            ("other", "7 7", false),
        ] {
            let mut copy = Contents::new();
            let mut values = events.split(' ').map(|it| (it != "-").then(|| Bytes::from(it)));
            let follows = values.all(|value| apply(&mut copy, "id", key.into(), value).is_ok());
            assert_eq!(follows, is_ok, "{events}");
        }
    }
}
