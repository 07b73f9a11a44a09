//! JSON in which fields of bytes are UTF-8 text, for people. It is translated to and from protobuf's JSON mapping.

use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::{Kind, MessageDescriptor};
use serde_json::Value;
use tonic::{Code, Status};

use crate::failure::Reason;

/// These stay in base64.
const OPAQUE_FIELDS: [&str; 6] = ["token", "resume_token", "snapshot", "proof", "proofs", "ticket"];
/// A page can end at a shard's boundary, which need not be text even if all keys are.
const BOUND_FIELDS: [&str; 3] = ["next", "start", "end"];
/// Begins such a bound, whose base64 follows.
const ESCAPE: &str = "\0base64:";
const QUOTED_BYTES_MAX: usize = 64;

/// Turns a request's text into base64.
pub(crate) fn encode(document: &[u8], of: &MessageDescriptor) -> serde_json::Result<Vec<u8>> {
    let mut value: Value = serde_json::from_slice(document)?;
    rewrite::<serde_json::Error>(&mut value, of, &|name, text| {
        Ok(match text.strip_prefix(ESCAPE) {
            Some(encoded) if BOUND_FIELDS.contains(&name) => encoded.to_owned(),
            _ => BASE64_STANDARD.encode(text),
        })
    })?;
    serde_json::to_vec(&value)
}

/// Turns a response's base64 into text. Refuses bytes that are not UTF-8.
pub fn decode(document: Vec<u8>, of: &MessageDescriptor) -> Result<Vec<u8>, Status> {
    let mut value: Value = serde_json::from_slice(&document).map_err(internal)?;
    drop(document);
    rewrite::<Status>(&mut value, of, &decode_field)?;
    serde_json::to_vec(&value).map_err(internal)
}

fn decode_field(name: &str, encoded: &str) -> Result<String, Status> {
    let is_bound = BOUND_FIELDS.contains(&name);
    match String::from_utf8(BASE64_STANDARD.decode(encoded).map_err(internal)?) {
        Ok(text) if !(is_bound && text.starts_with(ESCAPE)) => Ok(text),
        Err(error) if !is_bound => {
            let bytes = error.as_bytes();
            let shown = bytes[..bytes.len().min(QUOTED_BYTES_MAX)].escape_ascii();
            let message = format!(
                "the stored `{name}` that begins with \"{shown}\" is not UTF-8: read it without `godwit-encoding: text`"
            );
            Err(Reason::NotText.status(Code::FailedPrecondition, message))
        }
        _ => Ok(format!("{ESCAPE}{encoded}")),
    }
}

/// Converts each field of bytes, given its name. What does not fit the descriptor is left for the parser to refuse.
fn rewrite<E>(
    value: &mut Value,
    of: &MessageDescriptor,
    convert: &dyn Fn(&str, &str) -> Result<String, E>,
) -> Result<(), E> {
    for (name, value) in value.as_object_mut().into_iter().flatten() {
        let field = of
            .get_field_by_json_name(name)
            .or_else(|| of.get_field_by_name(name));
        let Some(field) = field.filter(|field| !OPAQUE_FIELDS.contains(&field.name())) else {
            continue;
        };
        let items = match value {
            Value::Array(items) => items.as_mut_slice(),
            single => std::slice::from_mut(single),
        };
        for item in items {
            match (field.kind(), item) {
                (Kind::Bytes, Value::String(text)) => *text = convert(field.name(), text.as_str())?,
                (Kind::Message(inner), item) => rewrite(item, &inner, convert)?,
                _ => {}
            }
        }
    }
    Ok(())
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}
