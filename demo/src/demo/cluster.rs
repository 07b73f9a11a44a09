//! The replay's hosts: one process of this binary in each zone, on an emulated network.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client::proto::{
    ChangeLimitsRequest, ChangeReadsRequest, ChangeRulesRequest, InitRequest, MigrationStatus,
    MigrationsRequest, ReadRule, SetBalancerRequest, ShardStatus, ShardsRequest, Survive,
};
use client::{AdminClient, AdminError, Client, ClientConfig, TcpConnector};
use controller::config::PolicyName;
use futures_util::future::try_join_all;
use godwit_localcluster::{HostSpec, LocalCluster, free_address};
use godwit_net::DelayedConnector;
use ml::{AddressZones, KeyRanges};
use placement::planner::RttMatrix;
use placement::{WindowId, Zone};

use super::store::Clients;
use super::usage::Counters;
use super::{DEADLINE, DemoError, REPLICATION_FACTOR, Site, host_settings};

/// Longer than a host takes to learn a policy's history and reach its steady state.
const ADMIN_DEADLINE: Duration = Duration::from_secs(300);
/// Who proposes the moves of a policy.
const POLICY_ORIGINS: [&str; 2] = ["model", "balance"];

/// Running hosts and their clients. Dropping it kills the hosts.
pub struct Cluster {
    pub(super) hosts: LocalCluster,
    pub(super) admin: AdminClient,
    pub(super) clients: Clients,
}

/// What a cluster starts with.
pub struct Launch<'a> {
    /// Where hosts stand.
    pub sites: &'a [Site],
    /// Round trips between the sites.
    pub rtt: &'a RttMatrix,
    /// The first shards.
    pub ranges: &'a KeyRanges,
    /// The survival goal.
    pub survive: Survive,
    /// As `field=value`, beside those of the emulated network.
    pub settings: Vec<String>,
}

impl Cluster {
    /// Starts hosts with default limits, and does what `godwit init --survive` does. `program` is the command line up
    /// to `serve`.
    pub async fn launch(
        program: &[impl AsRef<OsStr>],
        launch: Launch<'_>,
        directory: &Path,
    ) -> Result<Self, DemoError> {
        let specs = specs(&launch, directory)?;
        let hosts = LocalCluster::start(program, &specs)?;
        let splits = launch.ranges.splits();
        let init = InitRequest {
            split_at: splits.iter().map(|key| key.clone().into()).collect(),
            shards: launch.ranges.count() as u32,
            replication_factor: REPLICATION_FACTOR,
            hosts: specs.len() as u32,
        };
        hosts.init(&init).await?;
        hosts.wait_until_served(init.shards as usize).await?;
        let cluster = Self {
            clients: connect(&launch, hosts.addresses()).await?,
            admin: AdminClient::new(ClientConfig {
                deadline: ADMIN_DEADLINE,
                ..ClientConfig::new(hosts.addresses().to_vec())
            })?,
            hosts,
        };
        let rules = ChangeRulesRequest {
            survive: launch.survive.into(),
            ..Default::default()
        };
        // A goal is refused until the hosts have agreed on the cluster version.
        cluster
            .retry(|| async { accepted(cluster.admin.change_rules(rules.clone()).await?.refused) })
            .await?;
        Ok(cluster)
    }

    /// Sets the cluster's read rule. Clients follow it once they have fetched the shard map.
    pub(super) async fn set_reads(&self, rule: ReadRule) -> Result<(), DemoError> {
        let request = ChangeReadsRequest {
            rule: rule.into(),
            ..Default::default()
        };
        self.retry(|| async { accepted(self.admin.change_reads(request.clone()).await?.refused) })
            .await
    }

    /// The hosts' disk stalls, CPU time and bytes between regions so far.
    pub(super) async fn counters(&self) -> Result<Counters, DemoError> {
        let loads = self
            .hosts
            .addresses()
            .iter()
            .map(|host| self.retry(|| self.admin.load_of(host)));
        let loads = try_join_all(loads).await?;
        let stalls = loads.iter().map(|load| load.wal_stall_micros);
        let traffic = client::Traffic::of(loads.iter().flat_map(|load| &load.traffic));
        Ok(Counters::read(stalls.collect(), traffic, &self.hosts.pids()))
    }

    /// The processes, in the order of the sites.
    pub fn hosts(&self) -> &LocalCluster {
        &self.hosts
    }

    /// An operator's client, without emulated delays.
    pub fn admin(&self) -> &AdminClient {
        &self.admin
    }

    /// For a new client in the zone of one of the sites.
    pub fn client_config(&self, zone: &Zone) -> ClientConfig {
        self.clients.configs[zone].clone()
    }

    /// Stops every host gracefully.
    pub async fn stop(self) {
        drop(self.clients);
        self.hosts.stop().await;
    }

    /// Waits until no migration is in progress.
    pub async fn wait_until_idle(&self) -> Result<(), DemoError> {
        let active = MigrationsRequest {
            include_ended: false,
            limit: 1,
        };
        let idle = || async {
            Ok(self
                .admin
                .migrations(active)
                .await?
                .migrations
                .is_empty()
                .then_some(()))
        };
        Ok(self.hosts.wait_until("no migration is in progress", idle).await?)
    }

    /// Waits until a migration has ended, and returns its final state.
    pub(super) async fn wait_for(&self, migration: u64) -> Result<String, DemoError> {
        let recent = MigrationsRequest {
            include_ended: true,
            limit: 1000,
        };
        let ended = || async {
            let mut known = self.admin.migrations(recent).await?.migrations.into_iter();
            let found = known.find(|known| known.migration_id == migration && known.ended_ms > 0);
            Ok(found.map(|found| found.state))
        };
        Ok(self.hosts.wait_until("a migration has ended", ended).await?)
    }

    /// Every migration that the cluster remembers.
    pub(super) async fn migrations(&self) -> Result<Vec<MigrationStatus>, DemoError> {
        let all = MigrationsRequest {
            include_ended: true,
            limit: u32::MAX,
        };
        Ok(self.retry(|| self.admin.migrations(all)).await?.migrations)
    }

    /// Every shard, as the placement group knows it.
    pub async fn shards(&self) -> Result<Vec<ShardStatus>, DemoError> {
        Ok(self
            .retry(|| self.admin.shards(ShardsRequest::default()))
            .await?
            .shards)
    }

    /// The zone of each host.
    pub(super) async fn host_zones(&self) -> Result<BTreeMap<u64, Zone>, DemoError> {
        let hosts = self.retry(|| self.admin.hosts()).await?.hosts.into_iter();
        Ok(hosts.map(|host| (host.host_id, Zone(host.zone))).collect())
    }

    /// The number of the process that leads most shards.
    pub(super) async fn busiest_home(&self) -> Result<usize, DemoError> {
        let hosts = self.retry(|| self.admin.hosts()).await?.hosts;
        let busiest = hosts.iter().max_by_key(|host| host.homes);
        busiest
            .and_then(|host| self.hosts.addresses().iter().position(|own| *own == host.address))
            .ok_or_else(|| DemoError::Cluster("no host leads a shard".into()))
    }

    /// Starts a policy afresh from the history before `open`, and waits until it has placed replicas and homes.
    pub(super) async fn settle(&self, policy: PolicyName, open: WindowId) -> Result<(), DemoError> {
        self.set_balancer(SetBalancerRequest {
            policy: policy.to_string(),
            window: open.0,
            replicas: true,
        })
        .await
    }

    /// Ends the policy, and waits for its last moves.
    pub(super) async fn stop_policy(&self) -> Result<(), DemoError> {
        self.set_balancer(SetBalancerRequest::default()).await?;
        self.wait_until_idle().await
    }

    /// Has the cluster refuse the moves of its policy.
    pub(super) async fn pause_moves(&self) -> Result<(), DemoError> {
        self.change_limits(ChangeLimitsRequest {
            pause: POLICY_ORIGINS.map(str::to_owned).into(),
            ..Default::default()
        })
        .await
    }

    pub(super) async fn resume_moves(&self) -> Result<(), DemoError> {
        self.change_limits(ChangeLimitsRequest {
            resume: POLICY_ORIGINS.map(str::to_owned).into(),
            ..Default::default()
        })
        .await
    }

    async fn change_limits(&self, mut request: ChangeLimitsRequest) -> Result<(), DemoError> {
        "the start of a replay".clone_into(&mut request.reason);
        self.retry(|| async { accepted(self.admin.change_limits(request.clone()).await?.refused) })
            .await
    }

    async fn set_balancer(&self, request: SetBalancerRequest) -> Result<(), DemoError> {
        self.retry(|| self.admin.set_balancer(request.clone()))
            .await
            .map(drop)
    }

    pub(super) async fn retry<T, F: Future<Output = Result<T, AdminError>>>(
        &self,
        call: impl Fn() -> F,
    ) -> Result<T, DemoError> {
        let answer = || async { call().await.map(Some) };
        Ok(self.hosts.wait_until("the cluster answers", answer).await?)
    }
}

/// The hosts of a shard's voters.
pub(super) fn voters(shard: &ShardStatus) -> impl Iterator<Item = u64> {
    let voters = shard.replicas.iter().filter(|replica| replica.role == "voter");
    voters.map(|replica| replica.host_id)
}

pub(super) fn accepted(refusal: String) -> Result<(), AdminError> {
    match refusal.is_empty() {
        true => Ok(()),
        false => Err(AdminError::Invalid { message: refusal }),
    }
}

fn specs(launch: &Launch<'_>, directory: &Path) -> Result<Vec<HostSpec>, DemoError> {
    let addresses = launch.sites.iter().map(|_| free_address());
    let addresses = addresses.collect::<Result<Vec<_>, _>>()?;
    let mut settings = host_settings::network(launch.sites, launch.rtt, &addresses, directory)?.to_vec();
    settings.extend_from_slice(&launch.settings);
    let hosts = (1..).zip(launch.sites).zip(addresses);
    let specs = hosts.map(|((number, site), address)| HostSpec {
        address,
        directory: directory.join(format!("host{number}")),
        zone: site.zone.0.clone(),
        region: site.region.clone(),
        settings: settings.clone(),
        flags: vec!["--log-filter=warn,controller::models::training=info".to_owned()],
        ..HostSpec::default()
    });
    Ok(specs.collect())
}

async fn connect(launch: &Launch<'_>, hosts: &[String]) -> Result<Clients, DemoError> {
    let (addresses, rtt) = (Arc::new(AddressZones::default()), Arc::new(launch.rtt.clone()));
    for (site, address) in launch.sites.iter().zip(hosts) {
        addresses.insert(address, site.zone.clone());
    }
    let (mut by_zone, mut configs) = (BTreeMap::new(), BTreeMap::new());
    for zone in launch.sites.iter().map(|site| &site.zone) {
        let connector = DelayedConnector::new(
            Arc::new(TcpConnector),
            zone.clone(),
            rtt.clone(),
            addresses.clone(),
        );
        let config = ClientConfig {
            origin: zone.0.clone(),
            user_id: "demo".to_owned(),
            deadline: DEADLINE,
            connector: Arc::new(connector),
            ..ClientConfig::new(hosts.to_vec())
        };
        configs.insert(zone.clone(), config.clone());
        by_zone.insert(zone.clone(), Client::connect(config).await?);
    }
    Ok(Clients {
        by_zone,
        configs,
        addresses,
    })
}
