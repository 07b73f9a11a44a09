//! The storage engine: byte-keyed tables with atomic commits. The one file that names redb.
//!
//! An [`Engine`] is one redb database over one [`BlockFile`]. Writes go through [`Engine::write`],
//! one transaction at a time; reads through a [`ReadView`], a snapshot that later writes do not
//! disturb (and whose pages they cannot reuse while it lives, so hold it briefly).
//!
//! What must hold:
//! - a commit that returned an error has an unknown outcome, and the engine takes no further write
//!   ([`WriteEngineError::UnknownOutcome`]): its owner stops and opens the file anew;
//! - redb may panic on a page that was altered at rest. That is input from disk, so the panic is
//!   caught here and becomes `Corrupt`; the value that was being read is never returned.
//!
//! Left out: checksums of rows. redb does not verify its page checksums on ordinary reads, so each
//! owner of a table seals its own rows and verifies them on read.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use redb::{
    AccessGuard, CursorError, Database, DatabaseError, ReadOnlyTable, ReadTransaction, ReadableDatabase,
    ReadableTable, ReadableTableMetadata, StorageBackend, StorageError, Table, TableDefinition, TableError,
    TableHandle, WriteTransaction,
};

use crate::disk::BlockFile;
use crate::pieces::{Pieces, as_writer};

/// The most that a branch holds of a key, where that tells two pages apart.
const SEPARATOR_BYTES: usize = 12;

/// How an engine's file is opened.
#[derive(Debug, Clone, Copy)]
pub struct EngineOptions {
    /// Memory for cached pages, in bytes. redb's own default is 1 GiB a file.
    pub cache_bytes: usize,
    /// Saves the allocator's state in each synced commit, so that an open after a crash does not
    /// walk the file. Costs a second sync a commit: for large files that commit seldom.
    pub quick_repair: bool,
    /// Verifies the checksum of every page at open, which reads the whole file.
    pub verify_on_open: bool,
    /// The file counts for nothing until its owner has closed it, synced it and given it its name: until then no commit
    /// waits for the disk.
    pub is_draft: bool,
}

/// Whether a commit waits for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// The commit, and every one before it, survives a power cut once it returned.
    Synced,
    /// The commit is visible at once and durable with the next synced one.
    Unsynced,
}

/// Why a file could not be opened as a database.
#[derive(Debug, thiserror::Error)]
pub enum OpenEngineError {
    /// The disk failed.
    #[error("the database file cannot be read or written: {0}")]
    Io(#[source] io::Error),
    /// The file is not a database, or its pages do not verify.
    #[error("the database file is corrupt: {0}")]
    Corrupt(String),
    /// The file was written by another format of the engine.
    #[error("the database file has engine format {found}, which this program does not know")]
    UnknownFormat {
        /// The format found in the file.
        found: u8,
    },
}

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadEngineError {
    /// The disk failed.
    #[error("the database cannot be read: {0}")]
    Io(#[source] io::Error),
    /// A page does not parse.
    #[error("the database is corrupt: {0}")]
    Corrupt(String),
}

/// Why a write failed. Unless it is [`WriteEngineError::UnknownOutcome`], nothing was written.
#[derive(Debug, thiserror::Error)]
pub enum WriteEngineError {
    /// The disk failed before the commit; nothing was written.
    #[error("the database cannot be written: {0}")]
    Io(#[source] io::Error),
    /// A page does not parse; nothing was written.
    #[error("the database is corrupt: {0}")]
    Corrupt(String),
    /// The commit itself failed: its changes are on disk all together or not at all.
    #[error("the commit failed and may or may not have taken effect: {0}")]
    UnknownOutcome(#[source] io::Error),
    /// An earlier commit failed; the file must be opened anew.
    #[error("an earlier commit failed, the database takes no further write")]
    Stopped,
}

/// A database of byte-keyed tables in one file.
#[derive(Debug)]
pub struct Engine {
    database: Arc<OpenDatabase>,
    pieces: Arc<Pieces>,
    cache_bytes: usize,
    quick_repair: bool,
    /// Set by a failed commit: the file's state is unknown, so nothing is written on top of it.
    stopped: AtomicBool,
}

/// A database that closes without a panic: that writes the allocator's state, which may have been damaged at rest. There is one
/// until the drop.
#[derive(Debug)]
struct OpenDatabase(Option<Database>);

impl OpenDatabase {
    fn get(&self) -> &Database {
        self.0.as_ref().expect("taken by the drop alone")
    }

    fn get_mut(&mut self) -> &mut Database {
        self.0.as_mut().expect("taken by the drop alone")
    }
}

impl Drop for OpenDatabase {
    fn drop(&mut self) {
        let database = self.0.take();
        if let Err(why) = shielded(|| drop(database)) {
            tracing::error!(
                why,
                "a database was not closed well, and will be repaired when it is opened"
            );
        }
    }
}

impl Engine {
    /// Opens the database in `file`, or creates one in an empty file. After a crash this repairs:
    /// the state is that of a commit, the newest synced one or a later one.
    pub fn open(file: Box<dyn BlockFile>, options: EngineOptions) -> Result<Engine, OpenEngineError> {
        let pieces = Arc::new(Pieces::new(Arc::from(file)));
        let open = || {
            Database::builder()
                .set_cache_size(options.cache_bytes)
                .set_check_integrity_on_open(options.verify_on_open)
                .create_with_backend(Backend {
                    pieces: pieces.clone(),
                    is_draft: options.is_draft,
                })
        };
        let database = shielded(open).map_err(OpenEngineError::Corrupt)??;
        Ok(Engine {
            database: Arc::new(OpenDatabase(Some(database))),
            pieces,
            cache_bytes: options.cache_bytes,
            quick_repair: options.quick_repair,
            stopped: AtomicBool::new(false),
        })
    }

    /// Runs `change` in one transaction and commits it; an error of `change` discards it all.
    /// Waits while another write runs.
    pub fn write<T, E: From<WriteEngineError>>(
        &self,
        durability: Durability,
        change: impl FnOnce(&mut WriteTx<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        as_writer(|| self.write_as_writer(durability, change))
    }

    fn write_as_writer<T, E: From<WriteEngineError>>(
        &self,
        durability: Durability,
        change: impl FnOnce(&mut WriteTx<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let transaction = self.begin_write(durability)?;
        let mut tx = WriteTx::of(&transaction);
        let changed = change(&mut tx)?;
        let broken = tx.broken;
        drop(tx);
        // An error that `change` swallowed must not become half a commit.
        if broken {
            return Err(WriteEngineError::Corrupt("an operation of the transaction failed".into()).into());
        }
        self.commit(transaction)?;
        Ok(changed)
    }

    /// A snapshot of the newest commit, synced or not.
    pub fn read(&self) -> Result<ReadView, ReadEngineError> {
        match shielded(|| self.database.get().begin_read()) {
            Err(panic) => Err(ReadEngineError::Corrupt(panic)),
            Ok(Ok(transaction)) => Ok(ReadView {
                transaction,
                database: self.database.clone(),
            }),
            Ok(Err(error)) => Err(ReadEngineError::Io(io::Error::other(error))),
        }
    }

    /// The bytes that the file takes on the disk. Space inside that no row uses is part of it: redb
    /// uses such space again and seldom gives it back.
    pub fn taken_bytes(&self) -> io::Result<u64> {
        self.pieces.file().taken_bytes()
    }

    /// Memory for cached pages, in bytes.
    pub(crate) fn cache_bytes(&self) -> usize {
        self.cache_bytes
    }

    /// How often the file was read or written: nothing comes into the cache otherwise.
    pub(crate) fn file_uses(&self) -> u64 {
        self.pieces.uses()
    }

    /// Empties the cache of pages. redb has no call for it, but makes room for a page that is to be written: here one as large
    /// as the cache, in a transaction that is then discarded. The file may grow by a hole of twice that size.
    pub(crate) fn empty_cache(&self) -> Result<(), WriteEngineError> {
        let filler = vec![0; self.cache_bytes.next_power_of_two() / 2];
        let transaction = self.begin_write(Durability::Unsynced)?;
        let filled = WriteTx::of(&transaction).put("filler", b"", &filler);
        shielded(|| drop(transaction)).map_err(WriteEngineError::Corrupt)?;
        filled
    }

    /// Gives the disk what was written, if that is much, and then a rest.
    pub(crate) fn sync_if_due(&self) -> Result<(), WriteEngineError> {
        self.pieces.sync_if_due().map_err(WriteEngineError::Io)
    }

    /// Whether the file must be opened anew.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Leaves the file as the last synced commit left it: nothing is written or synced any more, also when it is closed.
    pub(crate) fn give_up(&self) {
        self.stopped.store(true, Ordering::Release);
        self.pieces.give_up();
    }

    /// Verifies every page's checksum; true when the file was sound, false when it was repaired.
    /// No read view may be alive: `ResourceBusy`.
    pub fn check_integrity(&mut self) -> Result<bool, OpenEngineError> {
        let database = Arc::get_mut(&mut self.database)
            .ok_or_else(|| OpenEngineError::Io(io::ErrorKind::ResourceBusy.into()))?;
        Ok(shielded(|| database.get_mut().check_integrity()).map_err(OpenEngineError::Corrupt)??)
    }

    fn begin_write(&self, durability: Durability) -> Result<WriteTransaction, WriteEngineError> {
        if self.is_stopped() {
            return Err(WriteEngineError::Stopped);
        }
        let mut transaction = shielded(|| self.database.get().begin_write())
            .map_err(WriteEngineError::Corrupt)?
            .map_err(|error| WriteEngineError::Io(io::Error::other(error)))?;
        let level = match durability {
            Durability::Synced => redb::Durability::Immediate,
            Durability::Unsynced => redb::Durability::None,
        };
        transaction
            .set_durability(level)
            .map_err(|error| WriteEngineError::Io(io::Error::other(error)))?;
        transaction.set_quick_repair(self.quick_repair && durability == Durability::Synced);
        Ok(transaction)
    }

    fn commit(&self, transaction: WriteTransaction) -> Result<(), WriteEngineError> {
        let failure = match shielded(|| transaction.commit()) {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => io::Error::other(error),
            Err(panic) => io::Error::other(panic),
        };
        self.stopped.store(true, Ordering::Release);
        Err(WriteEngineError::UnknownOutcome(failure))
    }
}

/// One write transaction. Tables come into being with their first put.
pub struct WriteTx<'tx> {
    transaction: &'tx WriteTransaction,
    tables: BTreeMap<String, Table<'tx, ByteKey, &'static [u8]>>,
    added_bytes: i64,
    /// An operation failed half way, so the transaction must not commit.
    broken: bool,
}

impl<'tx> WriteTx<'tx> {
    fn of(transaction: &'tx WriteTransaction) -> Self {
        WriteTx {
            transaction,
            tables: BTreeMap::new(),
            added_bytes: 0,
            broken: false,
        }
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
        let (mut taken, mut bytes) = (0, 0);
        self.with_table(table, |table| {
            let mut end = table.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
            for (key, value) in rows {
                match end.insert_before(key, value) {
                    Ok(()) => (taken, bytes) = (taken + 1, bytes + row_bytes(key, value.len())),
                    Err(CursorError::Storage(error)) => return Err(error),
                    Err(_) => break,
                }
            }
            end.close()
        })?;
        self.added_bytes += bytes;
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

/// A snapshot of all tables. Cheap to open; pins the pages it can see until it is dropped, and keeps
/// the database open, as do the tables and rows taken from it: redb fails reads of a closed one.
pub struct ReadView {
    // Dropped before the database it belongs to; so below.
    transaction: ReadTransaction,
    database: Arc<OpenDatabase>,
}

impl ReadView {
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
                let rows = shielded(|| table.range::<&[u8]>((start, end)));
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
    rows: Option<redb::Range<'static, ByteKey, &'static [u8]>>,
    _database: Arc<OpenDatabase>,
}

type StoredRow = Result<(AccessGuard<'static, ByteKey>, AccessGuard<'static, &'static [u8]>), StorageError>;

impl Rows {
    fn step(
        &mut self,
        advance: impl FnOnce(&mut redb::Range<'static, ByteKey, &'static [u8]>) -> Option<StoredRow>,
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

/// Keys as redb's own `&[u8]`, in the file too, but for what branches part two pages by: a key just above the left one's last.
/// redb's own lies just below the right one's first, and [`TableView::look_at_first`] would read both for a key in between.
#[derive(Debug)]
struct ByteKey;

impl redb::Value for ByteKey {
    type SelfType<'a> = &'a [u8];
    type AsBytes<'a> = &'a [u8];

    fn fixed_width() -> Option<usize> {
        None
    }

    fn from_bytes<'a>(bytes: &'a [u8]) -> &'a [u8]
    where
        Self: 'a,
    {
        bytes
    }

    fn as_bytes<'a, 'b: 'a>(key: &'a &'b [u8]) -> &'a [u8] {
        key
    }

    fn type_name() -> redb::TypeName {
        <&[u8]>::type_name()
    }
}

impl redb::Key for ByteKey {
    fn compare(one: &[u8], other: &[u8]) -> std::cmp::Ordering {
        one.cmp(other)
    }

    fn separator<'a>(left: &'a [u8], right: &'a [u8]) -> Cow<'a, [u8]> {
        if left.len() <= SEPARATOR_BYTES {
            return Cow::Borrowed(left);
        }
        let raised = left[..SEPARATOR_BYTES].iter().rposition(|byte| *byte < u8::MAX);
        let above = raised.map(|at| [&left[..at], &[left[at] + 1]].concat());
        match above.filter(|above| **above < *right) {
            Some(above) => Cow::Owned(above),
            None => <&[u8]>::separator(left, right),
        }
    }
}

/// redb's view of a [`BlockFile`].
#[derive(Debug)]
struct Backend {
    pieces: Arc<Pieces>,
    is_draft: bool,
}

impl StorageBackend for Backend {
    fn len(&self) -> io::Result<u64> {
        self.pieces.file().len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.pieces.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.pieces.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        match self.is_draft {
            true => self.pieces.write_out(),
            false => self.pieces.sync(),
        }
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.pieces.write(offset, bytes)
    }
}

impl From<StorageError> for ReadEngineError {
    fn from(error: StorageError) -> ReadEngineError {
        match error {
            StorageError::Corrupted(why) => ReadEngineError::Corrupt(why),
            StorageError::Io(error) => ReadEngineError::Io(error),
            other => ReadEngineError::Io(io::Error::other(other)),
        }
    }
}

impl From<ReadEngineError> for WriteEngineError {
    fn from(error: ReadEngineError) -> WriteEngineError {
        match error {
            ReadEngineError::Io(error) => WriteEngineError::Io(error),
            ReadEngineError::Corrupt(why) => WriteEngineError::Corrupt(why),
        }
    }
}

impl From<DatabaseError> for OpenEngineError {
    fn from(error: DatabaseError) -> OpenEngineError {
        match error {
            DatabaseError::UpgradeRequired(found) => OpenEngineError::UnknownFormat { found },
            DatabaseError::Storage(StorageError::Corrupted(why)) => OpenEngineError::Corrupt(why),
            // redb reports a file that is not its own as invalid data, and one cut short as its end.
            DatabaseError::Storage(StorageError::Io(error)) => match error.kind() {
                io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                    OpenEngineError::Corrupt(error.to_string())
                }
                _ => OpenEngineError::Io(error),
            },
            other => OpenEngineError::Io(io::Error::other(other)),
        }
    }
}

fn row_bytes(key: &[u8], value_bytes: usize) -> i64 {
    (key.len() + value_bytes) as i64
}

fn definition(name: &str) -> TableDefinition<'_, ByteKey, &'static [u8]> {
    TableDefinition::new(name)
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

/// Runs redb code; a panic in it becomes the panic's message.
fn shielded<T>(operation: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(operation)).map_err(|panic| {
        let message = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        message
            .or_else(|| panic.downcast_ref::<String>().cloned())
            .unwrap_or_else(|| "redb panicked".to_owned())
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::disk::{Disk, OpenMode, RealDisk};
    use crate::sim_disk::SimDisk;

    const OPTIONS: EngineOptions = EngineOptions {
        cache_bytes: 1 << 20,
        quick_repair: false,
        verify_on_open: false,
        is_draft: false,
    };

    fn open(dir: &tempfile::TempDir) -> Engine {
        let file = RealDisk
            .open(&dir.path().join("db"), OpenMode::CreateIfMissing)
            .unwrap();
        Engine::open(file, OPTIONS).unwrap()
    }

    fn keys(rows: Rows) -> Vec<Bytes> {
        rows.map(|row| row.unwrap().0).collect()
    }

    #[test]
    fn ranges_run_from_either_end_and_views_stand_still() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(&dir);
        let fill = |tx: &mut WriteTx<'_>| {
            for key in [b"a", b"b", b"c", b"d"] {
                tx.put("rows", key, b"value")?;
            }
            Ok::<_, WriteEngineError>(())
        };
        engine.write(Durability::Unsynced, fill).unwrap();
        let before = engine.read().unwrap();
        engine
            .write(Durability::Synced, |tx| {
                tx.delete_range("rows", b"b", b"d")?;
                tx.drop_table("absent")?;
                tx.delete("rows", b"a")
            })
            .unwrap();
        let (all, low): (Bound<&[u8]>, _) = (Bound::Unbounded, Bound::Included(b"b".as_slice()));
        assert_eq!(keys(before.range("rows", (low, all)).unwrap()), ["b", "c", "d"]);
        let backwards = before
            .range("rows", (low, all))
            .unwrap()
            .rev()
            .map(|row| row.unwrap().0);
        assert_eq!(backwards.collect::<Vec<_>>(), ["d", "c", "b"]);
        assert!(
            keys(
                before
                    .range("rows", (low, Bound::Excluded(b"a".as_slice())))
                    .unwrap()
            )
            .is_empty()
        );
        assert_eq!(
            keys(engine.read().unwrap().range("rows", (all, all)).unwrap()),
            ["d"]
        );
        assert_eq!(engine.read().unwrap().get("absent", b"d").unwrap(), None);
    }

    #[test]
    fn an_error_discards_the_transaction_and_a_reopen_finds_what_was_committed() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(&dir);
        engine
            .write(Durability::Synced, |tx| tx.put("kept", b"k", b"1"))
            .unwrap();
        let refused: Result<(), WriteEngineError> = engine.write(Durability::Synced, |tx| {
            tx.put("kept", b"k", b"2")?;
            tx.drop_table("kept")?;
            Err(WriteEngineError::Corrupt("the caller changed its mind".into()))
        });
        refused.unwrap_err();
        drop(engine);
        let mut engine = open(&dir);
        assert_eq!(engine.read().unwrap().get("kept", b"k").unwrap().unwrap(), "1");
        assert!(engine.check_integrity().unwrap());
        engine
            .write(Durability::Synced, |tx| tx.drop_table("kept"))
            .unwrap();
        assert!(engine.read().unwrap().tables().unwrap().is_empty());
    }

    #[test]
    fn a_view_is_read_although_its_engine_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let mut engine = open(&dir);
        engine
            .write(Durability::Synced, |tx| tx.put("rows", b"k", b"v"))
            .unwrap();
        let table = engine.read().unwrap().table("rows").unwrap();
        assert!(engine.check_integrity().is_err());
        drop(engine);
        assert_eq!(table.get(b"k").unwrap().unwrap(), "v");
        let rows = table.range(..).unwrap();
        drop(table);
        assert_eq!(keys(rows), ["k"]);
        open(&dir);
    }

    #[test]
    fn a_transaction_counts_what_it_adds_and_removes() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(&dir);
        let added = |change: &dyn Fn(&mut WriteTx<'_>) -> Result<(), WriteEngineError>| {
            let counted = engine.write(Durability::Unsynced, |tx| {
                change(tx)?;
                Ok::<_, WriteEngineError>(tx.added_bytes())
            });
            counted.unwrap()
        };
        assert_eq!(added(&|tx| tx.put("rows", b"key", b"value")), 8);
        assert_eq!(added(&|tx| tx.put("rows", b"key", b"v")), -4);
        assert_eq!(added(&|tx| tx.delete("rows", b"absent")), 0);
        assert_eq!(added(&|tx| tx.delete("rows", b"key")), -4);
        assert!(engine.taken_bytes().unwrap() > 0);
    }

    /// redb writes the pages of an unsynced commit when a reader needs their room: the disk is left to the next writer.
    #[test]
    fn a_reader_that_makes_room_does_not_wait_for_the_disk() {
        for is_draft in [false, true] {
            let options = EngineOptions {
                cache_bytes: 4 << 20,
                is_draft,
                ..OPTIONS
            };
            let disk = SimDisk::new(1);
            let file = disk.open(Path::new("/db"), OpenMode::CreateNew).unwrap();
            let engine = Engine::open(file, options).unwrap();
            let put = |durability, table: &str, rows: u32| {
                engine.write(durability, |tx| {
                    (0..rows).try_for_each(|row| tx.put(table, &row.to_be_bytes(), &[7; 30_000]))
                })
            };
            put(Durability::Synced, "read", 300).unwrap();
            put(Durability::Unsynced, "buffered", 100).unwrap();
            disk.fail_sync(1);
            let (before, unsynced_before) = (disk.stats(), engine.pieces.unsynced_bytes());
            let read = engine.read().unwrap().range("read", ..).unwrap();
            assert_eq!(keys(read).len(), 300);
            let after = disk.stats();
            assert!(
                engine.pieces.unsynced_bytes() > unsynced_before,
                "no page made room"
            );
            assert_eq!(after.bytes_written, before.bytes_written);
            assert_eq!(after.syncs, before.syncs);
            let committed = put(Durability::Synced, "more", 1);
            assert!(committed.is_err(), "a draft: {is_draft}");
        }
    }

    #[test]
    fn a_separator_lies_between_its_keys_and_close_to_the_left_one() {
        let separator =
            |left: &[u8], right: &[u8]| <ByteKey as redb::Key>::separator(left, right).into_owned();
        assert_eq!(separator(b"short", b"z"), b"short");
        assert_eq!(separator(b"00000001long key", b"00000009a"), b"00000001lonh");
        assert_eq!(separator(b"00000001lo\xff\xff key", b"00000009a"), b"00000001lp");
        assert_eq!(
            separator(b"00000001long key", b"00000001lonh"),
            b"00000001long key"
        );
        assert_eq!(
            separator(b"00000001long key", b"00000001long pair"),
            b"00000001long p"
        );
        assert_eq!(separator(&[0xff; 13], &[0xff; 14]), [0xff; 13]);
    }

    #[test]
    fn a_file_of_something_else_is_corrupt() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        std::fs::write(&path, vec![7; 8192]).unwrap();
        let file = RealDisk.open(&path, OpenMode::Existing).unwrap();
        assert!(matches!(
            Engine::open(file, OPTIONS),
            Err(OpenEngineError::Corrupt(_))
        ));
        assert_eq!(std::fs::read(&path).unwrap(), vec![7; 8192]);
    }

    #[test]
    fn views_and_rows_can_cross_threads() {
        fn assert_send<T: Send>() {}
        assert_send::<Engine>();
        assert_send::<ReadView>();
        assert_send::<Rows>();
    }
}
