//! The console's calls to the cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use client::Connector;
use client::proto::admin_client::AdminClient;
use client::proto::kv_client::KvClient;
use client::proto::overview_client::OverviewClient;
use client::proto::placement_admin_client::PlacementAdminClient;
use client::proto::{
    AccessCountsRequest, CollectionRequest, ExplainEntityReply, ExplainEntityRequest, ExplainReply,
    ExplainRequest, LoadRequest, PlacementViewReply, PlacementViewRequest, ShardMapReply, ShardMapRequest,
    UsageRequest,
};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Notify;
use tokio::time::sleep;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

use crate::collections;
use crate::state::{HostSample, Stale, State};

/// The time between polls while a page is open, and otherwise. Both are shorter than a heat map column.
const VIEWED_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(4);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// An explanation runs the planner on the controller, so one is requested at a time, and then reused.
const EXPLANATION_LIFE: Duration = Duration::from_secs(10);
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(10);
const COUNT_TIMEOUT: Duration = Duration::from_secs(60);
const REPLY_BYTES_MAX: usize = 64 << 20;

type Explanation = Result<ExplainReply, Status>;

pub(crate) struct Poller {
    seeds: Vec<String>,
    connector: Arc<dyn Connector>,
    started: Instant,
    state: Mutex<State>,
    channels: Mutex<BTreeMap<String, Channel>>,
    viewed: Notify,
    counts_viewed: Notify,
    explanations: tokio::sync::Mutex<BTreeMap<u64, (Instant, Explanation)>>,
}

impl Poller {
    pub(crate) fn new(seeds: Vec<String>, connector: Arc<dyn Connector>) -> Self {
        Self {
            seeds,
            connector,
            started: Instant::now(),
            state: Mutex::default(),
            channels: Mutex::default(),
            viewed: Notify::new(),
            counts_viewed: Notify::new(),
            explanations: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn note_viewer(&self) {
        self.viewed.notify_one();
        self.counts_viewed.notify_one();
    }

    pub(crate) async fn run(&self) {
        loop {
            let (earliest, latest) = (sleep(VIEWED_INTERVAL), sleep(IDLE_INTERVAL));
            self.poll().await;
            earliest.await;
            tokio::select! {
                () = latest => {}
                () = self.viewed.notified() => {}
            }
        }
    }

    pub(crate) async fn explain(&self, shard_id: u64) -> Explanation {
        let mut cache = self.explanations.lock().await;
        cache.retain(|_, (at, _)| at.elapsed() < EXPLANATION_LIFE);
        if let Some((_, cached)) = cache.get(&shard_id) {
            return cached.clone();
        }
        let mut admin = AdminClient::new(self.channel(&self.source())?);
        let explanation = within(EXPLAIN_TIMEOUT, admin.explain(ExplainRequest { shard_id })).await;
        cache.insert(shard_id, (Instant::now(), explanation.clone()));
        explanation
    }

    pub(crate) async fn explain_entity(
        &self,
        collection: String,
        id: String,
    ) -> Result<ExplainEntityReply, Status> {
        let mut admin = PlacementAdminClient::new(self.channel(&self.source())?);
        within(
            EXPLAIN_TIMEOUT,
            admin.explain_entity(ExplainEntityRequest { collection, id }),
        )
        .await
    }

    /// A count reads a whole directory, so one runs at a time, and only after a page has asked for data.
    pub(crate) async fn count_entities(&self) {
        loop {
            self.counts_viewed.notified().await;
            let due = collections::next_to_count(&self.state(), self.now());
            let Some(name) = due else { continue };
            let by_slot = self.count(name.clone()).await;
            let mut state = self.state();
            let census = state.censuses.entry(name).or_default();
            (census.at, census.error) = (self.now(), None);
            match by_slot {
                Ok(by_slot) => census.counted = Some((census.at, by_slot)),
                Err(status) => census.error = Some(status.message().to_owned()),
            }
        }
    }

    async fn count(&self, name: String) -> Result<Vec<u64>, Status> {
        let mut admin = PlacementAdminClient::new(self.channel(&self.source())?);
        let reply = within(COUNT_TIMEOUT, admin.count_entities(CollectionRequest { name })).await?;
        match reply.refused.is_empty() {
            true => Ok(reply.by_slot),
            false => Err(Status::failed_precondition(reply.refused)),
        }
    }

    async fn poll(&self) {
        let view = self.best_view().await;
        let hosts = view
            .as_ref()
            .map_or_else(|_| self.state().view.hosts.clone(), |view| view.hosts.clone());
        // Hosts report alarms even if no replica of the placement group is left.
        let addresses = match hosts.is_empty() {
            true => self.addresses().await,
            false => hosts.into_iter().map(|host| host.address).collect(),
        };
        let known_version = self.state().map_version;
        let samples = join_all(addresses.iter().map(|address| self.sample(address)));
        let (samples, map) = tokio::join!(samples, self.shard_map(known_version));
        let samples = samples
            .into_iter()
            .flatten()
            .map(|sample| (sample.usage.host_id, sample));
        let mut state = self.state();
        if let Some(map) = map.ok().filter(|map| !map.hosts.is_empty()) {
            let exists = |name: &String| map.collections.iter().any(|route| route.name == *name);
            state.censuses.retain(|name, _| exists(name));
            (state.collections, state.map_version) = (map.collections, map.version);
        }
        state.update_view(self.now(), view);
        state.update_hosts(self.now(), samples.collect());
    }

    /// The address of the host that supplied the current view.
    fn source(&self) -> String {
        let last = self
            .state()
            .view
            .status
            .as_ref()
            .map(|status| status.address.clone());
        last.or_else(|| self.seeds.first().cloned()).unwrap_or_default()
    }

    /// Asks the last source, and all hosts if that has no confirmed view.
    async fn best_view(&self) -> Result<PlacementViewReply, Stale> {
        let mut best = self.view_at(self.source()).await;
        if !best.as_ref().is_ok_and(|view| view.confirmed) {
            let mut others = FuturesUnordered::new();
            for address in self.addresses().await {
                others.push(self.view_at(address));
            }
            while let Some(other) = others.next().await {
                match other {
                    Ok(view) if view.confirmed => return Ok(view),
                    other => best = best.or(other),
                }
            }
        }
        best.map_err(|status| Stale::Unreachable(status.message().to_owned()))
    }

    /// The seeds, the hosts of the last view, and those in the source's shard map.
    async fn addresses(&self) -> Vec<String> {
        let mut addresses = self.seeds.clone();
        addresses.extend(self.state().view.hosts.iter().map(|host| host.address.clone()));
        let map = self.shard_map(0).await.unwrap_or_default();
        addresses.extend(map.hosts.into_iter().map(|host| host.address));
        addresses.sort();
        addresses.dedup();
        addresses
    }

    async fn shard_map(&self, known_version: u64) -> Result<ShardMapReply, Status> {
        let mut kv = KvClient::new(self.channel(&self.source())?).max_decoding_message_size(REPLY_BYTES_MAX);
        within(CALL_TIMEOUT, kv.shard_map(ShardMapRequest { known_version })).await
    }

    async fn view_at(&self, address: String) -> Result<PlacementViewReply, Status> {
        within(
            CALL_TIMEOUT,
            self.overview(&address)?.placement_view(PlacementViewRequest {}),
        )
        .await
    }

    async fn sample(&self, address: &str) -> Result<HostSample, Status> {
        let (mut admin, mut overview) = (AdminClient::new(self.channel(address)?), self.overview(address)?);
        let mut loads = admin.clone();
        let (load, usage, counts) = tokio::join!(
            within(CALL_TIMEOUT, loads.load(LoadRequest {})),
            within(CALL_TIMEOUT, admin.usage(UsageRequest::default())),
            within(CALL_TIMEOUT, overview.access_counts(AccessCountsRequest {})),
        );
        Ok(HostSample {
            usage: usage?,
            load: load.ok(),
            counts: counts.ok().map(|reply| reply.counts),
        })
    }

    fn overview(&self, address: &str) -> Result<OverviewClient<Channel>, Status> {
        Ok(OverviewClient::new(self.channel(address)?).max_decoding_message_size(REPLY_BYTES_MAX))
    }

    fn channel(&self, address: &str) -> Result<Channel, Status> {
        let endpoint = Endpoint::try_from(format!("http://{address}"))
            .map_err(|error| Status::invalid_argument(format!("{address}: {error}")))?
            .connect_timeout(CALL_TIMEOUT)
            .http2_keep_alive_interval(IDLE_INTERVAL)
            .keep_alive_while_idle(true);
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(channels
            .entry(address.to_owned())
            .or_insert_with(|| client::grpc::lazy_channel(&endpoint, self.connector.clone()))
            .clone())
    }
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    match client::grpc::stall_timeout(limit, call).await {
        Ok(reply) => reply.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded(format!("no answer within {limit:?}"))),
    }
}
