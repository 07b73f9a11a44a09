//! A small model for the balancer. A run is too short for the controller to be sure of training one that passes its gate.

use std::time::Duration;

use anyhow::ensure;
use client::proto::change_model_request::Change;
use client::proto::{ChangeModelRequest, NewModel};
use ml::{TrainConfig, TrainedModel, WindowCounts, WindowLength};
use placement::{ShardId, WindowId, Zone};
use tokio::time::sleep;

use super::{Operator, Part};
use crate::tenants::WINDOW_MS;

const WINDOWS: u64 = 48;
const SHARDS: u64 = 6;
/// The accesses of a shard stay in one zone for this many windows.
const STAY_WINDOWS: u64 = 6;
const PAUSE: Duration = Duration::from_secs(1);

impl Operator {
    /// Activates a model, and counts how often it is seen to forecast, until this is dropped.
    pub(super) async fn keep_forecasting(&self) {
        if !self.parts.has(Part::Model) {
            return;
        }
        let model = train(self.plan.seed);
        while self.activate(&model).await.is_err() {
            sleep(PAUSE).await;
        }
        let version = model.version();
        loop {
            sleep(PAUSE).await;
            let balancer = self.admin.status().await.unwrap_or_default().balancer;
            if balancer.is_some_and(|it| it.forecaster == version) {
                self.count(Part::Model);
            }
        }
    }

    async fn activate(&self, model: &TrainedModel) -> anyhow::Result<()> {
        let request = ChangeModelRequest {
            change: Some(Change::Keep(NewModel {
                file: model.to_bytes().into(),
                activate: true,
            })),
            reason: "jepsen".to_owned(),
        };
        let refused = self.admin.change_model(request).await?.refused;
        ensure!(refused.is_empty(), "{refused}");
        Ok(())
    }
}

/// A model's weights do not depend on the names of the zones.
fn train(seed: u64) -> TrainedModel {
    let zones = ["a", "b", "c"].map(Zone::from);
    let windows = Vec::from_iter((0..WINDOWS).map(|window| {
        let mut counts = WindowCounts::empty(WindowId(window));
        for shard in 1..=SHARDS {
            let zone = (shard + window / STAY_WINDOWS) as usize % zones.len();
            counts.count(ShardId(shard), &zones[zone], 20, 0);
        }
        counts
    }));
    let config = TrainConfig {
        seed,
        batch: 64,
        hidden: 4,
        warm_up_windows: 2,
        ..TrainConfig::default()
    };
    ml::train(&windows, &zones, WindowLength::from_ms(WINDOW_MS), &config)
        .expect("the windows give enough samples")
}
