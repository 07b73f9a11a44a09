//! Reading the rows of one view of a file. Records come as they lie, sealed: whoever takes one verifies it.

use std::vec;

use bytes::Bytes;

use super::{ROWS, block};
use crate::engine::{ReadEngineError, ReadView, Rows, TableView, WriteEngineError, WriteTx};
use crate::shard::file::META;
use crate::shard::record::{Kind, TallyBody, seal, unseal};

const TALLY_KEY: &[u8] = b"tally";

/// A key and its sealed record: of a row, or of a session.
pub(crate) type StoredRow = (Bytes, Bytes);

/// A row's key and sealed record, in the engine's page.
pub(crate) type BorrowedRow<'a> = (&'a [u8], &'a [u8]);

/// The rows of a view; it keeps the view alive by itself.
pub(crate) struct RowTable {
    pub(super) blocks: TableView,
    count: u64,
}

/// Rows in the order of their keys. Each is a slice of its block, and keeps all of it in memory.
pub(crate) struct StoredRows {
    blocks: Rows,
    first: Bytes,
    unpacked: vec::IntoIter<StoredRow>,
}

impl RowTable {
    pub(crate) fn of(view: &ReadView) -> Result<RowTable, ReadEngineError> {
        let blocks = view.table(ROWS)?;
        let count = match view.get(META, TALLY_KEY)? {
            Some(record) => {
                let tally = unseal::<TallyBody>(Kind::Tally, TALLY_KEY, record);
                tally.map_err(|e| ReadEngineError::Corrupt(e.to_string()))?.rows
            }
            // No block of several rows is written without a tally.
            None => blocks.count()?,
        };
        Ok(RowTable { blocks, count })
    }

    /// How many rows there are, those of other shards too.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// The record of a row, in a copy of its own.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadEngineError> {
        let find =
            |block_key: &[u8], block: &[u8]| block::find(block_key, block, key).map(Bytes::copy_from_slice);
        Ok(self.blocks.look_at_first(key, find)?.flatten())
    }

    /// The rows of the block that holds a row.
    pub(crate) fn block_of(&self, key: &[u8]) -> Result<Vec<StoredRow>, ReadEngineError> {
        let unpack = |block_key: &[u8], block: &[u8]| {
            block::unpack(Bytes::copy_from_slice(block_key), Bytes::copy_from_slice(block))
        };
        Ok(self
            .blocks
            .look_at_first(key, unpack)?
            .transpose()?
            .unwrap_or_default())
    }

    /// What `look` makes of that block's rows, without a copy. Damage may hide some of them.
    pub(crate) fn look_at_block<T>(
        &self,
        key: &[u8],
        look: impl FnOnce(&[BorrowedRow<'_>]) -> T,
    ) -> Result<Option<T>, ReadEngineError> {
        self.blocks.look_at_first(key, |block_key, block| {
            look(&block::borrow_rows(block_key, block))
        })
    }

    pub(crate) fn all(&self) -> Result<StoredRows, ReadEngineError> {
        self.starting_at(&[])
    }

    /// The rows from the key `first` on.
    pub(crate) fn starting_at(&self, first: &[u8]) -> Result<StoredRows, ReadEngineError> {
        Ok(StoredRows {
            blocks: self.blocks.range(first..)?,
            first: Bytes::copy_from_slice(first),
            unpacked: Vec::new().into_iter(),
        })
    }
}

impl Iterator for StoredRows {
    type Item = Result<StoredRow, ReadEngineError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(row) = self.unpacked.find(|(key, _)| *key >= self.first) {
                return Some(Ok(row));
            }
            let stored = self.blocks.next()?;
            match stored.and_then(|(key, block)| block::unpack(key, block)) {
                Ok(rows) => self.unpacked = rows.into_iter(),
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

/// Says how many rows there are once this transaction is committed: the engine counts blocks.
pub(super) fn write_tally(tx: &mut WriteTx<'_>, rows: u64) -> Result<(), WriteEngineError> {
    tx.put(
        META,
        TALLY_KEY,
        &seal(Kind::Tally, TALLY_KEY, &TallyBody { rows }),
    )
}
