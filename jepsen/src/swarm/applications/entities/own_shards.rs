//! Entities that move with a shard of their own, in a race with copies of them, while all regions add to their counters.
//!
//! A read must count every add that was acknowledged before it. In the healed cluster each shard must be led where its
//! entity is listed, and no shard may outlast its entity.

use std::cell::Cell;

use anyhow::{Context, ensure};
use client::entity::{Entity, Moved, layout};
use client::{AdminClient, Client};
use futures_util::future::{join_all, join4};

use super::history::outcome_of;
use super::regions::{COLLECTION, Regions};
use crate::history::Outcome;
use crate::swarm::applications::Run;

const ENTITIES: usize = 2;
const KEY: &str = "count";

struct Team<'a> {
    regions: &'a Regions<'a>,
    number: usize,
    acknowledged: Cell<i64>,
    /// The adds that have been sent and have not failed.
    possible: Cell<i64>,
}

pub(in crate::swarm) async fn work(run: &Run<'_>) {
    let Some(regions) = &Regions::connect(run).await else {
        return;
    };
    let teams = Vec::from_iter((0..ENTITIES).map(|number| Team {
        regions,
        number,
        acknowledged: Cell::new(0),
        possible: Cell::new(0),
    }));
    join_all(teams.iter().map(|team| {
        join4(
            team.keep_adding(),
            team.keep_reading(),
            team.keep_moving(),
            team.keep_copying(),
        )
    }))
    .await;
    let admin = AdminClient::new(run.config()).expect("there are endpoints");
    for team in &teams {
        let entity = team.entity(&regions.clients[0]).passive();
        run.settle(entity.name(), async || team.read(&entity).await).await;
        run.settle(entity.name(), async || check_home(&admin, &entity).await)
            .await;
    }
    regions.check_layout().await;
    for team in &teams {
        let entity = team.entity(&regions.clients[0]);
        run.settle(entity.name(), async || {
            check_release(&regions.clients[0], &entity).await
        })
        .await;
    }
}

impl Team<'_> {
    fn entity(&self, client: &Client) -> Entity {
        self.regions.entity(client, self.number)
    }

    /// The hosts' movers would copy an entity this small, so one of them is used passively.
    fn anywhere(&self) -> Entity {
        let entity = self.entity(self.regions.any_client());
        if self.number == 0 {
            entity.passive()
        } else {
            entity
        }
    }

    async fn keep_adding(&self) {
        let run = self.regions.run;
        while run.is_on() {
            self.possible.update(|count| count + 1);
            match outcome_of(Box::pin(self.anywhere().add(KEY, 1)).await.map(drop)) {
                Outcome::Ok(()) => self.acknowledged.update(|count| count + 1),
                Outcome::Fail => self.possible.update(|count| count - 1),
                Outcome::Info => {}
            }
            run.pause(200).await;
        }
    }

    async fn keep_reading(&self) {
        while self.regions.run.is_on() {
            drop(Box::pin(self.read(&self.anywhere())).await);
            self.regions.run.pause(400).await;
        }
    }

    async fn keep_moving(&self) {
        let run = self.regions.run;
        while run.is_on() {
            run.let_migrations_end().await;
            let entity = self.anywhere().copying_at_most(0);
            if Box::pin(entity.move_to(self.regions.any_region())).await == Ok(Moved::Done) {
                run.count();
                run.note("moves");
            }
            run.pause(1_000).await;
        }
    }

    async fn keep_copying(&self) {
        let run = self.regions.run;
        while self.number > 0 && run.is_on() {
            run.pause(4_000).await;
            run.let_migrations_end().await;
            if Box::pin(self.anywhere().move_to(self.regions.any_region())).await == Ok(Moved::Done) {
                run.note("copies");
            }
        }
    }

    /// Fails only if the read does.
    async fn read(&self, entity: &Entity) -> anyhow::Result<()> {
        let least = self.acknowledged.get();
        let found: i64 = match entity.get(KEY).await? {
            Some(pair) => str::from_utf8(&pair.value)?.parse()?,
            None => 0,
        };
        let check = || -> anyhow::Result<()> {
            let possible = least..=self.possible.get();
            ensure!(
                possible.contains(&found),
                "it counts {found} of {possible:?} adds"
            );
            Ok(())
        };
        self.regions.run.report(entity.name(), check());
        Ok(())
    }
}

async fn check_home(admin: &AdminClient, entity: &Entity) -> anyhow::Result<()> {
    if entity.locate().await?.is_none() {
        return Ok(());
    }
    let told = admin.explain_entity(COLLECTION, entity.id()).await?;
    let collections = admin.collections().await?.collections.into_iter();
    let mut slots = collections
        .filter(|it| it.name == COLLECTION)
        .flat_map(|it| it.slots);
    let slot = slots
        .find(|slot| slot.region == told.region)
        .context("its region has no slot")?;
    ensure!(
        slot.closed || told.home_region == slot.home_region,
        "it is listed in {} and led in {}: {}",
        told.region,
        told.home_region,
        told.reason
    );
    Ok(())
}

async fn check_release(client: &Client, entity: &Entity) -> anyhow::Result<()> {
    entity.destroy().await?;
    client.refresh_map().await?;
    let slots = client.collection(COLLECTION)?.slot_regions().await?.len();
    for slot in 0..slots as u32 {
        let marker = [&layout::slot_prefix(COLLECTION, slot), entity.id().as_bytes()].concat();
        let range = client.locate(&marker).range;
        ensure!(
            range.start != marker || range.end != [&marker[..], &[1]].concat(),
            "it is destroyed, and still has a shard in slot {slot}"
        );
    }
    Ok(())
}
