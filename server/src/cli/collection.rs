//! `godwit collection`.

use clap::{Args, Subcommand};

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
    },
    /// List the collections with their regions, local accesses and moves
    List,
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

/// The name of an entity.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct EntityArg {
    /// The entity
    #[arg(value_name = "COLLECTION/ID")]
    pub name: String,
}
