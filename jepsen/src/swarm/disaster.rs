//! The drill of a forced recovery.
//!
//! A recovery may lose a write only if its shard has lost a majority of its voters, and the write followed the last moment
//! at which all replicas were seen to have caught up. Everything else must stay: earlier writes, those of other shards,
//! later ones, and those that a returned host acknowledges after [`FENCED_WITHIN`]. A lost write must not come back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use client::proto::{
    RecoverPlacementRequest, RecoverShardRequest, ShardStatus, ShardsRequest, SplitShardRequest,
};
use client::{AdminClient, Client, ClientConfig};
use futures_util::future::{join, join_all, try_join_all};
use serde::Deserialize;
use tokio::time::sleep;

use super::drill_entities::DrillEntities;
use super::drills::{DEADLINE, Drill, Machines, Order, keys_of};
use super::health::SILENT_OUTAGE_MAX;
use super::operator::retry;
use super::{KEYSPACE_PREFIX, Part, Parts, set_admission};
use crate::ranges::first_bytes_within;

/// The harness's hosts count as dead after this.
const DEAD_WITHIN: Duration = Duration::from_secs(14);
/// How long a returned host may take to its first contact with a current one.
const FENCED_WITHIN: Duration = Duration::from_secs(5);
/// A follower applies an entry before its own fsync ends.
const SYNCED_WITHIN: Duration = Duration::from_secs(1);
/// Enough to meet each of the ten majorities of five voters.
const DRAWS_MAX: usize = 100;

/// How a majority is lost.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Disaster {
    /// It is the placement group's majority, not a shard's. Other groups may lose theirs with it.
    of_placement: bool,
    /// A survivor misses the last writes, and also a split if it is the only one.
    survivor_lags: bool,
    /// The hosts hang and wake instead of dying and restarting.
    hosts_hang: bool,
    /// The operator waits until an alarm is overdue.
    is_long: bool,
    /// The lost hosts are decommissioned before they return, if enough others remain.
    decommissions: bool,
    /// A survivor crashes while the shards are recovered.
    survivor_crashes: bool,
}

struct Victims {
    ids: Vec<u64>,
    lost: Vec<usize>,
    survivors: Vec<usize>,
    /// A surviving voter of the group.
    laggard: usize,
    /// The native shards that lose their majority.
    shards: Vec<ShardStatus>,
    /// Whether the keyspace loses its majority.
    has_keyspace: bool,
}

impl Victims {
    fn may_lose(&self, key: &Bytes) -> bool {
        let holds = |shard: &ShardStatus| shard.start <= *key && (shard.end.is_empty() || *key < shard.end);
        match key.starts_with(KEYSPACE_PREFIX.as_bytes()) {
            true => self.has_keyspace,
            false => self.shards.iter().any(holds),
        }
    }
}

impl Disaster {
    pub(crate) fn of(seed: u64) -> Self {
        Self {
            of_placement: Parts::draws(seed, "of-placement", 400),
            survivor_lags: Parts::draws(seed, "survivor-lags", 600),
            hosts_hang: Parts::draws(seed, "hosts-hang", 500),
            is_long: Parts::draws(seed, "is-long", 250),
            decommissions: Parts::draws(seed, "decommissions", 500),
            survivor_crashes: Parts::draws(seed, "survivor-crashes", 500),
        }
    }
}

impl<M: Machines> Drill<'_, M> {
    pub(super) async fn suffer(&self, disaster: Disaster) -> anyhow::Result<()> {
        let operator = self.operator;
        let all_groups = self.wait_for_replicas().await?;
        let victims = retry(async || self.choose_victims(disaster, &all_groups).await).await?;
        tracing::info!(?disaster, hosts = ?victims.ids, laggard = victims.laggard, "a majority is lost");
        self.under_load(|key| victims.may_lose(key), self.lose(&victims, disaster))
            .await?;
        let admin = AdminClient::new(ClientConfig {
            deadline: DEADLINE,
            ..operator.config_at(&victims.survivors)
        })?;
        let crashing = disaster.survivor_crashes.then_some(&victims.survivors[..]);
        self.under_load(|_| false, self.recover(&admin, &victims, crashing))
            .await
            .context("no recovery")?;
        retry(async || self.check_copies_are_counted(&admin, &victims).await).await?;
        self.check().await.context("after the recovery")?;
        self.write("recovered", |_| false).await?;
        if operator.parts.has(Part::OfflineBackup) && !disaster.hosts_hang {
            self.back_up(&victims.survivors, tempfile::tempdir()?.path())
                .await?;
        }
        let able = victims
            .survivors
            .iter()
            .filter(|it| operator.parts.may_hold_any_key(**it));
        let decommissions = disaster.decommissions && able.count() >= operator.parts.voters();
        if decommissions {
            retry(async || decommission(&admin, &victims.ids).await).await?;
        }
        let back = if disaster.hosts_hang {
            Order::Wake
        } else {
            Order::Start
        };
        self.machines.order(back, &victims.lost).await?;
        // This client has used the recovered shards, so it must not go back. Those of etcd cannot tell.
        let is_unfenced = |key: &Bytes| key.starts_with(KEYSPACE_PREFIX.as_bytes()) && victims.has_keyspace;
        self.under_load(is_unfenced, sleep(FENCED_WITHIN)).await;
        self.write_at(&victims.lost).await;
        if decommissions {
            for address in operator.config_at(&victims.lost).endpoints {
                ensure!(
                    operator.admin.status_of(&address).await.is_err(),
                    "{address} was decommissioned, and still runs"
                );
            }
            self.machines.order(Order::Replace, &victims.lost).await?;
        }
        operator.settle().await.context("after the lost hosts returned")?;
        self.check().await.context("after the lost hosts returned")?;
        operator.count(Part::ForcedRecovery);
        Ok(())
    }

    /// Waits until every replica has applied what any replica of its group has now. Returns the groups' ids.
    async fn wait_for_replicas(&self) -> anyhow::Result<Vec<u64>> {
        let (operator, mut targets) = (self.operator, BTreeMap::new());
        retry(async || {
            let calls = operator
                .root
                .endpoints
                .iter()
                .map(|address| operator.admin.replica_states_of(address));
            let mut replicas = Vec::from_iter(
                try_join_all(calls)
                    .await?
                    .into_iter()
                    .flat_map(|reply| reply.replicas),
            );
            replicas.sort_by_key(|replica| std::cmp::Reverse(replica.applied_index));
            replicas.retain(|it| it.applied_index < *targets.entry(it.shard_id).or_insert(it.applied_index));
            ensure!(replicas.is_empty(), "these stay behind: {replicas:?}");
            Ok(())
        })
        .await?;
        sleep(SYNCED_WITHIN).await;
        Ok(targets.into_keys().collect())
    }

    /// A bare majority of one group. Every group keeps a voter.
    async fn choose_victims(&self, disaster: Disaster, all_groups: &[u64]) -> anyhow::Result<Victims> {
        let operator = self.operator;
        let (hosts, mut shards) = (operator.admin.hosts().await?.hosts, operator.shards().await?);
        let mut groups = BTreeMap::new();
        // By id, since the list of shards leaves out the keyspace.
        for shard_id in BTreeSet::from_iter(all_groups.iter().copied().chain([0])) {
            let request = ShardsRequest {
                shard_id,
                placement_group: shard_id == 0,
            };
            let found = operator.admin.shards(request).await?.shards;
            groups.extend(found.iter().map(|group| (shard_id, voters(group))));
        }
        ensure!(!shards.is_empty(), "no shard");
        let machine_of = |id: &u64| operator.machine_of(hosts.iter().find(|host| host.host_id == *id)?);
        // Every majority of a placement group of five may hold a whole shard. Then a shard loses its own.
        let of_placement = groups.get(&0).filter(|_| disaster.of_placement);
        let of_shard = || voters(&shards[operator.below(shards.len() as u64) as usize]);
        let draws = (0..DRAWS_MAX)
            .filter_map(|_| of_placement.cloned())
            .chain(std::iter::repeat_with(of_shard).take(DRAWS_MAX))
            .map(|mut ids| {
                // The first machine has nobody to join after a replacement.
                let is_spared = |id: &u64| disaster.decommissions && machine_of(id) == Some(0);
                ids.sort_by_cached_key(|id| (is_spared(id), operator.below(u64::MAX)));
                ids
            });
        let (ids, laggard) = first_recoverable(draws, &groups).context("a group would lose all voters")?;
        let laggard = machine_of(&laggard).context("a voter has no machine")?;
        let is_lost =
            |voters: &[u64]| 2 * voters.iter().filter(|id| !ids.contains(id)).count() <= voters.len();
        let is_keyspace = |id: u64| id != 0 && shards.iter().all(|shard| shard.shard_id != id);
        let has_keyspace = groups
            .iter()
            .any(|(id, voters)| is_keyspace(*id) && is_lost(voters));
        shards.retain(|shard| is_lost(&voters(shard)));
        let lost = Vec::from_iter(ids.iter().filter_map(machine_of));
        let survivors = operator
            .all_machines()
            .into_iter()
            .filter(|it| !lost.contains(it))
            .collect();
        Ok(Victims {
            ids,
            lost,
            survivors,
            laggard,
            shards,
            has_keyspace,
        })
    }

    async fn lose(&self, victims: &Victims, disaster: Disaster) -> anyhow::Result<()> {
        let laggard = Vec::from_iter(disaster.survivor_lags.then_some(victims.laggard));
        self.machines.order(Order::Kill, &laggard).await?;
        let changes = join_all(self.entities.iter().map(DrillEntities::change));
        let (written, _) = join(self.write("last", |key| victims.may_lose(key)), changes).await;
        written?;
        // Another survivor would know of the new shard, which cannot be recovered without a replica.
        if victims.survivors == laggard {
            retry(async || self.split(victims).await).await?;
        }
        let stop = if disaster.hosts_hang {
            Order::Hang
        } else {
            Order::Kill
        };
        self.machines.order(stop, &victims.lost).await?;
        self.machines.order(Order::Start, &laggard).await?;
        sleep(DEAD_WITHIN + SILENT_OUTAGE_MAX * u32::from(disaster.is_long)).await;
        Ok(())
    }

    /// Asks for a split, and fails until the map has one.
    async fn split(&self, victims: &Victims) -> anyhow::Result<()> {
        let admin = AdminClient::new(self.operator.config_at(&victims.lost))?;
        let mut cuts = victims
            .shards
            .iter()
            .flat_map(|shard| first_bytes_within(shard).map(|at| (shard.shard_id, at)));
        let (shard_id, at) = cuts
            .find(|(_, at)| at.is_ascii_graphic())
            .context("no key to split at")?;
        let reply = admin
            .split_shard(SplitShardRequest {
                shard_id,
                at: vec![at].into(),
                reason: "jepsen".to_owned(),
            })
            .await?;
        let shards = admin.shards(ShardsRequest::default()).await?.shards;
        ensure!(
            shards.iter().any(|shard| shard.start[..] == [at]),
            "no split: {}",
            reply.refused
        );
        Ok(())
    }

    /// Writes as a new client that knows only the returned hosts. They may refuse it.
    async fn write_at(&self, returned: &[usize]) {
        const STAGE: &str = "returned";
        let Ok(client) = Client::connect(self.operator.config_at(returned)).await else {
            return;
        };
        let outcomes = join_all(keys_of(STAGE).map(|key| client.put(key, STAGE))).await;
        for (key, outcome) in keys_of(STAGE).zip(outcomes) {
            match outcome {
                Ok(_) => self.expected.borrow_mut().require(key, STAGE.into()),
                Err(error) if error.is_outcome_unknown() => {
                    self.expected.borrow_mut().begin(key, STAGE.into())
                }
                Err(_) => {}
            }
        }
    }

    /// Repeats the calls of `godwit admin recover --all --unsafe` until nothing is lost. One of the `crashing`
    /// machines crashes after the first round: earlier, it would rightly be declared dead.
    async fn recover(
        &self,
        admin: &AdminClient,
        victims: &Victims,
        mut crashing: Option<&[usize]>,
    ) -> anyhow::Result<()> {
        let (reason, mut accept_loss) = (|| "jepsen".to_owned(), true);
        let (mut is_in_doubt, mut given_up) = (false, None);
        retry(async || {
            let found = admin
                .recover_placement(RecoverPlacementRequest {
                    accept_loss,
                    reason: reason(),
                })
                .await?;
            is_in_doubt |= std::mem::take(&mut accept_loss) && found.from_host != 0;
            ensure!(found.from_host == 0, "the placement group has no majority");
            // Until the lost shards are recovered, the rebuilt group cannot know what a lost host holds.
            if std::mem::take(&mut is_in_doubt) && !victims.shards.is_empty() {
                let accepted = set_admission(admin, victims.ids[0], "decommissioning").await;
                given_up = accepted.ok().map(|()| victims.ids[0]);
            }
            for shard in found.shards.iter().filter(|shard| shard.migration_id == 0) {
                admin
                    .recover_shard(RecoverShardRequest {
                        shard_id: shard.shard_id,
                        accept_loss: true,
                        reason: reason(),
                    })
                    .await?;
            }
            if let Some(machines) = crashing.take() {
                self.crash_one_of(machines).await?;
            }
            ensure!(found.shards.is_empty(), "still lost: {:?}", found.shards);
            Ok(())
        })
        .await?;
        given_up.map_or(Ok(()), |host| {
            bail!("host {host} was decommissioned, and may hold a last copy")
        })
    }

    /// Fails while a shard has too few voters and no alarm, however few hosts are left.
    async fn check_copies_are_counted(&self, admin: &AdminClient, victims: &Victims) -> anyhow::Result<()> {
        let survivors = self.operator.config_at(&victims.survivors).endpoints;
        let reports = try_join_all(survivors.iter().map(|address| admin.usage_of(address))).await?;
        let alarms = Vec::from_iter(reports.iter().flat_map(|report| &report.alarms));
        for shard in admin.shards(ShardsRequest::default()).await?.shards {
            let (id, count) = (shard.shard_id, voters(&shard).len());
            let is_reported = alarms
                .iter()
                .any(|it| it.shard_id == id && it.kind == "UNDERREPLICATED");
            ensure!(
                is_reported || count >= self.operator.parts.voters(),
                "shard {id} has {count} voters, and no alarm"
            );
        }
        Ok(())
    }
}

/// Finds the first list of voters whose leading majority leaves every group a voter. Returns it and the last voter.
fn first_recoverable(
    draws: impl IntoIterator<Item = Vec<u64>>,
    groups: &BTreeMap<u64, Vec<u64>>,
) -> Option<(Vec<u64>, u64)> {
    draws.into_iter().find_map(|mut ids| {
        let survivor = *ids.last()?;
        ids.truncate(ids.len() / 2 + 1);
        let is_recoverable = groups
            .values()
            .all(|voters| voters.iter().any(|id| !ids.contains(id)));
        is_recoverable.then_some((ids, survivor))
    })
}

/// Fails until the hosts have left.
async fn decommission(admin: &AdminClient, ids: &[u64]) -> anyhow::Result<()> {
    let mut hosts = admin.hosts().await?.hosts;
    hosts.retain(|host| ids.contains(&host.host_id));
    for host in hosts.iter().filter(|host| host.admission == "open") {
        set_admission(admin, host.host_id, "decommissioning").await?;
    }
    ensure!(hosts.is_empty(), "these do not leave: {hosts:?}");
    Ok(())
}

pub(super) fn voters(group: &ShardStatus) -> Vec<u64> {
    group
        .replicas
        .iter()
        .filter(|replica| replica.role == "voter")
        .map(|replica| replica.host_id)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_that_holds_a_whole_shard_is_passed_over() {
        let groups = BTreeMap::from([(0, vec![1, 2, 3, 4, 5]), (1, vec![1, 2, 3])]);
        assert_eq!(first_recoverable([groups[&0].clone()], &groups), None);
        assert_eq!(
            first_recoverable(groups.values().cloned(), &groups),
            Some((vec![1, 2], 3))
        );
    }
}
