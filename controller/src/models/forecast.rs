//! What each policy is: how it forecasts, and what the planner may do with its forecast.

use std::path::{Path, PathBuf};

use ml::{
    AccessLogEntry, AccessLogError, AccessLogReader, Ewma, Forecaster, GuardedModel, HostAffinityModel,
    HourOfDay, KeyRanges, LastWindow, MODEL_HESITATION, ModelFileError, RuleForecaster, StaticMajority,
    TrainedModel, WindowAggregator, WindowError, WindowLength, ZoneFileError, ZoneMap, each_window,
};
use placement::planner::{Hysteresis, Mode, Objective, PPM, PlanCosts, PlanOptions, SkiRental};
use placement::{WindowId, Zone};

use crate::config::{BalancerConfig, PolicyName, ProfilerConfig};
use crate::node::WindowStore;

/// The slow average's weight of the newest window: the best of its grid on most traces.
const EWMA_ALPHA: f32 = 0.02;

/// The windows within which a copy must pay for itself.
pub(crate) const HORIZON_WINDOWS: u32 = 24 * 7;

/// Why a policy cannot start.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum PolicyError {
    #[error(transparent)]
    Model(#[from] ModelFileError),
    #[error("{path}: {source}")]
    Log { path: PathBuf, source: AccessLogError },
    #[error(transparent)]
    Zones(#[from] ZoneFileError),
    #[error(transparent)]
    Span(#[from] ml::table::SpanError),
    #[error("{path}: {source}")]
    Window { path: PathBuf, source: WindowError },
}

/// A policy's forecaster; `None` for the one that forecasts nothing.
pub fn forecaster(
    policy: PolicyName,
    config: &BalancerConfig,
    zones: &[Zone],
    length: WindowLength,
    opened: WindowId,
    active: Option<TrainedModel>,
) -> Result<Option<Box<dyn Forecaster + Send + Sync>>, PolicyError> {
    Ok(Some(match policy {
        PolicyName::StaticHash => return Ok(None),
        PolicyName::StaticMajority => Box::new(RuleForecaster::new(
            policy.as_str(),
            zones,
            StaticMajority::new(opened),
        )),
        PolicyName::LastWindow => {
            Box::new(RuleForecaster::new(policy.as_str(), zones, LastWindow::default()))
        }
        PolicyName::EwmaHysteresis => Box::new(slow_average(zones)),
        PolicyName::HourOfDay => Box::new(RuleForecaster::new(
            policy.as_str(),
            zones,
            HourOfDay::new(length),
        )),
        PolicyName::BurnModel => {
            let load = |path: &Path| TrainedModel::load_for(length, path);
            let configured = || match config.model_file.as_deref().map(load).transpose() {
                // The host has said so as it started, and goes on without.
                Err(ModelFileError::OtherWindows { .. }) => Ok(None),
                loaded => loaded,
            };
            let model = match active {
                Some(active) => Some(active),
                None => configured()?,
            };
            match model {
                Some(model) => guarded(Box::new(HostAffinityModel::new(model, zones)), zones, opened),
                // Until one is trained.
                None => Box::new(slow_average(zones)),
            }
        }
    }))
}

/// The default policy's forecaster: the model or rule that was chosen, until it trails the slow average.
pub fn guarded(
    chosen: Box<dyn Forecaster + Send + Sync>,
    zones: &[Zone],
    opened: WindowId,
) -> Box<dyn Forecaster + Send + Sync> {
    Box::new(GuardedModel::new(chosen, Box::new(slow_average(zones))).serving_from(opened))
}

/// What a model falls back on as well.
pub fn slow_average(zones: &[Zone]) -> RuleForecaster<Ewma> {
    RuleForecaster::new(format!("ewma-{EWMA_ALPHA}"), zones, Ewma::new(EWMA_ALPHA))
}

/// What the planner may do for a policy.
pub fn plan_options(policy: PolicyName, mode: Mode, lease_reads_ppm: u32) -> PlanOptions {
    let objective = match policy {
        PolicyName::LastWindow => Objective::MostLikely,
        _ => Objective::ExpectedRtt,
    };
    let hysteresis = match policy {
        PolicyName::EwmaHysteresis => Hysteresis::SkiRental(SkiRental {
            bar_ppm: PPM,
            return_bar_ppm: 2 * PPM,
            return_windows: 24,
        }),
        // As hesitantly as the gate has judged it. The way back has no higher bar: the model foresees it.
        PolicyName::BurnModel => Hysteresis::SkiRental(SkiRental {
            bar_ppm: MODEL_HESITATION * PPM,
            return_bar_ppm: MODEL_HESITATION * PPM,
            return_windows: 0,
        }),
        _ => Hysteresis::None,
    };
    PlanOptions {
        mode,
        objective,
        hysteresis,
        lease_reads_ppm,
        horizon_windows: HORIZON_WINDOWS,
        fair_share_max_ppm: None,
        home_moves_max: u32::MAX,
        replica_moves_max: u32::MAX,
    }
}

/// The prices of moves with windows of the default length; [`PlanCosts::for_window`] gives those for another.
pub fn plan_costs() -> PlanCosts {
    PlanCosts::for_window(ProfilerConfig::default().window_ms)
}

/// Shows a forecaster the windows of the configured history before `open`, counted over the given shards; the last of them.
pub(crate) fn learn(
    forecaster: &mut dyn Forecaster,
    config: &BalancerConfig,
    ranges: KeyRanges,
    length: WindowLength,
    open: WindowId,
) -> Result<Option<WindowId>, PolicyError> {
    let (Some(log), Some(zones)) = (&config.history, &config.history_zones) else {
        return Ok(None);
    };
    let zones = ZoneMap::open(zones)?;
    let until_ms = match config.history_until_ms {
        0 => u64::MAX,
        until_ms => until_ms,
    };
    let mut span = ml::table::Span::default();
    let entries = open_log(log)?
        .sorted(ml::table::REORDER_ROWS)
        .numbered()
        .map(|row| {
            let (line, entry) = row.map_err(HistoryError::Log)?;
            span.add(log, line, entry.timestamp_ms)
                .map_err(HistoryError::Span)?;
            Ok::<_, HistoryError>(entry)
        });
    let early = entries.take_while(|entry| !matches!(entry, Ok(entry) if entry.timestamp_ms >= until_ms));
    let shifted = early.map(|entry| {
        entry.map(|entry| AccessLogEntry {
            timestamp_ms: entry.timestamp_ms.saturating_add(config.history_shift_ms),
            ..entry
        })
    });
    let aggregator = WindowAggregator::new(length.as_ms(), ranges, zones);
    let mut last = None;
    let learnt = each_window(shifted, aggregator, |counts| {
        if counts.window < open {
            last = Some(counts.window);
            forecaster.observe(&counts);
        }
    });
    learnt.map(|()| last).map_err(|error| match error {
        HistoryError::Log(source) => PolicyError::Log {
            path: log.clone(),
            source,
        },
        HistoryError::Span(source) => source.into(),
        HistoryError::Window(source) => PolicyError::Window {
            path: log.clone(),
            source,
        },
    })
}

/// Shows a forecaster the windows that are kept on this host, after those that it knows and before `open`.
pub(crate) fn learn_kept(
    forecaster: &mut dyn Forecaster,
    windows: &dyn WindowStore,
    ranges: &KeyRanges,
    known: Option<WindowId>,
    open: WindowId,
) {
    let news = |window: WindowId| known.is_none_or(|known| known < window) && window < open;
    let replayed = windows.replay(&mut |counts| {
        if news(counts.window) {
            forecaster.observe(&counts.regrouped(ranges));
        }
    });
    if let Err(error) = replayed {
        tracing::warn!(%error, "the windows kept here cannot be read");
    }
}

/// What is wrong with a history, before its file is named.
enum HistoryError {
    Log(AccessLogError),
    Span(ml::table::SpanError),
    Window(WindowError),
}

impl From<WindowError> for HistoryError {
    fn from(error: WindowError) -> Self {
        Self::Window(error)
    }
}

fn open_log(path: &Path) -> Result<AccessLogReader, PolicyError> {
    AccessLogReader::open(path).map_err(|source| PolicyError::Log {
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use placement::planner::quorum::{Goals, Phases, QuorumInput, plan};
    use placement::planner::{
        Forecast, HostView, PlacementView, PlanInput, PlanMemory, ReplicaView, RttMatrix, ShardForecast,
        ShardView,
    };
    use placement::{Admission, Epoch, HostId, HostState, Limits, Region, ReplicaId, Role, Rules, ShardId};

    use super::*;

    fn host(zone: &str) -> HostView {
        HostView {
            zone: Zone::from(zone),
            region: Region::from("r"),
            capacity_bytes: 1,
            state: HostState::Up,
            admission: Admission::Open,
            spare_bytes: None,
        }
    }

    /// A shard at home in zone `a`, with a voter in `b`.
    fn placed() -> PlacementView {
        let replica = |number| ReplicaView {
            host: HostId(number),
            role: Role::Voter,
        };
        let shard = ShardView {
            epoch: Epoch::default(),
            replicas: [1, 2].map(|number| (ReplicaId(number), replica(number))).into(),
            home: Some(ReplicaId(1)),
            bytes: 0,
            busy: false,
            moved_window: None,
            home_window: None,
        };
        PlacementView {
            hosts: [(HostId(1), host("a")), (HostId(2), host("b"))].into(),
            shards: [(ShardId(1), shard)].into(),
        }
    }

    /// The window in which a home goes to `b`, from where it is read once a window at a quarter of a move's price.
    fn first_move(policy: PolicyName) -> Option<u64> {
        let (placement, mut rtt) = (placed(), RttMatrix::default());
        rtt.insert_both(Zone::from("a"), Zone::from("b"), 125);
        let options = plan_options(policy, Mode::Homes, PPM);
        let mut memory = PlanMemory::default();
        (1..100).find(|window| {
            let expected = ShardForecast {
                reads_milli: 1_000,
                shares: [(Zone::from("b"), PPM)].into_iter().collect(),
                ..ShardForecast::default()
            };
            let forecast = Forecast {
                window: WindowId(*window),
                model: String::new(),
                shards: [(ShardId(1), expected)].into(),
            };
            let input = PlanInput {
                placement: &placement,
                forecast: &forecast,
                rtt: &rtt,
                rules: &Rules::default(),
                limits: &Limits::default(),
                costs: &plan_costs(),
                options: &options,
            };
            let input = QuorumInput {
                plan: input,
                goals: &Goals::surviving(None),
                phases: &Phases::default(),
            };
            let planned = plan(&input, &memory);
            memory = planned.memory;
            !planned.proposals.is_empty()
        })
    }

    #[test]
    fn a_home_follows_a_model_once_staying_has_cost_as_much_as_the_move() {
        assert_eq!(first_move(PolicyName::LastWindow), Some(1));
        assert_eq!(
            first_move(PolicyName::BurnModel),
            Some(5),
            "a tenth of each gain does not count"
        );
    }
}
