//! What the simulator expects of each policy on the measured days, before a cluster shows it: the forecasters and the planner
//! that serve, from where the cluster's shards lie when a policy begins, on the trace's own counts.
//!
//! Left out: all that a real cluster may do otherwise, which is what the comparison is for.

use std::collections::BTreeMap;

use controller::config::{BalancerConfig, PolicyName};
use controller::{forecaster, plan_costs, plan_options};
use godwit_plansim::{Placed, Player, Settings, Site, play};
use ml::WindowLength;
use placement::planner::Mode;
use placement::{Limits, Rules, ShardId, Survival, Zone};

use super::cluster::{Cluster, voters};
use super::host_settings::HOST_MOVES_MAX;
use super::prepare::Prepared;
use super::{DemoError, REPLICATION_FACTOR};
use crate::report::{Catalogue, Prediction};

/// The default read mode uses no lease.
const LEASE_READS_PPM: u32 = 0;
/// More than a shard needs to get all its replicas, one in each round.
const SETTLE_ROUNDS: u32 = 16;
/// More than a host of the demo will hold.
const CAPACITY_BYTES: u64 = 1 << 40;

/// Plays all policies from the best fixed placement, which the cluster must be in.
pub(crate) async fn predict(
    policies: &[PolicyName],
    survive: Survival,
    cluster: &Cluster,
    prepared: &Prepared,
) -> Result<Catalogue<Prediction>, DemoError> {
    let sites: Vec<Site> = prepared.scenario.sites.iter().map(site).collect();
    let mut settings = Settings {
        sites: &sites,
        rtt: &prepared.scenario.rtt,
        rules: Rules {
            replication_factor: REPLICATION_FACTOR,
            ..Rules::default()
        },
        survive: Some(survive),
        shard_goals: Default::default(),
        settle_rounds: SETTLE_ROUNDS,
        limits: Limits {
            moves_in_max: HOST_MOVES_MAX,
            moves_out_max: HOST_MOVES_MAX,
            move_dwell_windows: 0,
            home_dwell_windows: 0,
            ..Limits::default()
        },
        costs: plan_costs(),
        lease_reads_ppm: LEASE_READS_PPM,
        placed: BTreeMap::new(),
    };
    let mut expected = Catalogue::default();
    for policy in policies {
        settings.placed = placed(*policy, cluster, prepared).await?;
        let score =
            play(player(*policy, prepared)?, &prepared.played, &settings).map_err(DemoError::Cluster)?;
        let prediction = Prediction {
            local_access_ratio: score.local_ratio(),
            rtt_mean_us: score.mean_home_micros(),
            latency_mean_us: score.mean_micros(),
            home_moves: score.home_moves,
        };
        expected.insert(*policy, prediction);
    }
    Ok(expected)
}

fn site(site: &super::Site) -> Site {
    Site {
        host: "host".to_owned(),
        zone: site.zone.0.clone(),
        region: site.region.clone(),
        lat: 0.0,
        lon: 0.0,
        capacity_bytes: CAPACITY_BYTES,
    }
}

/// The policy as the controller begins it, with the demo's model.
fn player(policy: PolicyName, prepared: &Prepared) -> Result<Player, DemoError> {
    let zones: Vec<Zone> = prepared
        .scenario
        .sites
        .iter()
        .map(|site| site.zone.clone())
        .collect();
    let forecaster = forecaster(
        policy,
        &BalancerConfig::default(),
        &zones,
        WindowLength::HOUR,
        prepared.open_window(),
        Some(prepared.model.clone()),
    );
    let forecaster = forecaster.map_err(|error| DemoError::Train(error.to_string()))?;
    let options = plan_options(policy, Mode::HomesAndReplicas, LEASE_READS_PPM);
    Ok(Player {
        name: policy.to_string(),
        plans: forecaster
            .filter(|_| policy != PolicyName::StaticMajority)
            .map(|forecaster| (forecaster, options)),
    })
}

/// Where the cluster's shards lie, by the numbers that the trace's windows have them under.
async fn placed(
    policy: PolicyName,
    cluster: &Cluster,
    prepared: &Prepared,
) -> Result<BTreeMap<ShardId, Placed>, DemoError> {
    let zones = cluster.host_zones().await?;
    let zone = |host: u64| {
        let known = zones.get(&host).cloned();
        known.ok_or_else(|| DemoError::Cluster(format!("host {host} stands in no zone")))
    };
    let shards = cluster.shards().await?;
    let placed = shards.iter().map(|shard| {
        let mut voters: Vec<u64> = voters(shard).collect();
        voters.sort_unstable();
        let home = match policy {
            PolicyName::StaticHash => voters[shard.shard_id as usize % voters.len()],
            _ => shard.home,
        };
        let placed = Placed {
            home: zone(home)?,
            voters: voters.into_iter().map(zone).collect::<Result<_, _>>()?,
        };
        Ok((prepared.played.ranges.shard_of(&shard.start), placed))
    });
    placed.collect()
}
