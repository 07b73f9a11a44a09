//! The balancer's part of `admin status`.

use std::time::Duration;

use client::proto::{Backlog, BalancerStatus};
use serde_json::{Value, json};

use super::command::Operator;
use crate::text::{self, escaped};

/// Other commands only add remarks from the status, and do not wait long for it.
const REMARK_TIMEOUT: Duration = Duration::from_secs(2);

impl Operator<'_> {
    /// Empty if it is not known.
    pub(crate) async fn balancer_status(&self) -> BalancerStatus {
        let reply = tokio::time::timeout(REMARK_TIMEOUT, self.calls.status()).await;
        reply
            .ok()
            .and_then(|reply| reply.ok()?.balancer)
            .unwrap_or_default()
    }

    /// What is left of all repairs and drains, as a line of progress.
    pub(crate) async fn departure_backlog(&self) -> Option<String> {
        let mut status = self.balancer_status().await;
        status.backlog.retain(|left| left.origin != "balance");
        (!status.backlog.is_empty()).then(|| backlog_text(Some(&status)))
    }
}

/// What is left of repair, drain and balance.
pub(crate) fn backlog_text(status: Option<&BalancerStatus>) -> String {
    let part = |left: &Backlog| {
        let time = left.left_ms.map_or("no estimate yet".to_owned(), |ms| {
            format!("about {}", text::length(Duration::from_millis(ms)))
        });
        let (origin, moves) = (escaped(left.origin.as_bytes()), text::counted(left.moves, "move"));
        format!("{origin}: {moves}, {}, {time}", text::bytes(left.bytes))
    };
    match status.map(|status| &status.backlog[..]) {
        None => "not known to this host".to_owned(),
        Some([]) => "none".to_owned(),
        Some(backlog) => Vec::from_iter(backlog.iter().map(part)).join("; "),
    }
}

/// The policy, its forecaster, and why that one is in charge.
pub(crate) fn balancer_text(status: Option<&BalancerStatus>) -> String {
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
        _ => format!(
            "{policy}, forecasting with {} ({reason})",
            forecaster_text(forecaster)
        ),
    };
    escaped(text.as_bytes())
}

/// A forecaster's name, in words unless it is a model's.
pub(crate) fn forecaster_text(name: &str) -> String {
    match name.starts_with("burn-") {
        true => name.to_owned(),
        false => godwit_console::wording::forecaster(name),
    }
}

/// A shortage of CPU and the result of a reconciliation, as paragraphs to append; empty if there is neither.
pub(crate) fn remarks_text(status: Option<&BalancerStatus>) -> String {
    let mut text = String::new();
    if let Some(status) = status.filter(|status| status.cpu_wait_micros > 0) {
        text += &format!(
            "\n\nHosts are short of CPU: work waits {:.1} ms on the median host.\n\
             Shards follow their load only where that gains most, and splits for locality wait.",
            status.cpu_wait_micros as f64 / 1e3
        );
    }
    if let Some(status) = status.filter(|status| !status.reconciliation.is_empty()) {
        text += &format!(
            "\n\nReconciliation of entities: {}",
            escaped(status.reconciliation.as_bytes())
        );
    }
    text
}

/// Advice for keys that ranges cannot make local, as a paragraph to append; empty if there are none.
pub(crate) fn scattered_text(status: Option<&BalancerStatus>) -> String {
    let Some(keys) = status.and_then(|status| status.scattered_keys) else {
        return String::new();
    };
    format!(
        "\n\nSingle keys are local to a region, but their ranges are not, above all in shard {}.\n\
         About {} of the accesses could be served nearer, saving the mean access {:.1} ms.\n\
         Store these keys as entities, or put the region first in their names: see docs/guide/entities.md.",
        keys.shard_id,
        text::percent(keys.share_ppm),
        keys.saved_micros as f64 / 1e3
    )
}

/// The whole status, with the measured round trips.
pub(crate) fn balancer_document(status: &BalancerStatus) -> Value {
    let pairs = status.round_trips.iter();
    let pairs = pairs.map(|pair| json!({ "from": pair.from, "to": pair.to, "micros": pair.micros }));
    let backlog = status.backlog.iter().map(
        |it| json!({ "origin": it.origin, "moves": it.moves, "bytes": it.bytes, "left_ms": it.left_ms }),
    );
    let scattered = status.scattered_keys.map(
        |it| json!({ "share_ppm": it.share_ppm, "saved_micros": it.saved_micros, "shard_id": it.shard_id }),
    );
    json!({
        "backlog": backlog.collect::<Vec<_>>(),
        "policy": (!status.policy.is_empty()).then_some(&status.policy),
        "forecaster": (!status.forecaster.is_empty()).then_some(&status.forecaster),
        "reason": status.reason,
        "round_trips": pairs.collect::<Vec<_>>(),
        "scattered_keys": scattered,
        "account": status.account.as_ref().map(super::account::account_document),
        "cpu_wait_micros": status.cpu_wait_micros,
        "reconciliation": (!status.reconciliation.is_empty()).then_some(&status.reconciliation),
    })
}
