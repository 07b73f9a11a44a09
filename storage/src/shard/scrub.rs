//! Scrubbing: what a replica holds, in one number, to be compared with that of its peers at one position of the log.
//!
//! An entry of the log asks for it. Where it is applied, the state's fingerprint is taken ([`ScrubPoint`]), which costs
//! little: it is kept up to date with each change. Everything else happens beside the entries that follow:
//! [`ShardStore::scrub`] reads every row that was visible there, past the cache of rows, so from the disk if it lies there;
//! verifies it; and adds it to the checksum. Equal checksums mean equal keys, values, versions, sessions and leases, but for
//! accidents of 64 bits.
//!
//! Before that is compared with anyone's, a replica's rows must agree with its own index, whose fingerprint comes from when
//! they were applied. A file that has lost or changed a row shows without any peer.
//!
//! What must hold: the entry changes nothing but the clock, as any entry does. A scrub that is overtaken by what changes the
//! visible past, a compaction or another range, says so and is no finding.

use super::fingerprint::Fingerprint;
use super::machine::Position;
use super::mvcc::index::{Head, head_fingerprint};
use super::mvcc::read::{Located, ReadError};
use super::mvcc::scan::ScanOrder;
use super::sliced::stride;
use super::store::{Inner, ShardStore};

/// Memory for the keys and locations of the rows that are read in the file's order, in one pass over it.
const PASS_BYTES: usize = 16 << 20;
/// Rows that one step reads.
const STEP_BYTES: usize = 1 << 20;
/// A smaller row costs about as much.
const ROW_BYTES_MIN: usize = 512;

/// Rows that are located under one lock, and the key at which more may follow.
type Piece = (Vec<Located>, Option<Vec<u8>>);

/// Where a scrub was asked for, and the state there but for the values of its rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScrubPoint {
    /// Which scrub.
    pub id: u64,
    /// The entry that asked for it.
    pub at: Position,
    revision: u64,
    generation: u64,
    /// [`super::machine::State::fingerprint`].
    state: u64,
    /// The index's sum over its rows.
    rows: u64,
}

/// A scrub in progress, which its caller can pace. Between steps it holds a view of the file, but no lock.
pub struct Scrub {
    point: ScrubPoint,
    /// The first key after the present pass.
    next: Option<Vec<u8>>,
    pass: std::vec::IntoIter<Located>,
    keys: u64,
    sum: u64,
}

/// What a scrub came to on one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scrubbed {
    /// Of everything that the shard holds at the point.
    pub checksum: u64,
    /// Rows that were read.
    pub keys: u64,
}

/// Why a replica has no checksum.
#[derive(Debug, thiserror::Error)]
pub enum ScrubError {
    /// The past at the point cannot be seen any more: it was forgotten, or the shard has another range. Scrub again.
    #[error("overtaken: {0}")]
    Overtaken(String),
    /// A row could not be read, or is damaged.
    #[error(transparent)]
    Unreadable(ReadError),
    /// The rows are sound one by one and not those that were applied.
    #[error(
        "the rows of {keys} keys are not those that were applied (sum {found:016x} instead of {expected:016x})"
    )]
    Differs {
        /// Rows that were read.
        keys: u64,
        /// Their sum.
        found: u64,
        /// The sum from when they were applied.
        expected: u64,
    },
}

impl Inner {
    pub(crate) fn scrub_point(&self, id: u64, at: Position) -> ScrubPoint {
        ScrubPoint {
            id,
            at,
            revision: self.state.revision,
            generation: self.state.range.r#gen,
            state: self.state.fingerprint(),
            rows: self.state.keys.rows_sum(),
        }
    }

    /// The next rows of the keys from `start` on, as of the point.
    fn scrub_piece(&self, start: &[u8], point: &ScrubPoint) -> Result<Piece, ScrubError> {
        if self.state.range.r#gen != point.generation {
            return Err(ScrubError::Overtaken("the shard has another range".to_owned()));
        }
        self.check_readable(&[], None, point.revision)
            .map_err(|e| ScrubError::Overtaken(e.to_string()))?;
        // Keys that did not exist at the point count too, or one piece might pass any number of them.
        let (keys, order) = (&self.state.keys, ScanOrder::Ascending);
        let end = keys
            .resident_keys(start, None, order)
            .nth(stride())
            .map(|key| key.to_vec());
        let found = keys
            .scan(start, end.as_deref(), order, point.revision)
            .take(stride());
        let rows = Vec::from_iter(found.map(|(key, revision, _)| self.locate(&key, revision)));
        let after_last = rows.get(stride() - 1).map(|last| [&last.key[..], &[0]].concat());
        Ok((rows, after_last.or(end)))
    }
}

impl Scrub {
    /// A scrub that has read nothing yet.
    pub fn at(point: ScrubPoint) -> Self {
        Self {
            point,
            next: Some(Vec::new()),
            pass: Vec::new().into_iter(),
            keys: 0,
            sum: 0,
        }
    }

    /// Reads about a mebibyte of rows. Returns the outcome after the last of them.
    pub fn step(&mut self, store: &ShardStore) -> Result<Option<Scrubbed>, ScrubError> {
        if self.pass.len() == 0 {
            self.pass = self.next_pass(store)?.into_iter();
        }
        let (mut block, mut bytes) = (Vec::new(), 0);
        while bytes < STEP_BYTES
            && let Some(located) = self.pass.next()
        {
            let row = located.read_through(&mut block).map_err(ScrubError::Unreadable)?;
            bytes += ROW_BYTES_MIN.max(located.key.len() + row.value.len());
            let head = Head::new(located.revision, &row);
            if head.is_live() {
                self.keys += 1;
                self.sum = self.sum.wrapping_add(head_fingerprint(&located.key, &head));
            }
        }
        if self.pass.len() > 0 || self.next.is_some() {
            return Ok(None);
        }
        let (keys, found, expected) = (self.keys, self.sum, self.point.rows);
        if found != expected {
            return Err(ScrubError::Differs {
                keys,
                found,
                expected,
            });
        }
        let checksum = Fingerprint::new().number(self.point.state).number(found).finish();
        Ok(Some(Scrubbed { checksum, keys }))
    }

    /// The next keys, in the order in which their rows lie in the file.
    fn next_pass(&mut self, store: &ShardStore) -> Result<Vec<Located>, ScrubError> {
        let (mut pass, mut bytes) = (Vec::new(), 0);
        while let Some(start) = self.next.as_ref().filter(|_| bytes < PASS_BYTES) {
            let piece = store
                .shared
                .read_index(|inner| Ok(inner.scrub_piece(start, &self.point)));
            let (piece, next) = piece.map_err(ScrubError::Unreadable)??;
            self.next = next;
            bytes += size_of_val(&piece[..]) + piece.iter().map(|row| row.key.len()).sum::<usize>();
            pass.extend(piece);
        }
        pass.sort_unstable_by(|a, b| (a.revision, &a.key).cmp(&(b.revision, &b.key)));
        Ok(pass)
    }
}

impl ShardStore {
    /// The newest scrub that an entry has asked for and that nobody has taken yet.
    pub fn take_scrub(&self) -> Option<ScrubPoint> {
        self.shared.scrub().take()
    }

    /// Which scrub [`ShardStore::take_scrub`] would take.
    pub fn pending_scrub(&self) -> Option<u64> {
        self.shared.scrub().as_ref().map(|point| point.id)
    }

    /// Reads everything that was visible at the point. Takes as long as reading all rows; entries are applied meanwhile.
    pub fn scrub(&self, point: &ScrubPoint) -> Result<Scrubbed, ScrubError> {
        let mut scrub = Scrub::at(point.clone());
        loop {
            if let Some(scrubbed) = scrub.step(self)? {
                return Ok(scrubbed);
            }
        }
    }

    /// Changes a value behind the machine's back, in memory and with the next checkpoint in the file, as a fault of the
    /// hardware would; false if there is no such key. For tests.
    #[cfg(debug_assertions)]
    #[doc(hidden)]
    pub fn spoil(&self, key: &[u8]) -> bool {
        let Some(pair) = self.get(key).ok().flatten() else {
            return false;
        };
        let mut inner = self.shared.write();
        let own = super::mvcc::key::Key::from(key);
        let row = super::record::Row {
            create_revision: pair.create_revision,
            version: pair.version,
            value: [&pair.value[..], b"?"].concat().into(),
            lease: pair.lease,
            ordinal: 0,
            expiry: None,
        };
        inner.state.fresh.remove(pair.mod_revision, key);
        let spoilt = super::mvcc::fresh::FreshRow { key: own, row };
        inner.state.fresh.insert(pair.mod_revision, spoilt);
        true
    }
}
