//! A sorted map from keys to small values, in sealed blocks of one page.
//!
//! ```text
//! table key   0, the highest key that the block covers; or 1 for the final block
//! value       BlockBody, sealed
//! entry       bytes shared with the key before, length of the rest (varints), the rest, the value
//! ```
//!
//! Each block names the table key of the one before, so the blocks cover all keys without gaps, and there is always a
//! final one. redb does not verify the path to a value: these bounds show when it has returned the wrong block or none.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::marker::PhantomData;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{decode_varint, encode_varint};

use crate::bulk::Bulk;
use crate::engine::{Durability, Engine, ReadEngineError, ReadView, TableView, WriteEngineError};
use crate::seeded_bug;
use crate::shard::mvcc::key::Key;
use crate::shard::record::{Kind, seal, unseal};

/// The table key of the final block, which lies above that of any key.
pub(super) const FINAL: &[u8] = &[1];
/// The entries of a block that still fits a page of 4 KiB with its bounds.
const BLOCK_BYTES_MAX: usize = 3_850;
/// A block that overflows is cut here, which leaves room for later keys.
const CUT_BYTES: usize = 3_100;
/// A smaller block is joined with the next.
const BLOCK_BYTES_MIN: usize = 500;

/// A value with a self-delimiting encoding.
pub(super) trait Value: Copy {
    const TABLE: &'static str;
    fn encode(&self, out: &mut Vec<u8>);
    fn decode(bytes: &mut &[u8]) -> Option<Self>;

    /// Passes over an encoded value.
    fn skip(bytes: &mut &[u8]) -> Option<()> {
        Self::decode(bytes).map(drop)
    }
}

#[derive(Clone, PartialEq, Message)]
struct BlockBody {
    /// The table key of the block before; empty in the first.
    #[prost(bytes = "bytes", tag = "1")]
    after: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    entries: Bytes,
}

/// One view of a table.
pub(crate) struct Table<V> {
    /// `None` before the first fold.
    view: Option<TableView>,
    blocks: u64,
    value: PhantomData<V>,
}

/// The table keys `(after, last]` that a block covers.
#[derive(Debug, Clone)]
pub(super) struct Bounds {
    pub(super) after: Bytes,
    pub(super) last: Bytes,
}

/// A verified block.
pub(super) struct Block<V> {
    pub(super) bounds: Bounds,
    entries: Bytes,
    value: PhantomData<V>,
}

/// The table key at which to look for a key.
pub(super) fn position(key: &[u8]) -> Bytes {
    [&[0], key].concat().into()
}

impl Bounds {
    pub(super) fn cover(&self, position: &[u8]) -> bool {
        *self.after < *position && *position <= *self.last
    }

    /// A position in the next block.
    pub(super) fn next(&self) -> Option<Bytes> {
        (self.last != FINAL).then(|| [&self.last[..], &[0]].concat().into())
    }

    /// A position in the previous block.
    pub(super) fn previous(&self) -> Option<Bytes> {
        (!self.after.is_empty()).then(|| self.after.clone())
    }
}

#[expect(private_bounds, reason = "other modules only pass tables on")]
impl<V: Value> Table<V> {
    pub(super) const EMPTY: Self = Self {
        view: None,
        blocks: 0,
        value: PhantomData,
    };

    pub(crate) fn of(view: &ReadView) -> Result<Self, ReadEngineError> {
        let view = view.table(V::TABLE)?;
        Ok(Self {
            blocks: view.count()?,
            view: Some(view),
            value: PhantomData,
        })
    }

    pub(super) fn block_count(&self) -> u64 {
        self.blocks
    }

    /// The block that covers a position.
    pub(super) fn block(&self, position: &[u8]) -> Result<Block<V>, ReadEngineError> {
        let (last, BlockBody { after, entries }) = match &self.view {
            None => (FINAL.into(), BlockBody::default()),
            Some(view) => {
                let copy = |key: &[u8], record: &[u8]| [key, record].map(Bytes::copy_from_slice);
                let found = view.look_at_first(position, copy)?;
                let [last, record] = found.ok_or_else(|| corrupt::<V>("the final block is missing"))?;
                let body = unseal(Kind::KeyBlock, &last, record).map_err(corrupt::<V>)?;
                (last, body)
            }
        };
        let bounds = Bounds { after, last };
        // Seeded bug B103: a block is trusted without its lower bound.
        if !bounds.cover(position) && !seeded_bug::is_on("B103") {
            return Err(corrupt::<V>("a block is missing"));
        }
        Ok(Block {
            bounds,
            entries,
            value: PhantomData,
        })
    }

    /// The entries of each block, in key order.
    pub(super) fn blocks(&self) -> impl Iterator<Item = Result<Vec<(Key, V)>, ReadEngineError>> {
        let mut next = Some(position(&[]));
        std::iter::from_fn(move || {
            let block = self.block(&next.take()?);
            Some(block.and_then(|block| {
                next = block.bounds.next();
                block.decode()
            }))
        })
    }

    /// Changes the table in `engine`, where it must equal this view. The writes are not synced.
    pub(super) fn update<T>(
        &self,
        engine: &Engine,
        change: impl FnOnce(&mut Update<'_, '_, V>) -> Result<T, WriteEngineError>,
    ) -> Result<T, WriteEngineError> {
        let write = |bulk: &mut Bulk<'_>| {
            let mut update = Update {
                table: self,
                bulk,
                bounds: None,
                rest: VecDeque::new(),
                draft: Draft::default(),
            };
            if self.view.is_none() {
                update.open(FINAL, None)?;
            }
            let changed = change(&mut update)?;
            while update.bounds.is_some() {
                update.close()?;
            }
            Ok(changed)
        };
        engine.write_many(Durability::Unsynced, V::TABLE, write, |_, changed| Ok(changed))
    }
}

impl<V: Value> Block<V> {
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<V>, ReadEngineError> {
        search(&self.entries, key).ok_or_else(cut_short::<V>)
    }

    pub(super) fn decode(&self) -> Result<Vec<(Key, V)>, ReadEngineError> {
        let (mut rest, mut key, mut entries) = (&self.entries[..], Vec::new(), Vec::new());
        while !rest.is_empty() {
            let (shared, suffix) = next_key(&mut rest).ok_or_else(cut_short::<V>)?;
            key.truncate(shared);
            key.extend_from_slice(suffix);
            entries.push((
                Key::from(&key[..]),
                V::decode(&mut rest).ok_or_else(cut_short::<V>)?,
            ));
        }
        Ok(entries)
    }
}

/// Finds a key without building those before it. `None` if an entry is cut short.
fn search<V: Value>(mut entries: &[u8], key: &[u8]) -> Option<Option<V>> {
    // What the last entry, which is below the key, has in common with it. One that shares more with that is below too.
    let mut matched = 0;
    while !entries.is_empty() {
        let (shared, suffix) = next_key(&mut entries)?;
        if shared <= matched {
            let wanted = &key[shared..];
            let common = common_bytes(suffix, wanted);
            match suffix.get(common).cmp(&wanted.get(common)) {
                Ordering::Less => matched = shared + common,
                Ordering::Equal => return V::decode(&mut entries).map(Some),
                Ordering::Greater => break,
            }
        }
        V::skip(&mut entries)?;
    }
    Some(None)
}

/// How many bytes an entry's key shares with the one before, and the others.
fn next_key<'a>(rest: &mut &'a [u8]) -> Option<(usize, &'a [u8])> {
    let (shared, length) = (varint(rest)?, varint(rest)?);
    Some((
        shared.try_into().ok()?,
        rest.split_off(..length.try_into().ok()?)?,
    ))
}

fn common_bytes(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(a, b)| a == b).count()
}

fn cut_short<V: Value>() -> ReadEngineError {
    corrupt::<V>("an entry is cut short")
}

#[inline]
pub(super) fn varint(bytes: &mut &[u8]) -> Option<u64> {
    decode_varint(bytes).ok()
}

fn corrupt<V: Value>(cause: impl std::fmt::Display) -> ReadEngineError {
    ReadEngineError::Corrupt(format!("in the table {}, {cause}", V::TABLE))
}

/// Merges ascending changes into the blocks that they touch.
pub(super) struct Update<'a, 'e, V> {
    table: &'a Table<V>,
    bulk: &'a mut Bulk<'e>,
    /// What is left to write of the open block.
    bounds: Option<Bounds>,
    /// Its old entries above the last change.
    rest: VecDeque<(Key, V)>,
    draft: Draft,
}

#[derive(Default)]
struct Draft {
    bytes: Vec<u8>,
    last_key: Vec<u8>,
    /// The length and table key of the block that it would be cut into. The entry there has its whole key.
    cut: Option<(usize, Bytes)>,
}

impl<V: Value> Update<'_, '_, V> {
    /// Sets or removes a key, which must be above all earlier ones. Returns its former value.
    pub(super) fn set(&mut self, key: &[u8], value: Option<V>) -> Result<Option<V>, WriteEngineError> {
        let is_passed = |bounds: &Bounds| matches!(&bounds.last[..], [0, last @ ..] if last < key);
        while self.bounds.as_ref().is_some_and(is_passed) {
            self.close()?;
        }
        if self.bounds.is_none() {
            self.open(&position(key), None)?;
        }
        while let Some((own, old)) = self.rest.pop_front_if(|(own, _)| **own < *key) {
            self.push(&own, old)?;
        }
        let former = self.rest.pop_front_if(|(own, _)| **own == *key);
        value.map(|value| self.push(key, value)).transpose()?;
        Ok(former.map(|(_, value)| value))
    }

    /// `after`: the lower bound of a small block that joins this one.
    fn open(&mut self, position: &[u8], after: Option<Bytes>) -> Result<(), WriteEngineError> {
        let block = self.table.block(position)?;
        self.rest = block.decode()?.into();
        self.bounds = Some(Bounds {
            after: after.unwrap_or(block.bounds.after),
            last: block.bounds.last,
        });
        Ok(())
    }

    /// Writes the open block, or opens the next if it is to join that.
    fn close(&mut self) -> Result<(), WriteEngineError> {
        while let Some((key, value)) = self.rest.pop_front() {
            self.push(&key, value)?;
        }
        let Some(bounds) = self.bounds.take() else {
            return Ok(());
        };
        if let Some(next) = bounds.next().filter(|_| self.draft.bytes.len() < BLOCK_BYTES_MIN) {
            self.bulk.remove(bounds.last)?;
            return self.open(&next, Some(bounds.after));
        }
        let entries = std::mem::take(&mut self.draft).bytes;
        self.write(bounds, entries)
    }

    fn push(&mut self, key: &[u8], value: V) -> Result<(), WriteEngineError> {
        let Draft { bytes, last_key, cut } = &mut self.draft;
        if cut.is_none() && bytes.len() >= CUT_BYTES {
            *cut = Some((bytes.len(), position(last_key)));
            last_key.clear();
        }
        let shared = common_bytes(last_key, key);
        encode_varint(shared as u64, bytes);
        encode_varint((key.len() - shared) as u64, bytes);
        bytes.extend_from_slice(&key[shared..]);
        value.encode(bytes);
        key.clone_into(last_key);
        if let Some((length, last)) = cut.take_if(|_| bytes.len() > BLOCK_BYTES_MAX)
            && let Some(open) = &mut self.bounds
        {
            let after = std::mem::replace(&mut open.after, last.clone());
            let entries = bytes.drain(..length).collect();
            self.write(Bounds { after, last }, entries)?;
        }
        Ok(())
    }

    fn write(&mut self, Bounds { after, last }: Bounds, entries: Vec<u8>) -> Result<(), WriteEngineError> {
        let entries = entries.into();
        let record = seal(Kind::KeyBlock, &last, &BlockBody { after, entries });
        self.bulk.put(last, record)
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

    impl Value for u64 {
        const TABLE: &'static str = "numbers";

        fn encode(&self, out: &mut Vec<u8>) {
            encode_varint(*self, out);
        }

        fn decode(bytes: &mut &[u8]) -> Option<Self> {
            varint(bytes)
        }
    }

    /// Keys with long common prefixes, of which some are longer than a block.
    fn key(number: u64) -> Vec<u8> {
        let padding = if number.is_multiple_of(97) {
            4_000
        } else {
            number % 60
        };
        [format!("key/{number:04}").into_bytes(), vec![0; padding as usize]].concat()
    }

    #[test]
    fn random_updates_keep_the_table_equal_to_a_map_and_its_blocks_filled() {
        for seed in 0..4 {
            let engine = create_engine(&SimDisk::new(seed), Path::new("/t"), 64 << 10).unwrap();
            let (mut chance, mut model, mut table) =
                (SplitMix64::new(seed), BTreeMap::new(), Table::<u64>::EMPTY);
            for round in 0..25 {
                let (first, step, deletions) = (chance.below(2_000), 1 << chance.below(7), chance.below(4));
                let update = |update: &mut Update<'_, '_, u64>| {
                    for number in (first..first + 1_500).step_by(step) {
                        let value = (chance.below(3) >= deletions).then(|| chance.below(1 << 40));
                        let former = match value {
                            Some(value) => model.insert(key(number), value),
                            None => model.remove(&key(number)),
                        };
                        assert_eq!(
                            update.set(&key(number), value)?,
                            former,
                            "seed {seed}, round {round}"
                        );
                    }
                    Ok(())
                };
                table.update(&engine, update).unwrap();
                table = Table::of(&engine.read().unwrap()).unwrap();
                let blocks = Vec::from_iter(table.blocks().map(Result::unwrap));
                assert_eq!(blocks.len() as u64, table.block_count(), "seed {seed}");
                assert!(
                    blocks.iter().rev().skip(1).all(|block| !block.is_empty()),
                    "seed {seed}"
                );
                let stored = blocks
                    .into_iter()
                    .flatten()
                    .map(|(key, value)| (key.to_vec(), value));
                assert!(stored.eq(model.clone()), "seed {seed}, round {round}");
                for key in (0..3_500).step_by(37).map(key) {
                    let found = table.block(&position(&key)).unwrap().get(&key).unwrap();
                    assert_eq!(found, model.get(&key).copied(), "seed {seed}");
                }
            }
        }
    }
}
