//! Writing rows and removing them: one walk along the changes and the blocks that they fall into.
//!
//! A block that is touched is taken out whole, and what stays of it is packed anew with what comes. Where the next block is touched
//! too, packing goes on across the two, so a sweep leaves full blocks behind. Rows that come behind all others touch none: the last
//! block stays as it is, however small.
//!
//! What must hold: a block is removed before any of its rows is packed, for the new block may get the same key.

use std::collections::VecDeque;

use bytes::Bytes;

use super::ROWS;
use super::block::{self, Draft};
use super::table::{RowTable, StoredRow, write_tally};
use crate::bulk::Bulk;
use crate::engine::{Durability, Engine, Rows, WriteEngineError, WriteTx};

/// Takes changes of rows, each of a greater key than the one before.
pub(crate) struct RowWriter<'w, 'e> {
    bulk: &'w mut Bulk<'e>,
    /// The rows before the first change.
    before: RowTable,
    /// The blocks behind the one that was taken out last.
    ahead: Option<Rows>,
    /// There is no block behind the last change.
    is_at_end: bool,
    /// The rows of the block that was taken out last, from behind the last change on.
    left: VecDeque<StoredRow>,
    draft: Draft,
    last_key: Option<Vec<u8>>,
    added_rows: i64,
    added_bytes: i64,
}

/// Makes the changes that `change` tells, and then `last`, as [`Engine::write_many`] does and with its errors. Answers with
/// how many bytes of keys and records there are more than before, and with what `last` says. Nobody else may write meanwhile.
pub(crate) fn write_rows<T>(
    engine: &Engine,
    durability: Durability,
    change: impl FnOnce(&mut RowWriter<'_, '_>) -> Result<(), WriteEngineError>,
    last: impl FnOnce(&mut WriteTx<'_>) -> Result<T, WriteEngineError>,
) -> Result<(i64, T), WriteEngineError> {
    let before = RowTable::of(&engine.read()?)?;
    let rows_before = before.count();
    let pack = |bulk: &mut Bulk<'_>| {
        let mut writer = RowWriter::new(bulk, before);
        change(&mut writer)?;
        writer.pack_left()?;
        writer.close_block()?;
        Ok((writer.added_rows, writer.added_bytes))
    };
    engine.write_many(durability, ROWS, pack, |tx, (added_rows, added_bytes)| {
        write_tally(tx, rows_before.saturating_add_signed(added_rows))?;
        Ok((added_bytes, last(tx)?))
    })
}

impl<'w, 'e> RowWriter<'w, 'e> {
    fn new(bulk: &'w mut Bulk<'e>, before: RowTable) -> Self {
        Self {
            bulk,
            before,
            ahead: None,
            is_at_end: false,
            left: VecDeque::new(),
            draft: Draft::default(),
            last_key: None,
            added_rows: 0,
            added_bytes: 0,
        }
    }

    /// Writes a row, in the place of one with this key.
    pub(crate) fn put(&mut self, key: &[u8], record: &[u8]) -> Result<(), WriteEngineError> {
        self.remove(key)?;
        self.count(key, record, 1);
        self.pack(key, record)
    }

    /// Removes a row, if it is there.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Result<(), WriteEngineError> {
        self.check_order(key);
        if !self.is_at_end && self.left.back().is_none_or(|(last, _)| **last < *key) {
            self.pack_left()?;
            self.take_out_block_of(key)?;
        }
        while let Some((own, record)) = self.left.pop_front_if(|(own, _)| **own <= *key) {
            match *own == *key {
                true => self.count(&own, &record, -1),
                false => self.pack(&own, &record)?,
            }
        }
        Ok(())
    }

    /// Out of order, blocks would overlap and rows be lost to readers.
    fn check_order(&mut self, key: &[u8]) {
        let is_next = self.last_key.as_deref().is_none_or(|last| last < key);
        assert!(is_next, "row {key:?} is changed after {:?}", self.last_key);
        key.clone_into(self.last_key.get_or_insert_default());
    }

    /// Takes out the block that a key belongs in, if there is any from there on.
    fn take_out_block_of(&mut self, key: &[u8]) -> Result<(), WriteEngineError> {
        let mut next = self.next_block()?;
        let is_passed = next.as_ref().is_some_and(|(block_key, _)| **block_key < *key);
        if is_passed || self.ahead.is_none() {
            // What was packed lies before blocks that stay.
            self.close_block()?;
            self.ahead = Some(self.before.blocks.range(key..)?);
            next = self.next_block()?;
        }
        let Some((block_key, block)) = next else {
            self.is_at_end = true;
            return Ok(());
        };
        self.left = block::unpack(block_key.clone(), block)?.into();
        self.bulk.remove(block_key)
    }

    fn next_block(&mut self) -> Result<Option<(Bytes, Bytes)>, WriteEngineError> {
        Ok(self.ahead.as_mut().and_then(Iterator::next).transpose()?)
    }

    fn pack_left(&mut self) -> Result<(), WriteEngineError> {
        while let Some((key, record)) = self.left.pop_front() {
            self.pack(&key, &record)?;
        }
        Ok(())
    }

    fn pack(&mut self, key: &[u8], record: &[u8]) -> Result<(), WriteEngineError> {
        if !self.draft.has_room_for(key, record) {
            self.close_block()?;
        }
        if !block::is_packed(key, record) {
            return self
                .bulk
                .put(Bytes::copy_from_slice(key), Bytes::copy_from_slice(record));
        }
        self.draft.push(key, record);
        Ok(())
    }

    fn close_block(&mut self) -> Result<(), WriteEngineError> {
        match self.draft.take() {
            Some((key, block)) => self.bulk.put(key, block),
            None => Ok(()),
        }
    }

    fn count(&mut self, key: &[u8], record: &[u8], sign: i64) {
        self.added_rows += sign;
        self.added_bytes += sign * (key.len() + record.len()) as i64;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use super::*;
    use crate::seed::SplitMix64;
    use crate::shard::folder::create_engine;
    use crate::sim_disk::SimDisk;

    /// A record for each key, or none where the row is removed.
    type Changes = BTreeMap<Bytes, Option<Bytes>>;

    fn engine(disk: &SimDisk) -> Engine {
        create_engine(disk, Path::new("/db"), 1 << 20).unwrap()
    }

    fn key(number: u64) -> Bytes {
        Bytes::copy_from_slice(&number.to_be_bytes())
    }

    fn puts(numbers: impl Iterator<Item = u64>, bytes: usize) -> Changes {
        let record = Bytes::from(vec![7; bytes]);
        numbers
            .map(|number| (key(number), Some(record.clone())))
            .collect()
    }

    fn write(engine: &Engine, changes: &Changes) -> i64 {
        let change = |rows: &mut RowWriter<'_, '_>| {
            changes.iter().try_for_each(|(key, record)| match record {
                Some(record) => rows.put(key, record),
                None => rows.remove(key),
            })
        };
        write_rows(engine, Durability::Synced, change, |_| Ok(()))
            .unwrap()
            .0
    }

    fn table(engine: &Engine) -> RowTable {
        RowTable::of(&engine.read().unwrap()).unwrap()
    }

    #[test]
    fn blocks_read_as_a_map_of_rows() {
        (0..12).for_each(change_at_random);
    }

    fn change_at_random(seed: u64) {
        const KEYS: u64 = 400;
        println!("seed {seed}");
        let mut chance = SplitMix64::new(seed);
        let engine = engine(&SimDisk::new(seed));
        let (mut model, mut bytes) = (BTreeMap::new(), 0);
        if seed.is_multiple_of(2) {
            // A file from before there were blocks.
            model.extend((0..KEYS).step_by(3).map(|number| (key(number), key(number))));
            let put = |tx: &mut WriteTx<'_>| model.iter().try_for_each(|(key, own)| tx.put(ROWS, key, own));
            engine.write(Durability::Synced, put).unwrap();
            bytes = model.len() as i64 * 16;
        }
        for step in 0..40 {
            let (start, span) = (chance.below(KEYS), 1 + chance.below(KEYS));
            let removed_percent = chance.below(130);
            let mut changes = Changes::new();
            for _ in 0..1 << chance.below(9) {
                let len_max = [20, 600, 600, 3_000, 20_000][chance.below(5) as usize];
                let record = vec![step; chance.below(len_max) as usize].into();
                let is_put = chance.below(100) >= removed_percent;
                changes.insert(key((start + chance.below(span)) % KEYS), is_put.then_some(record));
            }
            bytes += write(&engine, &changes);
            for (key, record) in changes {
                match record {
                    Some(record) => model.insert(key, record),
                    None => model.remove(&key),
                };
            }
            let (table, first) = (table(&engine), key(chance.below(KEYS)));
            let rows = table.starting_at(&first).unwrap().map(Result::unwrap);
            assert!(rows.eq(model.clone().split_off(&first)), "step {step}");
            for key in (0..KEYS).map(key) {
                assert_eq!(table.get(&key).unwrap().as_ref(), model.get(&key), "step {step}");
            }
            let model_bytes: usize = model.iter().map(|(key, own)| key.len() + own.len()).sum();
            assert_eq!((table.count(), bytes), (model.len() as u64, model_bytes as i64));
        }
    }

    /// A block that is one byte too large for its page takes two.
    #[test]
    fn little_more_is_written_than_the_rows() {
        // Sixteen rows of 1,010 bytes fill a page but for ten bytes, and one of 1,011 is too many.
        for (bytes, percent_max) in [(100, 115), (1_010, 115), (1_011, 120), (4_096, 150)] {
            let disk = SimDisk::new(1);
            let engine = engine(&disk);
            let before = disk.stats().bytes_written;
            let added_bytes = write(&engine, &puts(0..4_000_000 / bytes, bytes as usize)) as u64;
            let percent = (disk.stats().bytes_written - before) * 100 / added_bytes;
            assert!(percent <= percent_max, "{percent} % for rows of {bytes} bytes");
        }
    }

    #[test]
    fn a_large_row_is_written_once() {
        for bytes in [130_000, 500_000, 1_000_000, 4_000_000] {
            let disk = SimDisk::new(1);
            let engine = engine(&disk);
            let mut changes = puts(0..8_000_000 / bytes + 1, bytes as usize);
            changes.extend(puts(1..2, 100));
            let before = disk.stats().bytes_written;
            let added_bytes = write(&engine, &changes) as u64;
            let percent = (disk.stats().bytes_written - before) * 100 / added_bytes;
            assert!(percent <= 130, "{percent} % for rows of {bytes} bytes");
        }
    }

    #[test]
    fn what_is_left_of_neighbouring_blocks_is_packed_together() {
        let engine = engine(&SimDisk::new(1));
        write(&engine, &puts(0..1_600, 1_000));
        assert_eq!(table(&engine).blocks.count().unwrap(), 100);
        let removals = (0..800).filter(|number| number % 4 > 0);
        write(&engine, &removals.map(|number| (key(number), None)).collect());
        assert_eq!(table(&engine).blocks.count().unwrap(), 13 + 50);
    }
}
