//! Tables with any columns, read as one object for each row.
//!
//! These rows are an application's data, so less is guessed than for logs: there are no comments, a space separates
//! nothing and is not trimmed, and an incomplete last row is an error.

use std::borrow::Cow;

use serde_json::Value;

use crate::columns::list;
use crate::input::Context;
use crate::json::Rows;
use crate::lines::Lines;
use crate::record::{Dialect, Record};
use crate::table::{COLUMNS_MAX, TITLE_LINES_MAX, split_line};
use crate::text::utf8;
use crate::{Error, Input, Problem, excerpt, find_name};

/// The rows of CSV or JSON of any length.
pub struct Objects {
    context: Context,
    format: Format,
}

enum Format {
    Csv(Csv),
    Json(Rows),
}

struct Csv {
    lines: Lines,
    header: Header,
    /// The current row.
    record: Record,
}

/// How to recognize the rows. Names match in any case.
#[derive(Clone, Copy)]
pub struct Wanted<'a> {
    /// Sets of columns. The header of CSV is the first line that has one of them. An error names the last.
    pub headers: &'a [&'a [&'a str]],
    /// Fields or paths, one of which a row of JSON has. An error names the first.
    pub keys: &'a [&'a str],
    /// The path of the array or map that holds the rows of JSON, if the user has given it.
    pub place: Option<&'a str>,
}

/// One row.
pub struct Object<'a> {
    /// Its first line, from 1.
    pub line: u64,
    /// Its name in the map of JSON that holds it.
    pub name: Option<&'a str>,
    /// Its fields.
    pub content: Content<'a>,
}

/// The fields of a row, as its format has them.
pub enum Content<'a> {
    /// The text of an object, not yet validated.
    Json(&'a str),
    /// The name and the value of each named column of CSV. The names are distinct.
    Cells(Vec<(&'a str, &'a str)>),
}

impl<'a> Content<'a> {
    /// JSON as it is, or a row of CSV as an object of strings.
    pub fn json(&self) -> Cow<'a, str> {
        match self {
            Self::Json(json) => Cow::Borrowed(json),
            Self::Cells(cells) => {
                let field =
                    |&(name, value): &(&str, &str)| format!("{}:{}", Value::from(name), Value::from(value));
                format!("{{{}}}", Vec::from_iter(cells.iter().map(field)).join(",")).into()
            }
        }
    }
}

struct Header {
    dialect: Dialect,
    record: Record,
    names: Vec<String>,
}

impl Objects {
    /// Reads up to the first row.
    pub fn open(input: Input, wanted: Wanted<'_>) -> Result<Self, Error> {
        let (mut lines, context) = (Lines::new(input.stream, u64::MAX)?.in_pieces(), input.context);
        lines.advance_to_content()?;
        let is_json = match lines.text.trim_ascii() {
            [] | [b'{', ..] => true,
            [b'[', rest @ ..] => matches!(rest.trim_ascii_start(), [] | [b']' | b'{', ..]),
            _ => false,
        };
        let format = match is_json {
            true => Format::Json(Rows::open(lines, wanted, &context)?),
            false => Format::Csv(Csv {
                header: find_header(&mut lines, &context, wanted.headers)?,
                lines,
                record: Record::default(),
            }),
        };
        Ok(Self { context, format })
    }

    /// The next row that holds data.
    pub fn next_object(&mut self) -> Result<Option<Object<'_>>, Error> {
        match &mut self.format {
            Format::Csv(csv) => csv.next(&self.context),
            Format::Json(rows) => rows.next(&self.context),
        }
    }
}

impl Csv {
    fn next(&mut self, context: &Context) -> Result<Option<Object<'_>>, Error> {
        while self.lines.advance_to_content()? {
            let line = self.lines.number;
            self.record.clear();
            self.record
                .read(&mut self.lines, self.header.dialect)
                .map_err(|problem| problem.at(line))?;
            if self.record == self.header.record {
                context.tally(line, "skipped a repeated header", "");
            } else if self.record.filled() > 0 {
                let cells = self.header.cells(&self.record, line, context);
                let (name, content) = (None, cells.map_err(|problem| problem.at(line))?);
                return Ok(Some(Object { line, name, content }));
            }
        }
        context.finish();
        Ok(None)
    }
}

fn find_header(lines: &mut Lines, context: &Context, required: &[&[&str]]) -> Result<Header, Error> {
    let (mut widest, mut widest_line) = (Record::default(), lines.number);
    let (first_line, mut json_line) = (lines.number, None);
    for _ in 0..TITLE_LINES_MAX {
        let (text, line) = (&lines.text, lines.number);
        if matches!(text.trim_ascii(), [b'{', ..] | [b'['] | [b'[', b'{', ..]) {
            json_line.get_or_insert(line);
        }
        if text.len() > crate::lines::LINE_BYTES_MAX {
            return Err(Problem::LongLine.at(line));
        }
        if let Some(header) = required.iter().find_map(|names| Header::parse(text, names)) {
            // The wide line is the real header, and this one is data that happens to hold the names.
            if widest.filled() >= header.record.filled() {
                break;
            }
            return header.check().map_err(|problem| problem.at(line));
        }
        for (_, record) in readings(text) {
            if record.filled() > widest.filled() {
                (widest, widest_line) = (record, line);
            }
        }
        context.tally(line, "skipped text above the table", text);
        if !lines.advance_to_content()? {
            break;
        }
    }
    if let Some(line) = json_line {
        return Err(Problem::BeforeJson(line).at(first_line));
    }
    let wanted = required.last().copied().unwrap_or_default();
    let wanted = Vec::from_iter(wanted.iter().map(|name| excerpt(name))).join(" and ");
    let found = list(widest.texts().iter());
    Err(Problem::MissingFields { wanted, found }.at(widest_line))
}

impl Header {
    /// Required columns get their names as the caller spells them.
    fn parse(text: &[u8], required: &[&str]) -> Option<Self> {
        readings(text).find_map(|(dialect, record)| {
            let mut names = record.texts();
            for wanted in required {
                let found = find_name(names.iter().map(String::as_str), wanted)?;
                let column = names.iter().position(|name| name == found)?;
                names[column] = (*wanted).to_owned();
            }
            Some(Self {
                dialect,
                record,
                names,
            })
        })
    }

    fn check(self) -> Result<Self, Problem> {
        if self.names.len() > COLUMNS_MAX {
            return Err(Problem::limit(COLUMNS_MAX, "columns"));
        }
        for (column, name) in self.names.iter().enumerate() {
            utf8(self.record.value(column))?;
            if !name.is_empty() && self.names[..column].contains(name) {
                return Err(Problem::RepeatedColumn(excerpt(name)));
            }
        }
        Ok(self)
    }

    fn cells<'a>(&'a self, record: &'a Record, line: u64, context: &Context) -> Result<Content<'a>, Problem> {
        if self.record.is_padded() && record.is_padded() {
            return Err(Problem::Padded);
        }
        let (found, expected) = (record.len(), self.record.filled());
        if found < expected || record.filled() > expected {
            return Err(Problem::Width { found, expected });
        }
        let mut cells = Vec::with_capacity(self.names.len());
        for (column, name) in self.names.iter().enumerate() {
            match (name.as_str(), utf8(record.value(column))?) {
                ("", "") => {}
                ("", value) => context.tally(line, "skipped a value whose column has no name", value),
                cell => cells.push(cell),
            }
        }
        Ok(Content::Cells(cells))
    }
}

/// A line under each separator.
fn readings(text: &[u8]) -> impl Iterator<Item = (Dialect, Record)> {
    let dialects = Dialect::candidates(text)
        .into_iter()
        .filter(|dialect| dialect.separator != b' ');
    dialects
        .map(Dialect::keeping_spaces)
        .filter_map(|dialect| Some((dialect, split_line(text, dialect)?)))
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use serde_json::json;

    use super::*;

    fn read(text: &[u8]) -> Result<Vec<Value>, Error> {
        let wanted = Wanted {
            headers: &[&["id"]],
            keys: &["id"],
            place: None,
        };
        let mut objects = Objects::open(Input::copy(text, "rows")?, wanted)?;
        let mut rows = Vec::new();
        while let Some(object) = objects.next_object()? {
            rows.push(serde_json::from_str(&object.content.json()).unwrap());
        }
        Ok(rows)
    }

    #[test]
    fn what_a_csv_writer_wrote_is_read_back() {
        let alphabet = Vec::from_iter("a0 \t#,;|\"'\\\r\né{=".chars());
        for seed in 0..300 {
            let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(seed);
            let separator = b",;\t|"[rng.random_range(0..4)];
            let mut writer = csv::WriterBuilder::new()
                .delimiter(separator)
                .from_writer(Vec::new());
            writer.write_record(["a note", "ID"]).unwrap();
            let mut expected = Vec::new();
            for length in 0..6 {
                let note =
                    String::from_iter((0..length).map(|_| alphabet[rng.random_range(0..alphabet.len())]));
                writer.write_record([&note, "007"]).unwrap();
                expected.push(json!({ "id": "007", "a note": note }));
            }
            assert_eq!(
                read(&writer.into_inner().unwrap()).unwrap(),
                expected,
                "seed {seed}"
            );
        }
    }

    #[test]
    fn an_array_is_read_in_any_layout_and_no_part_of_it_passes_for_the_whole() {
        let alphabet = Vec::from_iter("a {}[],\"\\\né".chars());
        for seed in 0..200 {
            let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(seed);
            let mut text =
                || String::from_iter((0..5).map(|_| alphabet[rng.random_range(0..alphabet.len())]));
            let rows = Vec::from_iter(
                (0..seed % 4).map(|id| json!({ "id": id, text(): [{ "a": text() }, 1, true] })),
            );
            let written = [serde_json::to_string(&rows), serde_json::to_string_pretty(&rows)];
            for written in written.map(Result::unwrap) {
                assert_eq!(read(written.as_bytes()).unwrap(), rows, "{written}");
                let cut = rng.random_range(1..written.len());
                assert!(read(&written.as_bytes()[..cut]).is_err(), "{written} up to {cut}");
            }
        }
    }

    #[test]
    fn rows_that_could_be_misread_are_errors() {
        for (text, message) in [
            (&b"id,name\n1,Doe, Jane\n"[..], "line 2: 3 columns, not 2"),
            (b"id,name\n1,a\n2", "line 3: 1 columns, not 2"),
            (b"id,name\n1,\"a\n2,b\n", "never closed"),
            (b"id,name\n1,Ren\xe9\n", "not valid UTF-8"),
            (
                b"[{},\n2]",
                "line 2: invalid JSON at character 1: expected an object",
            ),
            (b"[{}] x", "text follows the array"),
            (b"id, name\n1, Ann\n", "line 2: both the header and this row"),
            (b"// users\n{\"id\": 1}\n", "line 1: this text precedes the JSON"),
            (b"id,name,name\n", "two columns are named \"name\""),
            (b"user,country\n1,us\n2,id\n3,de\n", "found \"user\", \"country\""),
        ] {
            let error = read(text).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
