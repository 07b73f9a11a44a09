//! A copy of a part of one entity of [`watch`](super::watch), which is listed and then follows `changes`.
//!
//! It pauses for several moves, and resumes by token at any client. It begins only from a listing of one page, which
//! no event may repeat.

use std::cell::{Cell, RefCell};

use anyhow::ensure;
use client::KeyRange;
use client::entity::{Change, Entity, EntityChanges, EntityError, Pair, ResumeToken};

use super::regions::Regions;
use super::watch::{Contents, apply};

/// All keys, the sequence number, and keys that come and go.
const PREFIXES: [&str; 4] = ["", "", "s", "é/"];

pub(super) struct Reader<'a> {
    regions: &'a Regions<'a>,
    number: usize,
    prefix: Cell<&'static str>,
    copy: RefCell<Contents>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(regions: &'a Regions<'a>, number: usize) -> Self {
        Self {
            regions,
            number,
            prefix: Cell::new(""),
            copy: RefCell::default(),
        }
    }

    /// Never returns.
    pub(super) async fn keep_following(&self) {
        let run = self.regions.run;
        loop {
            let prefix = PREFIXES[run.below(PREFIXES.len())];
            if let Ok((listed, token)) = Box::pin(self.list(prefix)).await {
                self.prefix.set(prefix);
                self.copy.replace(listed);
                Box::pin(self.follow(token)).await;
            }
            run.pause(200).await;
        }
    }

    /// Until a reset, or until it chooses to list again.
    async fn follow(&self, mut token: ResumeToken) {
        let run = self.regions.run;
        while !run.is_on() || run.below(8) > 0 {
            if let Ok(mut changes) = self.entity().changes(self.prefix.get(), Some(token)).await {
                let is_reset = tokio::select! {
                    biased;
                    () = run.pause(3_000), if run.is_on() => false,
                    received = self.receive(&mut changes) => received.is_ok(),
                };
                if is_reset {
                    return run.note("resets");
                }
                token = changes.resume_token();
            }
            run.pause(if run.is_on() { 4_000 } else { 200 }).await;
        }
    }

    /// Until a reset.
    async fn receive(&self, changes: &mut EntityChanges) -> Result<(), EntityError> {
        let (run, entity) = (self.regions.run, self.entity());
        loop {
            let batch = changes.next().await?;
            if batch.reset {
                return Ok(());
            }
            for change in batch.changes {
                let (key, value) = match change {
                    Change::Put(pair) => (pair.key, Some(pair.value)),
                    Change::Delete(key) => (key, None),
                };
                let applied = apply(&mut self.copy.borrow_mut(), entity.id(), key, value);
                run.report(&format!("the changes of {}", entity.id()), applied);
                run.note("changes");
            }
        }
    }

    async fn list(&self, prefix: &'static str) -> anyhow::Result<(Contents, ResumeToken)> {
        let entity = self.entity().passive();
        let page = entity.scan(KeyRange::prefix(prefix), 0).await?;
        ensure!(page.next.is_none(), "the listing has several pages");
        Ok((contents_of(&entity, page.pairs), page.resume_token))
    }

    /// The followed keys may have outgrown one page since they were listed.
    async fn stored(&self) -> anyhow::Result<Contents> {
        let entity = self.entity().passive();
        let (mut range, mut contents) = (KeyRange::prefix(self.prefix.get()), Contents::new());
        loop {
            let page = entity.scan(range.clone(), 0).await?;
            contents.extend(contents_of(&entity, page.pairs));
            let Some(next) = page.next else {
                return Ok(contents);
            };
            range.start = next;
        }
    }

    pub(super) async fn compare(&self) -> anyhow::Result<()> {
        let stored = self.stored().await?;
        let copy = self.copy.borrow();
        for key in copy.keys().chain(stored.keys()) {
            let (own, stored) = (copy.get(key), stored.get(key));
            ensure!(
                own == stored,
                "{key:?} is {own:?} by its changes, and {stored:?} in a scan"
            );
        }
        Ok(())
    }

    fn entity(&self) -> Entity {
        self.regions.entity(self.regions.any_client(), self.number)
    }
}

fn contents_of(entity: &Entity, pairs: Vec<Pair>) -> Contents {
    let placed = |pair: Pair| ((entity.id().to_owned(), pair.key), pair.value);
    pairs.into_iter().map(placed).collect()
}
