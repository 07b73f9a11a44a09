//! Before the cluster: reading the trace, cutting the key space, training the model, and what there is to gain.

use std::collections::BTreeMap;
use std::time::Instant;

use controller::config::PolicyName;
use godwit_plansim::Played;
use ml::{
    Ewma, Forecaster, HostAffinityModel, HourOfDay, KeyRanges, LastWindow, Objective, ReplayConfig,
    RuleForecaster, StaticHash, StaticMajority, TrainConfig, TrainedModel, Voters, WindowAggregator,
    WindowCounts, WindowLength, ZoneMap, each_window, partition, replay, replay_oracle, train,
};
use placement::{ShardId, WindowId};

use super::{DemoError, HOUR_MS, REPLICATION_FACTOR, Scenario, Source};
use crate::replay::{ReplayPlan, Trace};
use crate::report::HeadRoom;

/// Training, the simulator and each start of a policy take time in proportion to the history.
const LEARNED_DAYS_MAX: u64 = 28;

/// What to replay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Workload {
    /// The trace.
    pub source: Source,
    /// Days to measure.
    pub days: u32,
    /// Key ranges at most.
    pub shards: u32,
    /// The seed of training.
    pub seed: u64,
}

/// Everything that is known before a host runs. Regions, key ranges and model depend on the training part
/// alone.
pub struct Prepared {
    /// The trace, and where hosts and clients stand.
    pub scenario: Scenario,
    /// The training part and the measured days, as the simulator plays them.
    pub(super) played: Played,
    pub(super) model: TrainedModel,
}

impl Workload {
    /// Reads the trace, and chooses regions and key ranges.
    pub(super) fn read(&self) -> Result<(Scenario, KeyRanges), DemoError> {
        let scenario = Scenario::read(&self.source, |trace| {
            ReplayPlan::typical(trace, self.days, HOUR_MS)
        })?;
        let ranges = partition::affinity_aware(&scenario.training_loads(), self.shards as usize);
        Ok((scenario, ranges))
    }
}

impl Prepared {
    /// Reads the trace, chooses regions and key ranges, and trains the model. Prints its progress.
    pub fn new(workload: &Workload) -> Result<Self, DemoError> {
        let (scenario, ranges) = workload.read()?;
        Self::train(scenario, ranges, workload.seed)
    }

    pub(super) fn train(mut scenario: Scenario, ranges: KeyRanges, seed: u64) -> Result<Self, DemoError> {
        scenario.limit_history(LEARNED_DAYS_MAX);
        let played = count(&scenario.trace, &scenario.plan, &scenario.zones, ranges)?;
        let model = fit(&played.windows[..played.from], &scenario.zones, seed)?;
        Ok(Self {
            scenario,
            played,
            model,
        })
    }

    /// Key ranges. A trace with few keys has fewer than were asked for.
    pub fn shards(&self) -> u32 {
        self.played.ranges.splits().len() as u32 + 1
    }

    /// The first window of the slice.
    pub(super) fn open_window(&self) -> WindowId {
        WindowId(self.scenario.plan.slice.from_ms / HOUR_MS)
    }

    /// What each forecast could gain if moves were free.
    pub(super) fn head_room(&self) -> Vec<HeadRoom> {
        head_room(
            &self.played.windows,
            self.played.from,
            &self.scenario.zones,
            &self.model,
            self.open_window(),
        )
    }
}

fn count(trace: &Trace, plan: &ReplayPlan, zones: &ZoneMap, ranges: KeyRanges) -> Result<Played, DemoError> {
    let windows = windows(trace, plan, &ranges, zones)?;
    Ok(Played {
        from: windows.partition_point(|window| window.window.0 < plan.slice.from_ms / HOUR_MS),
        bytes: shard_bytes(trace, plan, &ranges),
        ranges,
        windows,
        length: WindowLength::HOUR,
        unplaced: 0,
    })
}

fn fit(windows: &[WindowCounts], zones: &ZoneMap, seed: u64) -> Result<TrainedModel, DemoError> {
    let default = TrainConfig::default();
    let config = TrainConfig {
        seed,
        // A short trace must not spend all its history on warming up.
        warm_up_windows: default.warm_up_windows.min(windows.len() / 4),
        ..default
    };
    println!("Training the model on {} windows of one hour ...", windows.len());
    let _stage = ml::table::Reporter::stderr().stage("training", 0);
    let started = Instant::now();
    let model = train(windows, &zones.zones(), WindowLength::HOUR, &config)
        .map_err(|e| DemoError::Train(e.to_string()))?;
    println!(
        "  {} in {:.1?}; log loss on held-out windows {:.3}, of a moving average {:.3}",
        model.version(),
        started.elapsed(),
        model.metrics().nll,
        model.metrics().ewma_nll
    );
    Ok(model)
}

/// The windows of training and slice, counted offline.
fn windows(
    trace: &Trace,
    plan: &ReplayPlan,
    ranges: &KeyRanges,
    zones: &ZoneMap,
) -> Result<Vec<WindowCounts>, DemoError> {
    let rows = &trace.rows()[plan.training.start..plan.windows.last().map_or(0, |window| window.rows.end)];
    let entries = rows.iter().map(|row| Ok::<_, ml::WindowError>(trace.entry(row)));
    let aggregator = WindowAggregator::new(HOUR_MS, ranges.clone(), zones.clone());
    let mut windows = Vec::new();
    each_window(entries, aggregator, |window| windows.push(window))
        .map_err(|e| DemoError::Train(e.to_string()))?;
    Ok(windows)
}

/// The size of each shard's replayed records.
fn shard_bytes(trace: &Trace, plan: &ReplayPlan, ranges: &KeyRanges) -> BTreeMap<ShardId, u64> {
    let rows = &trace.rows()[plan.training.end..][..plan.rows()];
    let records: BTreeMap<&str, u32> = rows.iter().map(|row| (trace.key(row), row.bytes)).collect();
    let mut bytes = BTreeMap::new();
    for (key, size) in records {
        *bytes.entry(ranges.shard_of(key.as_bytes())).or_default() += u64::from(size);
    }
    bytes
}

fn head_room(
    windows: &[WindowCounts],
    training: usize,
    zone_map: &ZoneMap,
    model: &TrainedModel,
    from: WindowId,
) -> Vec<HeadRoom> {
    let zones = zone_map.zones();
    let rtt = zone_map.rtt_matrix_micros();
    let voters = Voters::nearest(&windows[..training], &zones, &rtt, REPLICATION_FACTOR as usize);
    let to = WindowId(windows.last().map_or(0, |window| window.window.0) + 1);
    let config = ReplayConfig {
        zones: &zones,
        rtt_micros: &rtt,
        voters: &voters,
        objective: Objective::ExpectedRtt,
        from,
        to,
        lead_windows: 0,
        move_cost: 0,
    };
    let rule = |name: &str, forecaster: &mut dyn Forecaster| {
        let score = replay(forecaster, windows, &config);
        HeadRoom {
            name: name.to_owned(),
            local_access_ratio: score.local_access_ratio(),
            rtt_mean_us: score.mean_rtt_micros(),
            is_optimum: false,
        }
    };
    let best = replay_oracle(windows, &config);
    vec![
        rule(
            "static-hash",
            &mut RuleForecaster::new("static-hash", &zones, StaticHash),
        ),
        rule(
            "static-majority",
            &mut RuleForecaster::new("static-majority", &zones, StaticMajority::new(from)),
        ),
        rule(
            "last-window",
            &mut RuleForecaster::new("last-window", &zones, LastWindow::default()),
        ),
        rule(
            "ewma-0.02",
            &mut RuleForecaster::new("ewma-0.02", &zones, Ewma::new(0.02)),
        ),
        rule(
            "hour-of-day",
            &mut RuleForecaster::new("hour-of-day", &zones, HourOfDay::new(WindowLength::HOUR)),
        ),
        rule(
            PolicyName::BurnModel.as_str(),
            &mut HostAffinityModel::new(model.clone(), &zones),
        ),
        HeadRoom {
            name: "per-window oracle".to_owned(),
            local_access_ratio: best.local_access_ratio(),
            rtt_mean_us: best.mean_rtt_micros(),
            is_optimum: true,
        },
    ]
}
