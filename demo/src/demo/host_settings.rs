//! How a replay's hosts differ from default ones, and the files that they read.

use std::path::Path;

use controller::config::PolicyName;
use placement::planner::RttMatrix;

use super::{DemoError, FIXED, Site, file_error, to_csv, write_file};

/// Copies in progress to one host, and from it.
pub(super) const HOST_MOVES_MAX: u32 = 32;

/// A fast clock.
pub(super) fn clock(speed: u32, window_ms: u64) -> Vec<String> {
    vec![
        format!("profiler.clock_speed={speed}"),
        format!("profiler.window_ms={window_ms}"),
    ]
}

/// For a cluster whose shards are given, and which is placed from the history before the replay.
pub(super) fn warm() -> Vec<String> {
    let fixed = [
        // A copy takes real time, and a cluster would have had months for the first ones.
        "snapshot.sends_max=16",
        "snapshot.receives_max=16",
        // The default dwell times, 10 and 20 minutes, are less than one window of an hour.
        "balancer.dwell_windows=0",
        "balancer.replica_dwell_windows=0",
        // All policies keep the same shards, and the model that was trained on the history.
        "shards.affinity_gain_min_ppm=0",
        "balancer.retrain_interval_ms=0",
        // A saturated hour is left out, so it must not change the moves for later ones.
        "emulation.ample_cpu=true",
    ];
    let mut settings = vec![format!("balancer.host_moves_max={HOST_MOVES_MAX}")];
    settings.extend(fixed.map(str::to_owned));
    settings
}

/// The fixed placement is made once, so its cluster is spared the work of planning.
pub(super) fn policy(policy: PolicyName) -> [String; 2] {
    [
        format!("balancer.policy={policy}"),
        format!("balancer.enabled={}", policy != FIXED),
    ]
}

/// Writes the emulated network's files into `directory`, and returns the settings that name them.
pub(super) fn network(
    sites: &[Site],
    rtt: &RttMatrix,
    addresses: &[String],
    directory: &Path,
) -> Result<[String; 2], DemoError> {
    let zones = || sites.iter().map(|site| &site.zone);
    let pairs = zones().flat_map(|from| zones().map(move |to| (&from.0, &to.0, rtt.micros(from, to))));
    let hosts = addresses.iter().zip(zones().map(|zone| &zone.0));
    Ok([
        file_setting(
            "emulation.rtt_matrix",
            directory,
            "rtt.csv",
            &to_csv("from,to,micros", pairs),
        )?,
        file_setting(
            "emulation.addresses",
            directory,
            "addresses.csv",
            &to_csv("address,zone", hosts),
        )?,
    ])
}

fn file_setting(field: &str, directory: &Path, name: &str, content: &[u8]) -> Result<String, DemoError> {
    std::fs::create_dir_all(directory).map_err(file_error(directory))?;
    let path = directory.join(name);
    write_file(&path, content)?;
    Ok(format!("{field}={}", path.display()))
}
