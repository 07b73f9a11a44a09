//! What each row of a file for `kv import` writes.
//!
//! Every field of a row is stored, honoured or listed as dropped.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use client::Expiry;
use ml::table::{Input, Object, Objects, Options, Reporter, Wanted, excerpt};

use super::fields::{EACH_ROW, Fields, Raw, RowError};
use super::flags::ImportArgs;
use super::{dumps, expiry as expiries};
use crate::VerbError;
use crate::input::Octets;

const DROPPED_NAMES_MAX: usize = 100;

/// A key or a value, which stays in the reader's buffer unless it had to be changed.
pub(crate) type Piece<'r> = Cow<'r, [u8]>;

/// The writes of one row.
pub(crate) struct Record<'r> {
    pub(crate) line: u64,
    pub(crate) entity: Option<String>,
    pub(crate) region: Option<String>,
    /// `None` if the row is a whole entity, with a key for each column.
    pub(crate) key: Option<Piece<'r>>,
    pub(crate) pairs: Vec<(Piece<'r>, Piece<'r>)>,
    /// The key had a lease when it was exported.
    pub(crate) is_leased: bool,
    pub(crate) expiry: Expiry,
}

/// What the user should know of how rows were read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
enum Remark {
    #[error("this is an export of Consul: values are decoded from base64, and flags are dropped")]
    Consul,
    #[error("the field `entity` selects no entity beside --key-field or --value-field; see --entity-field")]
    IgnoredEntity,
    #[error("a row with an empty `entity` is a plain key, and does not belong to the entity above it")]
    EmptyEntity,
    #[error("the field `region` places no entity without --region-field")]
    IgnoredRegion,
}

/// The flags of an import, with the paths of fields starting at a row.
pub(crate) struct Source {
    pub(crate) args: ImportArgs,
    /// The array or map of rows, if a path has named it: `users` for `users.*.id`.
    place: Option<String>,
}

/// The records of a file, in bounded memory.
pub(crate) struct Records<'a> {
    objects: Objects,
    reader: RowReader<'a>,
}

struct RowReader<'a> {
    /// That of `--entity`.
    target: Option<&'a str>,
    args: &'a ImportArgs,
    /// Whether each row is a whole entity. The first row decides for the file.
    has_columns: Option<bool>,
    /// Whether the values are Consul's. All rows must agree.
    is_consuls: Option<bool>,
    /// The fields of `--expiry-field` and `--region-field` that no row has had. A single row may lack them.
    unseen: Vec<&'a String>,
    /// Each with its first line.
    remarks: BTreeMap<Remark, u64>,
    dropped: BTreeSet<String>,
    /// Paths that flags have given another meaning than that of an expiry.
    no_expiries: Vec<String>,
}

impl Source {
    pub(crate) fn new(args: &ImportArgs) -> Self {
        let (mut args, mut place) = (args.clone(), None);
        let paths = [
            &mut args.key_field,
            &mut args.entity_field,
            &mut args.value_field,
            &mut args.region_field,
            &mut args.expiry_field,
        ];
        for path in paths.into_iter().flatten().chain(&mut args.ignore_field) {
            let steps = Vec::from_iter(path.split('.'));
            let Some(at) = steps.iter().position(|step| *step == EACH_ROW) else {
                continue;
            };
            // A path through another place stays whole, and so names no field.
            if *place.get_or_insert_with(|| steps[..at].join(".")) == steps[..at].join(".") {
                *path = steps[(at + 1).min(steps.len() - 1)..].join(".");
            }
        }
        Self { args, place }
    }
}

impl<'a> Records<'a> {
    pub(crate) fn open(
        stream: Box<dyn Read + Send>,
        target: Option<&'a str>,
        Source { args, place }: &'a Source,
        reporter: Reporter,
    ) -> Result<Self, VerbError> {
        let options = Options {
            reporter,
            ..Options::default()
        };
        let pair = Vec::from_iter(std::iter::once(key_field(args)).chain(value_field(args)));
        let headers: &[&[&str]] = match (&args.entity_field, has_default_fields(args)) {
            (Some(name), true) => &[&[name.as_str()]],
            (None, true) => &[&["entity", "entity_key", "value"], &pair],
            (_, false) => &[&pair],
        };
        let keys: &[&str] = match (&args.entity_field, &args.key_field) {
            (Some(name), _) | (None, Some(name)) => &[name.as_str()],
            (None, None) => &["key", "entity_key", "entity"],
        };
        let wanted = Wanted {
            headers,
            keys,
            place: place.as_deref(),
        };
        let objects = Objects::open(Input::new(stream, &args.file, &options), wanted)
            .map_err(|error| unreadable(args, error))?;
        let named = [&args.key_field, &args.entity_field];
        let reader = RowReader {
            target,
            args,
            has_columns: None,
            is_consuls: None,
            unseen: Vec::from_iter(expiry_field(args).into_iter().chain(&args.region_field)),
            remarks: BTreeMap::new(),
            dropped: BTreeSet::new(),
            no_expiries: Vec::from_iter(named.into_iter().flatten().chain(&args.ignore_field).cloned()),
        };
        Ok(Self { objects, reader })
    }

    pub(crate) fn next(&mut self) -> Result<Option<Record<'_>>, VerbError> {
        let args = self.reader.args;
        let object = self
            .objects
            .next_object()
            .map_err(|error| unreadable(args, error))?;
        if let (None, Some(_), [name, ..]) = (&object, self.reader.has_columns, &self.reader.unseen[..]) {
            return Err(unreadable(
                args,
                format!("no row has the field {}", excerpt(name)),
            ));
        }
        let Some(object) = object else { return Ok(None) };
        let record = self.reader.read(&object);
        record
            .map(Some)
            .map_err(|error| in_line(args, object.line, &error))
    }

    /// What to tell the user about the rows so far.
    pub(crate) fn notices(&self) -> Vec<String> {
        let RowReader { remarks, dropped, .. } = &self.reader;
        let mut notices = Vec::from_iter(
            remarks
                .iter()
                .map(|(remark, line)| format!("line {line}: {remark}")),
        );
        if !dropped.is_empty() {
            let names = Vec::from_iter(dropped.iter().take(DROPPED_NAMES_MAX).map(String::as_str)).join(", ");
            let more = if dropped.len() > DROPPED_NAMES_MAX {
                " and more"
            } else {
                ""
            };
            notices.push(format!("warning: these fields are dropped: {names}{more}"));
        }
        notices
    }
}

impl RowReader<'_> {
    fn read<'r>(&mut self, object: &Object<'r>) -> Result<Record<'r>, RowError> {
        let args = self.args;
        let mut fields = Fields::of(&object.content, &args.ignore_field)?.with_name(object.name);
        self.unseen.retain(|name| fields.peek(name).is_none());
        let mut record = Record {
            line: object.line,
            entity: self.take_entity(&mut fields, object.line)?,
            region: self.region(&fields, object.line)?,
            key: None,
            pairs: Vec::new(),
            is_leased: false,
            expiry: Expiry::Never,
        };
        if let Some(name) = expiry_field(args) {
            record.expiry = expiries::take_named(&mut fields, name)?;
        }
        let has_key = fields.has("key") || fields.has("entity_key");
        let is_pair = !has_default_fields(args) || has_key && fields.has("value");
        if *self
            .has_columns
            .get_or_insert_with(|| args.entity_field.is_some() && !is_pair)
        {
            for (name, raw) in fields.unused().filter(|(_, raw)| !raw.is_null()) {
                let key = self.prefixed(Cow::Owned(name.into()))?;
                record.pairs.push((key, piece(raw.text()?)));
            }
            self.refuse_possible_expiry(&fields)?;
            return Ok(record);
        }
        let key = self.take_key(&mut fields, record.entity.is_some())?;
        let value = self.take_value(&mut fields, object)?;
        let mut known = None;
        if is_dump(args, &fields) {
            record.is_leased = dumps::take_lease(&mut fields);
            if args.expiry_field.is_none() {
                known = expiries::take_known(&mut fields)?;
            }
        }
        match known {
            Some(expiry) => record.expiry = expiry,
            None if record.is_leased => {}
            None => self.refuse_possible_expiry(&fields)?,
        }
        if value_field(args).is_some() {
            self.drop_unused(&fields)?;
        }
        (record.key, record.pairs) = (Some(key.clone()), vec![(key, value)]);
        Ok(record)
    }

    fn take_entity(&mut self, fields: &mut Fields<'_>, line: u64) -> Result<Option<String>, RowError> {
        let name = match (&self.args.entity_field, fields.peek("entity")) {
            (Some(field), _) => {
                let collection = self.args.collection.as_ref().map(|name| format!("{name}/"));
                let name = collection.unwrap_or_default() + &fields.require(field)?.name_in(field)?;
                if !name.contains('/') {
                    return Err(RowError::NoCollection(name));
                }
                Some(name)
            }
            (None, Some(raw)) if has_default_fields(self.args) => {
                if !raw.is_filled() && self.target.is_none() {
                    self.remark(Remark::EmptyEntity, line);
                }
                let filled = fields.take_filled("entity");
                filled
                    .map(|raw| raw.name_in("entity"))
                    .transpose()?
                    .map(Cow::into_owned)
            }
            (None, Some(raw)) if raw.is_filled() => {
                self.remark(Remark::IgnoredEntity, line);
                None
            }
            (None, _) => None,
        };
        match (name, self.target) {
            (Some(name), Some(target)) if name != target => Err(RowError::OtherEntity(name)),
            (name, target) => Ok(name.or(target.map(str::to_owned))),
        }
    }

    /// The field stays unused, so that a table's column of regions is stored like any other.
    fn region(&mut self, fields: &Fields<'_>, line: u64) -> Result<Option<String>, RowError> {
        let Some(name) = &self.args.region_field else {
            if self.args.entity_field.is_some() && fields.has("region") {
                self.remark(Remark::IgnoredRegion, line);
            }
            return Ok(None);
        };
        let filled = fields.peek(name).filter(|raw| raw.is_filled());
        filled
            .map(|raw| raw.name_in(name).map(Cow::into_owned))
            .transpose()
    }

    fn take_key<'r>(&self, fields: &mut Fields<'r>, is_in_entity: bool) -> Result<Piece<'r>, RowError> {
        let has_entity_key =
            has_default_fields(self.args) && fields.peek("entity_key").is_some_and(Raw::is_filled);
        let name = match has_entity_key {
            true if is_in_entity => "entity_key",
            true if !fields.peek("key").is_some_and(Raw::is_filled) => {
                return Err(RowError::Missing("entity".to_owned()));
            }
            _ => key_field(self.args),
        };
        let raw = fields.require(name)?;
        match self.hex_in(raw)? {
            Some(key) => self.prefixed(key),
            None => self.prefixed(piece(raw.name_in(name)?)),
        }
    }

    fn take_value<'r>(
        &mut self,
        fields: &mut Fields<'r>,
        object: &Object<'r>,
    ) -> Result<Piece<'r>, RowError> {
        let Some(name) = value_field(self.args) else {
            return Ok(piece(object.content.json()));
        };
        let is_consuls = name.eq_ignore_ascii_case("value") && fields.has(name) && dumps::is_consuls(fields)?;
        let value = if is_consuls {
            self.remark(Remark::Consul, object.line);
            dumps::take_consuls_value(fields)?
        } else {
            let raw = fields.require(name)?;
            let value = self.hex_in(raw)?.map_or_else(|| raw.text().map(piece), Ok)?;
            dumps::decoded(fields, value)?
        };
        match *self.is_consuls.get_or_insert(is_consuls) == is_consuls {
            true => Ok(value),
            false => Err(RowError::MaybeConsul("only some rows have its fields".to_owned())),
        }
    }

    /// The bytes of an export's `{"hex": ..}`. In an application's own rows, that is an object like any other.
    fn hex_in(&self, raw: Raw<'_>) -> Result<Option<Piece<'static>>, RowError> {
        let is_hex =
            || has_default_fields(self.args) && Fields::within(raw).is_some_and(|it| it.names().eq(["hex"]));
        match raw.object() {
            Some(json) if is_hex() => Ok(Some(Cow::Owned(serde_json::from_str::<Octets>(json)?.0.into()))),
            _ => Ok(None),
        }
    }

    fn prefixed<'r>(&self, key: Piece<'r>) -> Result<Piece<'r>, RowError> {
        match self.args.prefix.as_bytes() {
            _ if key.is_empty() => Err(RowError::EmptyKey),
            [] => Ok(key),
            prefix => Ok([prefix, &key].concat().into()),
        }
    }

    fn drop_unused(&mut self, fields: &Fields<'_>) -> Result<(), RowError> {
        let is_region = |name: &str| {
            self.args
                .region_field
                .iter()
                .any(|it| it.eq_ignore_ascii_case(name))
        };
        for (name, _) in fields
            .unused()
            .filter(|(name, raw)| raw.is_filled() && !is_region(name))
        {
            if self.args.expiry_field.as_deref() != Some(expiries::NONE) && expiries::suggests_expiry(name) {
                return Err(RowError::MaybeExpiry(name.to_owned()));
            }
            if self.dropped.len() <= DROPPED_NAMES_MAX {
                self.dropped.insert(excerpt(name));
            }
        }
        Ok(())
    }

    fn refuse_possible_expiry(&self, fields: &Fields<'_>) -> Result<(), RowError> {
        if self.args.expiry_field.is_some() {
            return Ok(());
        }
        let possible = expiries::find_possible(fields, &self.no_expiries)?;
        possible.map_or(Ok(()), |path| Err(RowError::UndecidedExpiry(path)))
    }

    fn remark(&mut self, remark: Remark, line: u64) {
        self.remarks.entry(remark).or_insert(line);
    }
}

pub(crate) fn in_line(args: &ImportArgs, line: u64, error: &RowError) -> VerbError {
    unreadable(args, format!("line {line}: {error}"))
}

fn unreadable(args: &ImportArgs, reason: impl ToString) -> VerbError {
    VerbError::Document {
        path: args.file.clone(),
        reason: reason.to_string(),
    }
}

fn piece(text: Cow<'_, str>) -> Piece<'_> {
    match text {
        Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
        Cow::Owned(text) => Cow::Owned(text.into_bytes()),
    }
}

fn key_field(args: &ImportArgs) -> &str {
    args.key_field.as_deref().unwrap_or("key")
}

/// `None` if the whole row is the value.
fn value_field(args: &ImportArgs) -> Option<&str> {
    args.value_field
        .as_deref()
        .or(args.key_field.is_none().then_some("value"))
}

fn expiry_field(args: &ImportArgs) -> Option<&String> {
    args.expiry_field.as_ref().filter(|name| *name != expiries::NONE)
}

fn has_default_fields(args: &ImportArgs) -> bool {
    args.key_field.is_none() && args.value_field.is_none()
}

/// Otherwise the row is an application's own, whose `lease` or `expiration` may be that of a car or a card.
fn is_dump(args: &ImportArgs, fields: &Fields<'_>) -> bool {
    let is_value = |name: &str| name.eq_ignore_ascii_case("value");
    fields.has("value")
        && (key_field(args).eq_ignore_ascii_case("key") || value_field(args).is_some_and(is_value))
}
