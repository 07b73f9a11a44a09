//! Reads of one snapshot: its tables and their rows.

use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use redb::{
    OwnedAccessGuard, OwnedRange, ReadOnlyTable, ReadTransaction, ReadableTable, ReadableTableMetadata,
    StorageError, TableError, TableHandle,
};

use super::database::OpenDatabase;
use super::error::{ReadEngineError, shielded};
use super::key::{ByteKey, definition};

/// A snapshot of all tables. Cheap to open; pins the pages it can see until it is dropped, and keeps
/// the database open, as do the tables and rows taken from it: redb fails reads of a closed one.
pub struct ReadView {
    // Dropped before the database it belongs to; so below.
    transaction: ReadTransaction,
    database: Arc<OpenDatabase>,
}

impl ReadView {
    pub(super) fn of(transaction: ReadTransaction, database: Arc<OpenDatabase>) -> Self {
        Self {
            transaction,
            database,
        }
    }

    /// One table of the snapshot, opened once for many reads. A missing table reads as empty.
    pub fn table(&self, name: &str) -> Result<TableView, ReadEngineError> {
        let table = match shielded(|| self.transaction.open_table(definition(name))) {
            Ok(Ok(table)) => Some(table),
            Ok(Err(TableError::TableDoesNotExist(_))) => None,
            Ok(Err(TableError::Storage(error))) => return Err(error.into()),
            Ok(Err(other)) => return Err(ReadEngineError::Corrupt(other.to_string())),
            Err(panic) => return Err(ReadEngineError::Corrupt(panic)),
        };
        Ok(TableView {
            table,
            database: self.database.clone(),
        })
    }

    /// The value of a key.
    pub fn get(&self, table: &str, key: &[u8]) -> Result<Option<Bytes>, ReadEngineError> {
        self.table(table)?.get(key)
    }

    /// The rows of a key range, in key order; iterate from either end.
    pub fn range<'k>(&self, table: &str, keys: impl RangeBounds<&'k [u8]>) -> Result<Rows, ReadEngineError> {
        self.table(table)?.range(keys)
    }

    /// The names of all tables, sorted.
    pub fn tables(&self) -> Result<Vec<String>, ReadEngineError> {
        let list = || -> Result<Vec<String>, StorageError> {
            Ok(self
                .transaction
                .list_tables()?
                .map(|table| table.name().to_owned())
                .collect())
        };
        let mut names = shielded(list).map_err(ReadEngineError::Corrupt)??;
        names.sort();
        Ok(names)
    }
}

/// One table of a [`ReadView`]; it keeps the snapshot alive by itself.
pub struct TableView {
    table: Option<ReadOnlyTable<ByteKey, &'static [u8]>>,
    database: Arc<OpenDatabase>,
}

impl TableView {
    /// How many rows there are.
    pub fn count(&self) -> Result<u64, ReadEngineError> {
        let Some(table) = &self.table else { return Ok(0) };
        Ok(shielded(|| table.len()).map_err(ReadEngineError::Corrupt)??)
    }

    /// The value of a key.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadEngineError> {
        let Some(table) = &self.table else { return Ok(None) };
        let get = || -> Result<Option<Bytes>, StorageError> {
            Ok(table.get(key)?.map(|value| Bytes::copy_from_slice(value.value())))
        };
        Ok(shielded(get).map_err(ReadEngineError::Corrupt)??)
    }

    /// What `look` makes of the first key from `key` on and its value, where they lie.
    pub(crate) fn look_at_first<T>(
        &self,
        key: &[u8],
        look: impl FnOnce(&[u8], &[u8]) -> T,
    ) -> Result<Option<T>, ReadEngineError> {
        let Some(table) = &self.table else { return Ok(None) };
        let find = || -> Result<Option<T>, StorageError> {
            let first = table.lower_bound(Bound::Included(key))?.peek_next()?;
            Ok(first.map(|(key, value)| look(key.value(), value.value())))
        };
        Ok(shielded(find).map_err(ReadEngineError::Corrupt)??)
    }

    /// The rows of a key range, in key order; iterate from either end. The iterator keeps the
    /// snapshot alive by itself.
    pub fn range<'k>(&self, keys: impl RangeBounds<&'k [u8]>) -> Result<Rows, ReadEngineError> {
        let (start, end) = (keys.start_bound().cloned(), keys.end_bound().cloned());
        let rows = match &self.table {
            Some(table) if !is_empty(start, end) => {
                let rows = shielded(|| table.range_owned((start, end)));
                Some(rows.map_err(ReadEngineError::Corrupt)??)
            }
            _ => None,
        };
        Ok(Rows {
            rows,
            _database: self.database.clone(),
        })
    }
}

/// The rows of a range as (key, value), from either end.
pub struct Rows {
    rows: Option<OwnedRange<ByteKey, &'static [u8]>>,
    _database: Arc<OpenDatabase>,
}

type StoredRow = Result<(OwnedAccessGuard<ByteKey>, OwnedAccessGuard<&'static [u8]>), StorageError>;

impl Rows {
    fn step(
        &mut self,
        advance: impl FnOnce(&mut OwnedRange<ByteKey, &'static [u8]>) -> Option<StoredRow>,
    ) -> Option<Result<(Bytes, Bytes), ReadEngineError>> {
        let rows = self.rows.as_mut()?;
        let copied = Bytes::copy_from_slice;
        let found = shielded(|| {
            advance(rows).map(|row| row.map(|(key, value)| (copied(key.value()), copied(value.value()))))
        });
        match found {
            Ok(row) => row.map(|row| row.map_err(ReadEngineError::from)),
            Err(panic) => {
                // After a panic the iterator's own state is not to be trusted.
                self.rows = None;
                Some(Err(ReadEngineError::Corrupt(panic)))
            }
        }
    }
}

impl Iterator for Rows {
    type Item = Result<(Bytes, Bytes), ReadEngineError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step(|rows| rows.next())
    }
}

impl DoubleEndedIterator for Rows {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(|rows| rows.next_back())
    }
}

/// redb refuses a range whose start lies after its end; here it is a range without rows.
fn is_empty(start: Bound<&[u8]>, end: Bound<&[u8]>) -> bool {
    match (start, end) {
        (Bound::Included(start), Bound::Included(end)) => start > end,
        (Bound::Included(start) | Bound::Excluded(start), Bound::Included(end) | Bound::Excluded(end)) => {
            start >= end
        }
        _ => false,
    }
}
