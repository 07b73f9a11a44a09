//! `godwit collection`.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use clap::{Args, Subcommand};
use client::SnapshotToken;

use crate::output::default_limit;

/// Flags of `godwit collection`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CollectionArgs {
    /// Print JSON, for scripts
    #[arg(long, global = true)]
    pub json: bool,
    /// The subcommand.
    #[command(subcommand)]
    pub verb: CollectionVerb,
}

/// The subcommands of `godwit collection`.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum CollectionVerb {
    /// Create a collection under the prefix NAME/, which must hold no keys
    Create {
        /// Up to 64 letters, digits, '.', '-' and '_'
        name: String,
        /// Keep every replica in these regions, by a rule for the prefix; waits until that holds
        #[arg(long, value_name = "REGION,...", value_delimiter = ',',
              value_parser = clap::builder::NonEmptyStringValueParser::new())]
        regions: Vec<String>,
    },
    /// List the collections with their regions, local accesses and moves
    List {
        /// Also count the entities in each region, which reads the whole directory
        #[arg(long)]
        count: bool,
    },
    /// Delete a collection that has no entities
    Delete {
        /// The collection
        name: String,
    },
    /// List all entities of a collection with their regions, one per line
    Entities {
        /// The collection
        name: String,
    },
    /// Read the keys of all entities, by id and then by key
    Scan(CollectionScanArgs),
    /// Print the changes of all entities as they are made, until interrupted or --count is reached
    Watch(CollectionWatchArgs),
    /// Compare where entities are stored with the directory; exits with 1 if a difference remains
    Check {
        /// The collection
        name: String,
        /// Repair the differences; a surplus copy is set aside under a new id
        #[arg(long)]
        repair: bool,
    },
    /// Show where an entity is, and why
    Explain(EntityArg),
    /// Move an entity, even a pinned one
    Move {
        /// The entity.
        #[command(flatten)]
        entity: EntityArg,
        /// The region to move it to
        region: String,
    },
    /// Stop an entity from moving by itself; its replicas may still lie in other regions
    Pin {
        /// The entity.
        #[command(flatten)]
        entity: EntityArg,
        /// The region to keep it in [default: where it is]
        region: Option<String>,
    },
    /// Let an entity move by itself again
    Unpin(EntityArg),
    /// Delete an entity with its keys
    Destroy(EntityArg),
}

/// Flags of `collection scan`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CollectionScanArgs {
    /// The collection
    pub name: String,
    /// Start at this id
    #[arg(long, value_name = "ID")]
    pub from: Option<String>,
    /// At most this many pairs; 0 is unlimited [default: 100 on a terminal, otherwise all]
    #[arg(long, value_name = "N", default_value_t = default_limit(100, 0), hide_default_value = true)]
    pub limit: u64,
    /// Read one instant, and print its token to standard error, or as the last line of JSON
    #[arg(long, conflicts_with = "snapshot")]
    pub print_snapshot: bool,
    /// Read in the snapshot with this token, from `collection scan --print-snapshot`
    #[arg(long, value_name = "TOKEN")]
    pub snapshot: Option<SnapshotToken>,
}

/// Flags of `collection watch`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CollectionWatchArgs {
    /// The collection
    pub name: String,
    /// Start with the changes that this snapshot lacks, from `collection scan --print-snapshot`
    #[arg(long, value_name = "TOKEN", conflicts_with = "resume")]
    pub snapshot: Option<SnapshotToken>,
    /// Start after the change that this resume token came with
    #[arg(long, value_name = "TOKEN", value_parser = parse_token)]
    pub resume: Option<Bytes>,
    /// Print a resume token after each batch of changes; JSON always has it
    #[arg(long)]
    pub print_tokens: bool,
    /// Exit after this many changes, and the rest of their batch
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub count: Option<u64>,
}

fn parse_token(text: &str) -> Result<Bytes, &'static str> {
    let token = BASE64_STANDARD.decode(text).map(Bytes::from);
    token.map_err(|_| "not a resume token of `collection watch`")
}

/// The name of an entity.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct EntityArg {
    /// The entity
    #[arg(value_name = "COLLECTION/ID")]
    pub name: String,
}
