//! The list of parts, which of them combine, and their settings.

use std::collections::BTreeSet;
use std::fmt;

use clap::ValueEnum;
use client::proto::ReadRule;
use serde::{Deserialize, Serialize};

use crate::generate::Chance;
use crate::workload::WorkloadName;

/// A workload, a rule, a group of settings or an operator's action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    /// The workloads of --workload and their watchers, through the SDK
    Keys,
    /// The same in a keyspace, through etcd's API
    Keyspace,
    /// Transactions, snapshots and online backups over shards
    Transactions,
    /// A quarter of the clients of keys use plain gRPC (processes only)
    PlainGrpc,
    /// Another quarter use JSON (processes only)
    Json,
    /// Tenants that cause automatic splits, merges and moves
    Tenants,
    /// The read rule `everywhere`
    ReadsEverywhere,
    /// The read rule `local`; adds tenants
    ReadsLocal,
    /// A trained model forecasts, and with processes the controller trains more; adds tenants
    Model,
    /// A replication factor of five
    FiveVoters,
    /// Old versions are kept for 3 s
    ShortRetention,
    /// Values of up to 1 MB
    LargeValues,
    /// The smallest memtables, caches and watch queues, and the fault no-memory
    LittleMemory,
    /// Long round trips (processes need namespaces)
    SlowLinks,
    /// Mutual TLS and grants (processes only)
    Tls,
    /// Every other host runs the program of --previous (processes only)
    PreviousRelease,
    /// Hosts are drained and reopened during the faults
    Drain,
    /// A host is decommissioned during the faults, and replaced
    Decommission,
    /// A group loses its majority and is recovered by force; the lost hosts return
    ForcedRecovery,
    /// All hosts are killed, and their data directories backed up
    OfflineBackup,
    /// That backup is restored over later changes, and with entities their collection is restored exactly
    /// beside feeds; adds offline-backup
    Restore,
    /// Outages must raise alarms, and alarms must clear; part of every swarm
    Health,
    /// Puts with TTLs, read by reverse scans
    Ttls,
    /// Atomic adds
    Adds,
    /// Locks and fenced writes
    Locks,
    /// Transfers, and a copy that follows a consistent watch
    ConsistentCopy,
    /// Registers in entities that are created, moved and deleted
    EntityRegisters,
    /// Transfers between entities that move
    EntityTransfers,
    /// Adds to entities, retried after a move by the SDK, and through JSON at another host
    EntityRetries,
    /// Adds, registers and a lock through the clients for Python, TypeScript and Go (processes only, with the drivers
    /// that client/conformance/build-drivers has put into $DRIVERS or target/drivers)
    Languages,
    /// Entities of hundreds of keys that are moved by staged copies, cut by range deletions and destroyed
    EntityLarge,
    /// A copy of moving entities that follows their collection's watch
    EntityWatch,
    /// Marked values are deleted and hosts erase during the faults; after a last erasure no disk may hold them; adds
    /// short-retention
    Erasure,
    /// Travelers teach the mover a rule that moves entities at their first remote access; adds entity-registers and
    /// slow-links
    EntityLearning,
    /// Hosts fold every key index into its file as soon as they can; adds short-retention
    Folds,
    /// `backup follow` runs and is killed during the faults, and some points are restored (processes only)
    BackupFollow,
    /// A prefix, the keyspace and a collection are confined to two regions, and the third's disks are searched for their
    /// values (simulation only)
    Confinement,
    /// Hosts do long work in slices of 2, 7 or 4,096 keys, and change sizes when they restart (simulation only)
    TinySlices,
    /// A tenant of the keyspace writes, lists, hashes, watches and removes hundreds of keys at a time; adds tiny-slices
    /// (simulation only)
    Greedy,
    /// The retention period and the size limits rise and fall during the faults, and stored keys must not suffer
    Limits,
    /// The survival goals of two prefixes change during the faults
    PrefixGoals,
    /// Appends to plain keys and to moving entities, alone, in transactions and retried, with readers that follow them
    EntityAppends,
    /// Entities move with shards of their own, also a quarter of those of the other parts
    EntityShards,
    /// Counts, pages and batches of gets of keys that transactions move, across splits
    Counts,
}

/// The first needs the second.
const NEEDS: [(Part, Part); 10] = [
    (Part::Greedy, Part::TinySlices),
    (Part::ReadsLocal, Part::Tenants),
    (Part::Model, Part::Tenants),
    (Part::PlainGrpc, Part::Keys),
    (Part::Json, Part::Keys),
    (Part::Restore, Part::OfflineBackup),
    (Part::Folds, Part::ShortRetention),
    (Part::Erasure, Part::ShortRetention),
    (Part::EntityLearning, Part::EntityRegisters),
    // No rule pays for a move over a round trip of a few milliseconds.
    (Part::EntityLearning, Part::SlowLinks),
];

/// A draw that has both keeps the first. The languages' drivers are given no certificates.
/// Tenants speed up the workload's clock, on which a traveler's session would be single accesses.
/// Two regions have too few hosts for five voters.
pub(super) const CONFLICTS: &[(Part, Part)] = &[
    (Part::ReadsLocal, Part::ReadsEverywhere),
    (Part::Tls, Part::Languages),
    (Part::Confinement, Part::FiveVoters),
    (Part::Tenants, Part::EntityLearning),
    (Part::ReadsLocal, Part::EntityLearning),
    (Part::Model, Part::EntityLearning),
];

/// The parts of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parts(BTreeSet<Part>);

/// Why named parts cannot run.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum PartsError {
    #[error("the parts {0} and {1} exclude each other")]
    Conflict(Part, Part),
    #[error("the part {0} is not available in this kind of run; --help says what it needs")]
    Unavailable(Part),
}

impl Part {
    /// The parts of `--entities`.
    pub const ENTITIES: [Self; 5] = [
        Self::EntityRegisters,
        Self::EntityTransfers,
        Self::EntityRetries,
        Self::EntityLarge,
        Self::EntityWatch,
    ];

    /// Whether the simulator has it.
    pub fn is_simulated(self) -> bool {
        !matches!(
            self,
            Self::PlainGrpc
                | Self::Json
                | Self::Tls
                | Self::PreviousRelease
                | Self::Languages
                | Self::BackupFollow
        )
    }

    pub(crate) fn runs_with_processes(self) -> bool {
        !matches!(self, Self::Confinement | Self::TinySlices | Self::Greedy)
    }

    fn permille(self) -> u64 {
        match self {
            Self::Keys => 800,
            Self::Tenants | Self::ReadsLocal | Self::Model | Self::OfflineBackup | Self::Restore => 200,
            Self::EntityRegisters | Self::EntityTransfers | Self::EntityRetries => 250,
            Self::EntityLarge | Self::EntityWatch | Self::Erasure | Self::EntityLearning => 250,
            Self::EntityShards => 250,
            _ => 350,
        }
    }

    fn settings(self) -> &'static [(&'static str, u64)] {
        match self {
            Self::ShortRetention => &[("limits.retention_ms", 3_000)],
            Self::Erasure => &[("profiler.access_log_sample_ppm", 100_000)],
            Self::Folds => &[("index.bytes_max", 1)],
            Self::LittleMemory => &[
                ("checkpoint.dirty_bytes_max", 64 << 10),
                ("checkpoint.cache_bytes", 64 << 10),
                ("checkpoint.row_cache_bytes", 64 << 10),
                ("limits.in_flight_bytes_max", 4 << 20),
                ("watch.queue_bytes_max", 4 << 10),
                ("watch.page_bytes_max", 4 << 10),
            ],
            // The WAL must hold what is written during a copy's last round. Without this it holds less than one value.
            Self::LargeValues => &[("log.live_bytes_max", 64 << 20)],
            Self::Model => &[("balancer.retrain_windows_min", 24)],
            Self::PreviousRelease => &[("cluster_version_max", 9)],
            _ => &[],
        }
    }
}

impl Parts {
    /// The parts of a swarm run: those `named`, or else those that the seed draws, and what they need.
    ///
    /// # Errors
    /// When named parts conflict or are not available.
    pub fn of_swarm(
        seed: u64,
        named: &[Part],
        is_available: impl Fn(Part) -> bool,
    ) -> Result<Self, PartsError> {
        if let Some(part) = named.iter().find(|part| !is_available(**part)) {
            return Err(PartsError::Unavailable(*part));
        }
        let all = Part::value_variants().iter().copied();
        let mut parts = Self::from_iter(all.filter(|part| match named {
            [] => is_available(*part) && Self::draws(seed, &part.to_string(), part.permille()),
            named => named.contains(part),
        }));
        for &(first, second) in CONFLICTS {
            if parts.has(first) && parts.0.remove(&second) && !named.is_empty() {
                return Err(PartsError::Conflict(first, second));
            }
        }
        for (part, needed) in NEEDS {
            parts.0.extend(parts.has(part).then_some(needed));
        }
        if !parts.has(Part::Keyspace) && !parts.has(Part::Transactions) {
            parts.0.insert(Part::Keys);
        }
        Ok(parts.with(Part::Health))
    }

    /// Each name has its own stream, so a new one leaves the others' draws as they are.
    pub(crate) fn draws(seed: u64, name: &str, permille: u64) -> bool {
        let mix = |seed, byte| Chance::new(seed).draw() ^ u64::from(byte);
        Chance::new(name.bytes().fold(seed, mix)).permille(permille)
    }

    /// The single-key workloads of a swarm run. Registers carry the large values, and are always among them.
    pub(crate) fn draw_workloads(seed: u64) -> Vec<WorkloadName> {
        let is_drawn =
            |name: &WorkloadName| *name == WorkloadName::Register || Self::draws(seed, name.name(), 600);
        WorkloadName::value_variants()
            .iter()
            .copied()
            .filter(is_drawn)
            .collect()
    }

    /// Whether it is among them.
    pub fn has(&self, part: Part) -> bool {
        self.0.contains(&part)
    }

    /// A simulated client's number seeds its session ids, so two parts must not share one. A preset has one workload.
    pub(crate) fn first_client_of(&self, part: Part) -> u64 {
        match self.has(Part::Health) {
            true => (part as u64) << 16,
            false => 0,
        }
    }

    pub(crate) fn has_keyspace(&self) -> bool {
        self.has(Part::Keyspace) || self.has(Part::Greedy)
    }

    pub(crate) fn has_entities(&self) -> bool {
        Part::ENTITIES.iter().any(|part| self.has(*part))
            || self.has(Part::EntityAppends)
            || self.has(Part::EntityShards)
    }

    /// The same with one more.
    #[must_use]
    pub fn with(mut self, part: Part) -> Self {
        self.0.insert(part);
        self
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Part> {
        self.0.iter().copied()
    }

    /// Host settings, as `--set` names them.
    pub(crate) fn settings(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.iter().flat_map(Part::settings).copied()
    }

    pub(crate) fn read_rule(&self) -> Option<ReadRule> {
        self.iter().find_map(|part| match part {
            Part::ReadsEverywhere => Some(ReadRule::Everywhere),
            Part::ReadsLocal => Some(ReadRule::Local),
            _ => None,
        })
    }

    pub(crate) fn voters(&self) -> usize {
        if self.has(Part::FiveVoters) { 5 } else { 3 }
    }

    /// A host that leaves needs another to take its replicas, for confined keys in the same two regions.
    pub(crate) fn hosts_min(&self) -> usize {
        if self.has(Part::Confinement) {
            return 5;
        }
        self.voters() + usize::from(self.has(Part::Drain) || self.has(Part::Decommission))
    }

    /// Whether hosts are stopped after the last reads.
    pub(crate) fn has_drills(&self) -> bool {
        self.has(Part::ForcedRecovery) || self.has(Part::OfflineBackup)
    }

    /// The workloads that must show in the history, if the single-key clients were given `names`.
    pub(crate) fn recorded_workloads(&self, names: &[WorkloadName]) -> Vec<WorkloadName> {
        let runs =
            |name: &WorkloadName| self.has(Part::Keys) || self.has(Part::Keyspace) && name.runs_in_keyspace();
        let lists = self.has(Part::Transactions).then_some(WorkloadName::Append);
        Vec::from_iter(BTreeSet::from_iter(
            names.iter().copied().filter(runs).chain(lists),
        ))
    }
}

impl FromIterator<Part> for Parts {
    fn from_iter<I: IntoIterator<Item = Part>>(parts: I) -> Self {
        Self(parts.into_iter().collect())
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

impl fmt::Display for Parts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.iter().map(|part| part.to_string())).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_combine_all_pairs_but_the_conflicts_and_can_be_repeated_by_name() {
        let draws = Vec::from_iter((0..300).map(|seed| Parts::of_swarm(seed, &[], |_| true).unwrap()));
        for &a in Part::value_variants() {
            for &b in Part::value_variants() {
                let conflict = CONFLICTS.contains(&(a, b)) || CONFLICTS.contains(&(b, a));
                assert_ne!(
                    draws.iter().any(|parts| parts.has(a) && parts.has(b)),
                    conflict,
                    "{a}, {b}"
                );
            }
        }
        for parts in draws {
            let named = Vec::from_iter(parts.iter());
            assert_eq!(Parts::of_swarm(0, &named, |_| true), Ok(parts));
        }
    }

    #[test]
    fn named_parts_are_never_dropped() {
        let of = |named: &[Part]| Parts::of_swarm(1, named, Part::is_simulated);
        let (a, b) = CONFLICTS[0];
        assert_eq!(of(&[a, b]), Err(PartsError::Conflict(a, b)));
        assert_eq!(of(&[Part::Tls]), Err(PartsError::Unavailable(Part::Tls)));
    }
}
