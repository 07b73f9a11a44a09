//! Many changes at once, in several transactions of which the last is synced.
//!
//! The pages that a transaction wrote stay in redb's cache until the commit, which counts their checksums. More than half the
//! cache goes to the file before that, is read back for the commit, and is written again: a checkpoint of 10 MB wrote 28 MB
//! and read 14, and one that removed as many rows wrote 180. So changes go in pieces that the cache holds, each a transaction
//! that no sync makes durable, and every page is written once.
//!
//! What must hold: to the disk all of it is one change. Nothing is durable before the last piece, so a crash leaves the file as
//! it was; and if a piece fails after others, or the caller panics, the file takes no further write, for closing it would make
//! the others durable. Readers of a new view see each piece as it comes: whoever must not, goes on with an older view.

use std::io;
use std::iter::Peekable;

use bytes::Bytes;

use crate::engine::{Durability, Engine, WriteEngineError, WriteTx};

/// The most that removing a row costs: a page that was not written yet.
const PAGE_BYTES: u64 = 4096;
/// What a row takes of its page, at least, where nothing else is known.
const ROW_BYTES: u64 = 256;
/// Rows to remove that are no further apart are taken in one walk, which reads the rows between them too.
const NEAR_ROWS_MAX: u64 = 4;

/// A row to write, or to remove.
#[derive(Debug, Clone)]
pub(crate) struct Change {
    key: Bytes,
    /// None: the row is removed.
    value: Option<Bytes>,
    /// Bytes of pages that it changes and the changes before it did not.
    page_bytes: u64,
}

impl Change {
    pub(crate) fn put(key: Bytes, value: Bytes) -> Self {
        let page_bytes = (key.len() + value.len()) as u64;
        Self {
            key,
            value: Some(value),
            page_bytes,
        }
    }

    /// `apart`: how many rows further than the last change, roughly.
    pub(crate) fn remove(key: Bytes, apart: u64) -> Self {
        Self {
            key,
            value: None,
            page_bytes: apart.saturating_mul(ROW_BYTES).min(PAGE_BYTES),
        }
    }

    /// Whether both remove a row, and `next` one shortly behind this one's.
    fn is_followed_by(&self, next: &Change) -> bool {
        let is_near = next.page_bytes <= NEAR_ROWS_MAX * ROW_BYTES && self.key < next.key;
        self.value.is_none() && next.value.is_none() && is_near
    }
}

/// Makes changes in their order. Most are rows behind all others.
fn make(tx: &mut WriteTx<'_>, table: &str, changes: &[Change]) -> Result<(), WriteEngineError> {
    let puts = changes
        .iter()
        .map_while(|change| Some((&change.key[..], change.value.as_deref()?)));
    let mut puts = puts.peekable();
    let appended = match puts.peek() {
        Some(_) => tx.append(table, puts)?,
        None => 0,
    };
    for run in changes[appended..].chunk_by(Change::is_followed_by) {
        match run {
            [Change { key, value, .. }] => match value {
                Some(value) => tx.put(table, key, value)?,
                None => tx.delete(table, key)?,
            },
            neighbours => tx.delete_neighbours(table, neighbours.iter().map(|change| &change.key[..]))?,
        }
    }
    Ok(())
}

/// Whether a part of the changes was committed, and not the rest.
struct Halfway<'e> {
    engine: &'e Engine,
    is_begun: bool,
}

impl Drop for Halfway<'_> {
    fn drop(&mut self) {
        if self.is_begun {
            self.engine.give_up();
        }
    }
}

impl Engine {
    /// Makes `changes` to a table, which are cheapest in the order of their keys, and then `last`, in the last transaction: it hears
    /// how many bytes those before added. What is durable afterwards is for `durability` to say, of all of it.
    ///
    /// # Errors
    /// [`WriteEngineError::UnknownOutcome`] as soon as a part was committed; nothing is durable then.
    pub(crate) fn write_many<T>(
        &self,
        durability: Durability,
        table: &str,
        changes: impl Iterator<Item = Change>,
        last: impl FnOnce(&mut WriteTx<'_>, i64) -> Result<T, WriteEngineError>,
    ) -> Result<T, WriteEngineError> {
        let mut halfway = Halfway {
            engine: self,
            is_begun: false,
        };
        let written = self.write_pieces(durability, table, changes.peekable(), last, &mut halfway.is_begun);
        match written {
            Ok(written) => {
                halfway.is_begun = false;
                Ok(written)
            }
            Err(error @ WriteEngineError::UnknownOutcome(_)) => Err(error),
            Err(error) if halfway.is_begun => Err(WriteEngineError::UnknownOutcome(io::Error::other(error))),
            Err(error) => Err(error),
        }
    }

    fn write_pieces<T>(
        &self,
        durability: Durability,
        table: &str,
        mut changes: Peekable<impl Iterator<Item = Change>>,
        last: impl FnOnce(&mut WriteTx<'_>, i64) -> Result<T, WriteEngineError>,
        is_begun: &mut bool,
    ) -> Result<T, WriteEngineError> {
        let mut added_bytes = 0;
        loop {
            let piece = self.take_piece(&mut changes);
            if changes.peek().is_none() {
                return self.write(durability, |tx| {
                    make(tx, table, &piece)?;
                    last(tx, added_bytes)
                });
            }
            added_bytes += self.write(Durability::Unsynced, |tx| {
                make(tx, table, &piece)?;
                Ok::<_, WriteEngineError>(tx.added_bytes())
            })?;
            *is_begun = true;
            self.sync_if_due()?;
        }
    }

    /// Changes whose pages take an eighth of the cache: a quarter of what it holds of them, and the branches above them.
    fn take_piece(&self, changes: &mut Peekable<impl Iterator<Item = Change>>) -> Vec<Change> {
        let (mut piece, mut bytes) = (Vec::new(), 0);
        let bytes_max = (self.cache_bytes() as u64 / 8).max(1);
        while bytes < bytes_max
            && let Some(change) = changes.next()
        {
            bytes += change.page_bytes;
            piece.push(change);
        }
        piece
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::disk::{Disk, OpenMode};
    use crate::engine::EngineOptions;
    use crate::sim_disk::SimDisk;

    const TABLE: &str = "rows";
    const CACHE_BYTES: usize = 256 << 10;

    fn open(disk: &Arc<SimDisk>) -> Engine {
        let file = disk.open(Path::new("/db"), OpenMode::CreateIfMissing).unwrap();
        let options = EngineOptions {
            cache_bytes: CACHE_BYTES,
            quick_repair: true,
            verify_on_open: false,
            is_draft: false,
        };
        Engine::open(file, options).unwrap()
    }

    fn puts(keys: std::ops::Range<u32>) -> impl Iterator<Item = Change> {
        keys.map(|key| Change::put(Bytes::copy_from_slice(&key.to_be_bytes()), vec![7; 1_000].into()))
    }

    fn count(engine: &Engine) -> u64 {
        engine.read().unwrap().table(TABLE).unwrap().count().unwrap()
    }

    fn write(engine: &Engine, changes: impl Iterator<Item = Change>) -> Result<i64, WriteEngineError> {
        engine.write_many(Durability::Synced, TABLE, changes, |tx, added_before| {
            Ok(added_before + tx.added_bytes())
        })
    }

    /// In one transaction each page was written twice.
    #[test]
    fn each_page_is_written_once() {
        let disk = Arc::new(SimDisk::new(1));
        let engine = open(&disk);
        write(&engine, puts(0..2_000)).unwrap();
        let before = disk.stats().bytes_written;
        let added_bytes = write(&engine, puts(2_000..4_000)).unwrap();
        assert_eq!(added_bytes, 2_000 * 1_004);
        // Three rows fill a page.
        let pages_bytes = 2_000 / 3 * PAGE_BYTES;
        let written_bytes = disk.stats().bytes_written - before;
        assert!(
            written_bytes < pages_bytes * 3 / 2,
            "{written_bytes} for {pages_bytes}"
        );
        assert_eq!(count(&engine), 4_000);
    }

    #[test]
    fn rows_that_do_not_come_behind_all_others_are_written_too() {
        let engine = open(&Arc::new(SimDisk::new(1)));
        let removal = Change::remove(Bytes::copy_from_slice(&11_u32.to_be_bytes()), 1);
        let changes = puts(10..13)
            .chain(puts(8..11))
            .chain([removal])
            .chain(puts(20..22));
        assert_eq!(write(&engine, changes).unwrap(), 6 * 1_004);
        let rows = engine.read().unwrap().range(TABLE, ..).unwrap();
        let keys: Vec<u8> = rows.map(|row| row.unwrap().0[3]).collect();
        assert_eq!(keys, [8, 9, 10, 12, 20, 21]);
    }

    #[test]
    fn neighbours_go_together_and_what_lies_between_them_stays() {
        let engine = open(&Arc::new(SimDisk::new(1)));
        let there = (0..1_000).filter(|key| key % 7 != 0);
        write(&engine, there.clone().flat_map(|key| puts(key..key + 1))).unwrap();
        // Some of them are not there, and the last ones lie before the others.
        let goes = |key: &u32| key % 3 != 0 && *key < 1_010;
        let gone = (500..1_010).chain(0..500).filter(goes);
        let removals = gone.map(|key| Change::remove(Bytes::copy_from_slice(&key.to_be_bytes()), 2));
        let removed_bytes = there.clone().filter(goes).count() as i64 * 1_004;
        assert_eq!(write(&engine, removals).unwrap(), -removed_bytes);
        let rows = engine.read().unwrap().range(TABLE, ..).unwrap();
        let left = rows.map(|row| u32::from_be_bytes(row.unwrap().0[..].try_into().unwrap()));
        assert!(left.eq(there.filter(|key| !goes(key))));
    }

    /// Closing a file makes durable whatever was committed to it.
    #[test]
    fn half_of_the_changes_never_become_durable() {
        let fails = |engine: &Engine| {
            engine.write_many::<()>(Durability::Synced, TABLE, puts(10..1_000), |_, _| {
                Err(WriteEngineError::Corrupt("the caller changed its mind".into()))
            })
        };
        let panics = |engine: &Engine| {
            let changes = puts(10..1_000).inspect(|change| assert_ne!(change.key[..], 900_u32.to_be_bytes()));
            let panicked = std::panic::AssertUnwindSafe(|| write(engine, changes));
            std::panic::catch_unwind(panicked).unwrap_err();
            Err(WriteEngineError::UnknownOutcome(io::Error::other("a panic")))
        };
        for is_panic in [false, true] {
            let disk = Arc::new(SimDisk::new(1));
            let engine = open(&disk);
            write(&engine, puts(0..10)).unwrap();
            let written = if is_panic { panics(&engine) } else { fails(&engine) };
            assert!(matches!(written, Err(WriteEngineError::UnknownOutcome(_))));
            assert!(matches!(
                write(&engine, puts(0..1)),
                Err(WriteEngineError::Stopped)
            ));
            drop(engine);
            assert_eq!(count(&open(&disk)), 10);
        }
    }

    #[test]
    fn an_error_in_the_only_piece_changes_nothing() {
        let disk = Arc::new(SimDisk::new(1));
        let engine = open(&disk);
        let refused = engine.write_many::<()>(Durability::Synced, TABLE, puts(0..3), |_, _| {
            Err(WriteEngineError::Corrupt("the caller changed its mind".into()))
        });
        assert!(matches!(refused, Err(WriteEngineError::Corrupt(_))));
        write(&engine, puts(0..2)).unwrap();
        assert_eq!(count(&engine), 2);
    }
}
