//! `godwit admin rules`, `standby` and `shift`.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgAction, ArgGroup, Args, Subcommand};

use crate::cli::{ReadsArg, SurviveArg};

/// Flags of `godwit admin rules`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RulesArgs {
    /// The change; without one, the rules are shown.
    #[command(subcommand)]
    pub verb: Option<RulesVerb>,
    /// How keys are written.
    #[command(flatten)]
    pub encoding: crate::cli::Encoding,
    /// Reason for the change, kept in the history
    #[arg(long, global = true, default_value = "", hide_default_value = true)]
    pub reason: String,
}

/// Changes of the placement rules.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum RulesVerb {
    /// Change the rules for all shards
    #[command(group = ArgGroup::new("rule").required(true).multiple(true))]
    Set {
        /// The failure that every shard must stay available through
        #[arg(long, group = "rule", value_name = "GOAL")]
        survive: Option<SurviveArg>,
        /// Voters per shard, 1 to 7
        #[arg(long, group = "rule", value_name = "R")]
        replication_factor: Option<u32>,
        /// The most standbys per shard, 0 to 8
        #[arg(long, group = "rule", value_name = "N")]
        standbys_max: Option<u32>,
        /// How reads are made linearizable
        #[arg(long, group = "rule", value_name = "RULE")]
        reads: Option<ReadsArg>,
    },
    /// Set the rules of a prefix, and keep those that are not named; waits until --regions holds
    #[command(group = ArgGroup::new("rule").required(true).multiple(true))]
    Prefix {
        /// The prefix; "" for all keys
        prefix: String,
        /// The only regions that may hold replicas
        #[arg(long, group = "rule", value_name = "REGION,REGION", value_delimiter = ',')]
        regions: Vec<String>,
        /// The region that holds the home whenever it can
        #[arg(long, group = "rule", value_name = "REGION")]
        home: Option<String>,
        /// Remove its home region
        #[arg(long, group = "rule", conflicts_with = "home")]
        no_home: bool,
        /// The failure that its keys must stay available through, whatever the cluster's goal
        #[arg(long, group = "rule", value_name = "GOAL")]
        survive: Option<SurviveArg>,
        /// Remove its survival goal, so that it inherits one again
        #[arg(long, group = "rule", conflicts_with = "survive")]
        no_survive: bool,
        /// Let keys leave the regions that they are confined to
        #[arg(long)]
        widen: bool,
        /// How reads are made linearizable
        #[arg(long, group = "rule", value_name = "RULE")]
        reads: Option<ReadsArg>,
    },
    /// Remove the regions, home and survival goal of a prefix, or else its read rule
    Remove {
        /// The prefix
        prefix: String,
        /// Remove only its read rule
        #[arg(long)]
        reads: bool,
        /// Let its keys leave the regions that they are confined to
        #[arg(long)]
        widen: bool,
    },
    /// Switch partitioning by affinity on or off; it is on in new clusters and off in upgraded ones
    Affinity {
        /// Whether shards are split by region and for the model, and merged again
        #[arg(value_name = "STATE", action = ArgAction::Set, value_parser = on_or_off())]
        on: bool,
    },
    /// Keep the keys with a prefix in one shard
    Together {
        /// The prefix; "" for all keys
        prefix: String,
        /// Remove this rule instead
        #[arg(long)]
        remove: bool,
    },
}

/// Flags of `godwit admin standby`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(group = ArgGroup::new("change").required(true))]
pub struct StandbyArgs {
    /// The shard's id
    pub shard: u64,
    /// Add a standby on this host, by id or address
    #[arg(long, group = "change", value_name = "HOST")]
    pub add: Option<u64>,
    /// Remove the standby from this host, by id or address
    #[arg(long, group = "change", value_name = "HOST")]
    pub remove: Option<u64>,
    /// Reason for the change, kept in the history
    #[arg(long, default_value = "", hide_default_value = true)]
    pub reason: String,
}

/// Flags of `godwit admin shift`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShiftArgs {
    /// The shard's id
    pub shard: u64,
    /// Ids or addresses of the new voters, the new home first; each has a voter or a standby
    #[arg(long, required = true, value_name = "HOST,HOST", value_delimiter = ',')]
    pub voters: Vec<u64>,
    /// Reason for the change, kept in the history
    #[arg(long, default_value = "", hide_default_value = true)]
    pub reason: String,
}

fn on_or_off() -> impl TypedValueParser<Value = bool> {
    PossibleValuesParser::new(["on", "off"]).map(|state| state == "on")
}
