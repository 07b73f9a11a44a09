//! The fields that give a row its meaning in the dumps of Godwit, Redis, Workers KV and Consul.
//!
//! Such a field is honoured, or its file is refused. Dropping it would make a session permanent or store base64.

use std::borrow::Cow;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use client::Expiry;
use ml::table::{excerpt, fold};

use super::import_fields::{Fields, Raw, RowError};
use crate::cli::from_hex;

/// What a number in a field of expiry counts.
#[derive(Clone, Copy)]
enum Clock {
    SecondsLeft,
    MillisecondsLeft,
    UnixMs,
    /// In seconds or milliseconds, by its size, or a date.
    Unix,
}

/// [Folded](fold) names. The first that gives a row an expiry decides, so Workers KV's TTL precedes its time.
const EXPIRIES: [(&str, Clock); 13] = [
    ("expiresatms", Clock::UnixMs),
    ("expirationttl", Clock::SecondsLeft),
    ("expiration", Clock::Unix),
    ("expireat", Clock::Unix),
    ("expiresat", Clock::Unix),
    ("expiretime", Clock::Unix),
    ("expiry", Clock::Unix),
    ("pexpireat", Clock::UnixMs),
    ("pexpiretime", Clock::UnixMs),
    ("pttl", Clock::MillisecondsLeft),
    ("ttlms", Clock::MillisecondsLeft),
    ("ttlseconds", Clock::SecondsLeft),
    ("ttl", Clock::SecondsLeft),
];
const EXPIRED: Expiry = Expiry::AtUnixMs(1);

/// The fields of `consul kv export` and of Consul's HTTP API.
const CONSUL_FIELDS: &str = "key value flags namespace partition session lockindex createindex modifyindex";
/// Values of `encoding` that leave the value as it is. Most say how Redis held it in memory.
const PLAIN_ENCODINGS: &str = "utf8 ascii text plain none json string raw int embstr listpack listpackex ziplist \
                               zipmap quicklist quicklist2 linkedlist hashtable intset skiplist list set zset hash";

/// Takes the fields of expiry that have a known name.
pub(super) fn take_expiry(fields: &mut Fields<'_>) -> Result<Expiry, RowError> {
    let rank = |name: &str| {
        let folded = fold(name);
        EXPIRIES.iter().position(|(known, _)| *known == folded)
    };
    let known = fields
        .unused()
        .filter_map(|(name, _)| Some((rank(name)?, name.to_owned())));
    let mut known = Vec::from_iter(known);
    known.sort();
    let mut first = Expiry::Never;
    for (_, name) in known {
        let expiry = take_expiry_in(fields, &name)?;
        if first == Expiry::Never {
            first = expiry;
        }
    }
    Ok(first)
}

/// Takes one field as the expiry. Under an unknown name it is a time.
pub(super) fn take_expiry_in(fields: &mut Fields<'_>, name: &str) -> Result<Expiry, RowError> {
    let Some(raw) = fields.take_filled(name) else {
        return Ok(Expiry::Never);
    };
    let (text, folded) = (raw.text()?, fold(name));
    let known = EXPIRIES.iter().find(|(known, _)| *known == folded);
    let clock = known.map_or(Clock::Unix, |(_, clock)| *clock);
    if raw.is_string() && may_group_thousands(text.trim()) {
        return Err(unclear(
            name,
            text,
            "clearly thousands or a fraction; write a whole number",
        ));
    }
    let expiry = match text.trim().parse::<f64>() {
        // Redis rounds the last half second to 0. Elsewhere a TTL of 0 often means none.
        Ok(0.0) if folded == "ttl" && fields.has("type") => Some(EXPIRED),
        Ok(number) => clock.expiry(number),
        Err(_) => expiry_at(text.trim()),
    };
    expiry.ok_or_else(|| unclear(name, text, clock.expected()))
}

/// A spreadsheet may write an hour as `3.600`.
fn may_group_thousands(number: &str) -> bool {
    number.split_once('.').is_some_and(|(whole, rest)| {
        whole.len() <= 3 && whole.parse::<u16>().is_ok_and(|whole| whole > 0) && rest.len() == 3
    })
}

pub(super) fn suggests_expiry(name: &str) -> bool {
    let folded = fold(name);
    let is_ttl = folded.starts_with("ttl") || folded.ends_with("ttl") || folded.contains("timetolive");
    is_ttl || folded.contains("expir")
}

impl Clock {
    /// Redis writes -1 for a key that stays, and -2 for one that is gone.
    fn expiry(self, number: f64) -> Option<Expiry> {
        let after = |ms: f64| Some(Expiry::After(Duration::from_millis(ms.ceil() as u64)));
        match (self, number) {
            (_, -1.0) | (Self::Unix | Self::UnixMs, 0.0) => Some(Expiry::Never),
            (_, -2.0) => Some(EXPIRED),
            (_, 0.0) => None,
            (Self::SecondsLeft, 0.0..1e9) => after(number * 1e3),
            (Self::MillisecondsLeft, 0.0..1e12) => after(number),
            (Self::Unix, 1e9..1e11) => Some(Expiry::AtUnixMs((number * 1e3) as u64)),
            (Self::UnixMs, 0.0..1e19) | (Self::Unix | Self::SecondsLeft, 1e12..1e14) => {
                Some(Expiry::AtUnixMs(number as u64))
            }
            _ => None,
        }
    }

    fn expected(self) -> &'static str {
        match self {
            Self::SecondsLeft => "a positive number of seconds below 31 years, or -1 for none",
            Self::MillisecondsLeft => "a positive number of milliseconds below 31 years, or -1 for none",
            Self::UnixMs => "a Unix time in milliseconds",
            Self::Unix => "a Unix time, or a date and time with an offset",
        }
    }
}

fn expiry_at(date: &str) -> Option<Expiry> {
    let unix_ms = date.parse::<jiff::Timestamp>().ok()?.as_millisecond();
    u64::try_from(unix_ms).ok().map(Expiry::AtUnixMs)
}

/// Takes the id of the lease, or of Consul's session, that the key would have ended with.
pub(super) fn take_lease(fields: &mut Fields<'_>) -> bool {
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
pub(super) fn is_consuls(fields: &Fields<'_>) -> Result<bool, RowError> {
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
pub(super) fn take_consuls_value(fields: &mut Fields<'_>) -> Result<Cow<'static, [u8]>, RowError> {
    fields.take("flags");
    let value = fields.take_filled("value").map(Raw::text).transpose()?;
    from_base64(value.unwrap_or_default().as_bytes(), "flags")
}

/// Takes the fields that name an encoding, and decodes `value` by them.
pub(super) fn decoded<'a>(fields: &mut Fields<'_>, value: Cow<'a, [u8]>) -> Result<Cow<'a, [u8]>, RowError> {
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

fn unclear(name: &str, text: Cow<'_, str>, expected: &'static str) -> RowError {
    let (name, text) = (name.to_owned(), text.into_owned());
    RowError::Unclear { name, text, expected }
}
