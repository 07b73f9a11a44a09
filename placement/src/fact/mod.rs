//! What an event of the history, or a change of a shard, says: as typed fields, which readers put into words.
//!
//! From cluster version 9 on, the state holds the [`Fact`] itself, so its wording may change in any release. Entries
//! before that store its text, and must store the same text whenever they are replayed.
//!
//! The variants and their fields are a stored format: add new ones, and change none.

mod auth;
mod wording;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::auth::AuthChange;
use crate::{
    Admission, ClusterVersion, Condition, ControllerTerm, HostId, HostState, Hours, Limits, LimitsChange,
    LogEnd, MigrationKind, MigrationState, Origin, Placed, ReadRule, Refusal, Region, ReplicaId, Rules,
    RulesChange, ShardId, SplittingChange, Verdict, Versions, WindowId, Zone,
};

/// One thing that happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "`Display` describes the variants")]
pub enum Fact {
    Bootstrapped {
        cluster_id: String,
    },
    HostJoined {
        address: String,
        zone: Zone,
        region: Region,
    },
    HostRejoined {
        address: String,
        was: HostState,
    },
    HostState {
        from: HostState,
        to: HostState,
    },
    HostCondition {
        host: HostId,
        condition: Condition,
    },
    Admission {
        from: Admission,
        to: Admission,
    },
    AdmissionAsked {
        from: Admission,
        to: Admission,
        cause: Cause,
    },
    HostRemoved {
        cause: Cause,
    },
    ControlTaken {
        term: ControllerTerm,
    },
    VersionRaised {
        to: Versions,
    },
    ClockRewound {
        by_ms: u64,
    },
    Refused {
        refusal: Box<Refusal>,
    },
    PlacementGroupCreated {
        host: HostId,
        replica: ReplicaId,
    },
    ShardsCreated {
        count: u32,
    },
    ShardCreated {
        hosts: Vec<HostId>,
        home: HostId,
    },
    ShardReady,
    Leads {
        replica: ReplicaId,
        raft_term: u64,
    },
    HomeMoved {
        to: Placed,
    },
    LearnerAdded {
        learner: Placed,
    },
    Switched {
        promoted: Option<Placed>,
        demoted: Option<Placed>,
    },
    VotesShifted {
        voters: Vec<HostId>,
    },
    StandbyAdded {
        standby: Placed,
    },
    ReplicaLeft {
        replica: ReplicaId,
    },
    ReplicaMissing {
        replica: ReplicaId,
    },
    ReplicaDestroyed {
        replica: ReplicaId,
    },
    Split {
        upper: ShardId,
    },
    SplitOff {
        parent: ShardId,
    },
    Absorbed {
        upper: ShardId,
    },
    MergedInto {
        lower: ShardId,
    },
    NotMerged {
        lower: ShardId,
    },
    Proposed {
        kind: MigrationKind,
        cause: Cause,
    },
    Shadowed {
        cause: Cause,
    },
    Step {
        from: MigrationState,
        to: MigrationState,
    },
    RecoveryForced {
        cause: Cause,
        lost: BTreeMap<ReplicaId, HostId>,
    },
    SurvivorChosen {
        replica: ReplicaId,
        from: Placed,
        end: LogEnd,
        others: Vec<(ReplicaId, Option<LogEnd>)>,
    },
    Reopened {
        survivor: Placed,
        generation: u64,
        lost: BTreeMap<ReplicaId, HostId>,
    },
    PlacementGroupRebuilt {
        host: HostId,
        replica: ReplicaId,
        reason: String,
    },
    AdoptedWith {
        voters: Vec<HostId>,
    },
    Adopted,
    Confirmed,
    Shortened {
        found: ShardId,
    },
    Placeholder,
    RulesSet {
        rules: Rules,
    },
    RulesChanged {
        change: Box<RulesChange>,
        cause: Cause,
    },
    SplittingChanged {
        change: SplittingChange,
        cause: Cause,
    },
    GoalChanged {
        #[serde(with = "hex")]
        prefix: Vec<u8>,
        goal: Option<crate::Survival>,
        cause: Cause,
    },
    DataLimitsChanged {
        limits: BTreeMap<String, u64>,
        cause: Cause,
    },
    ReadsChanged {
        #[serde(with = "hex")]
        prefix: Vec<u8>,
        rule: Option<ReadRule>,
        cause: Cause,
    },
    ReadRule {
        rule: ReadRule,
    },
    HoldersChosen {
        reason: String,
    },
    HoldersChanged,
    LimitsSet {
        limits: Box<Limits>,
    },
    LimitsChanged {
        change: Box<LimitsChange>,
        cause: Cause,
    },
    HoursAdded {
        id: u64,
        hours: Hours,
        cause: Cause,
    },
    HoursRemoved {
        id: u64,
        hours: Hours,
        cause: Cause,
    },
    PolicyRestored,
    RestoreBegan {
        id: u64,
        backup: String,
    },
    RestoreFinished {
        id: u64,
    },
    RestoreAbandoned {
        id: u64,
    },
    WindowClosed {
        window: WindowId,
    },
    AffinitiesRecorded {
        shards: usize,
        model: String,
        window: WindowId,
    },
    GainMeasured {
        verdict: Box<Verdict>,
    },
    Distrusted {
        standard: Box<Standard>,
    },
    Trusted {
        standard: Box<Standard>,
    },
    TrustRestored {
        origin: Origin,
        policies: Vec<String>,
        cause: Cause,
    },
    ModelKept {
        version: String,
        cause: Cause,
    },
    ModelActivated {
        version: String,
        cause: Cause,
    },
    ModelRolledBack {
        version: String,
        left: String,
        cause: Cause,
    },
    KeyspaceCreated {
        name: String,
    },
    KeyspaceUpdated {
        name: String,
    },
    KeyspaceDropped {
        name: String,
    },
    CollectionCreated {
        name: String,
    },
    CollectionDeleted {
        name: String,
    },
    CollectionReinstated {
        name: String,
    },
    SlotsRefreshed,
    SlotRehomed {
        name: String,
        region: Region,
        home: Region,
    },
    OwnShardReserved {
        name: String,
    },
    OwnShardSent {
        name: String,
        region: Region,
    },
    OwnShardReleased {
        name: String,
    },
    MoverPaused,
    MoverResumed,
    MoverRuleLearned {
        name: String,
    },
    MoverRuleFixed {
        name: String,
    },
    AuthChanged {
        change: Box<AuthChange>,
    },
    RealmRestored {
        keyspace: Option<String>,
        users: usize,
        roles: usize,
    },
    OwnCasChanged {
        host: HostId,
        keyspaces: usize,
    },
}

/// Who asks for a change, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cause {
    /// Who.
    pub origin: Origin,
    /// Why, in the words of the command.
    pub reason: String,
}

/// What a policy's moves were judged by.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Standard {
    /// Who proposed them.
    pub origin: Origin,
    /// The policy's name.
    pub policy: String,
    /// The forecaster's name; empty if all of the policy's count as one.
    pub model: String,
    /// How many of the last moves count.
    pub moves: u32,
    /// The share of the predicted gain that they must reach.
    pub share_ppm: u32,
}

impl Fact {
    /// What the state holds of it under a cluster version: its text or itself, never both.
    pub(crate) fn stored(self, version: ClusterVersion) -> (Option<String>, Option<Self>) {
        match version >= ClusterVersion::GUARANTEES {
            true => (None, Some(self)),
            false => (Some(self.stored_text(version)), None),
        }
    }

    /// When a variant is reworded, its old text gets an arm here. Otherwise replicas that replay an entry with
    /// different builds diverge.
    fn stored_text(&self, version: ClusterVersion) -> String {
        match self {
            Self::HostCondition {
                host,
                condition: Condition::Impaired,
            } if version < ClusterVersion::DEGRADED_HOSTS => {
                format!("{host} is short of memory or has a slow disk")
            }
            Self::MoverRuleLearned { name } => {
                format!("collection {name} has learned a new rule for moving its entities")
            }
            Self::MoverRuleFixed { name } => {
                format!("collection {name} is back at the fixed rule for moving its entities")
            }
            _ => self.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct StoredTexts;

    impl goldenscript::Runner for StoredTexts {
        type Command = goldenscript::Command;

        fn run(
            &mut self,
            command: &Self::Command,
            _: &goldenscript::Context,
        ) -> Result<String, Box<dyn std::error::Error>> {
            let fact: Fact = serde_json::from_str(&command.name)?;
            Ok(fact.stored_text(ClusterVersion(8)))
        }
    }

    #[test]
    fn stored_facts_and_texts_stay_as_they_are() {
        goldenscript::run(&mut StoredTexts, "testscripts/facts").unwrap();
    }
}
