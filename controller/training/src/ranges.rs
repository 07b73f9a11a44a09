//! Training that also judges finer ranges than a cluster's shards.
//!
//! A model's weights belong to no shard, so one model is trained on the finest ranges and scored on each
//! candidate. Ranges and weights come from the training windows alone, scores from the held-out ones.

use std::io;
use std::path::Path;

use ml::partition::{RangeAdvice, RangeQuery, Refiner, choose_refinement, finer_ranges_pay};
use ml::{GateChoice, GateReport, KeyRanges, TrainError, TrainedModel};

use crate::{Recipe, TrainingError, TrainingLog, fit, report, voters};

/// One training run for a cluster.
pub struct RangeTraining<'a> {
    /// How to train and to judge.
    pub recipe: &'a Recipe,
    /// The model to compare with.
    pub active: Option<&'a TrainedModel>,
    /// The cluster's windows.
    pub log: TrainingLog,
}

impl RangeTraining<'_> {
    /// Trains and validates a model, and answers the [`RangeQuery`] in one file with advice in another.
    pub fn run(mut self, query: &Path, out: &Path) -> Result<(TrainedModel, GateReport), TrainingError> {
        let read = || Ok(serde_json::from_slice(&std::fs::read(query)?)?);
        let (model, report, advice) = self.train(&read().map_err(file_error(query))?)?;
        let write = || std::fs::write(out, serde_json::to_vec(&advice)?);
        write().map_err(file_error(out))?;
        Ok((model, report))
    }

    fn train(
        &mut self,
        query: &RangeQuery,
    ) -> Result<(TrainedModel, GateReport, RangeAdvice), TrainingError> {
        let candidates = self.candidates(query)?;
        let fine = candidates.last().map(|finest| self.fit(finest)).transpose()?;
        let model = match (self.fit(&query.present), &fine) {
            // A few shards give too few samples long after their ranges give enough.
            (Err(TrainingError::Train(TrainError::TooFew { .. })), Some(fine)) => fine.clone(),
            (model, _) => model?,
        };
        let present = self.score(&model, &query.present)?;
        if let Some(fine) = fine
            && let Some((report, advice)) = self.refine(&fine, &candidates, &present)?
        {
            return Ok((fine, report, advice));
        }
        let keeps = query.unrefined == query.present
            || finer_ranges_pay(
                least_cost(&self.score(&model, &query.unrefined)?),
                least_cost(&present),
            );
        Ok((
            model,
            present,
            if keeps {
                RangeAdvice::Keep
            } else {
                RangeAdvice::Merge
            },
        ))
    }

    fn candidates(&self, query: &RangeQuery) -> Result<Vec<KeyRanges>, TrainingError> {
        let mut refiner = Refiner::new(self.log.length);
        self.log.each(|window| {
            if window.window < self.log.held_from() {
                refiner.observe(window);
            }
        })?;
        Ok(refiner.candidates(query))
    }

    /// The model's rivals are the policies on the present shards: those are what the cluster has without it.
    fn refine(
        &mut self,
        model: &TrainedModel,
        candidates: &[KeyRanges],
        present: &GateReport,
    ) -> Result<Option<(GateReport, RangeAdvice)>, TrainingError> {
        let mut scores = Vec::new();
        for ranges in candidates {
            scores.push(self.score(model, ranges)?.challenger);
        }
        let costs = Vec::from_iter(scores.iter().map(|score| score.cost_micros));
        let Some(chosen) = choose_refinement(least_cost(present), &costs) else {
            return Ok(None);
        };
        let reason = format!(
            "{} costs {:.1} ms per access on {} ranges, and the best policy {:.1} ms without these splits \
             ({} held-out accesses, moves included)",
            model.version(),
            costs[chosen] / 1e3,
            candidates[chosen].count(),
            least_cost(present) / 1e3,
            present.accesses
        );
        let report = GateReport {
            challenger: scores.swap_remove(chosen),
            better: Vec::new(),
            choice: GateChoice::Challenger,
            ..present.clone()
        };
        let keys = candidates[chosen].splits().to_vec();
        Ok(Some((report, RangeAdvice::Split { keys, reason })))
    }

    fn fit(&mut self, ranges: &KeyRanges) -> Result<TrainedModel, TrainingError> {
        self.log.regroup_by = Some(ranges.clone());
        Ok(fit(&self.log, self.recipe)?.0)
    }

    fn score(&mut self, model: &TrainedModel, ranges: &KeyRanges) -> Result<GateReport, TrainingError> {
        self.log.regroup_by = Some(ranges.clone());
        let voters = voters(&self.log, self.recipe, |_| ())?;
        report(model, self.active, &self.log, &voters, self.recipe)
    }
}

fn least_cost(report: &GateReport) -> f64 {
    let rivals = report.active.iter().chain(&report.rules);
    rivals
        .map(|rival| rival.cost_micros)
        .fold(report.challenger.cost_micros, f64::min)
}

fn file_error(path: &Path) -> impl FnOnce(io::Error) -> TrainingError {
    |source| TrainingError::File {
        path: path.to_owned(),
        source,
    }
}
