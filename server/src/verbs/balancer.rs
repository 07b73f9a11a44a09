//! The balancer's part of `admin status`.

use client::proto::BalancerStatus;
use serde_json::{Value, json};

use super::text::escaped;

/// The policy, its forecaster, and why that one is in charge.
pub(super) fn balancer_text(status: Option<&BalancerStatus>) -> String {
    let Some(BalancerStatus {
        policy,
        forecaster,
        reason,
        ..
    }) = status
    else {
        return "not known to this host".to_owned();
    };
    let text = match (policy.as_str(), forecaster.as_str()) {
        ("", _) => format!("none ({reason})"),
        (_, "") => policy.clone(),
        _ => format!("{policy}, forecasting with {forecaster} ({reason})"),
    };
    escaped(text.as_bytes())
}

/// The same with the measured round trips.
pub(super) fn balancer_document(status: &BalancerStatus) -> Value {
    let pairs = status.round_trips.iter();
    let pairs = pairs.map(|pair| json!({ "from": pair.from, "to": pair.to, "micros": pair.micros }));
    json!({
        "policy": (!status.policy.is_empty()).then_some(&status.policy),
        "forecaster": (!status.forecaster.is_empty()).then_some(&status.forecaster),
        "reason": status.reason,
        "round_trips": pairs.collect::<Vec<_>>(),
    })
}
