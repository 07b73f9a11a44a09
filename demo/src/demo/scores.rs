//! The part of the report that follows from the replayed hours alone.

use super::results::{Hour, Hours, result, saturation};
use super::{HOUR_MS, PolicyRun, REPLICATION_FACTOR, Scenario};
use crate::DemoArgs;
use crate::report::DemoReport;

/// Results and prices are those of the last `scored` hours.
pub(super) fn report(args: &DemoArgs, scenario: &Scenario, hours: &Hours, scored: usize) -> DemoReport {
    let mut report = DemoReport::default();
    for policy in args.policies() {
        let all = hours.get(policy).map_or(&[][..], Vec::as_slice);
        let (whole, scored) = (PolicyRun::of(all), last(all, scored));
        report.ops += whole.measured.operations();
        report.policies.insert(policy, result(scored));
        report.details.prices.insert(policy, PolicyRun::of(scored).price);
        report.details.windows.insert(policy, whole.windows);
        report.details.saturation = saturation(scored);
    }
    let ends = hours.iter().filter_map(|(_, hours)| hours.last());
    let settings = &mut report.details.settings;
    settings.trace.clone_from(&scenario.name);
    settings.days = (scenario.plan.windows.len() / 24) as u32;
    settings.window_ms = HOUR_MS;
    settings.shards = ends.map(|hour| hour.shards).max().unwrap_or(1);
    settings.hosts = scenario.sites.len() as u32;
    settings.replication_factor = REPLICATION_FACTOR;
    settings.seed = args.seed;
    report
}

/// All of them, if there are no more than `count`.
pub(super) fn last(hours: &[Hour], count: usize) -> &[Hour] {
    &hours[hours.len().saturating_sub(count)..]
}
