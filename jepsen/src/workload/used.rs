//! What the clients touched.

use std::collections::{BTreeMap, BTreeSet};

use client::KeyRange;
use serde::{Deserialize, Serialize};

use super::name::WorkloadName;
use crate::history::{Action, OperationKind, Outcome};
use crate::swarm::Part;

/// How operations ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcomes {
    /// Took effect.
    pub ok: u64,
    /// Certainly did not.
    pub fail: u64,
    /// Unknown.
    pub info: u64,
}

impl Outcomes {
    /// Counts one more.
    pub fn add(&mut self, action: &Action) {
        match action.outcome() {
            Outcome::Ok(()) => self.ok += 1,
            Outcome::Fail => self.fail += 1,
            Outcome::Info => self.info += 1,
        }
    }

    /// All of them.
    pub fn total(self) -> u64 {
        self.ok + self.fail + self.info
    }
}

impl std::ops::AddAssign for Outcomes {
    fn add_assign(&mut self, other: Self) {
        self.ok += other.ok;
        self.fail += other.fail;
        self.info += other.info;
    }
}

/// A range of keys that is read by scans.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsedRange {
    /// The workload it belongs to.
    pub workload: WorkloadName,
    /// What a scan is asked for.
    pub range: KeyRange,
    /// The keys in it that were, or may have been, written.
    pub keys: Vec<String>,
    /// Whether it was still in use when the clients stopped.
    pub live: bool,
}

/// What a run of the clients touched.
#[derive(Clone, Debug, Default)]
pub struct Used {
    /// The keys that are read one by one.
    pub keys: BTreeMap<WorkloadName, BTreeSet<String>>,
    /// The banks, by their names.
    pub banks: BTreeSet<String>,
    /// The ranges that are read by scans.
    pub ranges: Vec<UsedRange>,
    /// How operations ended, by kind. Every key of a scan counts as a get.
    pub outcomes: BTreeMap<OperationKind, Outcomes>,
    /// Scans that gave a key twice or out of order, in words.
    pub disorder: Vec<String>,
    /// Old versions that were not what had been written, in words.
    pub changed_past: Vec<String>,
    /// Serializable reads through etcd's API that were answered.
    pub serializable_reads: u64,
    /// Those that were older than an earlier one at the same host, in words.
    pub reads_gone_back: Vec<String>,
    /// Banks whose accounts did not add up, in words.
    pub unbalanced: Vec<String>,
    /// Clients that were to watch everything.
    pub watchers: usize,
    /// Of the transaction workloads.
    pub transactions: crate::transactions::Findings,
    /// What the checkers of TTLs, adds, locks and the consistent copy found.
    pub application_violations: Vec<String>,
    /// Acknowledged operations of the parts that count their own.
    pub acknowledged: BTreeMap<Part, u64>,
}

impl Used {
    /// Adds what the clients of another part have used.
    pub(crate) fn absorb(&mut self, other: Self) {
        let Self {
            keys,
            banks,
            ranges,
            outcomes,
            disorder,
            changed_past,
            serializable_reads,
            reads_gone_back,
            unbalanced,
            watchers,
            transactions,
            application_violations,
            acknowledged,
        } = other;
        for (workload, keys) in keys {
            self.keys.entry(workload).or_default().extend(keys);
        }
        for (kind, outcomes) in outcomes {
            *self.outcomes.entry(kind).or_default() += outcomes;
        }
        self.banks.extend(banks);
        self.ranges.extend(ranges);
        self.disorder.extend(disorder);
        self.changed_past.extend(changed_past);
        self.reads_gone_back.extend(reads_gone_back);
        self.unbalanced.extend(unbalanced);
        self.transactions.counts.extend(transactions.counts);
        self.transactions.violations.extend(transactions.violations);
        self.application_violations.extend(application_violations);
        self.acknowledged.extend(acknowledged);
        self.serializable_reads += serializable_reads;
        self.watchers += watchers;
    }
}
