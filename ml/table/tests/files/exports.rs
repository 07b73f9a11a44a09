//! The rows of JSON exports, wherever they are.

use std::io::{Cursor, Read};

use godwit_table::{Input, Objects, Options, Wanted};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Map, Value, json};

use crate::{assert_has, input, options};

const WANTED: Wanted<'_> = Wanted {
    headers: &[&["id"]],
    keys: &["id"],
    place: None,
};

fn read_with(text: impl AsRef<[u8]>, place: Option<&str>, options: &Options) -> Result<Vec<Value>, String> {
    let opened = Objects::open(input(text, options), Wanted { place, ..WANTED });
    let (mut objects, mut rows) = (opened.map_err(|error| error.to_string())?, Vec::new());
    while let Some(object) = objects.next_object().map_err(|error| error.to_string())? {
        let row = serde_json::from_str(&object.content.json()).map_err(|error| error.to_string())?;
        rows.push(row);
    }
    Ok(rows)
}

fn read(text: impl AsRef<[u8]>) -> Result<Vec<Value>, String> {
    read_with(text, None, &options())
}

#[test]
fn rows_are_found_in_any_layout_and_no_part_passes_for_the_whole() {
    let alphabet = Vec::from_iter("a {}[],:\"\\\né".chars());
    for seed in 0..200 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut text = || String::from_iter((0..5).map(|_| alphabet.choose(&mut rng).unwrap()));
        let row = |id| json!({ text(): [{ "id": text() }, 1, true], "id": id });
        let rows = Vec::from_iter((0..2 + seed % 3).map(row));
        let map = Map::from_iter(rows.iter().map(|row| (row["id"].to_string(), row.clone())));
        let documents = [
            json!({ "Count": 2, "Items": rows, "LastEvaluatedKey": { "id": { "N": "1" } }, "Note": text() }),
            json!({ "data": { "tags": [text(), 1], "users": rows }, "meta": { "version": 1 } }),
            json!({ "__collections__": { "users": map } }),
            json!(map),
        ];
        for written in documents
            .iter()
            .flat_map(|it| [format!("{it}"), format!("{it:#}")])
        {
            assert_eq!(read(&written).as_ref(), Ok(&rows), "{written}");
            let cut = rng.random_range(1..written.len());
            assert!(read(&written.as_bytes()[..cut]).is_err(), "{written} up to {cut}");
        }
        let pages = Vec::from_iter(rows.iter().map(|row| json!({ "Items": [row] })));
        for sequence in [&rows, &pages] {
            let written = String::from_iter(sequence.iter().map(|it| format!("{it:#}\n")));
            assert_eq!(read(&written).as_ref(), Ok(&rows), "{written}");
        }
    }
}

#[test]
fn an_unclear_place_is_refused_with_the_flag_that_chooses() {
    for (text, message) in [
        (
            r#"{"a": [{"id": 1}], "b": {"x": {"id": 2}}}"#,
            "--key-field 'a.*.id' or 'b.*.id'",
        ),
        ("{\n\"a\": [{\"id\": 1}], \"id\": 2}", "use --key-field 'a.*.id'"),
        (r#"{"a": [{"id": 1}]} {"id": 2}"#, "both in this object and"),
        (r#"{"a": [{"id": 1}]} {"b": [{"id": 2}]}"#, "'a.*.id' or 'b.*.id'"),
        (
            r#"{"a": [{"id": 1}]} {"a": 2}"#,
            "no array or map of rows at \"a\"",
        ),
        (
            r#"{"Items": [{"n": 1}]}"#,
            "missing field \"id\", both in this object and in its rows at 'Items.*'",
        ),
        (
            r#"{"users": {"u1": {"n": 1}}}"#,
            "names are the keys, use --key-field 'users.*'",
        ),
        (
            "{\"id\": 1}\n{\"id\": 2,\n{\"id\": 3}\n{\"id\": 4}",
            "line 2: invalid JSON at character 1: the object is never",
        ),
    ] {
        assert_has(read(text).unwrap_err(), message);
    }
    let both = r#"{"a": [{"id": 1}], "b.c": {"d": [{"id": 2}]}}"#;
    assert_eq!(
        read_with(both, Some("b.c.d"), &options()),
        Ok(vec![json!({ "id": 2 })])
    );
    assert_has(read_with(both, Some("e"), &options()).unwrap_err(), "at \"e\"");
}

#[test]
fn what_is_left_out_is_reported() {
    for (text, rows, warning) in [
        (
            r#"{"Items": [], "Count": 0}"#,
            0,
            "read the rows in \"Items.*\", and skipped \"Count\"",
        ),
        (
            r#"{"Items": [{"id": 1}], "NextToken": "x"}"#,
            1,
            "has more rows than this file",
        ),
        (
            r#"{"a": [{"id": 1}, {"id": 2}], "id": 3}"#,
            1,
            "read one row; --key-field 'a.*.id'",
        ),
    ] {
        let options = options();
        assert_eq!(read_with(text, None, &options).unwrap().len(), rows);
        assert_has(options.reporter.warnings().concat(), warning);
    }
}

#[test]
fn a_line_of_many_megabytes_is_read_in_pieces() {
    // Spaces and escapes fall on the ends of pieces.
    let row = |id: usize| json!({ "id": id, "text": format!("{}{}", " ".repeat(id << 19), "\\\" ".repeat(100_000)) });
    let rows = Vec::from_iter((0..6).map(row));
    let written = json!({ "a": rows }).to_string();
    assert!(read(&written) == Ok(rows));
    let late = format!(r#"{}, "b": [{{"id": 1}}]}}"#, &written[..written.len() - 1]);
    assert_has(
        read(late).err().unwrap(),
        "line 1: the rows could be in several places",
    );
}

#[test]
fn rows_arrive_before_their_line_ends() {
    let endless = Cursor::new(r#"{"Items": [{"id": 1},"#).chain(std::io::repeat(b' '));
    let mut objects =
        Objects::open(Input::new(Box::new(endless), "file".as_ref(), &options()), WANTED).unwrap();
    assert_eq!(
        objects.next_object().unwrap().unwrap().content.json(),
        r#"{"id": 1}"#
    );
}
