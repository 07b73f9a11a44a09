//! Copying records from one file into another, in pieces. Each is verified before it is written.

use bytes::Bytes;

use super::file::{OpenShardError, SESSIONS, write_sessions};
use super::mvcc::rows::{RowTable, RowWriter, StoredRow, write_rows};
use super::record::{CheckpointBody, Kind, verify};
use super::rewrite::RewriteError;
use crate::engine::{Durability, Engine, ReadEngineError, ReadView, WriteEngineError};
use crate::failpoint;
use crate::failpoint::HostFailpoints;

/// Bytes of records that are copied at once; one may reach over it.
const PIECE_BYTES: usize = 1 << 20;
/// Pieces between two syncs: bounds what the engine keeps in memory.
const PIECES_PER_SYNC: u64 = 16;

/// Copies the rows and sessions of the checkpoint in `source`.
pub(super) fn copy_records(
    source: &ReadView,
    checkpoint: &CheckpointBody,
    target: &Engine,
    failpoints: &HostFailpoints,
) -> Result<(), RewriteError> {
    let unreadable = |error: ReadEngineError| RewriteError::Read(error.into());
    let rows = RowTable::of(source).and_then(|rows| rows.all());
    let own = rows
        .map_err(unreadable)?
        .filter(|stored| !matches!(stored, Ok((key, _)) if !checkpoint.owns_row(key)));
    copy_rows(own, target, failpoints)?;
    let sessions = source.range(SESSIONS, ..).map_err(unreadable)?;
    in_pieces(sessions, Kind::Session, failpoints, |piece, durability| {
        write_sessions(target, durability, piece)
    })
}

/// Writes rows, which are cheapest in the order of their keys.
pub(super) fn copy_rows(
    rows: impl Iterator<Item = Result<StoredRow, ReadEngineError>>,
    target: &Engine,
    failpoints: &HostFailpoints,
) -> Result<(), RewriteError> {
    in_pieces(rows, Kind::Row, failpoints, |mut piece, durability| {
        piece.sort_by(|(one, _), (other, _)| one.cmp(other));
        piece.dedup_by(|(one, _), (other, _)| one == other);
        let put =
            |rows: &mut RowWriter<'_, '_>| piece.iter().try_for_each(|(key, record)| rows.put(key, record));
        write_rows(target, durability, put, |_| Ok(())).map(drop)
    })
}

fn in_pieces(
    mut records: impl Iterator<Item = Result<StoredRow, ReadEngineError>>,
    kind: Kind,
    failpoints: &HostFailpoints,
    write: impl Fn(Vec<StoredRow>, Durability) -> Result<(), WriteEngineError>,
) -> Result<(), RewriteError> {
    for number in 1.. {
        let piece = take_piece(&mut records, kind).map_err(RewriteError::Read)?;
        if piece.is_empty() {
            break;
        }
        let durability = match number % PIECES_PER_SYNC {
            0 => Durability::Synced,
            _ => Durability::Unsynced,
        };
        failpoint!(failpoints, "shard.rewrite.piece").map_err(WriteEngineError::Io)?;
        write(piece, durability)?;
    }
    Ok(())
}

fn take_piece(
    source: &mut impl Iterator<Item = Result<StoredRow, ReadEngineError>>,
    kind: Kind,
) -> Result<Vec<StoredRow>, OpenShardError> {
    let (mut piece, mut bytes) = (Vec::new(), 0);
    while bytes < PIECE_BYTES
        && let Some(stored) = source.next()
    {
        let (key, record) = stored?;
        verify(kind, &key, &record)?;
        bytes += key.len() + record.len();
        // Copies: where few rows of each block are wanted, slices would keep a hundred times their bytes in memory.
        piece.push((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&record)));
    }
    Ok(piece)
}
