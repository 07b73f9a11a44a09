//! Reads tables as people and their tools write them. `docs/reference/input-files.md` lists the forms.
//!
//! An [`Input`] is decompressed and cut into lines of bounded length. The table reader finds the header, and
//! with it the separator and the columns. Each file format is a list of columns on top of that.
//!
//! A value with two plausible readings is an [`Error`] that names its line and column. Whatever is skipped
//! or assumed goes to the [`Reporter`]. This crate knows nothing of shards, windows or clusters.

mod args;
mod columns;
mod error;
mod formats;
mod input;
mod json;
mod lines;
mod number;
mod order;
mod record;
mod report;
mod row;
mod span;
mod table;
mod text;
mod time;
mod web_log;

pub use args::InputArgs;
pub use columns::fold;
pub use error::{Error, Problem};
pub use formats::accesses::{AccessLogEntry, Accesses};
pub use formats::addresses::{AddressRow, read_addresses};
pub use formats::objects::{Content, Object, Objects, Wanted};
pub use formats::places::{HostRow, Place, read_hosts, read_origins, read_zones};
pub use formats::round_trips::{RoundTrips, ZONES_MAX, read_round_trips};
pub use formats::split_keys::{read_split_keys, split_key_line};
pub use input::{Input, Options, rereadable_bytes};
pub use order::{REORDER_ROWS, Reorder};
pub use report::{Reporter, Stage, is_report};
pub use span::{Span, SpanError};
pub use text::{as_argument, excerpt, find_name, spreadsheet_text};
pub use time::{Epoch, TimeUnit, utc};
