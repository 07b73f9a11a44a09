//! How a replay's hosts differ from default ones, and the files that they read. Alike for all policies.

use std::path::Path;

use super::{DemoError, HOUR_MS, Prepared, file_error, to_csv, write_file};

/// Home moves and vote shifts in progress at once.
pub(super) const HOMES_MAX: u32 = 512;
/// Copies in progress to one host, and from it.
pub(super) const HOST_MOVES_MAX: u32 = 256;

fn tuning() -> Vec<String> {
    let fixed = [
        // An hour's moves must end within about a second.
        "snapshot.sends_max=16",
        "snapshot.receives_max=16",
        // The default dwell times, 10 and 20 minutes, are less than one window of an hour.
        "balancer.dwell_windows=0",
        "balancer.replica_dwell_windows=0",
        // Policies are compared as they are: none is suspended for poor moves.
        "balancer.trust_moves=0",
        // Over a thousand replicas share one machine's CPUs and memory.
        "raft.heartbeat_ms=500",
        "raft.election_min_ms=2000",
        "raft.election_max_ms=3000",
        "log.tail_bytes=2097152",
        "checkpoint.cache_bytes=262144",
    ];
    let mut settings = vec![
        format!("profiler.window_ms={HOUR_MS}"),
        format!("balancer.host_moves_max={HOST_MOVES_MAX}"),
    ];
    settings.extend(fixed.map(str::to_owned));
    settings
}

/// The limits and settings that a replay changes from their defaults, as `name=value`.
pub fn changed_settings() -> Vec<String> {
    [vec![format!("homes_max={HOMES_MAX}")], tuning()].concat()
}

/// Writes the hosts' input files into `directory`, and returns all their settings.
pub(super) fn write(
    prepared: &Prepared,
    addresses: &[String],
    directory: &Path,
) -> Result<Vec<String>, DemoError> {
    std::fs::create_dir_all(directory).map_err(file_error(directory))?;
    let model = directory.join("model");
    prepared
        .model
        .save(&model)
        .map_err(|e| DemoError::Train(e.to_string()))?;
    let mut zone_file = Vec::new();
    prepared
        .zones
        .write(&mut zone_file)
        .map_err(file_error(directory))?;
    let zones = || prepared.sites.iter().map(|site| &site.zone);
    let pairs =
        zones().flat_map(|from| zones().map(move |to| (&from.0, &to.0, prepared.rtt.micros(from, to))));
    let hosts = addresses.iter().zip(zones().map(|zone| &zone.0));
    let mut settings = tuning();
    for (field, name, content) in [
        ("emulation.rtt_matrix", "rtt.csv", to_csv("from,to,micros", pairs)),
        (
            "emulation.addresses",
            "addresses.csv",
            to_csv("address,zone", hosts),
        ),
        ("balancer.history", "history.csv", history(prepared)),
        ("balancer.history_zones", "history-zones.csv", zone_file),
    ] {
        let path = directory.join(name);
        write_file(&path, &content)?;
        settings.push(format!("{field}={}", path.display()));
    }
    settings.push(format!("balancer.model_file={}", model.display()));
    settings.push("balancer.external_windows=true".to_owned());
    Ok(settings)
}

/// The training part alone, so that no host can read ahead.
fn history(prepared: &Prepared) -> Vec<u8> {
    let rows = &prepared.trace.rows()[prepared.plan.training.clone()];
    let entries = rows.iter().map(|row| prepared.trace.entry(row));
    let rows = entries.map(|e| (e.timestamp_ms, e.user_id, e.data_id, e.origin, e.op, e.size));
    to_csv(&ml::COLUMNS.join(","), rows)
}
