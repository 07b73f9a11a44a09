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

use bytes::Bytes;

use crate::engine::{Durability, Engine, WriteEngineError, WriteTx};

/// The most that a removal costs: a page that was not written yet.
const PAGE_BYTES: usize = 4096;
/// The longest value behind which others are appended.
const APPENDED_BYTES_MAX: usize = 16 << 10;

/// Takes changes of a table, which are cheapest in the order of their keys.
pub(crate) struct Bulk<'e> {
    engine: &'e Engine,
    table: &'e str,
    /// Keys and their values, or none for those that are removed.
    piece: Vec<(Bytes, Option<Bytes>)>,
    /// Bytes of the pages that the piece changes, roughly.
    piece_bytes: usize,
    /// A part of the changes was committed, and not the rest.
    is_halfway: bool,
}

impl Engine {
    /// Makes the changes that `change` tells, and then `last`, in the last transaction: it hears what `change` answered. What is
    /// durable afterwards is for `durability` to say, of all of it.
    ///
    /// # Errors
    /// [`WriteEngineError::UnknownOutcome`] as soon as a part was committed; nothing is durable then.
    pub(crate) fn write_many<C, T>(
        &self,
        durability: Durability,
        table: &str,
        change: impl FnOnce(&mut Bulk<'_>) -> Result<C, WriteEngineError>,
        last: impl FnOnce(&mut WriteTx<'_>, C) -> Result<T, WriteEngineError>,
    ) -> Result<T, WriteEngineError> {
        let mut bulk = Bulk {
            engine: self,
            table,
            piece: Vec::new(),
            piece_bytes: 0,
            is_halfway: false,
        };
        let written = change(&mut bulk).and_then(|changed| {
            self.write(durability, |tx| {
                bulk.make_piece(tx)?;
                last(tx, changed)
            })
        });
        match written {
            Ok(written) => {
                bulk.is_halfway = false;
                Ok(written)
            }
            Err(error @ WriteEngineError::UnknownOutcome(_)) => Err(error),
            Err(error) if bulk.is_halfway => Err(WriteEngineError::UnknownOutcome(io::Error::other(error))),
            Err(error) => Err(error),
        }
    }
}

impl Bulk<'_> {
    /// Sets a key's value.
    pub(crate) fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), WriteEngineError> {
        self.make_room_for(key.len() + value.len())?;
        self.piece.push((key, Some(value)));
        Ok(())
    }

    /// Removes a key, if it is there.
    pub(crate) fn remove(&mut self, key: Bytes) -> Result<(), WriteEngineError> {
        self.make_room_for(PAGE_BYTES)?;
        self.piece.push((key, None));
        Ok(())
    }

    /// Commits a piece whose pages take an eighth of the cache: a quarter of what it holds of them, and the branches above them.
    fn make_room_for(&mut self, bytes: usize) -> Result<(), WriteEngineError> {
        if self.piece_bytes > self.engine.cache_bytes() / 8 {
            self.engine
                .write(Durability::Unsynced, |tx| self.make_piece(tx))?;
            self.is_halfway = true;
            self.piece.clear();
            self.piece_bytes = 0;
            self.engine.sync_if_due()?;
        }
        self.piece_bytes += bytes;
        Ok(())
    }

    /// Makes the changes in their order. Most are of keys behind all others.
    fn make_piece(&self, tx: &mut WriteTx<'_>) -> Result<(), WriteEngineError> {
        // Appending rebuilds the table's last page, whatever its size. A plain put leaves a large page alone.
        let is_large = |value: &Bytes| value.len() > APPENDED_BYTES_MAX;
        let last_large = self
            .piece
            .iter()
            .rposition(|(_, value)| value.as_ref().is_some_and(is_large));
        let first_small = last_large.map_or(0, |at| at + 1);
        let (first, rest) = self.piece.split_at(self.piece.len().min(first_small + 1));
        self.make_singly(tx, first)?;
        let puts = rest
            .iter()
            .map_while(|(key, value)| Some((&key[..], value.as_deref()?)));
        let mut puts = puts.peekable();
        let appended = match puts.peek() {
            Some(_) => tx.append(self.table, puts)?,
            None => 0,
        };
        self.make_singly(tx, &rest[appended..])
    }

    fn make_singly(
        &self,
        tx: &mut WriteTx<'_>,
        changes: &[(Bytes, Option<Bytes>)],
    ) -> Result<(), WriteEngineError> {
        changes.iter().try_for_each(|(key, value)| match value {
            Some(value) => tx.put(self.table, key, value),
            None => tx.delete(self.table, key),
        })
    }
}

impl Drop for Bulk<'_> {
    fn drop(&mut self) {
        if self.is_halfway {
            self.engine.give_up();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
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
            draft: None,
        };
        Engine::open(file, options).unwrap()
    }

    fn key(number: u32) -> Bytes {
        Bytes::copy_from_slice(&number.to_be_bytes())
    }

    fn put(bulk: &mut Bulk<'_>, mut numbers: Range<u32>) -> Result<(), WriteEngineError> {
        numbers.try_for_each(|number| bulk.put(key(number), vec![7; 1_000].into()))
    }

    fn count(engine: &Engine) -> u64 {
        engine.read().unwrap().table(TABLE).unwrap().count().unwrap()
    }

    fn write(
        engine: &Engine,
        change: impl FnOnce(&mut Bulk<'_>) -> Result<(), WriteEngineError>,
    ) -> Result<(), WriteEngineError> {
        engine.write_many(Durability::Synced, TABLE, change, |_, ()| Ok(()))
    }

    fn refusal() -> Result<(), WriteEngineError> {
        Err(WriteEngineError::Corrupt("the caller changed its mind".into()))
    }

    /// In one transaction each page was written twice.
    #[test]
    fn each_page_is_written_once() {
        let disk = Arc::new(SimDisk::new(1));
        let engine = open(&disk);
        write(&engine, |bulk| put(bulk, 0..2_000)).unwrap();
        let before = disk.stats().bytes_written;
        write(&engine, |bulk| put(bulk, 2_000..4_000)).unwrap();
        // Three rows fill a page.
        let pages_bytes = 2_000 / 3 * PAGE_BYTES as u64;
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
        let change = |bulk: &mut Bulk<'_>| {
            put(bulk, 10..13)?;
            put(bulk, 8..11)?;
            bulk.remove(key(11))?;
            put(bulk, 20..22)
        };
        write(&engine, change).unwrap();
        let rows = engine.read().unwrap().range(TABLE, ..).unwrap();
        let keys: Vec<u8> = rows.map(|row| row.unwrap().0[3]).collect();
        assert_eq!(keys, [8, 9, 10, 12, 20, 21]);
    }

    /// Closing a file makes durable whatever was committed to it.
    #[test]
    fn half_of_the_changes_never_become_durable() {
        let failures: [fn(&Engine) -> _; 3] = [
            |engine| {
                engine.write_many(
                    Durability::Synced,
                    TABLE,
                    |bulk| put(bulk, 10..1_000),
                    |_, ()| refusal(),
                )
            },
            |engine| write(engine, |bulk| put(bulk, 10..1_000).and(refusal())),
            |engine| {
                let panics = || write(engine, |bulk| put(bulk, 10..1_000).map(|()| panic!("on purpose")));
                std::panic::catch_unwind(std::panic::AssertUnwindSafe(panics)).unwrap_err();
                Err(WriteEngineError::UnknownOutcome(io::Error::other("a panic")))
            },
        ];
        for fail in failures {
            let disk = Arc::new(SimDisk::new(1));
            let engine = open(&disk);
            write(&engine, |bulk| put(bulk, 0..10)).unwrap();
            assert!(matches!(fail(&engine), Err(WriteEngineError::UnknownOutcome(_))));
            assert!(matches!(
                write(&engine, |bulk| put(bulk, 0..1)),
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
        let refused = engine.write_many(
            Durability::Synced,
            TABLE,
            |bulk| put(bulk, 0..3),
            |_, ()| refusal(),
        );
        assert!(matches!(refused, Err(WriteEngineError::Corrupt(_))));
        write(&engine, |bulk| put(bulk, 0..2)).unwrap();
        assert_eq!(count(&engine), 2);
    }
}
