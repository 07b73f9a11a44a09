//! The row `default` of `godwit plan simulate`: trains and validates as a controller does, on the windows so far.
//!
//! The schedule, the training, the gate and the forecasters are the controller's. Left out: finer ranges, and those
//! trainings of a long log that would have little new to learn from.

use std::collections::VecDeque;
use std::rc::Rc;

use controller::config::BalancerConfig;
use controller::{PhasedForecaster, TrainingSchedule, guarded};
use godwit_training::{Recipe, TrainingError, TrainingLog, fit, report};
use ml::{
    Forecaster, Gate, GateChoice, HostAffinityModel, SimpleRule, TrainedModel, WindowCounts, WindowLength,
};
use placement::planner::RttMatrix;
use placement::{WindowId, Zone};

use crate::Simulation;

/// A training waits until the archive has this part of new windows, so that all of them together take a few times
/// as long as the last.
const NEW_PART_MIN: u64 = 4;
/// The archive's limit, in windows, counts and touches. Each takes about 100 bytes of memory.
const ENTRIES_MAX: usize = 8_000_000;

/// What a simulated controller knows of models.
pub struct Learner<'a> {
    zones: Vec<Zone>,
    rtt: &'a RttMatrix,
    length: WindowLength,
    archive: Rc<VecDeque<WindowCounts>>,
    entries: usize,
    /// Windows since the last training; `None` before the first.
    untrained: Option<u64>,
    active: Option<TrainedModel>,
    /// The first window of each forecaster that validation chose, and its name.
    pub choices: Vec<(WindowId, String)>,
}

impl<'a> Learner<'a> {
    /// `zones` are those of the hosts and of the clients.
    pub fn new(zones: Vec<Zone>, rtt: &'a RttMatrix, length: WindowLength) -> Self {
        Self {
            zones,
            rtt,
            length,
            archive: Rc::default(),
            entries: 0,
            untrained: None,
            active: None,
            choices: Vec::new(),
        }
    }

    /// Trains if that is due before the window `open`, and hands `simulation` the forecaster that validation chose.
    pub fn train_if_due(&mut self, open: WindowId, simulation: &mut Simulation<'_>) {
        let (config, length) = (&BalancerConfig::default(), self.length);
        let (schedule, windows) = (TrainingSchedule { config, length }, self.archive.len() as u64);
        let active = self.active.as_ref().map(TrainedModel::version);
        let interval_ms = schedule.interval_ms(active.as_deref(), simulation.serving());
        let is_early = |new: u64| new * length.as_ms() < interval_ms || new * NEW_PART_MIN < windows;
        if windows < schedule.windows_needed() || self.untrained.is_some_and(is_early) {
            return;
        }
        let held_part = schedule.held_part(windows);
        let held = self.archive.iter().rev().take((windows / held_part) as usize);
        // A cluster would train in vain, again and again, until this holds.
        if !Gate::can_judge(held.map(WindowCounts::accesses).sum()) {
            return;
        }
        self.untrained = Some(0);
        // With too little to learn from, a cluster goes on as it was.
        let Ok(rule) = self.validate(held_part) else {
            return;
        };
        let chosen = match (rule, &self.active) {
            (Some(rule), _) => rule.forecaster(&self.zones, length, open),
            (None, Some(model)) => Box::new(HostAffinityModel::new(model.clone(), &self.zones)),
            (None, None) => return,
        };
        if self.choices.last().is_none_or(|(_, name)| name != chosen.name()) {
            self.choices.push((open, chosen.name().to_owned()));
        }
        let mut forecaster = PhasedForecaster::new(guarded(chosen, &self.zones, open), open);
        self.archive.iter().for_each(|window| forecaster.observe(window));
        simulation.replace_forecaster(forecaster.phases().clone(), Box::new(forecaster));
    }

    /// Archives a window that has ended.
    pub fn keep(&mut self, window: WindowCounts) {
        let archive = Rc::make_mut(&mut self.archive);
        self.entries += entries(&window);
        archive.push_back(window);
        while self.entries > ENTRIES_MAX
            && let Some(oldest) = archive.pop_front()
        {
            self.entries -= entries(&oldest);
        }
        self.untrained = self.untrained.map(|windows| windows + 1);
    }

    /// Trains a model, and activates it if it passes. Returns the rule that serves instead of the active one.
    fn validate(&mut self, held_part: u64) -> Result<Option<SimpleRule>, TrainingError> {
        let (archive, zones) = (self.archive.clone(), self.zones.clone());
        let log = TrainingLog::in_memory(archive, zones, self.rtt, self.length).holding_out(held_part);
        let recipe = Recipe::default();
        let (model, voters) = fit(&log, &recipe)?;
        Ok(
            match report(&model, self.active.as_ref(), &log, &voters, &recipe)?.choice {
                GateChoice::Challenger => {
                    self.active = Some(model);
                    None
                }
                GateChoice::Active => None,
                GateChoice::Rule(rule) => Some(rule),
            },
        )
    }
}

fn entries(window: &WindowCounts) -> usize {
    1 + window.trail.len() + window.shards.values().map(|origins| origins.len()).sum::<usize>()
}
