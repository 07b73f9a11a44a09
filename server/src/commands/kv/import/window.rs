//! A few megabytes of an import's rows, sorted so that neighbouring keys can share a transaction.
//!
//! Keys and values lie in one buffer. Of the pairs with the same key only the last is written, and stands for the others.

use bytes::Bytes;
use client::{Action, Client, Expiry};

use super::rows::Record;

/// Of keys, values and names. The last row may exceed it.
const BYTES_MAX: usize = 4 << 20;
/// Bounds what tiny pairs take beside their bytes.
const PAIRS_MAX: usize = 1 << 16;

/// Rows in the order of the file.
#[derive(Default)]
pub(crate) struct Window {
    buffer: Vec<u8>,
    /// A name counts for each key of its entity, as it does in requests.
    name_bytes: usize,
    rows: Vec<Row>,
    plain: Vec<Pair>,
    in_entities: Vec<Pair>,
}

/// A window whose pairs are in the order of entity, key and row.
pub(crate) struct Sorted {
    buffer: Bytes,
    rows: Vec<Row>,
    plain: Vec<Pair>,
    in_entities: Vec<Pair>,
}

/// The write of one key. An empty key stands for a row without keys, which only creates its entity.
#[derive(Clone, Copy)]
pub(crate) struct Put<'w> {
    window: &'w Sorted,
    /// All that have this key. Never empty.
    pairs: &'w [Pair],
    index: usize,
}

struct Row {
    line: u64,
    /// Empty for a plain key.
    entity: String,
    region: Option<String>,
    expiry: Expiry,
    pairs: usize,
}

/// The key is `start..middle` of the buffer, and the value `middle..end`.
struct Pair {
    row: usize,
    start: usize,
    middle: usize,
    end: usize,
}

impl Window {
    pub(crate) fn push(&mut self, mut record: Record<'_>) {
        if record.pairs.is_empty() {
            record.pairs.push(Default::default());
        }
        let pairs = match record.entity {
            Some(_) => &mut self.in_entities,
            None => &mut self.plain,
        };
        for (key, value) in &record.pairs {
            let start = self.buffer.len();
            self.buffer.extend_from_slice(key);
            self.buffer.extend_from_slice(value);
            pairs.push(Pair {
                row: self.rows.len(),
                start,
                middle: start + key.len(),
                end: self.buffer.len(),
            });
        }
        let row = Row {
            line: record.line,
            entity: record.entity.unwrap_or_default(),
            region: record.region,
            expiry: record.expiry,
            pairs: record.pairs.len(),
        };
        self.name_bytes += row.entity.len() * row.pairs + row.region.as_ref().map_or(0, String::len);
        self.rows.push(row);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.buffer.len() + self.name_bytes >= BYTES_MAX
            || self.plain.len() + self.in_entities.len() >= PAIRS_MAX
    }

    pub(crate) fn sorted(self) -> Sorted {
        let Self {
            buffer,
            rows,
            mut plain,
            mut in_entities,
            ..
        } = self;
        let by_key = |a: &Pair, b: &Pair| a.key(&buffer).cmp(b.key(&buffer)).then(a.row.cmp(&b.row));
        plain.sort_unstable_by(by_key);
        in_entities.sort_unstable_by(|a, b| {
            rows[a.row]
                .entity
                .cmp(&rows[b.row].entity)
                .then_with(|| by_key(a, b))
        });
        Sorted {
            buffer: buffer.into(),
            rows,
            plain,
            in_entities,
        }
    }
}

impl Sorted {
    /// The puts of plain keys in key order, and those of entities in the order of entity and key.
    pub(crate) fn puts(&self) -> (Vec<Put<'_>>, Vec<Put<'_>>) {
        let key = |pair: &Pair| pair.key(&self.buffer);
        let place = |pair: &Pair| (&self.rows[pair.row].entity, key(pair));
        let put = |(pairs, index)| Put {
            window: self,
            pairs,
            index,
        };
        let plain = Vec::from_iter(self.plain.chunk_by(|a, b| key(a) == key(b)).zip(0..).map(put));
        let in_entities = self.in_entities.chunk_by(|a, b| place(a) == place(b));
        let in_entities = in_entities.zip(plain.len()..).map(put).collect();
        (plain, in_entities)
    }

    /// For each row, how often it appears in the [`Put::rows`] of all puts.
    pub(crate) fn puts_by_row(&self) -> Vec<usize> {
        self.rows.iter().map(|row| row.pairs).collect()
    }
}

impl<'w> Put<'w> {
    /// Its position among all [`Sorted::puts`].
    pub(crate) fn index(self) -> usize {
        self.index
    }

    pub(crate) fn line(self) -> u64 {
        self.row().line
    }

    /// Empty for a plain key.
    pub(crate) fn entity(self) -> &'w str {
        &self.row().entity
    }

    pub(crate) fn key(self) -> &'w [u8] {
        self.pair().key(&self.window.buffer)
    }

    pub(crate) fn value_bytes(self) -> usize {
        self.pair().end - self.pair().middle
    }

    /// The indexes of its row and of those that it replaces.
    pub(crate) fn rows(self) -> impl Iterator<Item = usize> {
        self.pairs.iter().map(|pair| pair.row)
    }

    /// The last region that those rows name, with its line.
    pub(crate) fn region(self) -> Option<(u64, &'w str)> {
        let mut rows = self.pairs.iter().rev().map(|pair| &self.window.rows[pair.row]);
        rows.find_map(|row| Some((row.line, row.region.as_deref()?)))
    }

    /// Key, value and expiry. Call it just before the write, since the time that is left counts from there.
    pub(crate) fn parts(self, client: &Client) -> (Bytes, Bytes, Expiry) {
        let (
            &Pair {
                start, middle, end, ..
            },
            buffer,
        ) = (self.pair(), &self.window.buffer);
        (
            buffer.slice(start..middle),
            buffer.slice(middle..end),
            client.restored_expiry(self.row().expiry),
        )
    }

    /// The same as an action.
    pub(crate) fn action(self, client: &Client) -> Action {
        let (key, value, expiry) = self.parts(client);
        Action::put_with_ttl(key, value, expiry)
    }

    fn pair(self) -> &'w Pair {
        &self.pairs[self.pairs.len() - 1]
    }

    fn row(self) -> &'w Row {
        &self.window.rows[self.pair().row]
    }
}

impl Pair {
    fn key<'b>(&self, buffer: &'b [u8]) -> &'b [u8] {
        &buffer[self.start..self.middle]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    fn record<'r>(line: u64, entity: &str, keys: &[&'r str], value: &'r [u8]) -> Record<'r> {
        Record {
            line,
            entity: (!entity.is_empty()).then(|| entity.to_owned()),
            region: None,
            key: None,
            pairs: keys
                .iter()
                .map(|key| (key.as_bytes().into(), value.into()))
                .collect(),
            is_leased: false,
            expiry: Expiry::Never,
        }
    }

    #[test]
    fn the_last_row_of_each_key_is_written_and_every_row_is_accounted_for() {
        for seed in 0..100 {
            let mut rng = StdRng::seed_from_u64(seed);
            let (mut window, mut expected) = (Window::default(), BTreeMap::new());
            for line in 0..seed {
                let entity = ["", "u/a", "u/ab"][rng.random_range(0..3)];
                let count = if entity.is_empty() {
                    1
                } else {
                    rng.random_range(0..3)
                };
                let keys = &["b", "a", "ab", "c"][rng.random_range(0..3)..][..count];
                window.push(record(line, entity, keys, b"v"));
                let written = if keys.is_empty() { &[""] } else { keys };
                expected.extend(written.iter().map(|key| ((entity, key.as_bytes()), line)));
            }
            let window = window.sorted();
            let puts = <[_; 2]>::from(window.puts()).concat();
            assert!(
                puts.iter().map(|put| put.index()).eq(0..puts.len()),
                "seed {seed}"
            );
            let found = Vec::from_iter(puts.iter().map(|put| ((put.entity(), put.key()), put.line())));
            assert_eq!(found, Vec::from_iter(expected), "seed {seed}");
            let mut left = window.puts_by_row();
            puts.iter()
                .flat_map(|put| put.rows())
                .for_each(|row| left[row] -= 1);
            assert_eq!(left, vec![0; seed as usize], "seed {seed}");
        }
    }

    #[test]
    fn values_names_and_tiny_pairs_each_fill_a_window() {
        let rows = |entity: &str, keys: &[&str], value: &[u8]| {
            let mut window = Window::default();
            while !window.is_full() {
                window.push(record(1, entity, keys, value));
            }
            window.rows.len()
        };
        assert_eq!(rows("", &["k"], &vec![0; BYTES_MAX / 4]), 4);
        assert_eq!(rows(&"u".repeat(256), &[], b""), BYTES_MAX / 256);
        assert_eq!(rows("", &["k"], b""), PAIRS_MAX);
        assert_eq!(rows("u/a", &["a", "b"], b""), PAIRS_MAX / 2);
    }
}
