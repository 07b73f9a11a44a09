//! Watches of the collection that begin during an outage, and are resumed by token until they are told to
//! start again.
//!
//! They have no listing, so a key's first event may be any. The later ones must follow it.

use std::cell::RefCell;
use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use bytes::Bytes;
use client::WatchError;
use client::entity::{Change, CollectionFrom, CollectionWatch, EntityError};
use futures_util::future::join_all;

use super::regions::{COLLECTION, Regions};
use super::watch::{Contents, ENTITIES, SEQUENCE, apply};

const LATECOMERS: usize = 3;

pub(super) struct Latecomers<'a> {
    regions: &'a Regions<'a>,
    /// `None` while it has no watch.
    copies: [RefCell<Option<Seen>>; LATECOMERS],
}

#[derive(Default)]
struct Seen {
    contents: Contents,
    keys: BTreeSet<(String, Bytes)>,
}

impl<'a> Latecomers<'a> {
    pub(super) fn new(regions: &'a Regions<'a>) -> Self {
        Self {
            regions,
            copies: Default::default(),
        }
    }

    /// Never returns. Each begins in a later outage than the one before it.
    pub(super) async fn keep_following(&self) {
        let run = self.regions.run;
        let each = self.copies.iter().enumerate().map(|(number, copy)| async move {
            loop {
                run.pause(1_500).await;
                if run.is_on()
                    && self.copies[..number].iter().all(|it| it.borrow().is_some())
                    && let Ok(watch) = self.watch(CollectionFrom::Now).await
                    && run.is_on()
                    && !watch.lacking().is_empty()
                {
                    run.note("starts-in-outage");
                    copy.replace(Some(Seen::default()));
                    Box::pin(self.follow(watch, copy)).await;
                    copy.replace(None);
                }
            }
        });
        join_all(each).await;
    }

    /// Moves and changes each entity once more, which every watch must then report.
    pub(super) async fn check(&self) {
        let (regions, run) = (self.regions, self.regions.run);
        if self.copies.iter().all(|it| it.borrow().is_none()) {
            return;
        }
        for number in 0..ENTITIES {
            for _ in 0..3 {
                regions.move_away(number).await;
            }
            let entity = regions.entity(&regions.clients[0], number);
            run.settle("a last change", async || {
                Ok(entity.add(SEQUENCE, 1).await.map(drop)?)
            })
            .await;
            let compare = async || {
                let stored = entity
                    .get(SEQUENCE)
                    .await?
                    .context("the sequence is absent")?
                    .value;
                let place = (entity.id().to_owned(), Bytes::from(SEQUENCE));
                for copy in &self.copies {
                    if let Some(copy) = &*copy.borrow() {
                        let own = copy.contents.get(&place);
                        ensure!(own == Some(&stored), "{} is at {own:?}, not {stored:?}", place.0);
                    }
                }
                Ok(())
            };
            run.settle("a watch that began in an outage", compare).await;
        }
    }

    async fn watch(&self, from: CollectionFrom) -> Result<CollectionWatch, EntityError> {
        self.regions
            .any_client()
            .collection(COLLECTION)?
            .watch(from)
            .await
    }

    /// Returns once it is compacted.
    async fn follow(&self, mut watch: CollectionWatch, copy: &RefCell<Option<Seen>>) {
        let run = self.regions.run;
        let is_compacted =
            |error: &EntityError| matches!(error, EntityError::Watch(WatchError::Compacted { .. }));
        loop {
            tokio::select! {
                biased;
                () = run.pause(6_000) => {}
                error = self.receive(&mut watch, copy) => if is_compacted(&error) { return },
            }
            let token = watch.token();
            watch = loop {
                match self.watch(CollectionFrom::Token(token.clone())).await {
                    Ok(resumed) => break resumed,
                    Err(error) if is_compacted(&error) => return,
                    Err(_) => run.pause(200).await,
                }
            };
        }
    }

    async fn receive(&self, watch: &mut CollectionWatch, copy: &RefCell<Option<Seen>>) -> EntityError {
        let (run, prefix) = (self.regions.run, self.regions.run.part().to_string());
        loop {
            let changes = match watch.next().await {
                Ok(changes) => changes,
                Err(error) => return error,
            };
            for (id, change) in changes.into_iter().filter(|(id, _)| id.starts_with(&prefix)) {
                let checked = copy.borrow_mut().get_or_insert_default().take(&id, change);
                run.report(&id, checked.context("in a watch that began in an outage"));
            }
        }
    }
}

impl Seen {
    fn take(&mut self, id: &str, change: Change) -> anyhow::Result<()> {
        let (key, value) = match change {
            Change::Put(pair) => (pair.key, Some(pair.value)),
            Change::Delete(key) => (key, None),
        };
        let is_first = self.keys.insert((id.to_owned(), key.clone()));
        let checked = apply(&mut self.contents, id, key, value);
        if is_first { Ok(()) } else { checked }
    }
}
