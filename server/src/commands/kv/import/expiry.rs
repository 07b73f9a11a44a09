//! Expiries in the rows of an import: their names, units and wrappers.
//!
//! No key becomes permanent by oversight. A dump's known fields are honoured. In an application's own rows, a
//! field such as `card.expiry` need not be the row's, so a file that has one at any depth is refused until a
//! flag decides.

use std::time::Duration;

use client::Expiry;
use ml::table::fold;

use super::dumps::unclear;
use super::fields::{Fields, Raw, RowError};

/// The argument of `--expiry-field` which says that no field is an expiry.
pub(crate) const NONE: &str = "none";

/// What a number in a field of expiry counts.
#[derive(Clone, Copy)]
enum Clock {
    SecondsLeft,
    MillisecondsLeft,
    UnixMs,
    /// In the unit that its size implies.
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

/// Folded names that suggest an expiry, although they have neither `ttl` nor `expir`.
const OTHER_NAMES: [&str; 5] = ["exptime", "validuntil", "deleteat", "deleteafter", "purgeat"];

/// The fields that wrap a value in the JSON of DynamoDB, MongoDB and Firestore.
const WRAPPERS: [&str; 16] = [
    "N",
    "S",
    "NULL",
    "$date",
    "$numberLong",
    "$numberInt",
    "$numberDouble",
    "timestampValue",
    "integerValue",
    "doubleValue",
    "stringValue",
    "nullValue",
    "__time__",
    "_seconds",
    "seconds",
    "value",
];
const NANOSECONDS: [&str; 3] = ["_nanoseconds", "nanoseconds", "nanos"];

/// The value of a field of expiry, without its wrappers.
struct Unwrapped<'a> {
    /// The [folded](fold) name of the field, without its path.
    name: String,
    raw: Raw<'a>,
    wrappers: Vec<&'a str>,
    /// Of a second.
    fraction: f64,
}

/// Takes the fields of expiry that have a known name. `None` if the row fills none of them.
pub(crate) fn take_known(fields: &mut Fields<'_>) -> Result<Option<Expiry>, RowError> {
    let rank = |name: &str| {
        let folded = fold(name);
        EXPIRIES.iter().position(|(known, _)| *known == folded)
    };
    let known = fields
        .unused()
        .filter_map(|(name, _)| Some((rank(name)?, name.to_owned())));
    let mut known = Vec::from_iter(known);
    known.sort();
    let mut first = None;
    for (_, name) in known {
        let expiry = take(fields, &name, Naming::ByDump)?;
        if first.is_none_or(|first| first == Expiry::Never) {
            first = expiry.or(first);
        }
    }
    Ok(first)
}

/// Takes the field of `--expiry-field`.
pub(crate) fn take_named(fields: &mut Fields<'_>, path: &str) -> Result<Expiry, RowError> {
    Ok(take(fields, path, Naming::ByUser)?.unwrap_or_default())
}

/// Who has said that a field is the expiry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Naming {
    ByDump,
    ByUser,
}

fn take(fields: &mut Fields<'_>, path: &str, naming: Naming) -> Result<Option<Expiry>, RowError> {
    let Some(value) = fields.take(path).and_then(|raw| Unwrapped::of(path, raw)) else {
        return Ok(None);
    };
    let (text, clock) = (value.raw.text()?, value.known_clock().unwrap_or(Clock::Unix));
    if value.raw.is_string() && may_group_thousands(text.trim()) {
        return Err(unclear(
            path,
            text,
            "clearly thousands or a fraction; write a whole number",
        ));
    }
    let number = text.trim().parse::<f64>();
    let expiry = match (number.map(|number| number + value.fraction), clock) {
        (Ok(0.0), _) if path.contains('.') || !value.wrappers.is_empty() => Some(Expiry::Never),
        // Redis rounds the last half second to 0. Elsewhere a TTL of 0 often means none.
        (Ok(0.0), _) if value.name == "ttl" && fields.has("type") => Some(EXPIRED),
        // In a dump, this may as well be a TTL of some weeks in milliseconds.
        (Ok(number @ 1e9..1e11), Clock::SecondsLeft) => match naming {
            Naming::ByDump => return Err(RowError::MaybeUnixTime(path.to_owned())),
            Naming::ByUser => Clock::Unix.expiry(number),
        },
        (Ok(number), _) => {
            let as_ttl = value.ttl_unit().and_then(|unit| unit.expiry(number));
            as_ttl.or_else(|| clock.expiry(number))
        }
        (Err(_), _) => expiry_at(text.trim()),
    };
    expiry
        .map(Some)
        .ok_or_else(|| unclear(path, text, clock.expected()))
}

impl<'a> Unwrapped<'a> {
    /// `None` if the field is empty. The path may end in wrappers, as `ttl.N` does.
    fn of(path: &'a str, raw: Raw<'a>) -> Option<Self> {
        let field = without_wrappers(path);
        let mut value = Self {
            name: fold(field.rsplit('.').next().unwrap_or(field)),
            raw,
            wrappers: path[field.len()..].split_terminator('.').skip(1).collect(),
            fraction: 0.0,
        };
        while value.wrappers.len() < WRAPPERS.len() && value.unwrap_once().is_some() {}
        let is_null = matches!(value.wrappers.last(), Some(&("NULL" | "nullValue")));
        (value.raw.is_filled() && !is_null).then_some(value)
    }

    /// An object with other fields stays as it is: in `{"value": 3, "unit": "days"}`, they change the
    /// meaning.
    fn unwrap_once(&mut self) -> Option<()> {
        let fields = Fields::within(self.raw)?;
        let mut names = fields
            .names()
            .filter(|name| *name != "__datatype__" && !NANOSECONDS.contains(name));
        let only = names.next().filter(|_| names.next().is_none())?;
        let wrapper = WRAPPERS.into_iter().find(|wrapper| *wrapper == only)?;
        let nanoseconds = NANOSECONDS
            .iter()
            .find_map(|name| fields.peek(name)?.text().ok()?.parse::<f64>().ok());
        self.fraction += nanoseconds.unwrap_or_default() / 1e9;
        self.raw = fields.peek(wrapper)?;
        self.wrappers.push(wrapper);
        Some(())
    }

    fn known_clock(&self) -> Option<Clock> {
        match EXPIRIES.iter().find(|(known, _)| *known == self.name) {
            _ if self.wrappers.contains(&"$date") => Some(Clock::UnixMs),
            // Firestore's is a time. Any other `value` may have its unit beside it.
            _ if self.wrappers.contains(&"value") => Some(Clock::Unix),
            // DynamoDB's TTL is a time.
            _ if self.wrappers.contains(&"N") && self.name == "ttl" => Some(Clock::Unix),
            known => known.map(|(_, clock)| *clock),
        }
    }

    /// Under an unknown name such as `session_ttl`, the unit of a number that is too small for a time.
    fn ttl_unit(&self) -> Option<Clock> {
        let is_ttl = |stem: &str| {
            ["ttl", "timetolive", "expiresin"]
                .iter()
                .any(|end| stem.ends_with(end))
        };
        let name = self.name.strip_suffix("seconds").unwrap_or(&self.name);
        match name.strip_suffix("ms") {
            _ if self.known_clock().is_some() => None,
            Some(stem) => is_ttl(stem).then_some(Clock::MillisecondsLeft),
            None => is_ttl(name).then_some(Clock::SecondsLeft),
        }
    }
}

fn without_wrappers(mut path: &str) -> &str {
    while let Some((outer, last)) = path.rsplit_once('.')
        && (WRAPPERS.contains(&last) || NANOSECONDS.contains(&last))
    {
        path = outer;
    }
    path
}

/// The path of the first field at any depth that may be an expiry: its name suggests one, and its value has a
/// digit. Those in `settled`, and all within them, do not count.
pub(crate) fn find_possible(fields: &Fields<'_>, settled: &[String]) -> Result<Option<String>, RowError> {
    let is_settled = |path: &str| {
        let path = path.to_lowercase() + ".";
        settled
            .iter()
            .any(|outer| path.starts_with(&(outer.to_lowercase() + ".")))
    };
    let found = fields.find_value(suggests_expiry, |path, text| {
        text.contains(|c: char| c.is_ascii_digit()) && !is_settled(path)
    })?;
    Ok(found.map(|path| without_wrappers(&path).to_owned()))
}

/// A spreadsheet may write an hour as `3.600`.
fn may_group_thousands(number: &str) -> bool {
    number.split_once('.').is_some_and(|(whole, rest)| {
        whole.len() <= 3 && whole.parse::<u16>().is_ok_and(|whole| whole > 0) && rest.len() == 3
    })
}

pub(crate) fn suggests_expiry(name: &str) -> bool {
    let folded = fold(name);
    let is_ttl = folded.starts_with("ttl") || folded.ends_with("ttl") || folded.contains("timetolive");
    is_ttl || folded.contains("expir") || OTHER_NAMES.contains(&&*folded)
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
            (Self::Unix, 1e15..1e17) => Some(Expiry::AtUnixMs((number / 1e3) as u64)),
            (Self::Unix, 1e18..1e20) => Some(Expiry::AtUnixMs((number / 1e6) as u64)),
            _ => None,
        }
    }

    fn expected(self) -> &'static str {
        match self {
            Self::SecondsLeft => "a positive number of seconds below 31 years, or -1 for none",
            Self::MillisecondsLeft => "a positive number of milliseconds below 31 years, or -1 for none",
            Self::UnixMs => "a Unix time in milliseconds",
            Self::Unix => "a Unix time, or a date and time with an offset, such as 2026-03-10T08:00:00Z",
        }
    }
}

fn expiry_at(date: &str) -> Option<Expiry> {
    let unix_ms = date
        .replace(" UTC", "Z")
        .parse::<jiff::Timestamp>()
        .ok()?
        .as_millisecond();
    u64::try_from(unix_ms).ok().map(Expiry::AtUnixMs)
}
