//! Where every shard of the cluster lives, and how that changes.
//!
//! The placement group's log holds every decision; [`Placement`] is what the log comes to. Four parts, all pure:
//!
//! - The state machine: [`Placement::apply`] takes one [`Command`] and answers with a [`Response`]. It knows hosts,
//!   shards with their replicas and homes, epochs, rules, limits and migrations, and refuses whatever would break an
//!   invariant (I1 to I8, `check`), equally on every replica.
//! - The procedure: [`next_actions`] says what the controller should order or write next for a migration, given the
//!   log and one [`Observation`]. A controller that dies is replaced by one that knows nothing else.
//! - Proposals: [`repairs`] and [`placement_group_target`] from the rules, [`planner`] from a forecast. They are
//!   wishes; `apply` decides. `departure` says whether a host can leave, and what it still holds.
//! - What came of them: `trust` holds what a move was predicted to save against what it saved, and says who may propose;
//!   `hours` says when a bet on the future may start.
//!
//! A migration is a row of states (`migration`), each left on evidence: intent entry, idempotent order, evidence entry.
//! The point of no return is the commit of the new voters in the shard's own log, never an entry here: this log holds
//! intent and routing, the shard's log orders data.
//!
//! What this crate does not know: Raft (it sees terms, memberships and log indexes as numbers), sockets, disks, clocks,
//! threads, chance and floats. Mechanism time arrives stamped in commands and as an argument; workload time arrives as
//! windows. It cannot tell whether evidence is true: whoever observes must report only what is committed.
//!
//! New kinds of entries wait for the [`ClusterVersion`]. Operators constrain placement by an [`Intent`].
//!
//! Start reading at `migration`, then `apply/advance`, then a script in `testscripts/migration`.

mod aborts;
mod adoption;
mod apply;
pub mod auth;
mod backlog;
mod check;
mod codec;
mod collection;
mod command;
mod condition;
mod data_limits;
mod departure;
mod fact;
mod fit;
mod history;
mod hours;
mod ids;
mod intent;
mod jurisdiction;
mod keyspace;
mod lineage;
mod migration;
mod model;
mod models;
mod own_shard;
pub mod planner;
mod probation;
mod procedure;
mod reads;
mod recovery;
mod rejoin;
mod repair;
mod response;
mod restores;
mod room;
mod rules;
mod seeded_bug;
mod settings;
mod sizes;
mod slots;
mod splitting;
mod spread;
mod state;
mod tolerance;
mod trust;
mod version;

pub use adoption::{FoundShard, Members, Unconfirmed};
pub use apply::jurisdictions::Widening;
pub use apply::rebuild::{Era, Rebuild};
pub use backlog::{Work, backlog};
pub use check::{Invariant, Violation};
pub use codec::{DecodeError, FORMAT_VERSION, decode, decode_state, encode, encode_state};
pub use collection::{CollectionChange, CollectionError, Collections, MoverChoice, RegionSlot};
pub use command::{Advance, Bootstrap, Command, NewHost, Partition, SHARDS_MAX};
pub use condition::{Condition, DiskSpace, Memory, Reading, Readings};
pub use data_limits::DataLimits;
pub use departure::{Holdup, Remnant, emptied_hosts, last_copy_refusal, last_intact_copy_refusal, remnants};
pub use fact::{Cause, Fact, Standard};
pub use fit::ShardRule;
pub use history::{Dropped, EVENTS_MAX, EventKind, History, HistoryEvent, HistoryLimits, Totals};
pub use hours::{DAY_MINUTES, HOURS_MAX, Hours, HoursChange, Weekday};
pub use ids::{ControllerTerm, HostId, MigrationId, Region, ReplicaId, ShardId, WindowId, Zone};
pub use intent::{Intent, PrefixRule, RulesChange, RulesError, Survival};
pub use jurisdiction::{Confinement, Delay, Scope, Unmeetable};
pub use keyspace::{Keyspace, KeyspaceChange, KeyspaceError};
pub use lineage::{Lineage, Roster};
pub use migration::{
    AbortReason, Evidence, LagSample, MergePlan, Migration, MigrationKind, MigrationState, Placed, Proposal,
    ProposalKind, Reasons, STEPS_MAX, SplitPlan, Step,
};
pub use model::{
    AFFINITY_TOTAL_PPM, Admission, Affinity, Epoch, FirstRange, Host, HostAffinityScores, HostState,
    KeyRange, ObservedHome, Predecessor, Replica, Role, SHARD_CHANGES_MAX, Shard, ShardChange,
};
pub use models::{KeptModel, MODEL_BYTES_MAX, MODELS_MAX, ModelChange, ModelRecord, Models, ROLLBACKS_MAX};
pub use own_shard::{OWN_SHARDS_MAX, OWN_SHARDS_SHARE, OwnShard, OwnShardChange, may_take_own_shard};
pub use procedure::{
    Action, Fenced, HostView, LeaderView, Membership, MergeStep, Observation, Pacer, ReplicaProgress,
    WaitReason, next_actions, strays,
};
pub use reads::{Holders, ReadRule};
pub use recovery::{LogEnd, Recovery, Succession, recovery_refusal};
pub use repair::{Unmet, overdue_hosts, placement_group_target, repairs, repairs_within, unmet_rules};
pub use response::{Accepted, Refusal, Response, Slot, Tombstone};
pub use restores::{Restore, RestoreChange, Restores};
pub use room::Room;
pub use rules::{
    Limits, LimitsChange, Origin, REPLICATION_FACTOR_MAX, Rules, SETTING_MAX, SnapshotRate, Spread, Timeouts,
};
pub use settings::{SavedPolicy, SavedRights, Settings};
pub use sizes::{COMMAND_BYTES_MAX, FIRST_ENTRY_BYTES_MAX, check_sizes};
pub use slots::MoveQueue;
pub use splitting::{Boundary, SplitCause, Splitting, SplittingChange};
pub use state::{Controller, ENDED_MAX, Placement, Route};
pub use trust::{
    GainTotals, Layout, MeasuredGain, POLICIES_MAX, REACTIVE_POLICY, SPREAD_POLICY, Standing, TRIALS_MAX,
    TRUST_MOVES_MAX, TrackRecord, Trial, Trust, TrustLimits, VERDICTS_MAX, Verdict,
};
pub use version::{ClusterVersion, Versions};
