//! Walks to the rows of a JSON file, and holds one at a time.
//!
//! No part of a file passes for the whole: the rows end only after every bracket is closed.

use super::scanner::{Container, Scanner};
use super::survey::{PAGE_TOKENS, Survey, is_within, joined};
use crate::columns::{NAMES_SHOWN, list};
use crate::input::Context;
use crate::lines::Lines;
use crate::text::utf8;
use crate::{Content, Error, Object, Problem, Wanted, excerpt};

pub(crate) struct Rows {
    scanner: Scanner,
    /// `None` if the outermost objects are the rows.
    place: Option<String>,
    /// `None` if the user has chosen the place.
    survey: Option<Survey>,
    /// The containers around the scanner, each with its path.
    open: Vec<(Container, String)>,
    outer: Outer,
    /// The first few fields beside the rows.
    skipped: Vec<String>,
    name: String,
    text: Vec<u8>,
}

/// The latest of the outermost containers.
#[derive(Default)]
struct Outer {
    line: u64,
    has_rows: bool,
    page_token: Option<String>,
}

impl Rows {
    /// Starts at the current line.
    pub(crate) fn open(mut lines: Lines, wanted: Wanted<'_>, context: &Context) -> Result<Self, Error> {
        let mut survey = wanted.place.is_none().then(|| Survey::new(wanted.keys));
        let place = match &mut survey {
            Some(survey) if lines.text.trim_ascii_start().starts_with(b"{") => {
                survey.find_place(&mut lines, context)?
            }
            _ => wanted.place.map(str::to_owned),
        };
        Ok(Self {
            scanner: Scanner::new(lines),
            place,
            survey,
            open: Vec::new(),
            outer: Outer::default(),
            skipped: Vec::new(),
            name: String::new(),
            text: Vec::new(),
        })
    }

    pub(crate) fn next(&mut self, context: &Context) -> Result<Option<Object<'_>>, Error> {
        if !self.advance()? {
            self.report(context);
            return Ok(None);
        }
        if self.scanner.peek()? != Some(b'{') {
            return Err(self.scanner.invalid("expected an object"));
        }
        let line = self.scanner.line();
        self.scanner.copy(&mut self.text)?;
        let is_named = self.open.last().is_some_and(|(around, _)| around.is_object());
        Ok(Some(Object {
            line,
            name: is_named.then_some(self.name.as_str()),
            content: Content::Json(utf8(&self.text).map_err(|problem| problem.at(line))?),
        }))
    }

    /// Moves to the start of the next row, and returns whether there is one.
    fn advance(&mut self) -> Result<bool, Error> {
        loop {
            let place = self.place.as_deref().unwrap_or_default();
            let Some((container, path)) = self.open.last_mut() else {
                match self.scanner.peek()? {
                    None => return Ok(false),
                    Some(b'{') if self.place.is_none() => return Ok(true),
                    Some(_) => self.enter_outer()?,
                }
                continue;
            };
            if !self.scanner.next_in(container, &mut self.name)? {
                self.open.pop();
                if self.open.is_empty() && !self.outer.has_rows {
                    return Err(Problem::NoPlace(excerpt(place)).at(self.outer.line));
                }
            } else if path == place {
                return Ok(true);
            } else {
                let path = joined(path, &self.name);
                self.enter_or_skip(path)?;
            }
        }
    }

    fn enter_outer(&mut self) -> Result<(), Error> {
        let (line, place) = (self.scanner.line(), self.place.as_deref().unwrap_or_default());
        match self.scanner.enter()? {
            None if self.place.is_none() && self.outer.has_rows => {
                return Err(self.scanner.invalid("text follows the array"));
            }
            None => return Err(self.scanner.invalid("expected an object")),
            Some(array) if !array.is_object() && !place.is_empty() => {
                return Err(Problem::NoPlace(excerpt(place)).at(line));
            }
            Some(container) => self.open.push((container, String::new())),
        }
        self.outer = Outer {
            line,
            has_rows: place.is_empty(),
            page_token: None,
        };
        Ok(())
    }

    /// Takes the value of a field around the rows.
    fn enter_or_skip(&mut self, path: String) -> Result<(), Error> {
        let (first, place) = (self.scanner.peek()?, self.place.as_deref().unwrap_or_default());
        if (path == place || is_within(place, &path) && first == Some(b'{'))
            && let Some(container) = self.scanner.enter()?
        {
            self.outer.has_rows |= path == place;
            self.open.push((container, path));
            return Ok(());
        }
        match &mut self.survey {
            Some(survey) => survey.pass(&mut self.scanner, &path, &self.name, place)?,
            None => self.scanner.skip()?,
        }
        if first != Some(b'n') && PAGE_TOKENS.contains(&&*path) {
            self.outer.page_token = Some(path);
        } else if self.skipped.len() <= NAMES_SHOWN && !self.skipped.contains(&path) {
            self.skipped.push(path);
        }
        Ok(())
    }

    fn report(&self, context: &Context) {
        let Some(place) = &self.place else { return };
        let (line, rows) = (self.outer.line, excerpt(&joined(place, "*")));
        if !self.skipped.is_empty() {
            let skipped = list(self.skipped.iter());
            context.warn(
                line,
                format_args!("read the rows in {rows}, and skipped {skipped}"),
            );
        } else if self.survey.is_some() {
            context.warn(line, format_args!("read the rows in {rows}"));
        }
        if let Some(token) = &self.outer.page_token {
            let message = format!("the last page has a {token}, so its source has more rows than this file");
            context.warn(line, message);
        }
    }
}
