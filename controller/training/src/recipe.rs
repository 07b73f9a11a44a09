//! Training a model on the history of a log, and validating it on the held-out windows.

use std::io;
use std::path::PathBuf;

use ml::{
    Gate, GateConfig, GateError, GateReport, TrainConfig, TrainError, TrainedModel, TrainingSampler,
    VoterChoice, Voters,
};
use placement::Rules;
use placement::planner::HOME_MOVE_MICROS;

use crate::{TrainingLog, TrainingLogError};

/// Windows of so many hours only fill the histories, of a log that is long enough.
const WARM_UP_HOURS: u64 = 24 * 14;
/// A short history is trained in smaller batches, about this many an epoch. With full batches, two days of a
/// few shards would give a dozen optimizer steps in all, too few to learn a daily pattern.
const EPOCH_STEPS: usize = 48;
const BATCH_MIN: usize = 16;

/// Why a model was not trained or not judged.
#[derive(Debug, thiserror::Error)]
pub enum TrainingError {
    /// The log cannot be used.
    #[error(transparent)]
    Log(#[from] TrainingLogError),
    /// The model cannot be trained.
    #[error("no model was trained: {0}")]
    Train(#[from] TrainError),
    /// Nobody can be judged.
    #[error("the model cannot be validated: {0}")]
    Gate(#[from] GateError),
    /// The file of a range query or of its advice cannot be used.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
}

/// How a model is trained and judged. The default is a controller's.
pub struct Recipe {
    /// The settings of the optimizer.
    pub train: TrainConfig,
    /// Voters per shard.
    pub voters: usize,
    /// The cost of a home move, as total request latency.
    pub move_cost_micros: u64,
}

impl Default for Recipe {
    fn default() -> Self {
        Self {
            train: TrainConfig::default(),
            voters: Rules::default().replication_factor as usize,
            move_cost_micros: HOME_MOVE_MICROS,
        }
    }
}

/// Trains a model and chooses voters, on the windows that are not held out.
pub fn fit(log: &TrainingLog, recipe: &Recipe) -> Result<(TrainedModel, Voters), TrainingError> {
    let warm_up = log.length.windows_in_hours(WARM_UP_HOURS) as usize;
    let config = TrainConfig {
        warm_up_windows: warm_up.min(log.history_windows() / 4),
        ..recipe.train.clone()
    };
    let mut sampler = TrainingSampler::new(&log.zones, log.length, &config)?;
    let mut samples = 0;
    let voters = voters(log, recipe, |window| {
        samples += window.shards.len();
        sampler.observe(window);
    })?;
    let batch = (samples / EPOCH_STEPS).clamp(BATCH_MIN, config.batch);
    let _stage = log.options.reporter.stage("training", 0);
    let model = sampler.finish()?.train(&TrainConfig { batch, ..config })?;
    Ok((model, voters))
}

/// The voters that suit the windows that are not held; each of these is shown to `also` as well.
pub fn voters(
    log: &TrainingLog,
    recipe: &Recipe,
    mut also: impl FnMut(&ml::WindowCounts),
) -> Result<Voters, TrainingError> {
    let _stage = log.options.reporter.stage("reading the history", log.bytes);
    let held_from = log.held_from();
    let mut choice = VoterChoice::new(&log.zones);
    log.each(|window| {
        if window.window < held_from {
            choice.observe(window);
            also(window);
        }
    })?;
    Ok(choice.nearest(&log.rtt, recipe.voters))
}

/// How a model does in the windows that are held.
pub fn report(
    model: &TrainedModel,
    active: Option<&TrainedModel>,
    log: &TrainingLog,
    voters: &Voters,
    recipe: &Recipe,
) -> Result<GateReport, TrainingError> {
    let _stage = log.options.reporter.stage("validating the model", log.bytes);
    let config = GateConfig {
        zones: &log.zones,
        rtt_micros: &log.rtt,
        voters,
        move_cost_micros: recipe.move_cost_micros,
        length: log.length,
        held_from: log.held_from(),
    };
    let mut gate = Gate::new(model, active, config)?;
    log.each(|window| gate.observe(window))?;
    Ok(gate.report()?)
}
