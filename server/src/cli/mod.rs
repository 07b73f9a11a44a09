//! The command line of `godwit`: its root, the values that several [commands](crate::commands) take,
//! and the help an operator reads.
//!
//! Parsing only. Nothing here connects, reads a file or decides; `--connect` falls back to
//! `GODWIT_CONNECT`, which clap reads. Flags nobody knows end the program before anything happens.

mod encoding;
mod etcd_flags;
mod help;
mod hints;
mod host_names;
pub(crate) mod moment;
pub(crate) mod root;
mod rule_values;
pub(crate) mod units;

pub(crate) use encoding::from_hex;
pub use encoding::{Encoding, EncodingError};
pub(crate) use help::with_help_layout;
pub(crate) use hints::with_hint;
pub(crate) use host_names::HostNames;
pub use moment::Moment;
pub use root::{Cli, Command, ConnectArgs};
pub use rule_values::{ReadsArg, SurviveArg};
pub use units::parse_with_units;
pub(crate) use units::{require_units, with_units};
