//! Which model forecasts, and how it comes to be replaced: windows are kept, a model is trained on them now and then, and the
//! placement log is told.
//!
//! Training is another process at a low priority, with one thread, so that it hardly delays serving. It is the same
//! `godwit model train` that an operator may run, with the same gate: what does not pass leaves no file.
//! If the gate chooses a rule, the next controller finds its name with the scores that each window logs.
//! It also judges finer ranges than the shards; see [`super::model_ranges`].

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use godwit_control::sync::lock_unpoisoned as lock;
use ml::partition::RangeQuery;
use ml::{GateChoice, SimpleRule, TrainedModel, WindowCounts, WindowLength};
use placement::planner::RttMatrix;
use placement::{Command, ModelChange, ModelRecord, Origin, Zone};
use serde_json::{Value, json};

use super::error::TrainingError;
use super::{Models, TrainingSchedule};
use crate::config::PolicyName;

/// Bytes of what a failed training said that are logged.
const SAID_MAX: usize = 400;

/// What a controller remembers of models.
#[derive(Clone, Default)]
pub(super) struct ModelKeeper {
    /// When training was begun last, in this term of control.
    tried_ms: Option<u64>,
    pub(super) is_training: bool,
    /// Why the last training gave no model.
    pub(super) failure: Option<String>,
    /// Windows in the archive.
    pub(super) windows: usize,
    pub(super) policy: Option<PolicyName>,
    /// The name of the forecaster in charge.
    pub(super) serving: String,
    /// The rule or model that the forecaster was built with.
    pub(super) loaded: Option<String>,
    rule: Option<ChosenRule>,
}

/// A rule that validation has preferred to the models.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ChosenRule {
    pub(super) rule: SimpleRule,
    /// The model that was active.
    over: Option<String>,
    /// Each choice rebuilds the forecaster, since the static majority learns only from the windows before it.
    at_ms: u64,
}

/// A model as it is handed to the placement log.
pub fn record_of(model: &TrainedModel, file: String) -> ModelRecord {
    let (span, metrics) = (model.span(), model.metrics());
    let millionths = |value: f32| (f64::from(value.clamp(0.0, 1e9)) * 1e6).round();
    ModelRecord {
        version: model.version(),
        from_ms: span.from_ms,
        to_ms: span.to_ms,
        window_ms: span.window_ms,
        nll_micronats: millionths(metrics.nll) as u64,
        ewma_nll_micronats: millionths(metrics.ewma_nll) as u64,
        ece_ppm: millionths(metrics.ece).min(1e6) as u32,
        file,
    }
}

impl Models {
    /// The active model, if there is one that fits the cluster's windows.
    pub(super) fn active_model(&self, length: WindowLength) -> Option<TrainedModel> {
        let (version, file) = {
            let state = self.term.state();
            let record = &state.models().active()?.record;
            (record.version.clone(), record.file.clone())
        };
        match TrainedModel::from_bytes(file.as_bytes(), Path::new(&version)) {
            Ok(model) if model.span().window_ms == length.as_ms() => Some(model),
            Ok(model) => {
                let found = model.span().window_ms;
                tracing::warn!(
                    version,
                    found,
                    windows = length.as_ms(),
                    "the active model is for other windows"
                );
                None
            }
            Err(error) => {
                tracing::error!(version, %error, "the active model cannot be used");
                None
            }
        }
    }

    /// The version that is active now.
    pub(super) fn active_version(&self) -> Option<String> {
        let state = self.term.state();
        state.models().active().map(|kept| kept.record.version.clone())
    }

    /// Keeps a window that was collected by the clock, and tells how many are kept. One that cannot be kept is missing from
    /// later training.
    pub(crate) async fn archive_window(&self, counts: &WindowCounts) -> usize {
        if !self.keeps_windows() {
            return 0;
        }
        self.windows.keep(counts.clone()).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "a window is not kept");
            0
        })
    }

    /// The rule that serves instead of the active model, or of none. It lapses when another model is activated.
    pub(super) fn chosen_rule(&self) -> Option<ChosenRule> {
        let chosen = lock(&self.models).rule.clone()?;
        (chosen.over == self.active_version()).then_some(chosen)
    }

    /// Goes on with the rule that made the last logged forecast, unless a model was activated since.
    pub(crate) fn take_over_rule(&self) {
        let config = self.term.config();
        let (last, activated_ms) = {
            let state = self.term.state();
            let logged = state.shards().keys().filter_map(|shard| state.affinity(*shard));
            let last = logged.max_by_key(|affinity| affinity.window).cloned();
            (last, state.models().active_since_ms())
        };
        let Some(last) = last else { return };
        let forecast_ms = last.window.0.saturating_mul(config.profiler.real_window_ms());
        // Without trainings, nothing would ever replace it.
        if config.balancer.trains()
            && activated_ms.is_none_or(|activated_ms| activated_ms < forecast_ms)
            && let Ok(rule) = SimpleRule::try_from(last.model)
        {
            self.follow_choice(GateChoice::Rule(rule), self.active_version());
        }
    }

    pub(super) fn schedule(&self) -> TrainingSchedule<'_> {
        TrainingSchedule {
            config: &self.term.config().balancer,
            length: self.term.window_length(),
        }
    }

    /// Begins to train a model on the windows that are kept, if one is due; `serving` is the name of who forecasts now.
    pub(crate) fn retrain_if_due(&self, policy: PolicyName, serving: &str, windows: usize) {
        {
            let mut keeper = lock(&self.models);
            (keeper.policy, keeper.serving, keeper.windows) = (Some(policy), serving.to_owned(), windows);
        }
        let config = &self.term.config().balancer;
        if policy != PolicyName::BurnModel || !config.trains() {
            return;
        }
        let now_ms = self.term.now_ms();
        let active = {
            let state = self.term.state();
            let models = state.models();
            let version = models.active().map(|kept| kept.record.version.clone());
            version.zip(models.active_since_ms())
        };
        let mut keeper = lock(&self.models);
        if keeper.is_training || (windows as u64) < self.schedule().windows_needed() {
            return;
        }
        let version = active.as_ref().map(|(version, _)| version.as_str());
        let interval_ms = self.schedule().interval_ms(version, serving);
        let interval_ms = self.term.config().profiler.real_ms(interval_ms);
        let since_ms = keeper.tried_ms.max(active.map(|(_, since_ms)| since_ms));
        if since_ms.is_some_and(|since_ms| now_ms < since_ms.saturating_add(interval_ms)) {
            return;
        }
        (keeper.is_training, keeper.tried_ms) = (true, Some(now_ms));
        drop(keeper);
        let controller = self.clone();
        self.term.spawn(async move {
            let failure = controller.retrain(windows).await.err().map(|e| e.to_string());
            if let Some(reason) = &failure {
                tracing::info!(reason, "no new model");
            }
            let mut keeper = lock(&controller.models);
            (keeper.is_training, keeper.failure) = (false, failure);
        });
    }

    async fn retrain(&self, windows: usize) -> Result<(), TrainingError> {
        let serving = self.active_version();
        let mut query = self.range_query();
        let (inputs, output, took) = loop {
            let preparing = {
                let (folder, controller, query) = (
                    self.term.env().training.folder.clone(),
                    self.clone(),
                    query.clone(),
                );
                move || controller.prepare(&folder, &query)
            };
            let inputs = self.term.env().background.run(preparing).await?;
            let began = tokio::time::Instant::now();
            let output = self.train(&inputs, windows).await?;
            let took = began.elapsed();
            // There is advice whenever a model was judged, even if it failed.
            let advice = std::fs::read(&inputs.advice).ok();
            // It names keys, and an erasure may have run during the training.
            drop(std::fs::remove_file(&inputs.advice));
            if let Some(advice) = advice.and_then(|json| serde_json::from_slice(&json).ok())
                && self.active_version() == serving
                && !self.follow_advice(advice).await
                && self.term.in_control()
            {
                // The model was validated on ranges that the cluster may not have. Train one for those it has.
                query = RangeQuery {
                    ranges_max: 0,
                    ..self.range_query()
                };
                continue;
            }
            break (inputs, output, took);
        };
        if let Some(choice) = choice_in(&output.stdout) {
            self.follow_choice(choice, serving.clone());
        }
        if !output.status.success() {
            let said = String::from_utf8_lossy(&output.stderr);
            let errors: Vec<_> = said.lines().filter(|line| !ml::table::is_report(line)).collect();
            return Err(TrainingError::Failed(
                errors.join("\n").trim().chars().take(SAID_MAX).collect(),
            ));
        }
        let file = std::fs::read_to_string(&inputs.out)?;
        let model = TrainedModel::from_bytes(file.as_bytes(), &inputs.out)?;
        let reason = format!(
            "trained anew on {} samples in {:.1} s, and validated on the latest windows",
            model.metrics().samples,
            took.as_secs_f64()
        );
        // Whoever chose another model meanwhile has the last word: this one is kept, and can be chosen as well.
        let activate = self.active_version() == serving;
        tracing::info!(version = model.version(), reason, activate, "a model was trained");
        let command = Command::ChangeModel {
            change: ModelChange::Keep {
                record: Box::new(record_of(&model, file)),
                activate,
            },
            origin: Origin::Model,
            reason,
            now_ms: self.term.now_ms(),
        };
        let response = self.term.write(&command).await;
        response.map(drop).ok_or(TrainingError::Deposed)
    }

    /// Writes what training reads beside the windows.
    fn prepare(&self, folder: &Path, query: &RangeQuery) -> Result<Inputs, TrainingError> {
        std::fs::create_dir_all(folder)?;
        let inputs = Inputs {
            windows: self.windows.folder(),
            rtt: folder.join("rtt.json"),
            out: folder.join("model"),
            ranges: folder.join("ranges.json"),
            advice: self.term.env().training.advice_file.clone(),
            active: None,
        };
        let rtt = self.observer.rtt()?;
        std::fs::write(&inputs.rtt, rtt_json(&rtt, &self.observer.zones()))?;
        std::fs::write(&inputs.ranges, json!(query).to_string())?;
        for stale in [&inputs.out, &inputs.advice]
            .into_iter()
            .filter(|path| path.exists())
        {
            std::fs::remove_file(stale)?;
        }
        let Some(model) = self.active_model(self.term.window_length()) else {
            return Ok(inputs);
        };
        let active = folder.join("active");
        model.save(&active)?;
        Ok(Inputs {
            active: Some(active),
            ..inputs
        })
    }

    async fn train(&self, inputs: &Inputs, windows: usize) -> Result<Output, TrainingError> {
        let config = self.term.config();
        let mut args = Vec::from(["model", "train", "--json"].map(String::from));
        args.extend([
            format!("--windows={}", inputs.windows.display()),
            format!("--rtt={}", inputs.rtt.display()),
            format!("--out={}", inputs.out.display()),
            format!("--window-ms={}", config.profiler.window_ms),
            format!("--held-part={}", self.schedule().held_part(windows as u64)),
            format!("--ranges={}", inputs.ranges.display()),
            format!("--advice={}", inputs.advice.display()),
        ]);
        args.extend(
            inputs
                .active
                .iter()
                .map(|active| format!("--active={}", active.display())),
        );
        let limit = Duration::from_millis(config.balancer.retrain_timeout_ms);
        let ended = tokio::time::timeout(limit, (self.term.env().training.run)(args)).await;
        let ended = ended.map_err(|_| TrainingError::TimedOut(limit))?;
        ended.map_err(TrainingError::Start)
    }

    /// Takes up validation's choice between a rule and the models, of which `over` was active.
    fn follow_choice(&self, choice: GateChoice, over: Option<String>) {
        // Validation has not compared the rule with an operator's file.
        let is_compared = over.is_some() || self.term.config().balancer.model_file.is_none();
        let chosen = match choice {
            GateChoice::Rule(rule) if is_compared => {
                tracing::info!(policy = %rule, "validation chose a simple policy");
                let at_ms = self.term.now_ms();
                Some(ChosenRule { rule, over, at_ms })
            }
            _ => None,
        };
        lock(&self.models).rule = chosen;
    }
}

/// What `model train --json` has printed, if it came as far as validation.
fn choice_in(printed: &[u8]) -> Option<GateChoice> {
    let mut document: Value = serde_json::from_slice(printed).ok()?;
    serde_json::from_value(document.pointer_mut("/report/choice")?.take()).ok()
}

/// Files that training reads and writes.
struct Inputs {
    windows: PathBuf,
    rtt: PathBuf,
    out: PathBuf,
    ranges: PathBuf,
    advice: PathBuf,
    active: Option<PathBuf>,
}

/// Round trips as `read_rtt_matrix` takes them.
fn rtt_json(rtt: &RttMatrix, zones: &[Zone]) -> String {
    let row = |from: &Zone| -> BTreeMap<String, u32> {
        zones
            .iter()
            .map(|to| (to.to_string(), rtt.micros(from, to)))
            .collect()
    };
    let rows: BTreeMap<String, _> = zones.iter().map(|from| (from.to_string(), row(from))).collect();
    json!(rows).to_string()
}
