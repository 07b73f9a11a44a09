//! Godwit's hosts, two in each region, and what polling them shows.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use client::proto::{MigrationStatus, ShardStatus, ShardsRequest};
use client::{AdminClient, Client, ClientConfig};
use godwit_localcluster::{HostSpec, LocalCluster};
use tokio::time::{Instant, sleep};

use super::connection::Connection;
use super::network::{REGION_NAMES, Site};
use super::tenant::Tenant;
use super::traffic::Traffic;
use crate::elections::Elections;
use crate::geo::Goal;
use crate::peer::{Godwit, until};

const HOST_ZONES: usize = 2;
pub(super) const PORT: u16 = 7420;
const POLL_PAUSE: Duration = Duration::from_secs(1);

/// Dropping it kills the hosts.
pub(super) struct Cluster {
    pub(super) admin: AdminClient,
    pub(super) view: View,
    pub(super) elections: Elections,
    program: Vec<String>,
    hosts: LocalCluster,
    logged: BTreeSet<u64>,
}

/// The placement at the last poll.
#[derive(Default)]
pub(super) struct View {
    /// By host id.
    pub(super) sites: BTreeMap<u64, Site>,
    pub(super) shards: Vec<ShardStatus>,
    pub(super) migrations: Vec<MigrationStatus>,
}

/// A copy of a tenant's largest shard from its home to a host without a vote.
#[derive(Clone, Copy)]
pub(super) struct CopyRoute {
    pub(super) tenant: &'static str,
    pub(super) shard: u64,
    pub(super) keys: usize,
    pub(super) from: Site,
    pub(super) to: Site,
    pub(super) host: u64,
    pub(super) has_standby: bool,
}

impl Cluster {
    /// Starts the hosts and runs `godwit init` with these flags.
    pub(super) async fn start(godwit: &Godwit, flags: &str, directory: &Path) -> anyhow::Result<Self> {
        let mut hosts = LocalCluster::start(&godwit.program, &[])?;
        for site in Site::all(HOST_ZONES) {
            let spec = HostSpec {
                address: site.address(PORT),
                directory: directory.join(site.name()),
                zone: site.name(),
                region: REGION_NAMES[site.region].to_owned(),
                settings: godwit.settings.clone(),
                flags: vec!["--insecure".to_owned()],
                ..HostSpec::default()
            };
            let program = [site.command_prefix(), godwit.program.clone()].concat();
            hosts.add(&program, &spec, None)?;
        }
        let mut cluster = Self {
            admin: AdminClient::new(config(0))?,
            view: View::default(),
            elections: Elections::default(),
            program: godwit.program.clone(),
            hosts,
            logged: BTreeSet::new(),
        };
        let initialized = cluster.init(flags).await;
        cluster.hosts.check_running()?;
        initialized.map(|()| cluster)
    }

    /// An SDK client in a region, with default settings.
    pub(super) async fn connect(region: usize) -> anyhow::Result<Connection> {
        Ok(Connection::Godwit(Client::connect(config(region)).await?))
    }

    /// Runs a `godwit` command against the first host.
    pub(super) async fn command(&self, arguments: &str) -> anyhow::Result<()> {
        let line = [Site::first_of(0).command_prefix(), self.program.clone()].concat();
        let output = tokio::process::Command::new(&line[0])
            .args(&line[1..])
            .args(arguments.split(' '))
            .env("GODWIT_CONNECT", Site::first_of(0).address(PORT))
            .env_remove("GODWIT_CERTS_DIR")
            .kill_on_drop(true)
            .output()
            .await?;
        ensure!(
            output.status.success(),
            "godwit {arguments}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    }

    /// Polls until `holds` does, for `limit` at most. Returns whether it held.
    pub(super) async fn wait(
        &mut self,
        traffic: &Traffic,
        limit: Duration,
        mut holds: impl FnMut(&View) -> bool,
    ) -> anyhow::Result<bool> {
        let began = Instant::now();
        while began.elapsed() < limit {
            self.hosts.check_running()?;
            match self.poll(traffic).await {
                Ok(()) if holds(&self.view) => return Ok(true),
                Ok(()) => {}
                Err(error) => traffic.log(&format!("the hosts cannot be polled: {error:#}")),
            }
            sleep(POLL_PAUSE).await;
        }
        Ok(false)
    }

    /// Updates the view, and logs elections and ended migrations.
    pub(super) async fn poll(&mut self, traffic: &Traffic) -> anyhow::Result<()> {
        let known = self.elections.unplanned().len();
        self.view.migrations = self.elections.observe(&self.admin, &addresses()).await?;
        for (group, term) in &self.elections.unplanned()[known..] {
            traffic.log(&format!("unplanned election in group {group}, term {term}"));
        }
        for migration in &self.view.migrations {
            if migration.ended_ms > 0 && self.logged.insert(migration.migration_id) {
                traffic.log(&self.view.describe(migration));
            }
        }
        self.view.shards = self.admin.shards(ShardsRequest::default()).await?.shards;
        Ok(())
    }

    async fn init(&mut self, flags: &str) -> anyhow::Result<()> {
        for address in addresses() {
            until("a host listens", || async {
                Ok(self.admin.status_of(&address).await?)
            })
            .await?;
        }
        self.command(&format!("init --hosts {} {flags}", addresses().len()))
            .await?;
        until("the first shard has a home", || async {
            let shards = self.admin.shards(ShardsRequest::default()).await?.shards;
            shards
                .into_iter()
                .find(|shard| shard.home != 0)
                .context("it has none")
        })
        .await?;
        for host in self.admin.hosts().await?.hosts {
            let site = Site::all(HOST_ZONES).find(|site| site.name() == host.zone);
            self.view
                .sites
                .insert(host.host_id, site.context("a host in an unknown zone")?);
        }
        self.elections = Elections::begin(&self.admin, &addresses()).await?;
        Ok(())
    }
}

impl View {
    pub(super) fn shards_of<'a>(&'a self, tenant: &'a Tenant) -> impl Iterator<Item = &'a ShardStatus> {
        self.shards.iter().filter(|shard| tenant.has_keys_in(shard))
    }

    pub(super) fn has_replica(&self, tenant: &Tenant, region: usize) -> bool {
        self.shards_of(tenant).all(|shard| {
            shard
                .replicas
                .iter()
                .any(|replica| self.is_in(replica.host_id, region))
        })
    }

    pub(super) fn has_home(&self, tenant: &Tenant, region: usize) -> bool {
        self.shards_of(tenant).all(|shard| self.is_in(shard.home, region))
    }

    /// Whether the tenant's homes are in the region, and its quorums too if the goal allows that.
    pub(super) fn has_followed(&self, tenant: &Tenant, region: usize, goal: Goal) -> bool {
        let has_quorum = |shard: &ShardStatus| {
            let voters = shard.replicas.iter().filter(|replica| replica.role == "voter");
            2 * voters
                .clone()
                .filter(|voter| self.is_in(voter.host_id, region))
                .count()
                > voters.count()
        };
        self.has_home(tenant, region) && (goal == Goal::Region || self.shards_of(tenant).all(has_quorum))
    }

    /// The copy with the longest round trip.
    pub(super) fn longest_copy<T: Ord>(
        &self,
        tenants: &[Tenant],
        round_trip: impl Fn(Site, Site) -> T,
    ) -> Option<CopyRoute> {
        let route = |tenant: &Tenant, host: u64, to: Site| {
            let shard = self.shards.iter().max_by_key(|shard| tenant.count_in(shard))?;
            let replica = shard.replicas.iter().find(|replica| replica.host_id == host);
            replica
                .is_none_or(|replica| replica.role == "standby")
                .then_some(CopyRoute {
                    tenant: tenant.name,
                    shard: shard.shard_id,
                    keys: tenant.count_in(shard),
                    from: *self.sites.get(&shard.home)?,
                    to,
                    host,
                    has_standby: replica.is_some(),
                })
        };
        tenants
            .iter()
            .flat_map(|tenant| {
                self.sites
                    .iter()
                    .filter_map(move |(host, to)| route(tenant, *host, *to))
            })
            .max_by_key(|route| round_trip(route.from, route.to))
    }

    pub(super) fn is_idle(&self) -> bool {
        self.migrations.iter().all(|migration| migration.ended_ms > 0)
    }

    fn is_in(&self, host: u64, region: usize) -> bool {
        self.sites.get(&host).is_some_and(|site| site.region == region)
    }

    fn describe(&self, migration: &MigrationStatus) -> String {
        let MigrationStatus {
            shard_id,
            kind,
            state,
            reason,
            ..
        } = migration;
        let [from, to] = [("from", migration.from_host), ("to", migration.to_host)].map(|(word, host)| {
            self.sites
                .get(&host)
                .map(|site| format!(" {word} {}", site.name()))
                .unwrap_or_default()
        });
        format!(
            "shard {shard_id}: {kind}{from}{to}: {state} after {:.1} s ({reason})",
            seconds_of(migration)
        )
    }
}

/// How long an ended migration took.
pub(super) fn seconds_of(migration: &MigrationStatus) -> f64 {
    migration.ended_ms.saturating_sub(migration.started_ms) as f64 / 1e3
}

fn addresses() -> Vec<String> {
    Site::all(HOST_ZONES).map(|site| site.address(PORT)).collect()
}

fn config(region: usize) -> ClientConfig {
    ClientConfig {
        connector: Arc::new(Site::first_of(region)),
        ..ClientConfig::new((0..HOST_ZONES).map(|zone| Site { region, zone }.address(PORT)))
    }
}

#[cfg(test)]
mod tests {
    use client::proto::Replica;

    use super::*;

    #[test]
    fn the_largest_shard_is_copied_even_if_every_host_has_it() {
        let roles = ["voter", "voter", "standby", "standby", "standby", "voter"];
        let shard = |shard_id, start: &'static str, end: &'static str| ShardStatus {
            shard_id,
            start: start.into(),
            end: end.into(),
            home: 1,
            replicas: Vec::from_iter((1..).zip(roles).map(|(host_id, role)| Replica {
                host_id,
                role: role.to_owned(),
                ..Replica::default()
            })),
            ..ShardStatus::default()
        };
        let view = View {
            sites: (1..).zip(Site::all(HOST_ZONES)).collect(),
            shards: vec![shard(1, "", "bob/000000008"), shard(2, "bob/000000008", "")],
            ..View::default()
        };
        let route = view
            .longest_copy(&[Tenant::new("bob", 10, 1)], |_, to| to.region)
            .unwrap();
        assert_eq!(
            (route.shard, route.keys, route.host, route.has_standby),
            (1, 8, 5, true)
        );
    }

    #[test]
    fn a_tenant_is_followed_with_all_its_keys_and_under_zone_with_its_quorum() {
        let shard = |start: &'static str, end: &'static str, voters: [u64; 3]| ShardStatus {
            start: start.into(),
            end: end.into(),
            home: voters[0],
            replicas: voters
                .map(|host_id| Replica {
                    host_id,
                    role: "voter".to_owned(),
                    ..Replica::default()
                })
                .into(),
            ..ShardStatus::default()
        };
        for (split, voters, expected) in [
            ("bob/", [3, 4, 1], [true, true]),
            ("bob/", [3, 5, 1], [false, true]),
            ("bob/", [1, 3, 4], [false, false]),
            ("bob/000000001", [3, 4, 1], [false, false]),
        ] {
            let view = View {
                sites: (1..).zip(Site::all(HOST_ZONES)).collect(),
                shards: vec![shard("", split, [1, 2, 3]), shard(split, "", voters)],
                ..View::default()
            };
            let bob = Tenant::new("bob", 10, 1);
            assert_eq!(
                [Goal::Zone, Goal::Region].map(|goal| view.has_followed(&bob, 1, goal)),
                expected
            );
        }
    }
}
