//! Features.

use client::Feature;

use crate::backend::Call;
use crate::error::CallError;
use crate::proto::{FeaturesRequest, FeaturesResponse};

pub(crate) async fn features(call: Call, _: FeaturesRequest) -> Result<FeaturesResponse, CallError> {
    let mut features = Vec::new();
    for feature in Feature::ALL {
        if !call.client().supports(*feature).await? {
            break;
        }
        features.push(feature.name().to_owned());
    }
    Ok(FeaturesResponse { features })
}
