//! Retried adds, creations and pins, which must take effect once although their entity moves or is deleted between the
//! attempts.
//!
//! JSON calls are repeated with their request id at another host, also after a success, as if its reply were lost.
//! An SDK client that does lose replies adds to the same counters, which [`adds`] checks.

use anyhow::anyhow;
use client::entity::Entity;
use futures_util::future::join3;
use godwit_plain::proto::{
    EntityAddRequest, EntityAddResponse, EntityMoveRequest, EntityMoveResponse, EntityRequest,
    EntityWriteResponse,
};

use super::history::text;
use super::regions::Regions;
use crate::swarm::applications::Run;
use crate::swarm::applications::adds::{self, Counters};

const KEY: &str = "counter";

pub(in crate::swarm) async fn work(run: &Run<'_>) {
    let Some(regions) = &Regions::connect(run).await else {
        return;
    };
    let counters = Counters::default();
    let (reliable, lossy) = (&regions.clients[0], &regions.clients[regions.clients.len() - 1]);
    let by_json = counters.keep_adding(run, async |counter, delta| {
        add_twice(regions, counter, delta).await
    });
    let by_sdk = counters.keep_adding(run, async |counter, delta| {
        match regions.entity(lossy, counter).add(KEY, delta).await {
            Ok(sum) => {
                run.note("sdk-adds");
                adds::Outcome::done(run, Some(sum))
            }
            Err(error) if error.is_outcome_unknown() => adds::Outcome::Unknown,
            Err(_) => adds::Outcome::Failed,
        }
    });
    let deleting = async {
        for number in (0..usize::MAX).take_while(|_| run.is_on()) {
            drop(Box::pin(retry_after_deletion(regions, format!("deleted-{number}"))).await);
            drop(Box::pin(retry_creation_and_pin(regions, format!("created-{number}"))).await);
            drop(Box::pin(overtake_in_lane(regions, format!("lane-{number}"))).await);
            run.pause(2_000).await;
        }
    };
    join3(by_json, by_sdk, deleting).await;
    let read = async |counter| {
        let pair = regions.entity(reliable, counter).get(KEY).await?;
        Ok(pair.map_or(0, |pair| text(&pair.value).parse().unwrap_or(-1)))
    };
    counters.conclude(run, read).await;
    regions.check_layout().await;
}

async fn add_twice(regions: &Regions<'_>, counter: usize, delta: i64) -> adds::Outcome {
    let (run, entity) = (regions.run, regions.entity(&regions.clients[0], counter));
    let host = run.below(usize::MAX);
    let first = tokio::select! {
        biased;
        sum = post_add(run, host, &entity, delta) => sum.ok(),
        // The abandoned attempt may race with the move and the retry.
        () = run.pause(100), if run.below(4) == 0 => None,
    };
    regions.move_away(counter).await;
    let second = post_add(run, host + 1, &entity, delta).await.ok();
    if let Some((first, second)) = first.zip(second) {
        run.note("json-replays");
        if first != second {
            run.report(
                entity.name(),
                Err(anyhow!("an add returned {first:#x}, and its retry {second:#x}")),
            );
        }
    }
    first
        .or(second)
        .map_or(adds::Outcome::Unknown, |sum| adds::Outcome::done(run, Some(sum)))
}

/// Fails only if a call does.
async fn retry_after_deletion(regions: &Regions<'_>, name: String) -> anyhow::Result<()> {
    let (run, entity) = (regions.run, regions.entity(&regions.clients[0], &name));
    let host = run.below(usize::MAX);
    post_add(run, host, &entity, 1).await?;
    if run.below(2) == 0 {
        regions.move_away(name).await;
    }
    entity.destroy().await?;
    if run.below(2) == 0 {
        entity.create().await?;
    }
    post_add(run, host + 1, &entity, 1).await?;
    if entity.get(KEY).await?.is_some() {
        run.report(
            entity.name(),
            Err(anyhow!("a retry ran again after the deletion")),
        );
    }
    run.note("json-replays-after-deletion");
    Ok(())
}

/// Fails only if a call does. Nobody else uses the name.
async fn retry_creation_and_pin(regions: &Regions<'_>, name: String) -> anyhow::Result<()> {
    let (run, entity) = (regions.run, regions.entity(&regions.clients[0], &name));
    let host = run.below(usize::MAX);
    let create = EntityRequest {
        entity: entity.name().to_owned(),
        request_id: format!("create {name}"),
        ..Default::default()
    };
    let pin = EntityMoveRequest {
        entity: entity.name().to_owned(),
        request_id: format!("pin {name}"),
        ..Default::default()
    };
    for host in [host, host.wrapping_add(1)] {
        let created: EntityWriteResponse = run.json_client(host).call("EntityCreate", create.clone()).await?;
        if created.existed {
            run.report(entity.name(), Err(anyhow!("a creation found its own entity")));
        }
        regions.move_away(&name).await;
    }
    let _: EntityMoveResponse = run.json_client(host).call("EntityPin", pin.clone()).await?;
    regions.move_away(&name).await;
    entity.unpin().await?;
    let _: EntityMoveResponse = run
        .json_client(host.wrapping_add(1))
        .call("EntityPin", pin)
        .await?;
    // A move whose outcome was unknown cannot bring the pin back: it would conflict with the unpin.
    if entity.locate().await?.is_some_and(|found| found.is_pinned) {
        run.report(entity.name(), Err(anyhow!("a retried pin undid a later unpin")));
    }
    run.note("json-replays-of-creations");
    Ok(entity.destroy().await.map(drop)?)
}

/// Fails only if a call does. Nobody else uses the name.
async fn overtake_in_lane(regions: &Regions<'_>, name: String) -> anyhow::Result<()> {
    let (run, entity) = (regions.run, regions.entity(&regions.clients[0], &name));
    let add = async |number| {
        let id = format!("godwit-lane/{name}/{number}");
        post_add_as(run, run.below(usize::MAX), &entity, 1, id).await
    };
    for number in 1..=3 {
        let first = add(number).await?;
        if run.below(2) == 0 {
            regions.move_away(&name).await;
        }
        // A late copy of an earlier write. It is refused, or replayed by a shard that has it from before a merge.
        drop(add(number - 1).await);
        let (second, stored) = (add(number).await?, entity.get(KEY).await?);
        let stored = stored.map(|pair| text(&pair.value));
        if (first, second, &stored) != (number, number, &Some(number.to_string())) {
            let error =
                anyhow!("add {number} of a lane returned {first}, then {second}, and left {stored:?}");
            run.report(entity.name(), Err(error));
            break;
        }
    }
    run.note("json-lanes");
    Ok(entity.destroy().await.map(drop)?)
}

async fn post_add(run: &Run<'_>, host: usize, entity: &Entity, delta: i64) -> anyhow::Result<i64> {
    post_add_as(run, host, entity, delta, format!("{}+{delta}", entity.id())).await
}

async fn post_add_as(
    run: &Run<'_>,
    host: usize,
    entity: &Entity,
    delta: i64,
    request_id: String,
) -> anyhow::Result<i64> {
    let request = EntityAddRequest {
        entity: entity.name().to_owned(),
        key: KEY.into(),
        delta,
        request_id,
        ..Default::default()
    };
    let response: EntityAddResponse = run.json_client(host).call("EntityAdd", request).await?;
    Ok(response.value)
}
