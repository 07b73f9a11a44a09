//! The size limits that a host checks before it proposes a command.
//!
//! Applying has tighter limits for most fields, but by then every replica has stored the entry. This check walks
//! the encoding instead of the types, so a new command or field is bounded without being named here.

use serde_json::Value;

use crate::codec::HEADER_BYTES;
use crate::{MODEL_BYTES_MAX, Refusal};

/// The size of an encoded command.
pub const COMMAND_BYTES_MAX: usize = 1 << 20;
/// The size of a cluster's first entry, which holds all initial split keys.
pub const FIRST_ENTRY_BYTES_MAX: usize = 17 << 20;
const TEXT_BYTES_MAX: usize = 4 << 10;
/// The longest key that can be configured, and its successor. Initial split keys are encoded as lists.
const LIST_ITEMS_MAX: usize = (64 << 10) + 1;

/// Checks the result of [`encode`](crate::encode).
///
/// # Errors
/// If it is longer than `bytes_max`, or one of its texts or lists is too long.
pub fn check_sizes(encoded: &[u8], bytes_max: usize) -> Result<(), Refusal> {
    check_length("the encoded request", encoded.len(), bytes_max)?;
    let body = serde_json::from_slice(encoded.get(HEADER_BYTES..).unwrap_or_default());
    check_field(
        "the request",
        &body.map_err(|error| Refusal::Invalid(error.to_string()))?,
    )
}

fn check_field(name: &str, value: &Value) -> Result<(), Refusal> {
    match value {
        Value::String(text) => match name {
            "file" => check_length("the model", text.len(), MODEL_BYTES_MAX),
            // In hexadecimal.
            "at" => check_length("a split key", text.len() / 2, LIST_ITEMS_MAX),
            "start" | "end" => check_length("a key", text.len() / 2, LIST_ITEMS_MAX),
            _ => check_length(name, text.len(), TEXT_BYTES_MAX),
        },
        Value::Array(items) => {
            let name = if name == "SplitAt" { "a split key" } else { name };
            check_length(name, items.len(), LIST_ITEMS_MAX)?;
            items.iter().try_for_each(|item| check_field(name, item))
        }
        Value::Object(fields) => fields.iter().try_for_each(|(key, value)| {
            check_length(name, key.len(), TEXT_BYTES_MAX)?;
            check_field(key, value)
        }),
        Value::Null | Value::Bool(_) | Value::Number(_) => Ok(()),
    }
}

fn check_length(what: &str, length: usize, limit: usize) -> Result<(), Refusal> {
    let too_long = || Refusal::Invalid(format!("{what} has a length of {length}; the limit is {limit}"));
    (length <= limit).then_some(()).ok_or_else(too_long)
}
