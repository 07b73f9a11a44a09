//! The fields that give a row its meaning in the dumps of Godwit, Redis, Workers KV and Consul.
//!
//! Such a field is honoured, or its file is refused. Dropping it would make a lock permanent or store base64.
//! Expiries have a [module of their own](super::expiry).

use std::borrow::Cow;

use base64::prelude::{BASE64_STANDARD, Engine};
use ml::table::{excerpt, fold};

use super::fields::{Fields, Raw, RowError};
use crate::cli::from_hex;

/// The fields of `consul kv export` and of Consul's HTTP API.
const CONSUL_FIELDS: &str = "key value flags namespace partition session lockindex createindex modifyindex";
/// Values of `encoding` that leave the value as it is. Most say how Redis held it in memory.
const PLAIN_ENCODINGS: &str = "utf8 ascii text plain none json string raw int embstr listpack listpackex ziplist \
                               zipmap quicklist quicklist2 linkedlist hashtable intset skiplist list set zset hash";

/// Takes the id of the lease, or of Consul's session, that the key would have ended with.
pub(crate) fn take_lease(fields: &mut Fields<'_>) -> bool {
    let id = ["lease", "lease_text"]
        .into_iter()
        .find_map(|name| fields.peek(name)?.text().ok()?.trim().parse::<f64>().ok());
    if id.is_some() {
        fields.take("lease");
        fields.take("lease_text");
    }
    let is_consuls = fields.has("lockindex") || fields.has("flags");
    id.is_some_and(|id| id != 0.0) || is_consuls && fields.take_filled("session").is_some()
}

/// Whether the row is Consul's. Other stores have numeric flags too, so base64 beside foreign fields is refused.
/// So is base64 beside empty flags, which Consul never writes.
pub(crate) fn is_consuls(fields: &Fields<'_>) -> Result<bool, RowError> {
    let may_be_number = |raw: &Raw<'_>| {
        !raw.is_filled()
            || raw
                .text()
                .is_ok_and(|text| text.trim_matches(' ').parse::<f64>().is_ok())
    };
    let Some(flags) = fields.peek("flags").filter(may_be_number) else {
        return Ok(false);
    };
    let doubt = match fields.names().find(|name| !is_among(CONSUL_FIELDS, name)) {
        _ if !flags.is_filled() => "its flags are empty. Set them to 0 to decode the values".to_owned(),
        Some(foreign) => format!(
            "it has the field {}. Name that in --ignore-field to decode them",
            excerpt(foreign)
        ),
        None => return Ok(true),
    };
    let value = fields.peek("value").unwrap_or(Raw::Cell("")).text()?;
    match !value.is_empty() && BASE64_STANDARD.decode(value.as_bytes()).is_ok() {
        true => Err(RowError::MaybeConsul(doubt)),
        false => Ok(false),
    }
}

/// Consul's API writes an empty value as null.
pub(crate) fn take_consuls_value(fields: &mut Fields<'_>) -> Result<Cow<'static, [u8]>, RowError> {
    fields.take("flags");
    let value = fields.take_filled("value").map(Raw::text).transpose()?;
    from_base64(value.unwrap_or_default().as_bytes(), "flags")
}

/// Takes the fields that name an encoding, and decodes `value` by them.
pub(crate) fn decoded<'a>(fields: &mut Fields<'_>, value: Cow<'a, [u8]>) -> Result<Cow<'a, [u8]>, RowError> {
    let mut text = |name| fields.take_filled(name).map(Raw::text).transpose();
    let (flag, encoding) = (text("base64")?, text("encoding")?);
    let is_base64 = match flag {
        Some(flag) if is_among("true t yes 1", &flag) => true,
        Some(flag) if !is_among("false f no 0", &flag) => {
            return Err(unclear("base64", flag, "true or false"));
        }
        _ => false,
    };
    match encoding {
        _ if is_base64 => from_base64(&value, "base64"),
        Some(name) if fold(&name) == "base64" => from_base64(&value, "encoding"),
        Some(name) if fold(&name) == "hex" => from_hex(&String::from_utf8_lossy(&value))
            .map(|bytes| Cow::Owned(bytes.into()))
            .map_err(|_| RowError::Undecodable {
                encoding: "hex",
                field: "encoding",
            }),
        Some(name) if !is_among(PLAIN_ENCODINGS, &name) => {
            Err(unclear("encoding", name, "base64, hex or utf-8"))
        }
        _ => Ok(value),
    }
}

fn from_base64(value: &[u8], field: &'static str) -> Result<Cow<'static, [u8]>, RowError> {
    let (bytes, encoding) = (BASE64_STANDARD.decode(value), "base64");
    bytes
        .map(Cow::Owned)
        .map_err(|_| RowError::Undecodable { encoding, field })
}

fn is_among(words: &str, name: &str) -> bool {
    let folded = fold(name);
    words.split(' ').any(|word| word == folded)
}

pub(crate) fn unclear(name: &str, text: Cow<'_, str>, expected: &'static str) -> RowError {
    let (name, text) = (name.to_owned(), text.into_owned());
    RowError::Unclear { name, text, expected }
}
