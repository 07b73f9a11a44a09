//! Frames: a checkpoint in pieces of about 256 KiB, each sealed and numbered.
//!
//! ```text
//! bytes  0..4   magic "GWSF"
//! byte   4      format version (1)
//! byte   5      kind: 1 begin, 2 rows, 3 sessions, 4 end, 5 later
//! bytes  6..8   zero
//! bytes  8..16  sequence number from 0, little-endian
//! bytes 16..20  payload length, little-endian
//! bytes 20..24  CRC-32C over the bytes before and the payload, little-endian
//! bytes 24..    payload, a prost message
//! ```
//!
//! A stream is one begin frame, rows in the order of their keys, sessions in the order of their ids,
//! one end frame with the counts and a checksum over all frames before it. Records travel sealed as
//! they lie in the sender's file, so a row is verified from disk to disk.
//!
//! Behind the last row of a checkpoint there may be a later frame: the stream is of the checkpoint in it from
//! there on, and goes on with the rows that this one has more.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;

use crate::shard::record::CheckpointBody;

/// Where a frame of rows or sessions ends, in bytes of payload; one record may reach over it. A frame is gone through
/// several times on each side, and so little stays in a processor's own cache meanwhile.
const FRAME_BYTES: usize = 256 << 10;
/// Room for the record that reaches over, if it is of a usual size.
const OVERHANG_BYTES: usize = 16 << 10;
/// How protobuf begins the fields 1 and 2 where they have a length.
const FIELD_TAGS: [u8; 2] = [0x0a, 0x12];
const MAGIC: [u8; 4] = *b"GWSF";
const FORMAT: u8 = 1;
const CHECKSUM_AT: usize = 20;
const HEADER_BYTES: usize = 24;

/// What a frame carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum FrameKind {
    Begin = 1,
    Rows = 2,
    Sessions = 3,
    End = 4,
    Later = 5,
}

/// Why a frame was not accepted. The whole stream is void then.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// Not a frame, or not all of one.
    #[error("the snapshot frame is cut short or not a frame")]
    Truncated,
    /// Written by a newer program.
    #[error("the snapshot frame has format {found}, kind {kind}, which this program does not know")]
    UnknownFormat {
        /// The version found.
        found: u8,
        /// The kind found.
        kind: u8,
    },
    /// Another frame was due: one was lost, repeated or reordered.
    #[error("snapshot frame {found} came where {expected} was due")]
    OutOfOrder {
        /// The number of the frame.
        found: u64,
        /// The number that was due.
        expected: u64,
    },
    /// The bytes are not those that were sent.
    #[error("snapshot frame {sequence} does not match its checksum")]
    Checksum {
        /// The number of the frame.
        sequence: u64,
    },
    /// The checksum matches and the frame still makes no sense.
    #[error("snapshot frame {sequence} is malformed: {why}")]
    Malformed {
        /// The number of the frame.
        sequence: u64,
        /// What is wrong with it.
        why: String,
    },
}

/// Numbers frames on one side and checks the numbers on the other; keeps the stream's checksum.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FrameCursor {
    pub(crate) sequence: u64,
    /// Over the checksums of all frames so far.
    pub(crate) checksum: u32,
}

/// Whose checkpoint the stream carries.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct BeginBody {
    #[prost(string, tag = "1")]
    pub(crate) cluster_id: String,
    #[prost(uint64, tag = "2")]
    pub(crate) shard_id: u64,
    #[prost(message, required, tag = "3")]
    pub(crate) checkpoint: CheckpointBody,
}

/// Sealed records of one table, in the order of their keys.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RecordsBody {
    #[prost(message, repeated, tag = "1")]
    pub(crate) records: Vec<RecordBody>,
}

/// A sealed record and its key.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RecordBody {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) record: Bytes,
}

/// A frame whose payload is a [`RecordsBody`], while it is filled: each record is copied once, from where it lies.
#[derive(Debug)]
pub(crate) struct RecordsFrame {
    frame: BytesMut,
    records: u64,
}

/// What must have arrived.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct EndBody {
    #[prost(uint64, tag = "1")]
    pub(crate) rows: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) sessions: u64,
    #[prost(uint32, tag = "3")]
    pub(crate) checksum: u32,
}

impl RecordsFrame {
    pub(crate) fn new() -> Self {
        Self {
            frame: blank(FRAME_BYTES + OVERHANG_BYTES),
            records: 0,
        }
    }

    pub(crate) fn push(&mut self, key: &[u8], record: &[u8]) {
        let field_len = |bytes: &[u8]| 1 + prost::length_delimiter_len(bytes.len()) + bytes.len();
        self.begin_field(FIELD_TAGS[0], field_len(key) + field_len(record));
        for (tag, bytes) in FIELD_TAGS.into_iter().zip([key, record]) {
            self.begin_field(tag, bytes.len());
            self.frame.extend_from_slice(bytes);
        }
        self.records += 1;
    }

    /// How many records it has.
    pub(crate) fn records(&self) -> u64 {
        self.records
    }

    pub(crate) fn is_full(&self) -> bool {
        self.frame.len() >= HEADER_BYTES + FRAME_BYTES
    }

    fn begin_field(&mut self, tag: u8, len: usize) {
        self.frame.put_u8(tag);
        prost::encode_length_delimiter(len, &mut self.frame).expect("a growable buffer takes any length");
    }
}

impl FrameCursor {
    /// The next frame of the stream.
    pub(crate) fn encode(&mut self, kind: FrameKind, payload: &impl Message) -> Bytes {
        let mut frame = blank(payload.encoded_len());
        payload
            .encode(&mut frame)
            .expect("a growable buffer takes any message");
        self.seal(kind, frame)
    }

    /// The next frame of the stream, of rows or sessions.
    pub(crate) fn encode_records(&mut self, kind: FrameKind, records: RecordsFrame) -> Bytes {
        self.seal(kind, records.frame)
    }

    /// Fills in the header before a payload.
    fn seal(&mut self, kind: FrameKind, mut frame: BytesMut) -> Bytes {
        let payload_len = u32::try_from(frame.len() - HEADER_BYTES);
        let mut header = &mut frame[..CHECKSUM_AT];
        header.put_slice(&MAGIC);
        header.put_slice(&[FORMAT, kind as u8, 0, 0]);
        header.put_u64_le(self.sequence);
        header.put_u32_le(payload_len.expect("a frame holds little more than a record"));
        let checksum = checksum(&frame);
        frame[CHECKSUM_AT..HEADER_BYTES].copy_from_slice(&checksum.to_le_bytes());
        self.advance(checksum);
        frame.freeze()
    }

    /// The kind and payload of a frame, if it is the one that is due.
    pub(crate) fn decode(&mut self, frame: &Bytes) -> Result<(FrameKind, Bytes), FrameError> {
        if frame.len() < HEADER_BYTES || frame[..4] != MAGIC {
            return Err(FrameError::Truncated);
        }
        let kind = frame_kind(frame[4], frame[5])?;
        let sequence = u64::from_le_bytes(array(frame, 8));
        if u32::from_le_bytes(array(frame, 16)) as usize != frame.len() - HEADER_BYTES {
            return Err(FrameError::Truncated);
        }
        let stored = u32::from_le_bytes(array(frame, CHECKSUM_AT));
        if stored != checksum(frame) {
            return Err(FrameError::Checksum { sequence });
        }
        if sequence != self.sequence {
            let (found, expected) = (sequence, self.sequence);
            return Err(FrameError::OutOfOrder { found, expected });
        }
        self.advance(stored);
        Ok((kind, frame.slice(HEADER_BYTES..)))
    }

    /// An error about the frame that was decoded last.
    pub(crate) fn malformed(&self, why: impl ToString) -> FrameError {
        FrameError::Malformed {
            sequence: self.sequence.saturating_sub(1),
            why: why.to_string(),
        }
    }

    fn advance(&mut self, checksum: u32) {
        self.sequence += 1;
        self.checksum = crc32c::crc32c_append(self.checksum, &checksum.to_le_bytes());
    }
}

/// A header of zeros, and room for a payload.
fn blank(payload_bytes: usize) -> BytesMut {
    let mut frame = BytesMut::with_capacity(HEADER_BYTES + payload_bytes);
    frame.put_bytes(0, HEADER_BYTES);
    frame
}

fn frame_kind(format: u8, kind: u8) -> Result<FrameKind, FrameError> {
    match (format, kind) {
        (FORMAT, 1) => Ok(FrameKind::Begin),
        (FORMAT, 2) => Ok(FrameKind::Rows),
        (FORMAT, 3) => Ok(FrameKind::Sessions),
        (FORMAT, 4) => Ok(FrameKind::End),
        (FORMAT, 5) => Ok(FrameKind::Later),
        (found, kind) => Err(FrameError::UnknownFormat { found, kind }),
    }
}

fn checksum(frame: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&frame[..CHECKSUM_AT]), &frame[HEADER_BYTES..])
}

fn array<const N: usize>(frame: &[u8], at: usize) -> [u8; N] {
    frame[at..at + N]
        .try_into()
        .expect("the slice has the array's length")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(cursor: &mut FrameCursor) -> Bytes {
        let end = EndBody {
            rows: 1,
            sessions: 2,
            checksum: 3,
        };
        cursor.encode(FrameKind::End, &end)
    }

    #[test]
    fn no_flipped_bit_and_no_cut_passes() {
        let sent = frame(&mut FrameCursor::default());
        FrameCursor::default().decode(&sent).unwrap();
        for bit in 0..sent.len() * 8 {
            // Bytes 6 and 7 are covered by the checksum too.
            let mut damaged = sent.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            FrameCursor::default().decode(&damaged.into()).unwrap_err();
        }
        for len in 0..sent.len() {
            FrameCursor::default().decode(&sent.slice(..len)).unwrap_err();
        }
    }

    #[test]
    fn records_are_written_as_prost_would() {
        let sized = |len| RecordBody {
            key: vec![1; len / 100 + 1].into(),
            record: vec![2; len].into(),
        };
        let records = [1, 127, 128, 20_000, 2 * FRAME_BYTES].map(sized).to_vec();
        let mut filled = RecordsFrame::new();
        for RecordBody { key, record } in &records {
            assert!(!filled.is_full());
            filled.push(key, record);
        }
        assert_eq!((filled.is_full(), filled.records()), (true, 5));
        let ours = FrameCursor::default().encode_records(FrameKind::Rows, filled);
        assert!(ours == FrameCursor::default().encode(FrameKind::Rows, &RecordsBody { records }));
    }

    #[test]
    fn both_sides_count_and_sum_alike() {
        let (mut sender, mut receiver) = (FrameCursor::default(), FrameCursor::default());
        let (first, second) = (frame(&mut sender), frame(&mut sender));
        assert_eq!(
            receiver.decode(&second).unwrap_err(),
            FrameError::OutOfOrder {
                found: 1,
                expected: 0
            }
        );
        receiver.decode(&first).unwrap();
        receiver.decode(&second).unwrap();
        assert_eq!(sender.checksum, receiver.checksum);
        assert_ne!(sender.checksum, 0);
    }
}
