//! What a write transaction can do.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;

use bytes::Bytes;
use redb::{CursorError, ReadableTable, StorageError, Table, TableError, TableHandle, WriteTransaction};

use super::error::{WriteEngineError, shielded};
use super::key::{ByteKey, definition};

/// One write transaction. Tables come into being with their first put.
pub struct WriteTx<'tx> {
    transaction: &'tx WriteTransaction,
    tables: BTreeMap<String, Table<'tx, ByteKey, &'static [u8]>>,
    added_bytes: i64,
    /// An operation failed half way, so the transaction must not commit.
    broken: bool,
}

impl<'tx> WriteTx<'tx> {
    pub(super) fn of(transaction: &'tx WriteTransaction) -> Self {
        WriteTx {
            transaction,
            tables: BTreeMap::new(),
            added_bytes: 0,
            broken: false,
        }
    }

    /// Whether it must not commit.
    pub(super) fn is_broken(&self) -> bool {
        self.broken
    }

    /// The value of a key, as this transaction sees it.
    pub fn get(&mut self, table: &str, key: &[u8]) -> Result<Option<Bytes>, WriteEngineError> {
        self.with_table(table, |table| {
            Ok(table.get(key)?.map(|value| Bytes::copy_from_slice(value.value())))
        })
    }

    /// Sets a key's value.
    pub fn put(&mut self, table: &str, key: &[u8], value: &[u8]) -> Result<(), WriteEngineError> {
        let replaced = self.with_table(table, |table| {
            Ok(table.insert(key, value)?.map(|old| old.value().len()))
        })?;
        self.added_bytes += row_bytes(key, value.len()) - replaced.map_or(0, |old| row_bytes(key, old));
        Ok(())
    }

    /// Puts rows at the end of a table for as long as each key is greater than all that are there, and says how many it took.
    /// Each page is built once, where [`WriteTx::put`] builds it, and the branch above it, again and again.
    pub(crate) fn append<'r>(
        &mut self,
        table: &str,
        rows: impl Iterator<Item = (&'r [u8], &'r [u8])>,
    ) -> Result<usize, WriteEngineError> {
        let mut taken = 0;
        self.with_table(table, |table| {
            let mut end = table.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
            for (key, value) in rows {
                match end.insert_before(key, value) {
                    Ok(()) => taken += 1,
                    Err(CursorError::Storage(error)) => return Err(error),
                    Err(_) => break,
                }
            }
            end.close()
        })?;
        Ok(taken)
    }

    /// Removes a key, if it is there.
    pub fn delete(&mut self, table: &str, key: &[u8]) -> Result<(), WriteEngineError> {
        let removed = self.with_table(table, |table| Ok(table.remove(key)?.map(|old| old.value().len())))?;
        self.added_bytes -= removed.map_or(0, |old| row_bytes(key, old));
        Ok(())
    }

    /// How many bytes of keys and values [`WriteTx::put`] added more than it and [`WriteTx::delete`]
    /// removed.
    pub fn added_bytes(&self) -> i64 {
        self.added_bytes
    }

    /// Removes the keys from `start` up to, not including, `end`.
    pub fn delete_range(&mut self, table: &str, start: &[u8], end: &[u8]) -> Result<(), WriteEngineError> {
        self.with_table(table, |table| table.retain_in(start..end, |_, _| false))
    }

    /// Removes a table and all it holds, if it is there.
    pub fn drop_table(&mut self, table: &str) -> Result<(), WriteEngineError> {
        self.tables.remove(table);
        let transaction = self.transaction;
        let dropped = shielded(|| transaction.delete_table(definition(table)));
        self.settle(dropped.map(|result| result.map(|_| ())))
    }

    /// The names of all tables, sorted.
    pub fn tables(&mut self) -> Result<Vec<String>, WriteEngineError> {
        let transaction = self.transaction;
        let listed = shielded(|| {
            Ok(transaction
                .list_tables()?
                .map(|table| table.name().to_owned())
                .collect::<Vec<_>>())
        });
        let mut names = self.settle(listed)?;
        names.sort();
        Ok(names)
    }

    fn with_table<T>(
        &mut self,
        name: &str,
        operation: impl FnOnce(&mut Table<'tx, ByteKey, &'static [u8]>) -> Result<T, StorageError>,
    ) -> Result<T, WriteEngineError> {
        if !self.tables.contains_key(name) {
            let transaction = self.transaction;
            let opened = shielded(|| transaction.open_table(definition(name)));
            let table = self.settle(opened)?;
            self.tables.insert(name.to_owned(), table);
        }
        let table = self.tables.get_mut(name).expect("the table was opened above");
        let outcome = shielded(|| operation(table).map_err(TableError::from));
        self.settle(outcome)
    }

    /// Turns an operation's outcome into this crate's terms, and marks the transaction if it failed.
    fn settle<T>(&mut self, outcome: Result<Result<T, TableError>, String>) -> Result<T, WriteEngineError> {
        let error = match outcome {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(TableError::Storage(StorageError::Corrupted(why)))) => WriteEngineError::Corrupt(why),
            Ok(Err(TableError::Storage(StorageError::Io(error)))) => WriteEngineError::Io(error),
            Ok(Err(other)) => WriteEngineError::Io(io::Error::other(other)),
            Err(panic) => WriteEngineError::Corrupt(panic),
        };
        self.broken = true;
        Err(error)
    }
}

fn row_bytes(key: &[u8], value_bytes: usize) -> i64 {
    (key.len() + value_bytes) as i64
}
