//! The flags of `godwit kv import`.

use std::path::PathBuf;

use clap::Args;

/// Flags of `kv import`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ImportArgs {
    /// CSV with a header, or JSON in any layout; - is standard input
    #[arg(default_value = "-")]
    pub file: PathBuf,
    /// The column or field that holds the key, such as id, _id.$oid or users.*.id [default: key]
    #[arg(long, value_name = "NAME")]
    pub key_field: Option<String>,
    /// The column or field that holds the value [default: value; with --key-field, the whole row as JSON]
    #[arg(long, value_name = "NAME")]
    pub value_field: Option<String>,
    /// Text to put before each key, such as user/
    #[arg(long, default_value = "", hide_default_value = true)]
    pub prefix: String,
    /// The collection of the entities whose ids --entity-field holds
    #[arg(long, value_name = "NAME", requires = "entity_field")]
    pub collection: Option<String>,
    /// The column or field that names each row's entity. Unless rows have a key and a value, each other
    /// column becomes a key
    #[arg(long, value_name = "NAME")]
    pub entity_field: Option<String>,
    /// The column or field that holds the region to put each entity in
    #[arg(long, value_name = "NAME", requires = "entity_field")]
    pub region_field: Option<String>,
    /// The column or field that holds each row's expiry: a time, or a TTL under a name such as ttl; or none
    #[arg(long, value_name = "NAME")]
    pub expiry_field: Option<String>,
    /// A column or field to neither honour nor store, except within a whole row; may be repeated
    #[arg(long, value_name = "NAME")]
    pub ignore_field: Vec<String>,
}
