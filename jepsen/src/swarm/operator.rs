//! The operator of a swarm run, who uses only the public API. `health`, `model`, `erasure`, `drills` and `disaster` add to it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use client::proto::{ChangeAdmissionRequest, HostStatus, ShardStatus, ShardsRequest};
use client::{AdminClient, Client, ClientConfig};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::confinement::Ledger;
use super::{Machines, Part, Parts};
use crate::generate::Chance;
use crate::workload::{EtcdClient, WorkloadPlan};

/// How long a cluster without faults may take over one step.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// What the operator did and found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observations {
    /// How often a part was seen to take effect.
    pub counts: BTreeMap<Part, u64>,
    /// Outages without an alarm, and alarms or moves that did not end.
    pub unhealthy: Vec<String>,
    /// Recoveries, backups and restores that failed, or lost what they must keep.
    pub failed_drills: Vec<String>,
    /// What was done to copies of a follower's destination, and how the restores from them ended.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub harmed_backups: BTreeMap<String, u64>,
    /// Marked values on a disk that must not hold them, and callers that got in without a right.
    #[serde(default)]
    pub broken_guarantees: Vec<String>,
    /// Marks whose deletion or overwriting was acknowledged, until the disks are searched for them.
    #[serde(skip)]
    pub deleted_marks: Vec<u64>,
}

pub(crate) struct Operator {
    pub(super) parts: Parts,
    pub(super) plan: WorkloadPlan,
    /// Reaches all hosts, with all rights. A machine's number is its place in the endpoints.
    pub(super) root: ClientConfig,
    pub(super) admin: AdminClient,
    /// Alarms whose cause the harness never removes.
    pub(crate) lasting_alarms: Vec<&'static str>,
    /// A machine whose disk may hold damage that nobody has read yet.
    pub(crate) damaged: Cell<Option<usize>>,
    pub(crate) found: RefCell<Observations>,
    pub(super) confinement: RefCell<Ledger>,
    chance: RefCell<Chance>,
}

impl Operator {
    pub(crate) fn new(parts: &Parts, plan: &WorkloadPlan, root: ClientConfig) -> Self {
        Self {
            parts: parts.clone(),
            plan: plan.clone(),
            admin: AdminClient::new(root.clone()).expect("there are endpoints"),
            root,
            lasting_alarms: Vec::new(),
            damaged: Cell::default(),
            found: RefCell::default(),
            confinement: RefCell::default(),
            chance: RefCell::new(Chance::new(plan.seed ^ 0x6f70_6572)),
        }
    }

    /// What the operator does during the faults, until it is dropped.
    pub(crate) async fn interfere(&self, machines: &impl Machines) {
        let others =
            futures_util::future::join3(self.keep_draining(), self.keep_forecasting(), self.keep_erasing());
        let others = futures_util::future::join(others, Box::pin(self.keep_changing_settings()));
        futures_util::future::join(others, Box::pin(self.keep_confining(machines))).await;
    }

    /// Drains one host after another for some seconds, until it is dropped. Faults can leave several draining.
    async fn keep_draining(&self) {
        while self.parts.has(Part::Drain) {
            sleep(Duration::from_millis(1_000 + self.below(4_000))).await;
            if let Some(host) = self.pick_open_host().await
                && set_admission(&self.admin, host, "draining").await.is_ok()
            {
                self.count(Part::Drain);
                sleep(Duration::from_millis(1_000 + self.below(6_000))).await;
                drop(set_admission(&self.admin, host, "open").await);
            }
        }
    }

    /// Ends the drains after the faults. Repairs could otherwise lack a host, and the merges that workloads await with them.
    pub(crate) async fn reopen_drained(&self) {
        if self.parts.has(Part::Drain) {
            // `settle` reports a failure that lasts.
            drop(retry(async || self.reopen(&self.admin.hosts().await?.hosts).await).await);
        }
    }

    /// Tries every one of `hosts` that is draining, since a refusal can depend on another host.
    pub(super) async fn reopen(&self, hosts: &[HostStatus]) -> anyhow::Result<()> {
        let mut outcome = Ok(());
        for host in hosts.iter().filter(|host| host.admission == "draining") {
            outcome = outcome.and(set_admission(&self.admin, host.host_id, "open").await);
        }
        outcome
    }

    /// Decommissions one host. The caller replaces its machine once it has exited.
    pub(crate) async fn decommission_one(&self) {
        if self.parts.has(Part::Decommission) {
            sleep(Duration::from_millis(500 + self.below(4_000))).await;
            if let Ok(host) = retry(async || self.pick_open_host().await.context("no host")).await {
                drop(retry(async || set_admission(&self.admin, host, "decommissioning").await).await);
            }
        }
    }

    /// Never the first machine, which the others join.
    async fn pick_open_host(&self) -> Option<u64> {
        let mut hosts = self.admin.hosts().await.ok()?.hosts;
        hosts.retain(|host| host.admission == "open" && self.machine_of(host) > Some(0));
        Some(hosts.get(self.below(hosts.len().max(1) as u64) as usize)?.host_id)
    }

    pub(super) fn machine_of(&self, host: &HostStatus) -> Option<usize> {
        self.root
            .endpoints
            .iter()
            .position(|address| *address == host.address)
    }

    pub(super) async fn shards(&self) -> anyhow::Result<Vec<ShardStatus>> {
        Ok(self.admin.shards(ShardsRequest::default()).await?.shards)
    }

    /// For a client with a session of its own, which begins at these machines.
    pub(super) fn config_at(&self, machines: &[usize]) -> ClientConfig {
        ClientConfig {
            endpoints: machines
                .iter()
                .map(|machine| self.root.endpoints[*machine].clone())
                .collect(),
            seed: self.root.seed.map(|_| self.below(u64::MAX)),
            ..self.root.clone()
        }
    }

    pub(super) fn all_machines(&self) -> Vec<usize> {
        (0..self.root.endpoints.len()).collect()
    }

    pub(super) async fn connect(&self) -> anyhow::Result<Client> {
        retry(async || Ok(Client::connect(self.config_at(&self.all_machines())).await?)).await
    }

    pub(super) fn keyspace(&self) -> Option<EtcdClient> {
        self.parts.has_keyspace().then(|| EtcdClient::new(&self.plan, 0))
    }

    pub(super) fn count(&self, part: Part) {
        *self.found.borrow_mut().counts.entry(part).or_default() += 1;
    }

    pub(super) fn below(&self, bound: u64) -> u64 {
        self.chance.borrow_mut().below(bound)
    }
}

pub(crate) async fn set_admission(admin: &AdminClient, host_id: u64, admission: &str) -> anyhow::Result<()> {
    let request = ChangeAdmissionRequest {
        host_id,
        admission: admission.to_owned(),
        reason: "jepsen".to_owned(),
    };
    let refused = admin.change_admission(request).await?.refused;
    ensure!(
        refused.is_empty(),
        "host {host_id} cannot become {admission}: {refused}"
    );
    Ok(())
}

/// Repeats a step until it succeeds, or returns its last error.
pub(super) async fn retry<T>(mut step: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        match Box::pin(step()).await {
            Err(_) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
            outcome => return outcome,
        }
    }
}
