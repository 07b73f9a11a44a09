//! Confinement: once a command has confined keys to two regions, no disk of the third gets one of their values.
//!
//! Every value is a [`Mark`], written before, during and after the command. A disk abroad may keep the marks that it
//! holds when the command succeeds, until an erasure. It must never gain another, or regain one that it has dropped.
//! The search goes on through the drills. Only the simulator can search a disk at one instant.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use client::proto::{MoveReplicaRequest, SetPrefixRuleRequest};
use client::{Client, Confined};
use futures_util::future::{join, join_all};
use godwit_etcd::admin::Admin;
use godwit_testnet::REGIONS;
use placement::{Keyspace, KeyspaceChange};
use storage::sim_disk::PowerOff;
use tokio::time::{sleep, timeout};

use super::applications::INFIX;
use super::applications::entities::COLLECTION;
use super::marks::{Mark, marks_on};
use super::operator::retry;
use super::{KEYSPACE_PREFIX, Machines, Operator, Part, Parts};
use crate::placement_change::region_of;

/// The region, by its number, that confined values must stay out of.
const ABROAD: usize = REGIONS - 1;
const SEARCH_PAUSE: Duration = Duration::from_millis(500);
const WRITE_PAUSE: Duration = Duration::from_millis(250);
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long one wait for a rule may take. `retry` repeats it.
const WAIT_MAX: Duration = Duration::from_secs(50);
/// The marks of erasure are above these.
const MARKS: u64 = 1 << 32;

/// What a command confines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    /// Part of a shard that has served for a while, so that its log holds values.
    Prefix,
    Keyspace,
    Collection,
}

/// What the disks abroad may hold.
#[derive(Default)]
pub(super) struct Ledger {
    written: BTreeMap<Mark, Target>,
    /// For each target that is confined, and each machine abroad.
    tolerated: BTreeMap<(Target, usize), BTreeSet<Mark>>,
}

impl Ledger {
    fn is_confined(&self, target: Target) -> bool {
        self.tolerated.keys().any(|(confined, _)| *confined == target)
    }

    /// Tolerates the marks that were written so far, until the next search has shown which of them a disk holds.
    fn confine(&mut self, target: Target, abroad: impl Iterator<Item = usize>) {
        let marks = BTreeSet::from_iter(self.written.keys().copied());
        self.tolerated
            .extend(abroad.map(|machine| ((target, machine), marks.clone())));
    }

    /// A disk without power is searched once it has some again. Any other failure could hide a mark.
    fn check_search(
        &mut self,
        machine: usize,
        found: io::Result<BTreeMap<Mark, PathBuf>>,
    ) -> anyhow::Result<()> {
        match found {
            Ok(found) => self.check(machine, &found),
            Err(error) if error.get_ref().is_some_and(|cause| cause.is::<PowerOff>()) => Ok(()),
            Err(error) => bail!("the disk of h{machine} cannot be searched: {error}"),
        }
    }

    fn check(&mut self, machine: usize, found: &BTreeMap<Mark, PathBuf>) -> anyhow::Result<()> {
        for (mark, file) in found {
            if let Some(&target) = self.written.get(mark)
                && let Some(tolerated) = self.tolerated.get(&(target, machine))
                && !tolerated.contains(mark)
            {
                let file = file.display();
                bail!("{mark} of the confined {target:?} has reached {file} on h{machine}, which is abroad");
            }
        }
        for (_, marks) in self.tolerated.iter_mut().filter(|((_, of), _)| *of == machine) {
            marks.retain(|mark| found.contains_key(mark));
        }
        Ok(())
    }
}

impl Parts {
    pub(crate) fn may_hold_any_key(&self, machine: usize) -> bool {
        !self.has(Part::Confinement) || machine % REGIONS != ABROAD
    }
}

impl Operator {
    /// Runs `work`, and searches the disks abroad meanwhile and at its end.
    pub(crate) async fn searching_abroad(&self, machines: &impl Machines, work: impl Future<Output = ()>) {
        let searching = async {
            loop {
                sleep(SEARCH_PAUSE).await;
                self.search_abroad(machines);
            }
        };
        tokio::select! {
            biased;
            () = work => self.search_abroad(machines),
            () = searching, if self.parts.has(Part::Confinement) => {}
        }
    }

    /// Confines each target at a random time, under writes, until it is dropped.
    pub(super) async fn keep_confining(&self, machines: &impl Machines) {
        let confining = async |target| {
            let Ok(client) = self.connect().await else { return };
            let commanding = async {
                sleep(Duration::from_millis(500 + self.below(3_000))).await;
                drop(self.confine(target, machines).await);
            };
            join(Box::pin(commanding), Box::pin(self.keep_marking(target, &client))).await;
        };
        join_all(self.targets().map(confining)).await;
    }

    /// In the healed cluster, every command must succeed, and its keys must serve.
    pub(super) async fn finish_confining(&self, machines: &impl Machines) -> anyhow::Result<()> {
        for target in self.targets() {
            let client = self.connect().await?;
            if !self.confinement.borrow().is_confined(target) {
                let confined = Box::pin(self.confine(target, machines)).await;
                confined.with_context(|| format!("the {target:?} cannot be confined"))?;
            }
            let written = retry(async || self.write_mark(target, &client).await).await;
            written.with_context(|| format!("the confined {target:?} does not serve"))?;
            self.settle().await?;
        }
        Ok(())
    }

    fn targets(&self) -> impl Iterator<Item = Target> {
        let is_drawn = |target: &Target| match target {
            _ if !self.parts.has(Part::Confinement) => false,
            Target::Prefix => true,
            Target::Keyspace => self.parts.has(Part::Keyspace),
            Target::Collection => self.parts.has_entities(),
        };
        [Target::Prefix, Target::Keyspace, Target::Collection]
            .into_iter()
            .filter(is_drawn)
    }

    fn machines_abroad(&self) -> impl Iterator<Item = usize> {
        self.all_machines().into_iter().skip(ABROAD).step_by(REGIONS)
    }

    fn search_abroad(&self, machines: &impl Machines) {
        let (mut ledger, mut observed) = (self.confinement.borrow_mut(), self.found.borrow_mut());
        if ledger.tolerated.is_empty() || !observed.broken_guarantees.is_empty() {
            return;
        }
        for machine in self.machines_abroad() {
            if let Err(error) = ledger.check_search(machine, marks_on(machines, machine)) {
                observed.broken_guarantees.push(error.to_string());
            }
        }
    }

    async fn confine(&self, target: Target, machines: &impl Machines) -> anyhow::Result<()> {
        retry(async || timeout(WAIT_MAX, self.command(target)).await?).await?;
        tracing::info!(?target, "confined");
        self.confinement
            .borrow_mut()
            .confine(target, self.machines_abroad());
        self.search_abroad(machines);
        self.count(Part::Confinement);
        if target == Target::Prefix {
            // The other operator's moves may be in the way, and serve the purpose too.
            drop(self.move_neighbors_abroad().await);
        }
        Ok(())
    }

    /// Does what the command line does.
    async fn command(&self, target: Target) -> anyhow::Result<()> {
        let regions = Vec::from_iter((0..ABROAD).map(region_of));
        let confined = match target {
            Target::Prefix => {
                let request = SetPrefixRuleRequest {
                    prefix: prefix().into(),
                    regions,
                    ..Default::default()
                };
                let refused = self.admin.set_prefix_rule(request).await?.refused;
                ensure!(refused.is_empty(), refused);
                Confined::Prefix(prefix().into())
            }
            Target::Keyspace => {
                let admin = Admin::connect_with(&self.root.endpoints, (self.plan.network)()).await?;
                let found = admin.find(Keyspace::DEFAULT).await?.context("no keyspace")?;
                let keyspace = Keyspace {
                    regions: regions.into_iter().map(placement::Region).collect(),
                    ..found.settings
                };
                let change = KeyspaceChange::Update {
                    shard: found.shard,
                    keyspace,
                    replaces: None,
                };
                admin.change(&change).await?;
                Confined::Keyspace(Keyspace::DEFAULT.into())
            }
            Target::Collection => {
                let name = collection();
                let reply = self.admin.create_confined_collection(&name, &regions).await?;
                // An earlier attempt may have created it.
                let exists = reply.refused.is_empty() || reply.refused.ends_with("already exists");
                ensure!(exists && !reply.waiting, "{reply:?}");
                Confined::Prefix(format!("{name}/").into())
            }
        };
        Ok(self.admin.wait_until_confined(confined, |_| ()).await?)
    }

    /// The shards beside the prefix were split from the same shard, whose log held its values.
    async fn move_neighbors_abroad(&self) -> anyhow::Result<()> {
        let hosts = self.admin.hosts().await?.hosts;
        let shards = self.shards().await?;
        let first = shards.iter().position(|shard| shard.start == prefix());
        let first = first.context("no shard begins at the prefix")?;
        for shard in shards.iter().skip(first.saturating_sub(1)).take(3).step_by(2) {
            let holds = |id| shard.replicas.iter().any(|replica| replica.host_id == id);
            let to = hosts
                .iter()
                .rfind(|host| host.region == region_of(ABROAD) && !holds(host.host_id));
            let from = shard.replicas.iter().find(|it| it.host_id != shard.home);
            if let Some((from, to)) = from.zip(to) {
                let request = MoveReplicaRequest {
                    shard_id: shard.shard_id,
                    from_host: from.host_id,
                    to_host: to.host_id,
                    reason: "jepsen".to_owned(),
                };
                self.admin.move_replica(request).await?;
            }
        }
        Ok(())
    }

    async fn keep_marking(&self, target: Target, client: &Client) -> ! {
        loop {
            drop(timeout(WRITE_TIMEOUT, self.write_mark(target, client)).await);
            sleep(WRITE_PAUSE).await;
        }
    }

    async fn write_mark(&self, target: Target, client: &Client) -> anyhow::Result<()> {
        let (mark, name) = (Mark(self.below(MARKS)), self.below(4));
        self.confinement.borrow_mut().written.insert(mark, target);
        let (key, value) = (format!("{}{name}", prefix()), mark.to_string());
        match target {
            Target::Prefix if name > 0 => drop(client.put(key, value).await?),
            // Its commit record is in the first key's shard, which may be abroad.
            Target::Prefix => {
                let both = client.run(async |tx| {
                    tx.put(format!("#{INFIX}confinement"), "free");
                    tx.put(key.clone(), value.clone());
                    Ok(())
                });
                Box::pin(both).await?;
            }
            Target::Keyspace => {
                let keyspace = self.keyspace().context("no keyspace")?;
                keyspace.put(format!("{KEYSPACE_PREFIX}{key}"), value, 0).await?;
            }
            Target::Collection => {
                let entity = client.entity(&collection(), &name.to_string())?;
                Box::pin(entity.put("name", value)).await?;
                let region = region_of(self.below(ABROAD as u64) as usize);
                Box::pin(entity.move_to(&region)).await?;
            }
        }
        Ok(())
    }
}

/// Tenants keep the keys of each printable first byte in one shard, which forbids a rule for some of them.
fn prefix() -> String {
    format!("\x7f{INFIX}confinement/")
}

/// Its keys begin like those of the other entities, which the history leaves out.
fn collection() -> String {
    format!("{COLLECTION}-confined")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use storage::disk::Disk;
    use storage::sim_disk::SimDisk;

    use super::*;

    #[test]
    fn only_a_disk_without_power_is_skipped() {
        let (disk, mut ledger) = (SimDisk::new(1), Ledger::default());
        disk.cut_power_after(0);
        disk.create_dir_all(Path::new("/data")).unwrap_err();
        let off = disk.list(Path::new("/")).unwrap_err();
        ledger.check_search(2, Err(off)).unwrap();
        ledger
            .check_search(2, Err(io::Error::other("unreadable")))
            .unwrap_err();
    }

    #[test]
    fn a_disk_abroad_may_only_keep_the_marks_that_it_had() {
        let found = |ids: &[u64]| BTreeMap::from_iter(ids.iter().map(|id| (Mark(*id), PathBuf::new())));
        let mut ledger = Ledger::default();
        ledger
            .written
            .extend([1, 2, 3].map(|id| (Mark(id), Target::Prefix)));
        ledger.confine(Target::Prefix, [2].into_iter());
        ledger.written.insert(Mark(4), Target::Prefix);
        ledger.written.insert(Mark(5), Target::Keyspace);
        for (ids, is_ok) in [
            (&[1, 4][..], false),
            (&[1, 2, 5, 9], true),
            (&[1, 3], false),
            (&[1], true),
            (&[1, 2], false),
        ] {
            assert_eq!(ledger.check(2, &found(ids)).is_ok(), is_ok, "{ids:?}");
        }
    }
}
