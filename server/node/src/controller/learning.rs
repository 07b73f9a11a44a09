//! What a policy's forecaster has learnt from: the configured history, the windows that are kept, and the active model.
//!
//! A controller begins with the windows of those before it: its host has copied them, and copies the latest before the
//! first forecast. A forecaster takes windows in their order. So when an earlier one comes later, from a host that was
//! gone, a new forecaster is shown all of them. So it is after splits and merges: the windows are recounted
//! over the present shards, which gives each new shard its own history.

use std::time::Duration;

use placement::{ShardId, WindowId};

use super::balance::{BalanceError, Balancer};
use super::forecast::{self, PolicyError};
use super::{Controller, PhasedForecaster, lock};
use crate::config::PolicyName;

/// How long the first forecast waits for other hosts' windows. What comes later is learnt at the end of a window.
const FIRST_COPIES_TIMEOUT: Duration = Duration::from_secs(10);

/// A policy's forecaster; `None` for a policy without.
pub(super) type PolicyForecaster = Option<Box<PhasedForecaster>>;

/// What a forecaster was made of.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Sources {
    /// The version of the placement log's active model.
    model: Option<String>,
    /// Windows that had come from other hosts.
    copied: u64,
    /// The shards that the archived windows were recounted over; none without an archive.
    shards: Vec<ShardId>,
}

impl Controller {
    /// Copies what other hosts have collected, before a policy forecasts for the first time.
    pub(super) async fn take_over_windows(&self) {
        if self.host.keeps_windows() {
            let copying = self.host.copy_windows();
            if tokio::time::timeout(FIRST_COPIES_TIMEOUT, copying).await.is_err() {
                tracing::info!("forecasts begin before all windows of other hosts are here");
            }
        }
    }

    fn sources(&self) -> Sources {
        let shards = match self.host.keeps_windows() {
            true => self
                .local
                .machine
                .state()
                .native_shards()
                .map(|shard| shard.id)
                .collect(),
            false => Vec::new(),
        };
        Sources {
            model: self.active_version(),
            copied: self.host.copied_windows(),
            shards,
        }
    }

    /// A policy's forecaster, which has learnt from the configured history and from the windows that are kept here.
    pub(super) async fn load_forecaster(
        &self,
        policy: PolicyName,
        open: WindowId,
    ) -> Result<(Sources, PolicyForecaster), BalanceError> {
        let length = self.window_length();
        // Looked at before they are used: what comes meanwhile may be missing, and is not taken for learnt.
        let sources = self.sources();
        let (host, ranges, zones) = (self.host.clone(), self.ranges(), self.zones());
        let active = self.active_model(length);
        let loading = move || {
            let config = &host.config().balancer;
            let forecaster = forecast::forecaster(policy, config, &zones, length, open, active)?;
            let mut forecaster = forecaster.map(|inner| Box::new(PhasedForecaster::new(inner, open)));
            if let Some(forecaster) = forecaster.as_mut() {
                let last = forecast::learn(forecaster.as_mut(), config, ranges.clone(), length, open)?;
                if host.keeps_windows() {
                    forecast::learn_kept(forecaster.as_mut(), &host, &ranges, last, open);
                }
            }
            Ok::<_, PolicyError>(forecaster)
        };
        let forecaster = self.host.blocking(loading).await?;
        let windows = match self.host.keeps_windows() {
            true => self
                .host
                .with_windows(|archive| Ok(archive.len()))
                .await
                .unwrap_or(0),
            false => 0,
        };
        let mut keeper = lock(&self.models);
        (keeper.loaded, keeper.windows) = (sources.model.clone(), windows);
        Ok((sources, forecaster))
    }

    /// Forecasts anew with all there is to learn from, if another model is active by now, shards were split or
    /// merged, or windows have come from other hosts.
    pub(super) async fn renew_forecaster(
        &self,
        balancer: &mut Balancer,
        open: WindowId,
    ) -> Result<(), BalanceError> {
        let Some(policy) = balancer
            .policy
            .filter(|policy| forecast::follows_windows(*policy))
        else {
            return Ok(());
        };
        let now = self.sources();
        let is_same_model = policy != PolicyName::BurnModel || now.model == balancer.sources.model;
        let has_same_shards = now.shards == balancer.sources.shards;
        if is_same_model && has_same_shards && now.copied == balancer.sources.copied {
            return Ok(());
        }
        let (sources, forecaster) = self.load_forecaster(policy, open).await?;
        // A split or merge has its own log line.
        if sources.model != balancer.sources.model || sources.copied != balancer.sources.copied {
            tracing::info!(
                version = sources.model.as_deref().unwrap_or_default(),
                copied = sources.copied,
                "another model forecasts, or one that has learnt from more windows"
            );
        }
        (balancer.sources, balancer.forecaster) = (sources, forecaster);
        Ok(())
    }
}
