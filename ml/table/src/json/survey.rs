//! Finds the place of the rows in an object, by the field that holds their key.
//!
//! An object that has this field is a row itself. Otherwise, the place is the only array or map within it
//! whose members have the field. If there are several readings, the file is refused with the flag that
//! chooses one.

use std::io::Cursor;

use super::scanner::{Container, Scanner};
use crate::input::Context;
use crate::lines::Lines;
use crate::{Error, Problem, as_argument, excerpt};

/// How much of the first object is surveyed. [`Rows`](super::Rows) checks the rest as it passes.
const LOOKAHEAD_BYTES: u64 = 8 << 20;
const DEPTH_MAX: usize = 8;
const PLACES_MAX: usize = 8;

/// The fields by which DynamoDB, the AWS command line and Firestore point to the next page.
pub(super) const PAGE_TOKENS: [&str; 3] = ["LastEvaluatedKey", "NextToken", "nextPageToken"];

/// The collections of objects in the values that were visited.
pub(super) struct Survey {
    /// Names or paths, one of which every row has. Messages name the first.
    keys: Vec<String>,
    /// Those whose members have a key.
    keyed: Vec<Place>,
    keyless: Vec<Place>,
}

struct Place {
    path: String,
    is_map: bool,
}

/// Counts of an object's members.
#[derive(Default)]
struct Members {
    has_key: bool,
    all: usize,
    objects: usize,
    /// Objects that hold more than other objects, as a row does and a map of rows does not.
    records: usize,
    with_key: usize,
}

impl Survey {
    pub(super) fn new(keys: &[&str]) -> Self {
        Self {
            keys: keys.iter().map(|&key| key.to_owned()).collect(),
            keyed: Vec::new(),
            keyless: Vec::new(),
        }
    }

    /// The place within the object that starts the current line, or `None` if that object is a row.
    pub(super) fn find_place(
        &mut self,
        lines: &mut Lines,
        context: &Context,
    ) -> Result<Option<String>, Error> {
        let line = lines.number;
        let ahead = Box::new(Cursor::new(lines.look_ahead(LOOKAHEAD_BYTES)?));
        let mut scanner = Scanner::new(Lines::new(ahead, u64::MAX)?.in_pieces());
        let mut outer = Members::default();
        let ending = self.visit(&mut scanner, "", 0, &mut outer);
        let is_indented = scanner.line() > 1;
        let is_alone = ending.is_err() || scanner.peek().is_ok_and(|next| next.is_none());
        let place = match (outer.has_key, is_alone) {
            (true, true) if let Some(inner) = self.keyed.first() => match is_indented {
                true => Err(self.row_or_rows(&inner.path)),
                // A line of JSON Lines is a row, whatever it holds.
                false => {
                    let choice = self.choice(&inner.path);
                    context.warn(
                        line,
                        format_args!("read one row; --key-field {choice} reads those within it"),
                    );
                    Ok(None)
                }
            },
            (true, _) => Ok(None),
            (false, true) if self.keyed.is_empty() && !self.keyless.is_empty() => Err(self.no_key()),
            (false, true) => self.only_place(),
            // Pages hold arrays. In a sequence, objects of objects are rows that lack their key.
            (false, false) => {
                self.keyed.retain(|place| !place.is_map);
                self.only_place()
            }
        };
        self.keyed.clear();
        place.map_err(|problem| problem.at(line))
    }

    /// Skips the field `name` beside the way to `place`, unless it shows that the rows could be elsewhere.
    pub(super) fn pass(
        &mut self,
        scanner: &mut Scanner,
        path: &str,
        name: &str,
        place: &str,
    ) -> Result<(), Error> {
        let line = scanner.line();
        if self.is_key(name) {
            return Err(self.row_or_rows(place).at(line));
        }
        self.visit(scanner, path, 1, &mut Members::default())?;
        match self.keyed.first() {
            Some(other) => Err(self.several([place, &other.path].into_iter()).at(line)),
            None => Ok(()),
        }
    }

    /// Consumes a value, and counts its members if it is an object. What precedes an error counts too.
    fn visit(
        &mut self,
        scanner: &mut Scanner,
        path: &str,
        depth: usize,
        members: &mut Members,
    ) -> Result<(), Error> {
        let container = if depth < DEPTH_MAX && !PAGE_TOKENS.contains(&path) {
            scanner.enter()?
        } else {
            None
        };
        match container {
            None => scanner.skip(),
            Some(array) if !array.is_object() => self.visit_array(scanner, array, path),
            Some(object) => {
                let before = (self.keyed.len(), self.keyless.len());
                let ending = self.visit_members(scanner, object, path, depth, members);
                if members.objects == members.all && members.records + members.with_key > 0 {
                    self.keyless.truncate(before.1);
                    // What the rows of a map hold is theirs. But an outer object may be `{"meta": .., "data":
                    // ..}`.
                    if members.with_key > 1 || members.all > 1 && depth > 0 {
                        self.keyed.truncate(before.0);
                    }
                    self.add(Place::map(path), members.with_key > 0);
                }
                ending
            }
        }
    }

    fn visit_members(
        &mut self,
        scanner: &mut Scanner,
        mut object: Container,
        path: &str,
        depth: usize,
        members: &mut Members,
    ) -> Result<(), Error> {
        let mut name = String::new();
        while scanner.next_in(&mut object, &mut name)? {
            members.has_key |= self.is_key(&name);
            members.all += 1;
            members.objects += usize::from(scanner.peek()? == Some(b'{'));
            let mut inner = Members::default();
            self.visit(scanner, &joined(path, &name), depth + 1, &mut inner)?;
            members.records += usize::from(inner.objects < inner.all);
            members.with_key += usize::from(inner.has_key);
        }
        Ok(())
    }

    /// The first element speaks for all.
    fn visit_array(&mut self, scanner: &mut Scanner, mut array: Container, path: &str) -> Result<(), Error> {
        let mut name = String::new();
        if !scanner.next_in(&mut array, &mut name)? {
            // An empty page of DynamoDB. Other empty arrays are more often fields of a row that lacks its
            // key.
            if path == "Items" {
                self.add(Place::array(path), true);
            }
            return Ok(());
        }
        if scanner.peek()? == Some(b'{')
            && let Some(mut first) = scanner.enter()?
        {
            let mut has_key = false;
            while scanner.next_in(&mut first, &mut name)? {
                has_key |= self.is_key(&name);
                scanner.skip()?;
            }
            self.add(Place::array(path), has_key);
        } else {
            scanner.skip()?;
        }
        while scanner.next_in(&mut array, &mut name)? {
            scanner.skip()?;
        }
        Ok(())
    }

    fn add(&mut self, place: Place, has_key: bool) {
        let places = if has_key {
            &mut self.keyed
        } else {
            &mut self.keyless
        };
        if places.len() < PLACES_MAX {
            places.push(place);
        }
    }

    /// Whether `name` is a key, or the first step of its path.
    fn is_key(&self, name: &str) -> bool {
        let name = name.to_lowercase();
        let mut keys = self.keys.iter().map(|key| key.to_lowercase());
        keys.any(|key| is_within(&key, &name))
    }

    fn only_place(&self) -> Result<Option<String>, Problem> {
        match &self.keyed[..] {
            [] => Ok(None),
            [only] => Ok(Some(only.path.clone())),
            all => Err(self.several(all.iter().map(|place| &*place.path))),
        }
    }

    fn key(&self) -> &str {
        self.keys.first().map_or("", String::as_str)
    }

    /// The argument of `--key-field` that chooses a place.
    fn choice(&self, path: &str) -> String {
        as_argument(&joined(&joined(path, "*"), self.key()))
    }

    fn several<'a>(&self, paths: impl Iterator<Item = &'a str>) -> Problem {
        Problem::SeveralPlaces(Vec::from_iter(paths.map(|path| self.choice(path))).join(" or "))
    }

    fn row_or_rows(&self, path: &str) -> Problem {
        Problem::RowOrRows {
            key: excerpt(self.key()),
            choice: self.choice(path),
        }
    }

    fn no_key(&self) -> Problem {
        let pattern = |place: &Place| as_argument(&joined(&place.path, "*"));
        let maps = Vec::from_iter(self.keyless.iter().filter(|place| place.is_map).map(pattern));
        Problem::NoKeyInRows {
            key: excerpt(self.key()),
            places: Vec::from_iter(self.keyless.iter().map(pattern)).join(", "),
            maps: (!maps.is_empty()).then(|| maps.join(" or ")),
        }
    }
}

impl Place {
    fn map(path: &str) -> Self {
        let path = path.to_owned();
        Self { path, is_map: true }
    }

    fn array(path: &str) -> Self {
        let path = path.to_owned();
        Self { path, is_map: false }
    }
}

pub(super) fn joined(path: &str, name: &str) -> String {
    match path {
        "" => name.to_owned(),
        _ => format!("{path}.{name}"),
    }
}

/// Whether `path` is `outer`, or leads through it.
pub(super) fn is_within(path: &str, outer: &str) -> bool {
    let rest = path.strip_prefix(outer);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}
