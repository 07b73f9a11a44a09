//! Features.

use std::time::Duration;

use client::Feature;
use tokio::time::{Instant, timeout_at};

use crate::backend::Call;
use crate::error::CallError;
use crate::proto::{FeaturesRequest, FeaturesResponse};

/// Time for several polls by the controller.
const CONFIRMATION_WAIT_MAX: Duration = Duration::from_secs(1);

/// A restarted host knows only the announced version until it hears the controller. It still answers, because most
/// calls need neither the controller nor the newest features.
pub(crate) async fn features(call: Call, _: FeaturesRequest) -> Result<FeaturesResponse, CallError> {
    let deadline = Instant::now() + CONFIRMATION_WAIT_MAX.min(call.time_left() / 2);
    let mut response = FeaturesResponse::default();
    for feature in Feature::ALL {
        let name = feature.name().to_owned();
        match timeout_at(deadline, call.client().supports(*feature))
            .await
            .ok()
            .transpose()?
        {
            Some(true) => response.features.push(name),
            Some(false) => break,
            None => response.unconfirmed.push(name),
        }
    }
    Ok(response)
}
