//! Travelers whose sessions teach the collection a rule. The entities of all parts then move at their first remote access.
//!
//! Faults may keep the controller from learning, so that is no violation: the totals say whether it did.

use std::cell::Cell;
use std::time::Duration;

use anyhow::ensure;
use client::AdminClient;
use client::entity::Entity;
use futures_util::future::{join, join_all};
use tokio::time::{Instant, sleep, sleep_until};

use super::history::text;
use super::regions::Regions;
use crate::swarm::applications::Run;
use crate::tenants::stop_balancer;

const KEY: &str = "name";
/// Two rounds give the 100 entities that a rule needs, before the first fault of a schedule.
const TRAVELERS_PER_ROUND: usize = 64;
const ROUNDS_MAX: usize = 6;
const SESSION_READS: u32 = 8;
const READ_INTERVAL: Duration = Duration::from_millis(400);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Ample for a move over slow links.
const MOVE_WAIT: Duration = Duration::from_secs(2);

pub(in crate::swarm) async fn work(run: &Run<'_>) {
    let Some(regions) = &Regions::connect(run).await else {
        return;
    };
    let admin = AdminClient::new(run.config()).expect("there are endpoints");
    let has_learned = &Cell::new(false);
    let lanes = (0..TRAVELERS_PER_ROUND).map(|lane| keep_traveling(regions, lane, has_learned));
    join(join_all(lanes), observe(regions, &admin, has_learned)).await;
    run.note(if has_learned.get() {
        "rule-learned"
    } else {
        "rule-not-learned"
    });
    // Otherwise the last reads and the drills would move entities.
    stop_balancer(&admin).await;
    regions.check_layout().await;
}

async fn keep_traveling(regions: &Regions<'_>, lane: usize, has_learned: &Cell<bool>) {
    let run = regions.run;
    run.pause(1_000).await;
    for round in (0..ROUNDS_MAX).take_while(|_| run.is_on() && !has_learned.get()) {
        Box::pin(travel(regions, round * TRAVELERS_PER_ROUND + lane)).await;
    }
}

/// One session abroad. A resident of the traveler's region keeps reading, or this would be a failover.
async fn travel(regions: &Regions<'_>, number: usize) {
    let (run, home) = (regions.run, number % regions.clients.len());
    let resident = regions.entity(&regions.clients[home], format!("resident-{home}"));
    let Some(abroad) = create(regions, &format!("traveler-{number}"), number).await else {
        return;
    };
    let started = Instant::now();
    for step in (0..SESSION_READS).take_while(|_| run.is_on()) {
        sleep_until(started + READ_INTERVAL * step).await;
        let stay = async {
            if step == 0 && number < TRAVELERS_PER_ROUND {
                drop(resident.put(KEY, "resident").await);
            } else if step % 2 == 0 {
                drop(resident.get(KEY).await);
            }
        };
        join(read(run, &abroad), stay).await;
    }
}

/// Waits for a learned rule, and then counts entities that a single read has moved.
async fn observe(regions: &Regions<'_>, admin: &AdminClient, has_learned: &Cell<bool>) {
    let run = regions.run;
    for number in (0..usize::MAX).take_while(|_| run.is_on()) {
        sleep(POLL_INTERVAL).await;
        if !has_learned.get() {
            let collection = admin
                .collections()
                .await
                .ok()
                .and_then(|mut it| it.collections.pop());
            has_learned.set(collection.and_then(|it| it.rule).is_some_and(|rule| rule.learned));
        } else if Box::pin(moves_at_first_access(regions, number)).await == Some(true) {
            run.note("first-access-moves");
        }
    }
}

/// `None` if a call fails.
async fn moves_at_first_access(regions: &Regions<'_>, number: usize) -> Option<bool> {
    let abroad = create(regions, &format!("probe-{number}"), number).await?;
    let before = abroad.locate().await.ok()??.slot;
    read(regions.run, &abroad).await;
    sleep(MOVE_WAIT).await;
    let after = abroad.locate().await.ok()??.slot;
    read(regions.run, &abroad).await;
    Some(after != before)
}

/// Creates an entity in the region `home`, which wraps around. Returns its handle in the next region.
async fn create(regions: &Regions<'_>, name: &str, home: usize) -> Option<Entity> {
    let clients = &regions.clients;
    let [at_home, abroad] =
        [home, home + 1].map(|region| regions.entity(&clients[region % clients.len()], name));
    at_home.put(KEY, at_home.id().to_owned()).await.ok()?;
    Some(abroad)
}

/// Wherever the entity is, it must hold its id.
async fn read(run: &Run<'_>, entity: &Entity) {
    if let Ok(pair) = entity.get(KEY).await {
        run.count();
        run.report(
            entity.id(),
            check(entity.id(), pair.map(|pair| text(&pair.value))),
        );
    }
}

fn check(id: &str, found: Option<String>) -> anyhow::Result<()> {
    ensure!(found.as_deref() == Some(id), "it holds {found:?}, and not its id");
    Ok(())
}
