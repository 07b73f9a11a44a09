//! What a folded shard has in its file besides a whole one's records.
//!
//! ```text
//! table   key      value
//! meta    "base"   BaseBody, sealed; written with every checkpoint
//! heads   a key    its version at the base (see `table`)
//! timed   a key    that version's lease and expiry, if it has either
//! ```
//!
//! These only spare the reading of old rows, which are all still there. If the record does not belong to the checkpoint,
//! the shard opens whole.

use prost::Message;
use prost::encoding::encode_varint;

use super::base::Base;
use super::table::{Table, Value, varint};
use crate::engine::{Engine, ReadEngineError, ReadView, WriteEngineError, WriteTx};
use crate::seeded_bug;
use crate::shard::file::{META, OpenShardError, read_checkpoint};
use crate::shard::mvcc::index::{Head, KeyIndex, head_fingerprint};
use crate::shard::mvcc::read::ReadError;
use crate::shard::mvcc::rows::RowTable;
use crate::shard::record::{CheckpointBody, Kind, Row, seal, split_row_key, unseal};
use crate::shard::snapshot::arrivals::Arrivals;
use crate::shard::store::ShardStore;
use crate::shard::ttl::Expiry;

const BASE_KEY: &[u8] = b"base";

pub(crate) type Heads = Table<Head>;

/// The base, and the counters of the index at one checkpoint.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct BaseBody {
    #[prost(uint64, tag = "1")]
    pub(crate) revision: u64,
    /// The number of keys in `heads`.
    #[prost(uint64, tag = "2")]
    pub(crate) keys: u64,
    #[prost(uint64, tag = "3")]
    pub(super) key_bytes: u64,
    #[prost(uint32, tag = "4")]
    pub(super) value_len_max: u32,
    #[prost(uint64, tag = "5")]
    pub(super) live_keys: u64,
    #[prost(uint64, tag = "6")]
    pub(super) live_bytes: u64,
    #[prost(fixed64, tag = "7")]
    pub(super) print_sum: u64,
    /// Of the encoded checkpoint.
    #[prost(fixed32, tag = "8")]
    pub(super) checkpoint_crc: u32,
}

#[derive(Clone, Copy)]
pub(super) struct Timed {
    pub(super) lease: u64,
    pub(super) expiry: Option<Expiry>,
}

impl Value for Head {
    const TABLE: &'static str = "heads";

    fn encode(&self, out: &mut Vec<u8>) {
        let age = self.mod_revision.wrapping_sub(self.create_revision);
        for number in [self.mod_revision, age, self.version, self.value_len.into()] {
            encode_varint(number, out);
        }
        out.extend_from_slice(&self.value_crc.to_le_bytes());
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let mod_revision = varint(bytes)?;
        Some(Head {
            mod_revision,
            create_revision: mod_revision.wrapping_sub(varint(bytes)?),
            version: varint(bytes)?,
            value_len: varint(bytes)?.try_into().ok()?,
            value_crc: u32::from_le_bytes(bytes.split_off(..4)?.try_into().ok()?),
        })
    }

    fn skip(bytes: &mut &[u8]) -> Option<()> {
        let mut varint_ends = (1..).zip(*bytes).filter(|(_, byte)| **byte < 0x80);
        let (length, _) = varint_ends.nth(3)?;
        bytes.split_off(..length + size_of::<u32>()).map(drop)
    }
}

impl Value for Timed {
    const TABLE: &'static str = "timed";

    fn encode(&self, out: &mut Vec<u8>) {
        let expiry = self.expiry.iter().flat_map(|it| [it.deadline_ms, it.unix_ms]);
        for number in [self.lease, self.expiry.is_some().into()]
            .into_iter()
            .chain(expiry)
        {
            encode_varint(number, out);
        }
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let lease = varint(bytes)?;
        let expiry = match varint(bytes)? {
            0 => None,
            _ => Some(Expiry {
                deadline_ms: varint(bytes)?,
                unix_ms: varint(bytes)?,
            }),
        };
        Some(Timed { lease, expiry })
    }
}

pub(crate) fn write_base(
    tx: &mut WriteTx<'_>,
    body: &BaseBody,
    of: &CheckpointBody,
) -> Result<(), WriteEngineError> {
    let body = BaseBody {
        checkpoint_crc: crc32c::crc32c(&of.encode_to_vec()),
        ..body.clone()
    };
    tx.put(META, BASE_KEY, &seal(Kind::Base, BASE_KEY, &body))
}

pub(crate) fn drop_tables(tx: &mut WriteTx<'_>) -> Result<(), WriteEngineError> {
    tx.drop_table(Head::TABLE)?;
    tx.drop_table(Timed::TABLE)?;
    tx.delete(META, BASE_KEY)
}

/// Whether there is a record of a base, valid or not.
pub(crate) fn has_base(view: &ReadView) -> Result<bool, ReadEngineError> {
    Ok(view.get(META, BASE_KEY)?.is_some())
}

fn read_base(view: &ReadView, checkpoint: &CheckpointBody) -> Result<Option<BaseBody>, ReadEngineError> {
    let record = view.get(META, BASE_KEY)?;
    let body = record.and_then(|record| unseal::<BaseBody>(Kind::Base, BASE_KEY, record).ok());
    // Seeded bug B102: the base of an earlier checkpoint is accepted.
    Ok(body.filter(|it| {
        it.checkpoint_crc == crc32c::crc32c(&checkpoint.encode_to_vec()) || seeded_bug::is_on("B102")
    }))
}

/// The state at a checkpoint's base, to which the later rows are to be added; `None` if it has none.
pub(crate) fn load_folded(
    view: &ReadView,
    checkpoint: &CheckpointBody,
) -> Result<Option<(Arrivals, BaseBody)>, ReadEngineError> {
    let Some(body) = read_base(view, checkpoint)? else {
        return Ok(None);
    };
    let mut arrivals = Arrivals::on(KeyIndex::above(Base::new(&body, Heads::of(view)?)));
    for block in Table::<Timed>::of(view)?.blocks() {
        for (key, timed) in block? {
            arrivals.note_timed(&key, timed.lease, timed.expiry);
        }
    }
    Ok(Some((arrivals, body)))
}

impl KeyIndex {
    /// The rows above a base do not show what they have replaced, so these come from its record.
    pub(crate) fn restore_counters(&mut self, body: &BaseBody) {
        (self.live_keys, self.live_bytes, self.print_sum) = (body.live_keys, body.live_bytes, body.print_sum);
    }
}

/// Copies a checkpoint's base, if it has one, without a sync. The blocks are packed anew, since their bounds may be the
/// names of deleted keys, which an erasure must not leave.
pub(crate) fn copy_tables(
    source: &ReadView,
    checkpoint: &CheckpointBody,
    target: &Engine,
) -> Result<Option<BaseBody>, WriteEngineError> {
    fn copy<V: Value>(source: &ReadView, target: &Engine) -> Result<(), WriteEngineError> {
        let table = Table::<V>::of(source)?;
        Table::EMPTY.update(target, |update| {
            let mut blocks = table.blocks();
            blocks.try_for_each(|block| {
                block?
                    .into_iter()
                    .try_for_each(|(key, value)| update.set(&key, Some(value)).map(drop))
            })
        })
    }
    let body = read_base(source, checkpoint)?;
    if body.is_some() {
        copy::<Head>(source, target)?;
        copy::<Timed>(source, target)?;
    }
    Ok(body)
}

impl ShardStore {
    /// Whether the shard was opened folded, and [`ShardStore::verify_base`] has not run since.
    pub fn is_unverified(&self) -> bool {
        self.shared.read().folding.is_unverified
    }

    /// Reads what opening a folded shard has skipped: the rows up to the base must be those of the table. Takes as long
    /// as reading the file; entries are applied meanwhile.
    ///
    /// # Errors
    /// If the file cannot be read or is damaged. Damage is also reported by [`ShardStore::corruption`].
    pub fn verify_base(&self) -> Result<(), ReadError> {
        let view = {
            let mut inner = self.shared.write();
            inner.folding.is_unverified = false;
            inner.newest.clone()
        };
        let verified = verify(&view).map_err(|error| match error {
            OpenShardError::Io(error) => ReadError::Io(error),
            OpenShardError::Corrupt(cause) => ReadError::Corrupt(cause),
            other => ReadError::Corrupt(other.to_string()),
        });
        verified.inspect_err(|error| error.note_in(&self.shared))
    }
}

fn verify(view: &ReadView) -> Result<(), OpenShardError> {
    let checkpoint = read_checkpoint(view)?;
    let Some(base) = read_base(view, &checkpoint)? else {
        return Ok(());
    };
    let add = |(count, sum): (u64, u64), key: &[u8], head: &Head| {
        (count + 1, sum.wrapping_add(head_fingerprint(key, head)))
    };
    let (mut of_rows, mut of_table) = ((0, 0), (0, 0));
    for stored in RowTable::of(view)?.all()? {
        let (row_key, record) = stored?;
        let Some((revision, key)) =
            split_row_key(&row_key).filter(|(revision, _)| *revision <= base.revision)
        else {
            break;
        };
        if checkpoint.owns_row(&row_key) {
            let row: Row = unseal(Kind::Row, &row_key, record)?;
            of_rows = add(of_rows, key, &Head::new(revision, &row));
        }
    }
    for block in Heads::of(view)?.blocks() {
        of_table = block?
            .iter()
            .fold(of_table, |total, (key, head)| add(total, key, head));
    }
    match of_rows == of_table && of_rows.0 == base.keys {
        true => Ok(()),
        false => Err(OpenShardError::Corrupt(format!(
            "the base has {} keys, but (count, sum) is {of_rows:?} in the rows and {of_table:?} in the table",
            base.keys
        ))),
    }
}
