//! Scripted schedules. What a seed stands for changes with the code, but a script names its events, and is `invalid`
//! if they do not happen. The seed still draws timings and operations.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::Deserialize;

use super::plan::{FaultClass, Plan};
use crate::swarm::{Disaster, Part};
use crate::workload::WorkloadName;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Script {
    #[serde(rename = "about")]
    _about: String,
    hosts: usize,
    shards: u32,
    seconds: u64,
    parts: Vec<Part>,
    workloads: Vec<WorkloadName>,
    pub(super) faults: Vec<Strike>,
    /// Each is repeated from its time, in milliseconds, until it is accepted.
    pub(super) requests: Vec<(u64, Request)>,
    pub(super) disaster: Disaster,
    /// How often mechanisms or the workloads' events must run, by their names in the totals.
    requires: BTreeMap<String, u64>,
}

/// A fault. Those that choose their own victims ignore `host`.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Strike {
    pub(super) at_ms: u64,
    pub(super) fault: FaultClass,
    pub(super) host: usize,
    pub(super) for_ms: u64,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Request {
    Split,
    Merge,
    MoveHome,
    MoveReplica,
}

impl Script {
    pub(super) fn shortfalls(&self, totals: [&BTreeMap<String, u64>; 2]) -> Vec<String> {
        let missed = self
            .requires
            .iter()
            .filter(|(name, times)| totals.iter().all(|ran| ran.get(*name) < Some(times)));
        missed
            .map(|(name, times)| format!("{name} ran fewer than {times} times"))
            .collect()
    }
}

impl Plan {
    /// The plan of a script in JSON.
    ///
    /// # Errors
    /// When the file cannot be read, or asks for what cannot run.
    pub fn of_script(seed: u64, file: &Path) -> anyhow::Result<Self> {
        let name = || file.display().to_string();
        let mut script: Script =
            serde_json::from_slice(&std::fs::read(file).with_context(name)?).with_context(name)?;
        script.parts.push(Part::Health);
        script.faults.sort_by_key(|strike| strike.at_ms);
        let plan = Self::of_swarm(seed, &script.parts)?;
        for (field, value, range) in [
            ("hosts", script.hosts as u64, plan.parts.hosts_min() as u64..=9),
            ("shards", script.shards.into(), 1..=32),
            ("seconds", script.seconds, 1..=600),
        ] {
            ensure!(range.contains(&value), "{}: {field} must be in {range:?}", name());
        }
        ensure!(!script.workloads.is_empty(), "{}: workloads is empty", name());
        ensure!(
            script.faults.iter().all(|it| it.host < script.hosts),
            "{}: a host must be below {}",
            name(),
            script.hosts
        );
        Ok(Self {
            hosts: script.hosts,
            shards: script.shards,
            workloads: script.workloads.clone(),
            faults: script.faults.iter().map(|strike| strike.fault).collect(),
            faults_for: Duration::from_secs(script.seconds),
            calm_for: Duration::ZERO,
            script: Some(script),
            ..plan
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_script_is_valid_and_requires_something() {
        for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/schedules")).unwrap() {
            let script = Plan::of_script(1, &file.unwrap().path()).unwrap().script.unwrap();
            assert!(!script.shortfalls([&BTreeMap::new(); 2]).is_empty());
            assert!(script.shortfalls([&BTreeMap::new(), &script.requires]).is_empty());
        }
    }
}
