//! The key and value in each row of a file for `kv import`.
//!
//! JSON is stored as it is written, so that numbers keep their digits and objects their order.

use std::collections::BTreeMap;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use client::Expiry;
use ml::table::{Input, Object, Objects, Options, Reporter, excerpt};
use serde::de::{DeserializeOwned, IgnoredAny};

use super::VerbError;
use super::input::{self, Octets};
use crate::cli::ImportArgs;

/// A pair to write.
pub(super) struct Record {
    pub(super) line: u64,
    pub(super) entity: Option<String>,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    /// The key had a lease when it was exported.
    pub(super) is_leased: bool,
    pub(super) expiry: Expiry,
    pub(super) remark: Option<Remark>,
}

/// What the user should know of how rows were read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum Remark {
    #[error("this is an export of Consul: values are decoded from base64, and flags are dropped")]
    Consul,
    #[error("the field `entity` selects no entity beside --key-field or --value-field")]
    IgnoredEntity,
}

#[derive(Debug, thiserror::Error)]
enum RowError {
    #[error("expected one JSON object per line")]
    NotAnObject,
    #[error("{}", .0.to_string().replace(" at line 1 column ", " at column "))]
    Json(#[from] serde_json::Error),
    #[error("missing field `{}`; see --key-field and --value-field", .0.escape_debug())]
    Missing(String),
    #[error("the field {} appears twice", excerpt(.0))]
    Repeated(String),
    #[error("the key {} is neither a string nor a number", excerpt(.0))]
    KeyType(String),
    #[error("a key must not be empty")]
    EmptyKey,
    #[error("expires_at_ms is {}, not a Unix time in milliseconds", excerpt(.0))]
    Expiry(String),
    #[error("the entity {} differs from --entity; change it in the file, or leave the flag out", excerpt(.0))]
    OtherEntity(String),
    #[error(
        "the row has the fields of Consul's export, but its value is not base64; --value-field value stores it as it is"
    )]
    Base64,
}

/// The records of a file, in bounded memory.
pub(super) struct Records<'a> {
    entity: Option<&'a str>,
    args: &'a ImportArgs,
    objects: Objects,
}

impl<'a> Records<'a> {
    pub(super) fn open(
        entity: Option<&'a str>,
        args: &'a ImportArgs,
        reporter: Reporter,
    ) -> Result<Self, VerbError> {
        let options = Options {
            reporter,
            ..Options::default()
        };
        let stream = input::open(&args.file).map_err(VerbError::in_file(&args.file))?;
        let required = Vec::from_iter(std::iter::once(key_field(args)).chain(value_field(args)));
        let headers: &[&[&str]] = match is_export(args) {
            true => &[
                &["entity", "entity_key", "value"],
                &["entity", "key", "value"],
                &required,
            ],
            false => &[&required],
        };
        let objects = Objects::open_any(Input::new(stream, &args.file, &options), headers)
            .map_err(|error| unreadable(&args.file, error))?;
        Ok(Self {
            entity,
            args,
            objects,
        })
    }

    pub(super) fn next(&mut self) -> Result<Option<Record>, VerbError> {
        let path = &self.args.file;
        let Some(object) = self
            .objects
            .next_object()
            .map_err(|error| unreadable(path, error))?
        else {
            return Ok(None);
        };
        let in_line = |error: RowError| unreadable(path, format!("line {}: {error}", object.line));
        record_of(&object, self.entity, self.args)
            .map(Some)
            .map_err(in_line)
    }
}

fn unreadable(path: &Path, reason: impl ToString) -> VerbError {
    VerbError::Document {
        path: path.to_owned(),
        reason: reason.to_string(),
    }
}

fn key_field(args: &ImportArgs) -> &str {
    args.key_field.as_deref().unwrap_or("key")
}

/// Otherwise the rows are an application's own, in which "hex", "lease" and "entity" are fields like any other.
fn is_export(args: &ImportArgs) -> bool {
    args.key_field.is_none() && args.value_field.is_none()
}

/// `None` if the whole row is the value.
fn value_field(args: &ImportArgs) -> Option<&str> {
    args.value_field
        .as_deref()
        .or(args.key_field.is_none().then_some("value"))
}

fn record_of(object: &Object<'_>, target: Option<&str>, args: &ImportArgs) -> Result<Record, RowError> {
    let fields = fields_of(&object.json)?;
    let field = |name: &str| {
        let found = nested_field(&fields, name).filter(|json| *json != "null");
        found.ok_or_else(|| RowError::Missing(name.to_owned()))
    };
    let is_export = is_export(args);
    let is_octets = |json: &str| {
        json.starts_with('"') || is_export && fields_of(json).is_ok_and(|inner| inner.keys().eq(["hex"]))
    };
    let bytes_of = |json: &str| match is_octets(json) {
        true => serde_json::from_str::<Octets>(json).map(Bytes::from),
        false => Ok(json.to_owned().into()),
    };
    // An empty cell of CSV is an absent field.
    let filled = |name: &str| field(name).ok().filter(|json| *json != r#""""#);
    let named = filled("entity");
    let (entity, key) = match (named, filled("entity_key")) {
        (Some(name), entity_key) if is_export => {
            let name: String = serde_json::from_str(name)?;
            if target.is_some_and(|target| target != name.as_str()) {
                return Err(RowError::OtherEntity(name));
            }
            (Some(name), entity_key.map_or_else(|| field("key"), Ok)?)
        }
        (None, Some(_)) if is_export && filled("key").is_none() => {
            return Err(RowError::Missing("entity".to_owned()));
        }
        _ => (target.map(str::to_owned), field(key_field(args))?),
    };
    if !is_octets(key) && !key.starts_with(|first: char| first == '-' || first.is_ascii_digit()) {
        return Err(RowError::KeyType(key.to_owned()));
    }
    let key = bytes_of(key)?;
    if key.is_empty() {
        return Err(RowError::EmptyKey);
    }
    let expires_at = field("expires_at_ms").ok().filter(|_| is_export);
    let expiry = match expires_at.map(|json| json.trim_matches('"')) {
        None | Some("" | "0") => Expiry::Never,
        Some(text) => Expiry::AtUnixMs(text.parse().map_err(|_| RowError::Expiry(text.to_owned()))?),
    };
    let mut value = bytes_of(value_field(args).map_or(Ok(&*object.json), field)?)?;
    let mut remark = (named.is_some() && !is_export).then_some(Remark::IgnoredEntity);
    if is_export && is_consuls(&fields) {
        value = BASE64_STANDARD
            .decode(value)
            .map_err(|_| RowError::Base64)?
            .into();
        remark = Some(Remark::Consul);
    }
    Ok(Record {
        entity,
        remark,
        expiry,
        line: object.line,
        key: [args.prefix.as_bytes(), &key].concat().into(),
        value,
        is_leased: is_export && field("lease").is_ok_and(|id| !matches!(id.trim_matches('"'), "" | "0")),
    })
}

/// Whether this is a row of `consul kv export`.
fn is_consuls(fields: &BTreeMap<String, &str>) -> bool {
    let is_known =
        |name: &String| ["key", "flags", "value", "namespace", "partition"].contains(&name.as_str());
    fields
        .get("flags")
        .is_some_and(|flags| flags.parse::<u64>().is_ok())
        && fields.keys().all(is_known)
}

/// A field by its name, or else by a path such as `_id.$oid`.
fn nested_field<'a>(fields: &BTreeMap<String, &'a str>, name: &str) -> Option<&'a str> {
    fields.get(name).copied().or_else(|| {
        let (outer, inner) = name.split_once('.')?;
        nested_field(&fields_of(fields.get(outer)?).ok()?, inner)
    })
}

/// The fields of an object, each with the text of its value.
fn fields_of(json: &str) -> Result<BTreeMap<String, &str>, RowError> {
    let mut rest = json.strip_prefix('{').ok_or(RowError::NotAnObject)?;
    serde_json::from_str::<IgnoredAny>(json)?;
    let mut fields = BTreeMap::new();
    while !rest.trim_start().starts_with('}') {
        let (name, _) = take_value::<String>(&mut rest)?;
        let (IgnoredAny, text) = take_value(&mut rest)?;
        if fields.insert(name.clone(), text).is_some() {
            return Err(RowError::Repeated(name));
        }
    }
    Ok(fields)
}

/// Takes the next name or value from the inside of a valid object.
fn take_value<'a, T: DeserializeOwned>(rest: &mut &'a str) -> Result<(T, &'a str), RowError> {
    let json = rest.trim_start().trim_start_matches([',', ':']).trim_start();
    let mut values = serde_json::Deserializer::from_str(json).into_iter();
    let value = values.next().ok_or(RowError::NotAnObject)??;
    let (text, after) = json.split_at(values.byte_offset());
    *rest = after;
    Ok((value, text))
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn fields_keep_their_text() {
        let values = [
            "1.50",
            "-1e999",
            "123456789012345678901234",
            r#""\",}é""#,
            r#"{"b": [1, {}],"a":0}"#,
            "true",
        ];
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let gap = ["", " ", "\t "][rng.random_range(0..3)];
            let field = |number| (format!(":{number}}}"), values[rng.random_range(0..values.len())]);
            let expected = BTreeMap::from_iter((0..seed % 5).map(field));
            let written = expected
                .iter()
                .map(|(name, value)| format!("{gap}{name:?}{gap}:{gap}{value}{gap}"));
            let json = format!("{{{}}}", Vec::from_iter(written).join(","));
            assert_eq!(fields_of(&json).unwrap(), expected, "{json}");
            assert!(fields_of(&json[..json.len() - 1]).is_err(), "{json}");
        }
    }
}
