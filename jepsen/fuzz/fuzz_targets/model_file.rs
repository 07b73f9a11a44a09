//! Reads a model file, saves it again and forecasts with it.

#![no_main]

use std::path::Path;

use godwit_fuzz::{Target, fuzz, xor};
use ml::{Forecaster, HostAffinityModel, PAIR_FEATURE_NAMES, RATE_FEATURE_NAMES, TrainedModel, WindowCounts};
use placement::{ShardId, WindowId, Zone};
use prost::Message;
use serde_json::json;

const NOW_MS: u64 = 1_700_000_000_000;

#[derive(Message)]
struct Input {
    #[prost(bytes = "vec", tag = "1")]
    body: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    header_mask: Vec<u8>,
}

fuzz!(Input);

impl Target for Input {
    const HEAP_BYTES_MAX: usize = 16 << 20;

    fn seeds() -> Vec<Self> {
        [0, 2]
            .map(|hidden| Input {
                body: body(hidden),
                header_mask: vec![0; 40],
            })
            .into()
    }

    fn run(self) -> Option<()> {
        let mut file = format!(
            "godwit-model 1 {:016x} {}\n",
            ml::digest(&self.body),
            self.body.len()
        )
        .into_bytes();
        xor(&mut file, &self.header_mask);
        file.extend(self.body);
        let read = |file: &[u8]| TrainedModel::from_bytes(file, Path::new("model"));
        let model = read(&file).ok()?;
        assert_eq!(read(&model.to_bytes()).unwrap(), model);
        forecast(model);
        Some(())
    }
}

fn forecast(model: TrainedModel) {
    let zones = ["a", "b"].map(|name| Zone(name.into()));
    let first = NOW_MS / model.span().window_ms;
    let mut forecaster = HostAffinityModel::new(model, &zones);
    for (window, zone) in (first..).zip(&zones) {
        let mut counts = WindowCounts::empty(WindowId(window));
        counts.count(ShardId(1), zone, 5, 1);
        forecaster.observe(&counts);
    }
    forecaster.forecast(WindowId(first + 2));
}

fn body(hidden: usize) -> Vec<u8> {
    let (pair, rate) = (
        vec![1; PAIR_FEATURE_NAMES.len()],
        vec![1; RATE_FEATURE_NAMES.len()],
    );
    let body = json!({
        "span": { "from_ms": 0, "to_ms": 60_000, "window_ms": 60_000, "horizon_windows": 1, "seed": 1 },
        "metrics": { "samples": 9, "held_samples": 1, "nll": 0.7, "ewma_nll": 0.9, "ece": 0.1 },
        "weights": {
            "hidden": hidden, "hidden_weight": pair.repeat(hidden),
            "hidden_bias": vec![1; hidden], "output_weight": vec![1; hidden],
            "pair_mean": pair, "pair_scale": pair, "skip_weight": pair,
            "rate_mean": rate, "rate_scale": rate, "rate_weight": rate,
            "rate_bias": 0, "temperature": 1,
        },
    });
    body.to_string().into_bytes()
}
