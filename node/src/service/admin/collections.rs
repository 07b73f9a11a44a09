//! Creating, deleting and listing collections.
//!
//! The placement log cannot see keys. So a prefix is checked before the change, and again once the hosts know of it;
//! a write that came in between undoes the change.

use std::time::Duration;

use client::entity::layout::{self, KeyKind};
use client::proto::admin_client::AdminClient;
use client::proto::{
    ChangeRulesReply, CollectionStatus, CollectionUsage, CollectionsReply, SlotStatus, UsageRequest,
};
use client::{Client, KeyRange, KeyValue};
use futures_util::future::join_all;
use placement::{
    CollectionChange, CollectionError, Collections, Command, HostState, Placement, RegionSlot, Shard,
};
use tokio::time::{sleep, timeout};
use tonic::{Response, Status};

use super::rpc::AdminService;
use crate::host::MESSAGE_BYTES_MAX;

const READ_DEADLINE: Duration = Duration::from_secs(5);
/// For all hosts to answer, or to learn of a change.
const HOSTS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_PAUSE: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    Create,
    Delete,
}

impl AdminService {
    pub(super) async fn change_claim(
        &self,
        name: &str,
        claim: Claim,
    ) -> Result<Response<ChangeRulesReply>, Status> {
        let refused = match Collections::check_name(name) {
            Err(error) => error.to_string(),
            Ok(_) => self.check_and_change(name, claim).await?,
        };
        Ok(Response::new(ChangeRulesReply { refused }))
    }

    pub(super) async fn list_collections(&self) -> Result<CollectionsReply, Status> {
        let usage = self.usage_by_host().await.concat();
        self.look(|state| {
            let collections = state.collections().iter();
            CollectionsReply {
                collections: collections
                    .map(|(name, slots)| status(state, name, slots, &usage))
                    .collect(),
            }
        })
    }

    /// Its requests are an operator's questions, and do not count as accesses.
    pub(super) async fn client(&self) -> Result<Client, Status> {
        let connected = self.host.connect_client(READ_DEADLINE).await;
        let client = connected.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(client.with_user(crate::host::entities::MOVER_USER))
    }

    /// Returns the refusal, or an empty text.
    pub(super) async fn check_and_change(&self, name: &str, claim: Claim) -> Result<String, Status> {
        self.check_and_change_as(self.client().await?, name, claim).await
    }

    /// The same, with the client that looks for keys in the way.
    pub(super) async fn check_and_change_as(
        &self,
        client: Client,
        name: &str,
        claim: Claim,
    ) -> Result<String, Status> {
        if let Some(obstacle) = obstacle(&client, name, claim).await? {
            return Ok(obstacle.to_string());
        }
        let (create, delete) = (
            CollectionChange::Create(name.into()),
            CollectionChange::Delete(name.into()),
        );
        let now_ms = self.host.now_ms();
        let [change, undo] = match claim {
            Claim::Create => [create, delete],
            Claim::Delete => [
                delete,
                self.look(|state| state.collections().reinstatement(name))?,
            ],
        }
        .map(|change| Command::ChangeCollection { change, now_ms });
        let refused = self.change(change).await?;
        if !refused.is_empty() {
            return Ok(refused);
        }
        drop(timeout(HOSTS_TIMEOUT, self.until_known(name, claim)).await);
        // The change has taken effect, so the caller must not simply try another host.
        let unknown = |status: Status| Status::unknown(status.message());
        let Some(obstacle) = obstacle(&client, name, claim).await.map_err(unknown)? else {
            return Ok(refused);
        };
        match self.change(undo).await.map_err(unknown)?.as_str() {
            "" => Ok(obstacle.to_string()),
            cause => Err(Status::unknown(format!(
                "{obstacle}, but the change was not undone: {cause}"
            ))),
        }
    }

    async fn until_known(&self, name: &str, claim: Claim) {
        let knows =
            |rows: &Vec<CollectionUsage>| rows.iter().any(|row| row.name == name) == (claim == Claim::Create);
        while !self.usage_by_host().await.iter().all(knows) {
            sleep(POLL_PAUSE).await;
        }
    }

    /// Leaves out the hosts that do not answer.
    async fn usage_by_host(&self) -> Vec<Vec<CollectionUsage>> {
        let addresses = self.look(|state| {
            let up = state.hosts().values().filter(|host| host.state == HostState::Up);
            Vec::from_iter(up.map(|host| host.address.clone()))
        });
        let calls = addresses
            .unwrap_or_default()
            .into_iter()
            .map(|address| self.usage_at(address));
        join_all(calls).await.into_iter().flatten().collect()
    }

    async fn usage_at(&self, address: String) -> Option<Vec<CollectionUsage>> {
        let channel = self.host.channels().channel(&address).ok()?;
        let mut admin = AdminClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let reply = timeout(HOSTS_TIMEOUT, admin.usage(UsageRequest::default())).await;
        Some(reply.ok()?.ok()?.into_inner().collections)
    }
}

/// A new collection adopts entities that were restored without their settings, and the tombstones of deleted ones.
pub(super) async fn obstacle(
    client: &Client,
    name: &str,
    claim: Claim,
) -> Result<Option<CollectionError>, Status> {
    let [all, slots, locators] = ["", "at/", "where/"].map(|part| KeyRange::prefix(format!("{name}/{part}")));
    if claim == Claim::Delete {
        let entity = first_pair(client, slots).await?;
        return Ok(entity.map(|_| CollectionError::HasEntities(name.to_owned())));
    }
    let (before, between, after, entity, locator) = tokio::try_join!(
        first_pair(client, KeyRange::of(all.start..slots.start.clone())),
        first_pair(client, KeyRange::of(slots.end.clone()..locators.start.clone())),
        first_pair(client, KeyRange::of(locators.end.clone()..all.end)),
        first_pair(client, slots),
        first_pair(client, locators),
    )?;
    let is_own = match entity {
        Some(pair) => {
            pair.value.is_empty()
                && layout::parse(&pair.key).is_some_and(|key| matches!(key.kind, KeyKind::Marker { .. }))
        }
        None => locator.is_none_or(|tombstone| tombstone.expires_at_ms > 0),
    };
    let has_keys = !is_own || before.or(between).or(after).is_some();
    Ok(has_keys.then(|| CollectionError::HasKeys(name.to_owned())))
}

async fn first_pair(client: &Client, range: KeyRange) -> Result<Option<KeyValue>, Status> {
    let first = Box::pin(client.scan(range, 1).next()).await;
    first.map_err(|error| Status::unavailable(error.to_string()))
}

fn status(
    state: &Placement,
    name: &str,
    slots: &[RegionSlot],
    usage: &[CollectionUsage],
) -> CollectionStatus {
    let sum = |count: fn(&CollectionUsage) -> u64| usage.iter().filter(|it| it.name == name).map(count).sum();
    let shards = |slot: usize| {
        let keys = Collections::slot_range(name, slot);
        let overlaps = move |it: &&Shard| match state.own_shard(it) {
            Some(own) => own.collection == name && own.region_slot == slot,
            None => it.range.contains(&keys.start) || keys.contains(&it.range.start),
        };
        state.native_shards().filter(overlaps)
    };
    let statuses = slots.iter().enumerate().map(|(number, slot)| SlotStatus {
        slot: number as u32,
        region: slot.region.0.clone(),
        home_region: slot.home.0.clone(),
        closed: slot.is_closed,
        shard_ids: shards(number).map(|shard| shard.id.0).collect(),
    });
    CollectionStatus {
        name: name.to_owned(),
        slots: statuses.collect(),
        ready: (0..slots.len())
            .flat_map(shards)
            .all(|shard| state.is_in_place(shard)),
        local_accesses: sum(|it| it.local_accesses),
        remote_accesses: sum(|it| it.remote_accesses),
        moves: sum(|it| it.moves),
        too_large: sum(|it| it.too_large),
        own_shards: state.own_shards().filter(|own| own.collection == name).count() as u64,
        rule: Some(crate::host::entities::rule_status(
            state.mover_choices().get(name),
        )),
    }
}
