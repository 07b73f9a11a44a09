//! Moving the entries of idle groups forward, so that they do not hold old segments for ever.
//!
//! A group that never writes is never purged, and its few entries would pin a segment of dead
//! records for as long as the group lives. When that pays (see [`super::segments::Segments`]), the
//! writer reads the oldest segment's live entries, one piece a commit, and queues them
//! again; once nothing in it is live, the segment is dropped with the same commit.

use std::io;
use std::ops::Range;

use super::files::LogFiles;
use super::record::{DecodeRecordError, Record};
use super::state::LogState;

/// Rows read for one commit, in bytes. Twice what the last commit wrote, if that is more, so that
/// moving keeps ahead of appending.
const PIECE_BYTES_MIN: u64 = 512 << 10;
/// What a small row counts for: live rows are scattered, and each costs a read of a page.
const ROW_BYTES_MIN: u64 = 4 << 10;

/// Some entries of a segment.
#[derive(Debug, Default)]
pub(super) struct Piece {
    pub(super) entries: Vec<Record>,
    /// Damaged records, without their payloads. A live one stays where it is, and with it the segment.
    pub(super) damaged: Vec<Record>,
}

/// The sequences of the next live entries to move out of the `oldest` segment.
pub(super) fn next_piece(state: &LogState, oldest: &Range<u64>, last_batch_bytes: u64) -> Vec<u64> {
    let mut left_bytes = PIECE_BYTES_MIN.max(last_batch_bytes.saturating_mul(2));
    let groups = state
        .segments
        .groups_in_oldest()
        .filter_map(|group| state.sound(*group).ok());
    let slots = groups.flat_map(|index| index.slots(0..u64::MAX));
    let mut sequences = Vec::new();
    for (_, slot) in slots.filter(|(_, slot)| oldest.contains(&slot.sequence)) {
        sequences.push(slot.sequence);
        left_bytes = left_bytes.saturating_sub(ROW_BYTES_MIN.max(slot.bytes.into()));
        if left_bytes == 0 {
            break;
        }
    }
    sequences.sort_unstable();
    sequences
}

/// Reads entries of the segment that begins at `first`.
pub(super) fn read_piece(files: &LogFiles, first: u64, sequences: &[u64]) -> Result<Piece, ReadPieceError> {
    let file = files.segment(first).ok_or(ReadPieceError::Missing)?;
    let mut piece = Piece::default();
    for &sequence in sequences {
        let row = file.row(sequence)?.ok_or(ReadPieceError::Missing)?;
        match Record::decode(sequence, &row) {
            Ok(record) => piece.entries.push(record),
            Err(DecodeRecordError::Payload(record)) => piece.damaged.push(record),
            Err(_) => return Err(ReadPieceError::Header),
        }
    }
    Ok(piece)
}

/// Why a piece could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadPieceError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("a record of an old segment is missing")]
    Missing,
    #[error("a record of an old segment is damaged, its group is unknown")]
    Header,
}
