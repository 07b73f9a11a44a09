//! A block: rows that are neighbours, in the order of their keys, as one value.
//!
//! ```text
//! byte 0   format version (1)
//! byte 1   kind: block
//! then for each row
//!   2 bytes  length of its key, little-endian
//!   2 bytes  length of its record, little-endian
//!   its key, and its sealed record
//! ```
//!
//! A block of one row is that row's record and nothing else, whatever its size.
//!
//! A block has no checksum: each record has its own, which covers the key, so who reads one row verifies one. A damaged length
//! makes keys or records that do not verify, or a block that does not end with the row whose key it has.

use std::ops::Range;

use bytes::{BufMut, Bytes};

use super::table::{BorrowedRow, StoredRow};
use crate::engine::ReadEngineError;
use crate::shard::record::{FORMAT, Kind};

/// The page that a block fills, with its key. A row that is read from the file costs a page; the engine's are powers of two.
pub(crate) const PAGE_BYTES: usize = 16 << 10;
/// What redb takes of a page that holds one value.
const PAGE_HEADER_BYTES: usize = 12;
const HEADER: [u8; 2] = [FORMAT, Kind::Block as u8];
const LENGTHS_BYTES: usize = 4;

/// Where a row's key and record lie in a block.
type Place = (Range<usize>, Range<usize>);

/// A block that is being filled.
#[derive(Debug, Default)]
pub(super) struct Draft {
    bytes: Vec<u8>,
    /// Of the row that came last.
    last: Option<Place>,
}

/// Whether a row shares a block with others, if there are small ones next to it.
pub(super) fn is_packed(key: &[u8], record: &[u8]) -> bool {
    fits(HEADER.len(), key, record)
}

/// Whether a page holds so many bytes of a block and then this row, whose key is the block's too.
fn fits(taken_bytes: usize, key: &[u8], record: &[u8]) -> bool {
    PAGE_HEADER_BYTES + taken_bytes + LENGTHS_BYTES + 2 * key.len() + record.len() <= PAGE_BYTES
}

impl Draft {
    pub(super) fn has_room_for(&self, key: &[u8], record: &[u8]) -> bool {
        fits(self.bytes.len().max(HEADER.len()), key, record)
    }

    /// Adds a row for which there is room, behind the others.
    pub(super) fn push(&mut self, key: &[u8], record: &[u8]) {
        if self.bytes.is_empty() {
            self.bytes.reserve(PAGE_BYTES);
            self.bytes.put_slice(&HEADER);
        }
        let start = self.bytes.len() + LENGTHS_BYTES;
        for part in [key, record] {
            let len = u16::try_from(part.len()).expect("there is room for it in a page");
            self.bytes.put_u16_le(len);
        }
        self.bytes.put_slice(key);
        self.bytes.put_slice(record);
        self.last = Some((start..start + key.len(), start + key.len()..self.bytes.len()));
    }

    /// The block's key and value, unless it is empty; it is empty afterwards.
    pub(super) fn take(&mut self) -> Option<(Bytes, Bytes)> {
        let (key, record) = self.last.take()?;
        let block = Bytes::from(std::mem::take(&mut self.bytes));
        Some(match key.start == HEADER.len() + LENGTHS_BYTES {
            true => (block.slice(key), block.slice(record)),
            false => (block.slice(key), block),
        })
    }
}

/// The record of the row `key` in the block that lies under `block_key`.
pub(super) fn find<'b>(block_key: &[u8], block: &'b [u8], key: &[u8]) -> Option<&'b [u8]> {
    if !block.starts_with(&HEADER) {
        return (block_key == key).then_some(block);
    }
    let (_, record) = places(block).find(|(own, _)| block[own.clone()] == *key)?;
    Some(&block[record])
}

/// The rows of the block that lies under `block_key`, in place. If it is damaged, some may be missing or out of order.
pub(super) fn borrow_rows<'b>(block_key: &'b [u8], block: &'b [u8]) -> Vec<BorrowedRow<'b>> {
    if !block.starts_with(&HEADER) {
        return vec![(block_key, block)];
    }
    Vec::from_iter(places(block).map(|(key, record)| (&block[key], &block[record])))
}

/// The rows of the block that lies under `block_key`: slices of it.
pub(super) fn unpack(block_key: Bytes, block: Bytes) -> Result<Vec<StoredRow>, ReadEngineError> {
    if !block.starts_with(&HEADER) {
        return Ok(vec![(block_key, block)]);
    }
    let (mut rows, mut end) = (Vec::new(), 0);
    for (key, record) in places(&block) {
        end = record.end;
        rows.push((block.slice(key), block.slice(record)));
    }
    let is_whole = end == block.len() && rows.last().is_some_and(|(last, _)| *last == block_key);
    match is_whole && rows.is_sorted_by(|(before, _), (next, _)| before < next) {
        true => Ok(rows),
        false => Err(ReadEngineError::Corrupt(format!(
            "the block of rows up to {block_key:?} is damaged"
        ))),
    }
}

/// The rows of a block of several, as far as they lie within it.
fn places(block: &[u8]) -> impl Iterator<Item = Place> {
    let mut at = HEADER.len();
    std::iter::from_fn(move || {
        let [k0, k1, r0, r1] = *block[at..].first_chunk::<LENGTHS_BYTES>()?;
        let key_at = at + LENGTHS_BYTES;
        let record_at = key_at + usize::from(u16::from_le_bytes([k0, k1]));
        let end = record_at + usize::from(u16::from_le_bytes([r0, r1]));
        at = Some(end).filter(|end| *end <= block.len())?;
        Some((key_at..record_at, record_at..end))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::record::{Row, row_key, seal, verify};

    fn row(revision: u64, value: &'static str) -> StoredRow {
        let key = row_key(revision, b"k");
        let row = Row {
            value: value.into(),
            ..Row::default()
        };
        (key.clone().into(), seal(Kind::Row, &key, &row))
    }

    fn pack(rows: &[StoredRow]) -> (Bytes, Bytes) {
        let mut draft = Draft::default();
        rows.iter().for_each(|(key, record)| draft.push(key, record));
        let block = draft.take().unwrap();
        assert_eq!(draft.take(), None);
        block
    }

    #[test]
    fn the_bytes_are_as_the_header_says() {
        let rows = [("a", "xy"), ("bc", "")].map(|(key, record)| (key.into(), record.into()));
        let (key, block) = pack(&rows);
        assert_eq!(key, "bc");
        assert_eq!(block, &b"\x01\x08\x01\0\x02\0axy\x02\0\0\0bc"[..]);
        assert_eq!(unpack(key, block).unwrap(), rows);
    }

    #[test]
    fn one_row_lies_by_itself() {
        let (key, record) = row(1, "a");
        assert_eq!(pack(&[row(1, "a")]), row(1, "a"));
        assert_eq!(find(&key, &record, &key), Some(&record[..]));
        assert_eq!(find(&key, &record, &row(0, "").0), None);
        assert_eq!(unpack(key, record).unwrap(), [row(1, "a")]);
    }

    /// Rows that nobody wants are passed over without a look at their records, so none may get lost that way.
    #[test]
    fn no_flipped_bit_and_no_cut_changes_or_hides_a_row() {
        let rows = [row(1, "one"), row(2, ""), row(3, "three")];
        let (block_key, block) = pack(&rows);
        let flipped = (0..block.len() * 8).map(|bit| {
            let mut damaged = block.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            Bytes::from(damaged)
        });
        for damaged in flipped.chain((0..block.len()).map(|len| block.slice(..len))) {
            let is_sound = |key: &[u8], record: &[u8]| verify(Kind::Row, key, record).is_ok();
            for (key, record) in &rows {
                let found = find(&block_key, &damaged, key).filter(|found| is_sound(key, found));
                assert!(found.is_none_or(|found| found == record), "{damaged:?}");
            }
            let all = unpack(block_key.clone(), damaged.clone());
            let passes = all.is_ok_and(|all| all.iter().all(|(key, record)| is_sound(key, record)));
            assert!(!passes, "{damaged:?}");
        }
    }
}
