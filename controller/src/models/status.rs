//! Which forecaster is in charge, and why.

use godwit_control::sync::lock_unpoisoned as lock;
use ml::Forecaster;

use super::learning::Balancer;
use super::training::ModelKeeper;
use super::{Models, forecast};
use crate::config::{BalancerConfig, PolicyName};

/// The forecaster's part of `admin status`.
pub(crate) struct ForecasterStatus {
    pub(crate) policy: Option<PolicyName>,
    /// The name of the forecaster in charge.
    pub(crate) serving: String,
    pub(crate) reason: String,
}

impl Models {
    pub(crate) fn note_serving(&self, balancer: &Balancer) {
        let serving = balancer.forecaster.as_ref().map_or("", |known| known.name());
        let mut keeper = lock(&self.models);
        (keeper.policy, keeper.serving) = (balancer.policy, serving.to_owned());
    }

    pub(crate) fn status(&self) -> ForecasterStatus {
        let keeper = lock(&self.models).clone();
        let (config, active) = (&self.term.config().balancer, self.active_version());
        let reason = match self
            .chosen_rule()
            .filter(|_| keeper.policy == Some(PolicyName::BurnModel))
        {
            Some(chosen) => rule_reason(&keeper, &chosen.rule.to_string()),
            None => reason(
                config,
                &keeper,
                active.as_deref(),
                self.schedule().windows_needed(),
            ),
        };
        ForecasterStatus {
            reason,
            policy: keeper.policy,
            serving: keeper.serving,
        }
    }
}

fn rule_reason(keeper: &ModelKeeper, rule: &str) -> String {
    match keeper.loaded.as_deref() {
        _ if keeper.serving == rule => {
            "validation chose this simple policy, since no model came near it".to_owned()
        }
        Some(loaded) if loaded == rule => {
            format!("the simple policy \"{rule}\" forecast recent windows worse")
        }
        _ => format!("the simple policy \"{rule}\" takes over when this window ends"),
    }
}

fn reason(
    config: &BalancerConfig,
    keeper: &ModelKeeper,
    active: Option<&str>,
    windows_needed: u64,
) -> String {
    let is_average = keeper.serving == forecast::slow_average(&[]).name();
    match (keeper.policy, active) {
        (None, _) if !config.enabled => "balancer.enabled is false".to_owned(),
        (None, _) => "no policy has started".to_owned(),
        (Some(policy), _) if policy != PolicyName::BurnModel => "the policy uses no model".to_owned(),
        (_, Some(active)) if active == keeper.serving => "it is the active model".to_owned(),
        (_, Some(active)) if keeper.loaded.as_deref() != Some(active) => {
            format!("{active} takes over when this window ends")
        }
        (_, Some(active)) => format!("{active} forecast recent windows worse, or cannot be loaded"),
        (_, None) if !is_average => "it is the model in balancer.model_file".to_owned(),
        (_, None) if config.model_file.is_some() => {
            "balancer.model_file forecast recent windows worse, or is for another window length".to_owned()
        }
        (_, None) => format!("no model yet: {}", training(config, keeper, windows_needed)),
    }
}

fn training(config: &BalancerConfig, keeper: &ModelKeeper, windows_needed: u64) -> String {
    match &keeper.failure {
        _ if !config.trains() => "training is turned off".to_owned(),
        _ if keeper.is_training => "training is in progress".to_owned(),
        Some(failure) => format!("the last training ended with: {failure}"),
        None => format!(
            "{} of {} windows collected for training",
            keeper.windows, windows_needed
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_follows_a_model_from_the_first_window_to_its_activation() {
        let config = BalancerConfig::default();
        let mut keeper = ModelKeeper::default();
        (keeper.policy, keeper.windows) = (Some(config.policy), 7);
        keeper.serving = "ewma-0.02".to_owned();
        assert!(reason(&config, &keeper, None, 576).contains("7 of 576 windows"));
        keeper.failure = Some("hour of day was better".to_owned());
        assert!(reason(&config, &keeper, None, 576).ends_with("hour of day was better"));
        keeper.is_training = true;
        assert!(reason(&config, &keeper, None, 576).ends_with("in progress"));
        assert!(reason(&config, &keeper, Some("burn-1"), 576).starts_with("burn-1 takes over"));
        keeper.loaded = Some("burn-1".to_owned());
        assert!(reason(&config, &keeper, Some("burn-1"), 576).contains("worse"));
        keeper.serving = "burn-1".to_owned();
        assert_eq!(
            reason(&config, &keeper, Some("burn-1"), 576),
            "it is the active model"
        );
    }
}
