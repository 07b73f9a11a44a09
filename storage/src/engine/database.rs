//! An open database: its file, its cache and its commits.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use redb::{BackendError, Database, ReadableDatabase, StorageBackend, WriteTransaction};

use super::error::{OpenEngineError, ReadEngineError, WriteEngineError, shielded};
use super::read::ReadView;
use super::write::WriteTx;
use crate::disk::BlockFile;
use crate::pieces::{Draft, Pieces, as_writer};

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
    /// `None`: the file counts as it is.
    pub draft: Option<Draft>,
}

/// Whether a commit waits for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// The commit, and every one before it, survives a power cut once it returned.
    Synced,
    /// The commit is visible at once and durable with the next synced one.
    Unsynced,
}

/// A database of byte-keyed tables in one file.
#[derive(Debug)]
pub struct Engine {
    database: Arc<OpenDatabase>,
    pub(super) pieces: Arc<Pieces>,
    cache_bytes: usize,
    quick_repair: bool,
    /// Set by a failed commit: the file's state is unknown, so nothing is written on top of it.
    stopped: AtomicBool,
}

/// A database that closes without a panic: that writes the allocator's state, which may have been damaged at rest. There is one
/// until the drop.
#[derive(Debug)]
pub(super) struct OpenDatabase(Option<Database>);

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
        let pieces = Arc::new(Pieces::new(Arc::from(file), options.draft));
        let open = || {
            Database::builder()
                .set_cache_size(options.cache_bytes)
                .set_check_integrity_on_open(options.verify_on_open)
                .create_with_backend(Backend {
                    pieces: pieces.clone(),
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
        let broken = tx.is_broken();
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
            Ok(Ok(transaction)) => Ok(ReadView::of(transaction, self.database.clone())),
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

    /// Whether the file must be opened anew. A sync can also fail before the commit, as when the file grows.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire) || self.pieces.check().is_err()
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

/// redb's view of a [`BlockFile`].
#[derive(Debug)]
struct Backend {
    pieces: Arc<Pieces>,
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.pieces.file().len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.pieces.read(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.pieces.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.pieces.commit()?)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), BackendError> {
        Ok(self.pieces.write(offset, bytes)?)
    }
}
