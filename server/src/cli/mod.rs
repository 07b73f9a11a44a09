//! The command line of `godwit`: its verbs, their flags and the help an operator reads.
//!
//! Parsing only. Nothing here connects, reads a file or decides; `--connect` falls back to
//! `GODWIT_CONNECT`, which clap reads. Flags nobody knows end the program before anything happens.

mod admin;
mod backup;
mod cluster;
mod collection;
mod demo;
mod dev;
mod elect;
mod encoding;
mod etcd_flags;
mod help;
mod hints;
mod host_names;
mod keyspace;
mod kv;
mod model;
mod moment;
mod partition;
mod plan;
mod rules;
mod security;
mod serve;
mod tools;
mod top;
mod units;
mod windows;

pub use admin::{
    AdminArgs, AdminVerb, BetArg, CancelArgs, DecommissionArgs, EraseArgs, ExplainArgs, HistoryArgs,
    HostArgs, HostsArgs, LeaveArgs, LimitsArgs, MergeArgs, MigrationsArgs, MoveArgs, MoveHomeArgs, OriginArg,
    PauseArgs, PlanArgs, RateArg, RecoverArgs, ReplicasArgs, ScrubArgs, ShadowArgs, ShardsArgs, SplitArgs,
    TrustArgs,
};
pub use backup::{
    BackupAbandonArgs, BackupArgs, BackupCreateArgs, BackupFollowArgs, BackupListArgs, BackupPointArgs,
    BackupPruneArgs, BackupRestoreArgs, BackupVerb, BackupVerifyArgs,
};
pub use cluster::{Cli, Command, CompletionsArgs, ConnectArgs, InitArgs, InitRanges, ManArgs};
pub use collection::{CollectionArgs, CollectionScanArgs, CollectionVerb, CollectionWatchArgs, EntityArg};
pub use demo::DemoArgs;
pub use dev::DevArgs;
pub use elect::{ElectVerb, LeaderArgs, TermArgs};
pub(crate) use encoding::from_hex;
pub use encoding::{Encoding, EncodingError};
pub(crate) use help::with_help_layout;
pub(crate) use hints::with_hint;
pub(crate) use host_names::HostNames;
pub use keyspace::{KeyspaceArgs, KeyspaceImportArgs, KeyspaceSettings, KeyspaceVerb};
pub use kv::{
    AddArgs, AppendArgs, CasArgs, CasExpect, ChangesArgs, CompactArgs, DeleteArgs, GetArgs, KeyHistoryArgs,
    KvArgs, KvVerb, LeaseArgs, LeaseOf, LeaseVerb, PutArgs, ReadChoice, ScanArgs, TxnArgs, WatchArgs,
};
pub use model::{
    ClusterModelVerb, ModelActivateArgs, ModelArgs, ModelEvalArgs, ModelKeepArgs, ModelListArgs,
    ModelLogArgs, ModelRollbackArgs, ModelStatusArgs, ModelTrainArgs, ModelVerb,
};
pub use moment::Moment;
pub use partition::{PartitionArgs, PartitionSources};
pub use plan::{OfflinePlanArgs, OfflinePlanVerb, SimulateArgs};
pub use rules::{ReadsArg, RulesArgs, RulesVerb, ShiftArgs, StandbyArgs, SurviveArg};
pub use security::{
    AccessArg, CertArgs, CertVerb, CredentialArgs, GrantKeysArgs, IssueArgs, ModeArg, NewPasswordArgs,
    RealmArgs, RoleVerb, SecurityArgs, SecurityVerb, UserVerb,
};
pub use serve::ServeArgs;
pub use tools::{BundleArgs, CanStopArgs, HotArgs, ImportArgs, LockArgs, RangeArgs, VersionArgs};
pub use top::TopArgs;
pub use units::parse_with_units;
pub(crate) use units::{require_units, with_units};
pub use windows::{DayArg, WindowAddArgs, WindowArgs, WindowRemoveArgs, WindowVerb};
