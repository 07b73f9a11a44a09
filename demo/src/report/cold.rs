//! The figures of `godwit demo --cold`, its table by day, and its verdict.

use controller::config::PolicyName;
use serde::{Deserialize, Serialize};

use super::table::millis;
use super::{Catalogue, PolicyResult, Price};

/// The last hours of a cold start give its result.
pub(crate) const SCORED_HOURS: usize = 48;

/// How clusters fared that started with one shard and no model.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ColdStart {
    /// Each policy's days. `static-majority`, the best fixed placement, is always among them.
    pub days: Catalogue<Vec<Day>>,
    /// The best fixed placement over the last two days.
    pub fixed: PolicyResult,
    /// Hours of the trace after which a trained model first made the forecasts.
    pub model_after_hours: Option<usize>,
}

/// One policy on one day.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Day {
    /// What clients measured.
    pub result: PolicyResult,
    /// The migrations that ended on this day.
    pub price: Price,
    /// Shards at its end.
    pub shards: u32,
    /// CPU time of all hosts.
    #[serde(default)]
    pub cpu_s: f64,
}

impl ColdStart {
    /// Each policy against the fixed placement, and when the model took over.
    pub(super) fn verdict(&self, policies: &Catalogue<PolicyResult>) -> Vec<String> {
        let days = self.days.get(PolicyName::StaticMajority).map_or(0, Vec::len);
        let span = if days > 1 { "Last two days" } else { "One day" };
        let others = policies
            .iter()
            .filter(|(policy, _)| *policy != PolicyName::StaticMajority);
        let compared = others.map(|(policy, result)| {
            let (ours, fixed) = (result.latency_mean_us, self.fixed.latency_mean_us);
            format!(
                "{span}: {} ms under {policy}, {} ms under the best fixed placement: ratio {}{}.",
                millis(ours),
                millis(fixed),
                ratio(ours, fixed),
                if ours < fixed { "" } else { ", NOT faster" }
            )
        });
        let model = policies
            .get(PolicyName::BurnModel)
            .map(|_| match self.model_after_hours {
                Some(hours) => {
                    format!("The cluster trained its own model, which took over after {hours} hours.")
                }
                None => {
                    "No model took over. One needs two days of accesses, and must beat every simple policy."
                        .to_owned()
                }
            });
        compared.chain(model).collect()
    }
}

/// The head of the table by day. Its widths are fixed, because each line is printed when its day ends.
pub(crate) fn day_header() -> String {
    [
        line([
            "", "", "latency", "fixed", "", "RTT to", "fixed", "", "home", "replicas", "", "fixed",
        ]),
        line([
            "day", "policy", "ms", "ms", "ratio", "home ms", "RTT ms", "shards", "moves", "copied", "CPU s",
            "CPU s",
        ]),
    ]
    .join("\n")
}

/// A policy's day beside that of the fixed placement.
pub(crate) fn day_line(number: usize, policy: PolicyName, day: &Day, fixed: &Day) -> String {
    line([
        &number.to_string(),
        policy.as_str(),
        &millis(day.result.latency_mean_us),
        &millis(fixed.result.latency_mean_us),
        &ratio(day.result.latency_mean_us, fixed.result.latency_mean_us),
        &millis(day.result.rtt_mean_us),
        &millis(fixed.result.rtt_mean_us),
        &day.shards.to_string(),
        &day.price.home_moves().to_string(),
        &day.price.replicas_copied.to_string(),
        &format!("{:.1}", day.cpu_s),
        &format!("{:.1}", fixed.cpu_s),
    ])
}

fn line([day, policy, figures @ ..]: [&str; 12]) -> String {
    format!(
        "{day:>3}  {policy:<15}{}",
        figures.map(|figure| format!("{figure:>9}")).concat()
    )
}

/// A day without accesses has none.
fn ratio(ours: f64, fixed: f64) -> String {
    match fixed > 0.0 {
        true => format!("{:.2}", ours / fixed),
        false => "-".to_owned(),
    }
}
