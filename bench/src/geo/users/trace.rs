//! A real trace, once on ranges and once with each key as an entity.
//!
//! Nothing is loaded beforehand: a key's first write creates it, so no entity is placed with hindsight.

use godwit_demo::demo::{Replayer, Untrained};

use super::deployment::{Deployment, Form};
use super::traffic::ERRORS;
use crate::geo::GeoOptions;
use crate::report::Report;

/// Ranges are split only at the end of a window, and a replay is shorter than a default one.
pub(super) const SHORT_WINDOWS: &str = "profiler.window_ms=3000";

/// Replays the first days of the workload's trace. The first quarter of the accesses is not measured.
///
/// # Errors
/// When the trace cannot be used. Failed clusters and operations are in the report.
pub async fn replay(options: &GeoOptions, report: &mut Report) -> anyhow::Result<()> {
    let (mut options, days) = (options.clone(), options.workload.days);
    options.settings.insert(0, SHORT_WINDOWS.to_owned());
    let untrained = Untrained::read(&options.workload.source, days, 0)?;
    let workload = format!(
        "{}: {} accesses in {days} days\n{}",
        untrained.name,
        untrained.plan.rows(),
        untrained.describe_network()
    );
    report.add_condition(workload);
    report.add_condition(format!("Settings: {}", options.settings.join(", ")));
    for form in [Form::Keys, Form::Entities] {
        let outcome = Box::pin(replay_on(form, &options, &untrained, report)).await;
        report.note(form.name(), outcome);
    }
    Ok(())
}

async fn replay_on(
    form: Form,
    options: &GeoOptions,
    untrained: &Untrained,
    report: &mut Report,
) -> anyhow::Result<()> {
    let Untrained {
        trace,
        plan,
        sites,
        rtt,
        ..
    } = untrained;
    let deployment = Box::pin(Deployment::start(options, sites, rtt, form)).await?;
    let records = deployment.connect(form, sites).await?;
    let replayer = Replayer::new(&records, trace, rtt);
    replayer.replay(&plan.windows[0]).await;
    let measured = replayer.replay(&plan.windows[1]).await;
    let latencies = measured.reads.clone() + &measured.writes;
    for (figure, value) in [
        ("mean, ms", latencies.mean() / 1e3),
        ("p50, ms", latencies.value_at_quantile(0.5) as f64 / 1e3),
        ("p99, ms", latencies.value_at_quantile(0.99) as f64 / 1e3),
    ] {
        report.add(&format!("{}: {figure}", form.name()), value);
    }
    let errors = replayer.verify().await + replayer.errors();
    report.add_faults("", &format!("{ERRORS}, on {}", form.name()), errors);
    let shards = deployment.cluster.shards().await?.len();
    report.add(&format!("{}: shards", form.name()), shards as f64);
    if form == Form::Entities {
        report.add("entities: moves", deployment.collection().await?.moves as f64);
    }
    Ok(())
}
