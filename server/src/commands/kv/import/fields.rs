//! The fields of one row of an import, and which of them have been used.
//!
//! A field borrows its cell of CSV or the text of its JSON value, so that numbers keep their digits and objects their order.

use std::borrow::Cow;

use client::entity::EntityError;
use ml::table::{Content, as_argument, excerpt, find_name};
use serde::de::IgnoredAny;

/// In a path, the rows of an array or map. As a field of a row, its name in that map.
pub(crate) const EACH_ROW: &str = "*";

/// Why a row makes its file unfit for an import.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RowError {
    #[error("expected one JSON object per line")]
    NotAnObject,
    #[error("{}", .0.to_string().replace(" at line 1 column ", " at column "))]
    Json(#[from] serde_json::Error),
    #[error("missing field `{}`; see --key-field, --value-field and --entity-field", .0.escape_debug())]
    Missing(String),
    #[error("the field {} is null; fill it, or remove the row", excerpt(.0))]
    Null(String),
    #[error("the field {} appears twice", excerpt(.0))]
    Repeated(String),
    #[error(
        "{} is neither a string nor a number{}",
        excerpt(json),
        inner_hint(name, json)
    )]
    NotAName { name: String, json: String },
    #[error("a key must not be empty")]
    EmptyKey,
    #[error(
        "the field {} is {}, not {expected}; correct it, or drop it with --ignore-field",
        excerpt(name),
        excerpt(text)
    )]
    Unclear {
        name: String,
        text: String,
        expected: &'static str,
    },
    #[error("the field {} may be an expiry; name it in --expiry-field, or in --ignore-field", excerpt(.0))]
    MaybeExpiry(String),
    #[error(
        "the field {} may be an expiry. Pass --expiry-field {} to make the keys expire by it, or \
         --expiry-field none to make them permanent",
        excerpt(.0),
        as_argument(.0)
    )]
    UndecidedExpiry(String),
    #[error(
        "the field {} is not a number of seconds below 31 years. Pass --expiry-field {} if it is a Unix \
         time, or rename it to ttl_ms if it counts milliseconds",
        excerpt(.0),
        as_argument(.0)
    )]
    MaybeUnixTime(String),
    #[error(
        "the value is not {encoding}, as the field `{field}` implies; --ignore-field {field} stores it as it is"
    )]
    Undecodable {
        encoding: &'static str,
        field: &'static str,
    },
    #[error(
        "this may be an export of Consul, whose values are base64, but {0}. With --ignore-field flags, values are \
         stored as they are"
    )]
    MaybeConsul(String),
    #[error("the entity {} differs from --entity; change it in the file, or leave the flag out", excerpt(.0))]
    OtherEntity(String),
    #[error("the entity {} lacks its collection; see --collection", excerpt(.0))]
    NoCollection(String),
    #[error("the entity {}: {source}", excerpt(name))]
    Entity { name: String, source: Box<EntityError> },
    #[error("{} is not among the collection's regions: {}", excerpt(region), known.join(", "))]
    Region { region: String, known: Vec<String> },
    #[error("plain keys cannot be written in the collection {0}; see --collection and --entity-field")]
    InCollection(String),
}

fn inner_hint(name: &str, json: &str) -> String {
    let fields = fields_of(json).unwrap_or_default();
    fields.first().map_or_else(String::new, |inner| {
        format!(
            "; name a field within it, such as {}",
            excerpt(&format!("{name}.{}", inner.name))
        )
    })
}

/// What a field holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Raw<'a> {
    /// Valid JSON, as it is written.
    Json(&'a str),
    /// A cell of CSV, which counts as a string.
    Cell(&'a str),
}

/// Names match in any case, unless a field has the exact one.
///
/// Each row is asked for some twenty names that it lacks, so a miss must not allocate.
pub(crate) struct Fields<'a> {
    /// In the order of their names.
    all: Vec<Field<'a>>,
    has_ascii_names: bool,
    has_objects: bool,
}

struct Field<'a> {
    name: Cow<'a, str>,
    raw: Raw<'a>,
    is_used: bool,
}

impl<'a> Raw<'a> {
    pub(crate) fn is_null(self) -> bool {
        matches!(self, Self::Json("null"))
    }

    pub(crate) fn is_filled(self) -> bool {
        !matches!(self, Self::Json("null" | r#""""#) | Self::Cell(""))
    }

    pub(crate) fn is_string(self) -> bool {
        !matches!(self, Self::Json(json) if !json.starts_with('"'))
    }

    /// Its JSON, if it is an object.
    pub(crate) fn object(self) -> Option<&'a str> {
        match self {
            Self::Json(json) if json.starts_with('{') => Some(json),
            _ => None,
        }
    }

    fn is_nested(self) -> bool {
        matches!(self, Self::Json(json) if json.starts_with(['{', '[']))
    }

    /// A string's content, or any other value as it is written.
    pub(crate) fn text(self) -> Result<Cow<'a, str>, RowError> {
        Ok(match self {
            Self::Json(json) if self.is_string() => match json.contains('\\') {
                true => Cow::Owned(serde_json::from_str(json)?),
                false => Cow::Borrowed(&json[1..json.len() - 1]),
            },
            Self::Json(text) | Self::Cell(text) => Cow::Borrowed(text),
        })
    }

    /// The text of the field `name`, which names a key, an entity or a region.
    pub(crate) fn name_in(self, name: &str) -> Result<Cow<'a, str>, RowError> {
        match self {
            Self::Json(json) if !json.starts_with(|first: char| matches!(first, '"' | '-' | '0'..='9')) => {
                let (name, json) = (name.to_owned(), json.to_owned());
                Err(RowError::NotAName { name, json })
            }
            _ => self.text(),
        }
    }
}

impl<'a> Fields<'a> {
    pub(crate) fn of(content: &Content<'a>, ignored: &[String]) -> Result<Self, RowError> {
        let mut all = match content {
            Content::Json(json) => fields_of(json)?,
            Content::Cells(cells) => {
                let field = |&(name, cell): &(&'a str, &'a str)| Field::new(name.into(), Raw::Cell(cell));
                sorted(cells.iter().map(field).collect())
            }
        };
        for name in ignored.iter().map(|name| name.to_lowercase()) {
            all.retain(|field| field.name.to_lowercase() != name);
        }
        Ok(Self::of_all(all))
    }

    fn of_all(all: Vec<Field<'a>>) -> Self {
        Self {
            has_ascii_names: all.iter().all(|field| field.name.is_ascii()),
            has_objects: all.iter().any(|field| field.raw.is_nested()),
            all,
        }
    }

    /// Adds the row's name in its map as the field [`EACH_ROW`], which is neither stored nor dropped.
    pub(crate) fn with_name(mut self, name: Option<&'a str>) -> Self {
        self.all.extend(name.map(|name| Field {
            is_used: true,
            ..Field::new(EACH_ROW.into(), Raw::Cell(name))
        }));
        self
    }

    /// Those of a field that is an object.
    pub(crate) fn within(raw: Raw<'a>) -> Option<Self> {
        Self::of(&Content::Json(raw.object()?), &[]).ok()
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> + Clone {
        self.all.iter().map(|field| &*field.name)
    }

    /// A field by its name, or else by a path such as `_id.$oid` or `tokens.0`.
    pub(crate) fn peek(&self, name: &str) -> Option<Raw<'a>> {
        match self.find(name) {
            Some(index) => Some(self.all[index].raw),
            None => self.follow(name).map(|(raw, _)| raw),
        }
    }

    /// The same, and counts the field as used. An object counts only if nothing else is in it.
    pub(crate) fn take(&mut self, name: &str) -> Option<Raw<'a>> {
        let (raw, whole) = match self.find(name) {
            Some(index) => (self.all[index].raw, Some(index)),
            None => self.follow(name)?,
        };
        if let Some(index) = whole {
            self.all[index].is_used = true;
        }
        Some(raw)
    }

    /// An empty cell of CSV is an absent field.
    pub(crate) fn take_filled(&mut self, name: &str) -> Option<Raw<'a>> {
        self.take(name).filter(|raw| raw.is_filled())
    }

    pub(crate) fn require(&mut self, name: &str) -> Result<Raw<'a>, RowError> {
        match self.take(name) {
            None => Err(RowError::Missing(name.to_owned())),
            Some(raw) if raw.is_null() => Err(RowError::Null(name.to_owned())),
            Some(raw) => Ok(raw),
        }
    }

    pub(crate) fn unused(&self) -> impl Iterator<Item = (&str, Raw<'a>)> {
        let unused = self.all.iter().filter(|field| !field.is_used);
        unused.map(|field| (&*field.name, field.raw))
    }

    /// The path of the first string, number or literal at any depth that `accepts` takes, given its path and
    /// its text. It is asked only about those within a field whose name passes `is_wanted`.
    pub(crate) fn find_value(
        &self,
        is_wanted: fn(&str) -> bool,
        accepts: impl Fn(&str, &str) -> bool,
    ) -> Result<Option<String>, RowError> {
        for Field { name, raw, .. } in &self.all {
            let found = match *raw {
                Raw::Json(json) if raw.is_nested() => find_nested(name, json, is_wanted, &accepts)?,
                _ => (is_wanted(name) && accepts(name, &raw.text()?)).then(|| name.to_string()),
            };
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    fn find(&self, name: &str) -> Option<usize> {
        if self.has_ascii_names && name.is_ascii() {
            let first = self
                .all
                .iter()
                .position(|it| it.name.eq_ignore_ascii_case(name))?;
            if self.all[first].name == name {
                return Some(first);
            }
        }
        let found = find_name(self.names(), name)?;
        self.names().position(|name| name == found)
    }

    /// What a path leads to, and the index of its outer object if that has no other field.
    fn follow(&self, path: &str) -> Option<(Raw<'a>, Option<usize>)> {
        let (outer, inner) = self.has_objects.then_some(path)?.split_once('.')?;
        let index = self.find(outer)?;
        let fields = match self.all[index].raw {
            Raw::Json(json) if json.starts_with('[') => Self::of_all(elements_of(json).ok()?),
            raw => Self::within(raw)?,
        };
        Some((fields.peek(inner)?, (fields.all.len() == 1).then_some(index)))
    }
}

impl<'a> Field<'a> {
    fn new(name: Cow<'a, str>, raw: Raw<'a>) -> Self {
        Self {
            name,
            raw,
            is_used: false,
        }
    }
}

/// The fields of an object, in the order of their names.
fn fields_of(json: &str) -> Result<Vec<Field<'_>>, RowError> {
    let mut rest = json.strip_prefix('{').ok_or(RowError::NotAnObject)?;
    serde_json::from_str::<IgnoredAny>(json)?;
    let mut fields = Vec::new();
    while !rest.trim_start().starts_with('}') {
        let name = take_value(&mut rest)?.text()?;
        fields.push(Field::new(name, take_value(&mut rest)?));
    }
    let fields = sorted(fields);
    match fields.windows(2).find(|pair| pair[0].name == pair[1].name) {
        Some(pair) => Err(RowError::Repeated(pair[0].name.to_string())),
        None => Ok(fields),
    }
}

/// The elements of a valid array, named by their positions from 0.
fn elements_of(json: &str) -> Result<Vec<Field<'_>>, RowError> {
    let (mut rest, mut elements) = (&json[1..], Vec::new());
    while !rest.trim_start().starts_with(']') {
        elements.push(Field::new(
            elements.len().to_string().into(),
            take_value(&mut rest)?,
        ));
    }
    Ok(elements)
}

/// [`Fields::find_value`] in the valid object or array of the field `name`. It takes one pass and no
/// recursion, since a row may be nested to any depth.
fn find_nested(
    name: &str,
    mut rest: &str,
    is_wanted: fn(&str) -> bool,
    accepts: impl Fn(&str, &str) -> bool,
) -> Result<Option<String>, RowError> {
    struct Level {
        path_bytes: usize,
        is_wanted: bool,
        /// That of the next element, in an array.
        index: Option<usize>,
    }
    let (mut path, mut is_value_wanted, mut levels) = (name.to_owned(), is_wanted(name), Vec::new());
    loop {
        rest = rest.trim_start().trim_start_matches([',', ':']).trim_start();
        if let Some(inside) = rest.strip_prefix(['{', '[']) {
            levels.push(Level {
                path_bytes: path.len(),
                is_wanted: is_value_wanted,
                index: rest.starts_with('[').then_some(0),
            });
            rest = inside;
        } else {
            let raw = take_value(&mut rest)?;
            if is_value_wanted && accepts(&path, &raw.text()?) {
                return Ok(Some(path));
            }
        }
        while let Some(after) = rest.trim_start().strip_prefix(['}', ']']) {
            levels.pop();
            rest = after;
        }
        let Some(level) = levels.last_mut() else {
            return Ok(None);
        };
        let step = match &mut level.index {
            Some(index) => std::mem::replace(index, *index + 1).to_string().into(),
            // A name with half a surrogate pair is stored like any other.
            None => take_value(&mut rest)?.text().unwrap_or_default(),
        };
        is_value_wanted = level.is_wanted || level.index.is_none() && is_wanted(&step);
        path.truncate(level.path_bytes);
        path.extend([".", &step]);
    }
}

fn sorted(mut fields: Vec<Field<'_>>) -> Vec<Field<'_>> {
    fields.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    fields
}

/// Takes the next name or value from the inside of a valid object.
fn take_value<'a>(rest: &mut &'a str) -> Result<Raw<'a>, RowError> {
    let json = rest.trim_start().trim_start_matches([',', ':']).trim_start();
    let mut values = serde_json::Deserializer::from_str(json).into_iter();
    let IgnoredAny = values.next().ok_or(RowError::NotAnObject)??;
    let (text, after) = json.split_at(values.byte_offset());
    *rest = after;
    Ok(Raw::Json(text))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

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
            let found = Vec::from_iter(fields_of(&json).unwrap().into_iter().map(|it| (it.name, it.raw)));
            let expected = expected
                .iter()
                .map(|(name, value)| (Cow::from(name), Raw::Json(value)));
            assert_eq!(found, Vec::from_iter(expected), "{json}");
            assert!(fields_of(&json[..json.len() - 1]).is_err(), "{json}");
        }
    }

    #[test]
    fn a_value_is_found_at_any_depth_and_its_path_leads_to_it() {
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let (mut json, mut path) = (r#"{"wanted": 7}"#.to_owned(), "wanted".to_owned());
            for _ in 0..seed % 6 {
                let other =
                    ["7", "{ }", "[[], {}]", r#""]},\"wanted""#, r#"{"wanted": 8}"#][rng.random_range(0..5)];
                (json, path) = match rng.random() {
                    true => (format!("[{other} , {json}]"), format!("1.{path}")),
                    false => (format!(r#"{{"a":{other},"b" : {json} }}"#), format!("b.{path}")),
                };
            }
            let (json, path) = (format!(r#"{{"row": {json}}}"#), format!("row.{path}"));
            let fields = Fields::of(&Content::Json(&json), &[]).unwrap();
            let find = |sought| {
                fields
                    .find_value(|name| name == "wanted", |_, text| text == sought)
                    .unwrap()
            };
            assert_eq!(fields.peek(&path), Some(Raw::Json("7")), "{json}");
            assert_eq!((find("7"), find("9")), (Some(path), None), "{json}");
        }
    }

    #[test]
    fn a_cell_reads_like_the_same_string_in_json() {
        for cell in ["", "null", "\"\"", "\"a\"", r#"{"b": 1}"#, "a\\n", "é\n", "true"] {
            let cells = Content::Cells(vec![("a", cell)]);
            let json = cells.json();
            for content in [cells, Content::Json(&json)] {
                let mut fields = Fields::of(&content, &[]).unwrap();
                assert_eq!(fields.peek("a.b"), None, "{json}");
                let raw = fields.require("a").unwrap();
                assert_eq!(raw.name_in("a").unwrap(), cell);
                assert!(raw.is_string() && raw.is_filled() != cell.is_empty(), "{json}");
            }
        }
    }

    #[test]
    fn the_exact_name_precedes_the_only_one_in_another_case() {
        for other in ["other", "É"] {
            let cells = vec![("Key", "1"), ("key", "2"), ("TTL", "3"), (other, "4")];
            let fields = Fields::of(&Content::Cells(cells), &[]).unwrap();
            let found =
                ["Key", "key", "KEY", "ttl", "value", &other.to_lowercase()].map(|name| fields.peek(name));
            let expected = [Some("1"), Some("2"), None, Some("3"), None, Some("4")];
            assert_eq!(found, expected.map(|cell| cell.map(Raw::Cell)));
        }
        assert!(
            matches!(fields_of(r#"{"a":1,"b":2,"\u0061":3}"#), Err(RowError::Repeated(name)) if name == "a")
        );
    }
}
