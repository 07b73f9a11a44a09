//! Tenants that change regions, so that the cluster splits, moves and merges shards by itself under the faults.
//!
//! Tenants come in pairs with adjacent keys. For a while the two read from different regions, which calls for a
//! split and a move; then from one, which makes the split needless. Their reads are not recorded. What is checked
//! is the workloads, whose keys, transactions and watches are in the same shards.

use std::collections::BTreeMap;
use std::time::Duration;

use client::proto::change_splitting_request::Change;
use client::proto::{ChangeLimitsRequest, ChangeSplittingRequest, MigrationStatus, MigrationsRequest};
use client::{AdminClient, Client, ClientConfig};
use futures_util::StreamExt;
use futures_util::future::join_all;
use godwit_node::config::HostConfig;
use tokio::time::{Instant, sleep};

use crate::swarm::{Parts, has_collection_at};

/// The workloads' origin. No host is in this zone, so they have no say in placement.
pub(crate) const NO_ZONE: &str = "nowhere";
/// The keys of each pair, away from the first shards' boundaries.
const PAIRS: [[&str; 2]; 3] = [["4", "5"], ["T", "U"], ["w", "x"]];
/// How long a pair stays apart in each cycle. Merging takes longer than splitting.
const APART_S: u64 = 6;
const CYCLE_S: u64 = 18;
/// Each tenant has several readers, since a read may take longer than the pause.
const READERS: u32 = 2;
const READ_INTERVAL: Duration = Duration::from_millis(90);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Admin calls at once. Each takes a connection.
const CALLS_MAX: usize = 8;
/// How long the healed cluster may take to accept that the balancer stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// The cluster remembers only its last migrations.
const COUNT_INTERVAL: Duration = Duration::from_secs(20);
/// A window passes in a second, and a day in two.
const CLOCK_SPEED: u64 = 12 * 3_600;
pub(crate) const WINDOW_MS: u64 = CLOCK_SPEED * 1_000;
/// Low, since the workloads' accesses dilute the tenants'.
const GAIN_MIN_PPM: u32 = 10_000;
/// More than any run has, so that no model is trained.
const TRAINING_WINDOWS: u64 = 1_000_000;

/// Turns a simulated host's balancer on.
pub(crate) fn configure(config: &mut HostConfig) {
    config.balancer.enabled = true;
    config.balancer.retrain_windows_min = TRAINING_WINDOWS;
    config.profiler.window_ms = WINDOW_MS;
    config.profiler.clock_speed = CLOCK_SPEED;
    config.shards.affinity_gain_min_ppm = GAIN_MIN_PPM;
}

/// The same for a configuration file that ends with its `[balancer]` table.
pub(crate) fn settings() -> String {
    format!(
        "retrain_windows_min = {TRAINING_WINDOWS}\n\
         [profiler]\nwindow_ms = {WINDOW_MS}\nclock_speed = {CLOCK_SPEED}\n\
         [shards]\naffinity_gain_min_ppm = {GAIN_MIN_PPM}\n"
    )
}

/// Keeps keys with the same first byte in one shard, as the workloads expect. Such a rule would forbid a collection.
pub(crate) async fn prepare(admin: &AdminClient, parts: &Parts) {
    let keep = |byte: u8| async move {
        let request = ChangeSplittingRequest {
            change: Some(Change::KeepTogether(vec![byte].into())),
            reason: "jepsen".to_owned(),
        };
        while admin.change_splitting(request.clone()).await.is_err() {
            sleep(RETRY_PAUSE).await;
        }
    };
    futures_util::stream::iter(Vec::from_iter(
        (b'!'..=b'~').filter(|byte| !has_collection_at(parts, *byte)),
    ))
    .for_each_concurrent(CALLS_MAX, keep)
    .await;
}

/// Reads through a client in each region until `healed`, and then stops the balancer so that placement can come
/// to rest. Returns how many splits, merges and moves the cluster had completed by itself.
pub(crate) async fn run(
    admin: &AdminClient,
    regions: [ClientConfig; 3],
    healed: impl Future<Output = ()>,
) -> BTreeMap<String, u64> {
    let mut done = BTreeMap::new();
    let counting = async {
        loop {
            sleep(COUNT_INTERVAL).await;
            note_done(admin, &mut done).await;
        }
    };
    tokio::select! {
        biased;
        () = healed => {}
        () = read_all(regions) => {}
        () = counting => {}
    }
    stop_balancer(admin).await;
    note_done(admin, &mut done).await;
    let count = |kind: &str| {
        (
            kind.to_owned(),
            done.values().filter(|done| **done == kind).count() as u64,
        )
    };
    ["splits", "merges", "moves"].map(count).into()
}

/// Stops automatic changes, the moves of entities among them.
pub(crate) async fn stop_balancer(admin: &AdminClient) {
    let stop = ChangeLimitsRequest {
        shadow: vec!["balance".to_owned(), "model".to_owned()],
        ..ChangeLimitsRequest::default()
    };
    let deadline = Instant::now() + STOP_TIMEOUT;
    while admin.change_limits(stop.clone()).await.is_err() && Instant::now() < deadline {
        sleep(RETRY_PAUSE).await;
    }
}

async fn read_all(regions: [ClientConfig; 3]) {
    let clients = join_all(regions.map(connect)).await;
    let began = Instant::now();
    let read = async |pair: usize, side: usize, reader: u32| {
        sleep(READ_INTERVAL * reader / READERS).await;
        loop {
            let seconds = began.elapsed().as_secs();
            let region =
                pair + (seconds / CYCLE_S) as usize + if seconds % CYCLE_S < APART_S { side } else { 0 };
            let reading = clients[region % clients.len()].get(PAIRS[pair][side]);
            drop(futures_util::future::join(reading, sleep(READ_INTERVAL)).await);
        }
    };
    let readers = (0..2 * PAIRS.len()).flat_map(|tenant| (0..READERS).map(move |reader| (tenant, reader)));
    join_all(readers.map(|(tenant, reader)| read(tenant / 2, tenant % 2, reader))).await;
}

async fn connect(config: ClientConfig) -> Client {
    loop {
        match Client::connect(config.clone()).await {
            Ok(client) => return client,
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}

async fn note_done(admin: &AdminClient, done: &mut BTreeMap<u64, &'static str>) {
    let all = MigrationsRequest {
        include_ended: true,
        limit: placement::ENDED_MAX as u32,
    };
    let migrations = admin.migrations(all).await.unwrap_or_default().migrations;
    let ended = migrations.iter().filter(|migration| migration.state == "Done");
    done.extend(ended.filter_map(|migration| Some((migration.migration_id, kind_of(migration)?))));
}

/// A reason begins with the policy.
fn kind_of(migration: &MigrationStatus) -> Option<&'static str> {
    change_of(&migration.kind, migration.reason.split([':', ' ']).next()?)
}

/// What a migration of this kind and policy counts as, if it is automatic.
pub(crate) fn change_of(kind: &str, policy: &str) -> Option<&'static str> {
    match (kind, policy) {
        ("split", "affinity") => Some("splits"),
        ("merge", "rejoin") => Some("merges"),
        ("home" | "shift" | "move", placement::REACTIVE_POLICY) => Some("moves"),
        _ => None,
    }
}
