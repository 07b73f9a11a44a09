//! The collection, a client in each region, moves between the regions, and the check of the stored layout.

use std::collections::BTreeMap;
use std::fmt::Display;

use anyhow::{Context, ensure};
use client::entity::layout::{self, KeyKind};
use client::entity::{Entity, Moved};
use client::proto::{CollectionStatus, MoveReplicaRequest, Replica, ShardsRequest, Survive};
use client::{AdminClient, Client, ClientConfig, KeyRange};
use futures_util::future::try_join_all;

use crate::swarm::Part;
use crate::swarm::applications::Run;

pub(in crate::swarm) const COLLECTION: &str = "users";

/// Creates the collection unless it exists.
pub(crate) async fn create_collection(admin: &AdminClient) -> anyhow::Result<CollectionStatus> {
    let refused = admin.create_collection(COLLECTION).await?.refused;
    let mut collections = admin.collections().await?.collections.into_iter();
    collections.find(|it| it.name == COLLECTION).context(refused)
}

/// A key among the retried counters, if a slot begins at `start`.
pub(crate) fn split_key_in_slot(start: &[u8]) -> Option<Vec<u8>> {
    let start = String::from_utf8_lossy(start);
    let is_slot = start.starts_with(&format!("{COLLECTION}/at/")) && start.ends_with('/');
    is_slot.then(|| format!("{start}{}-1", Part::EntityRetries).into_bytes())
}

pub(super) struct Regions<'a> {
    pub(super) run: &'a Run<'a>,
    /// One in each region. The last one loses replies.
    pub(super) clients: Vec<Client>,
    names: Vec<String>,
}

impl<'a> Regions<'a> {
    /// `None` if the run stops first.
    pub(super) async fn connect(run: &'a Run<'a>) -> Option<Self> {
        let admin = AdminClient::new(run.config()).expect("there are endpoints");
        let connect = async || {
            create_collection(&admin).await?;
            let hosts = admin.hosts().await?.hosts.into_iter();
            let zones = BTreeMap::from_iter(hosts.map(|host| (host.region, host.zone)));
            let clients = zones.values().enumerate().map(|(number, zone)| {
                let config = if number + 1 == zones.len() {
                    run.lossy_config()
                } else {
                    run.config()
                };
                run.connect_with(ClientConfig {
                    origin: zone.clone(),
                    ..config
                })
            });
            Ok(Self {
                run,
                clients: try_join_all(clients).await?,
                names: zones.into_keys().collect(),
            })
        };
        run.retry(connect).await
    }

    pub(super) fn entity(&self, client: &Client, name: impl Display) -> Entity {
        let id = format!("{}-{name}", self.run.part());
        client.entity(COLLECTION, &id).expect("the names are valid")
    }

    pub(super) fn any_client(&self) -> &Client {
        &self.clients[self.run.below(self.clients.len())]
    }

    pub(super) fn any_region(&self) -> &str {
        &self.names[self.run.below(self.names.len())]
    }

    /// Has a random client move the entity to a random region, or to the next if it is there.
    pub(super) async fn move_away(&self, name: impl Display) {
        let run = self.run;
        run.let_migrations_end().await;
        let mut entity = self.entity(self.any_client(), name);
        if run.has(Part::EntityShards) && run.below(4) == 0 {
            entity = entity.copying_at_most(0);
        }
        for region in self
            .names
            .iter()
            .cycle()
            .skip(run.below(self.names.len()))
            .take(2)
        {
            match Box::pin(entity.move_to(region)).await {
                Ok(Moved::AlreadyThere) => {}
                Ok(Moved::Done) => {
                    run.count();
                    return run.note("moves");
                }
                _ => return,
            }
        }
    }

    /// Under the goal `zone`, moves a second voter of each slot into its region, as the balancer would. The slot is then
    /// lost with that region.
    pub(super) async fn gather_quorums(&self) -> anyhow::Result<()> {
        let admin = AdminClient::new(self.run.config())?;
        if admin.rules().await?.survive() != Survive::Zone {
            return Ok(());
        }
        let (hosts, shards) = (
            admin.hosts().await?.hosts,
            admin.shards(ShardsRequest::default()).await?.shards,
        );
        for slot in create_collection(&admin).await?.slots {
            let own = Vec::from_iter(
                hosts
                    .iter()
                    .filter(|it| it.region == slot.region)
                    .map(|it| it.host_id),
            );
            let start = layout::slot_prefix(COLLECTION, slot.slot);
            let Some(shard) = shards.iter().find(|shard| shard.start == start) else {
                continue;
            };
            let (near, far): (Vec<&Replica>, Vec<_>) =
                shard.replicas.iter().partition(|it| own.contains(&it.host_id));
            let to = own.iter().find(|id| near.len() == 1 && near[0].host_id != **id);
            if let Some((from, to)) = far.first().zip(to) {
                let request = MoveReplicaRequest {
                    shard_id: shard.shard_id,
                    from_host: from.host_id,
                    to_host: *to,
                    reason: "jepsen".to_owned(),
                };
                admin.move_replica(request).await?;
            }
        }
        Ok(())
    }

    /// Each entity of this part must lie whole in the slot that its locator names.
    pub(super) async fn check_layout(&self) {
        let (client, part) = (&self.clients[0], self.run.part().to_string());
        let check = async || {
            let slots = KeyRange::prefix(format!("{COLLECTION}/at/"));
            let pairs = client.scan(slots, usize::MAX).collect().await?;
            let stored = pairs.iter().filter_map(|pair| layout::parse(&pair.key));
            let stored = slots_of(stored.filter(|key| key.id.starts_with(&part)))?;
            let (mut located, mut next) = (BTreeMap::new(), Some(part.clone()));
            while let Some(from) = next {
                let page = client.collection(COLLECTION)?.list(&from, 0).await?;
                located.extend(
                    page.entities
                        .into_iter()
                        .map(|(id, location)| (id, location.slot)),
                );
                next = page.next;
            }
            located.retain(|id, _| id.starts_with(&part));
            ensure!(
                stored == located,
                "the markers are in {stored:?}, and the locators say {located:?}"
            );
            Ok(())
        };
        self.run.settle("the layout", check).await;
    }
}

/// The slot of each entity, from its keys in order.
fn slots_of<'a>(keys: impl Iterator<Item = layout::StoredKey<'a>>) -> anyhow::Result<BTreeMap<String, u32>> {
    let mut slots = BTreeMap::new();
    for layout::StoredKey { id, kind, .. } in keys {
        match kind {
            KeyKind::Marker { slot } => ensure!(
                slots.insert(id.to_owned(), slot).is_none(),
                "{id} has two markers"
            ),
            KeyKind::Data { slot, .. } => ensure!(
                slots.get(id) == Some(&slot),
                "{id} has a stray key in slot {slot}"
            ),
            KeyKind::Locator => {}
        }
    }
    Ok(slots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entity_has_one_marker_with_all_its_keys_below() {
        for (second, is_ok) in [
            ("users/at/000/a\0k", true),
            ("users/at/001/a\0k", false),
            ("users/at/001/a", false),
        ] {
            let keys = ["users/at/000/a", second].map(|key| layout::parse(key.as_bytes()).unwrap());
            assert_eq!(slots_of(keys.into_iter()).is_ok(), is_ok, "{second:?}");
        }
    }
}
