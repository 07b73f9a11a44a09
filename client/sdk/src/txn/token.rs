//! The portable form of a snapshot.
//!
//! A token lists key ranges with revisions and names no shard. A key's revisions keep their meaning through
//! splits, merges and moves, so the token does too. It grants no rights.

use std::{fmt, str::FromStr};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::{Buf, Bytes};
use prost::encoding::{decode_varint, encode_varint};
use thiserror::Error;

use super::spans::{between, has_keys};
use crate::error::ReadError;
use crate::operation::KeyRange;
use crate::shared::Shared;
use crate::watch::{WatchError, common};

/// The first byte. The cluster, the first key, each piece's end and revision, and a CRC-32C of it all follow.
const FORMAT: u8 = 1;
/// Bounds the memory for parsing. No cluster has as many shards.
const PIECES_MAX: usize = 1 << 16;

/// Names a range at one instant, for any client of the same cluster and on any API. Its text form is the base64
/// that JSON and the command line use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotToken {
    /// A checksum of the cluster's id.
    cluster: u32,
    /// In key order, without gaps. None if the range has no keys.
    pieces: Vec<(KeyRange, u64)>,
}

/// Why a [`SnapshotToken`] cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TokenError {
    /// It was truncated or changed, or is something else.
    #[error("the snapshot token is damaged, or is not a snapshot token")]
    Damaged,
    /// Another cluster issued it.
    #[error("the snapshot token is from another cluster")]
    Foreign,
    /// It does not cover all the requested keys.
    #[error("the keys lie outside the snapshot's range")]
    OutOfRange,
}

impl SnapshotToken {
    /// `pieces` are in key order, without gaps.
    pub(crate) fn new(shared: &Shared, pieces: Vec<(KeyRange, u64)>) -> Self {
        Self {
            cluster: cluster_of(shared),
            pieces,
        }
    }

    /// The bytes that plain gRPC uses.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut bytes = vec![FORMAT];
        bytes.extend(self.cluster.to_le_bytes());
        write_key(&self.range().start, &mut bytes);
        for (range, revision) in &self.pieces {
            write_key(&range.end, &mut bytes);
            encode_varint(*revision, &mut bytes);
        }
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes.into()
    }

    /// Parses the result of [`to_bytes`](Self::to_bytes).
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, TokenError> {
        bytes
            .split_last_chunk()
            .filter(|(body, checksum)| crc32c::crc32c(body).to_le_bytes() == **checksum)
            .and_then(|(body, _)| Self::parse(Bytes::copy_from_slice(body.strip_prefix(&[FORMAT])?)))
            .ok_or(TokenError::Damaged)
    }

    fn parse(mut body: Bytes) -> Option<Self> {
        let cluster = body.try_get_u32_le().ok()?;
        let (mut start, mut pieces) = (read_key(&mut body), Vec::new());
        while !body.is_empty() && pieces.len() < PIECES_MAX {
            let range = Some(between(&start?, &read_key(&mut body)?)).filter(has_keys)?;
            start = Some(range.end.clone()).filter(|end| !end.is_empty());
            pieces.push((range, decode_varint(&mut body).ok()?));
        }
        body.is_empty().then_some(Self { cluster, pieces })
    }

    /// The keys that it covers.
    #[must_use]
    pub fn range(&self) -> KeyRange {
        match (self.pieces.first(), self.pieces.last()) {
            (Some((first, _)), Some((last, _))) => between(&first.start, &last.end),
            _ => between(&Bytes::from_static(&[0]), &Bytes::from_static(&[0])),
        }
    }

    /// The pieces of `range` in key order, each with its revision. At revision 0 a piece is empty.
    pub(crate) fn within(
        &self,
        shared: &Shared,
        range: &KeyRange,
    ) -> Result<Vec<(KeyRange, u64)>, TokenError> {
        if self.cluster != cluster_of(shared) {
            return Err(TokenError::Foreign);
        }
        if has_keys(range) && common(range, &self.range()).as_ref() != Some(range) {
            return Err(TokenError::OutOfRange);
        }
        let pieces = self.pieces.iter();
        Ok(Vec::from_iter(pieces.filter_map(|(piece, revision)| {
            Some((common(piece, range)?, *revision))
        })))
    }
}

impl fmt::Display for SnapshotToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(self.to_bytes()))
    }
}

impl FromStr for SnapshotToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        Self::from_bytes(&STANDARD.decode(text.trim()).map_err(|_| TokenError::Damaged)?)
    }
}

impl From<TokenError> for ReadError {
    fn from(error: TokenError) -> Self {
        Self::Invalid {
            message: error.to_string(),
        }
    }
}

impl From<TokenError> for WatchError {
    fn from(error: TokenError) -> Self {
        Self::Invalid {
            message: error.to_string(),
        }
    }
}

pub(super) fn write_key(key: &[u8], bytes: &mut Vec<u8>) {
    encode_varint(key.len() as u64, bytes);
    bytes.extend_from_slice(key);
}

pub(super) fn read_key(body: &mut Bytes) -> Option<Bytes> {
    let length = usize::try_from(decode_varint(body).ok()?).ok()?;
    (length <= body.len()).then(|| body.split_to(length))
}

pub(crate) fn cluster_of(shared: &Shared) -> u32 {
    crc32c::crc32c(shared.hello().cluster_id.as_bytes())
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;

    #[test]
    fn only_intact_tokens_with_ordered_pieces_parse() {
        let mut random = SmallRng::seed_from_u64(1);
        for _ in 0..2_000 {
            let bounds = Vec::from_iter((0..random.random_range(1..5)).map(|_| random.random_range(0..6u8)));
            let key = |byte: u8| Bytes::from_iter((byte > 0).then_some(byte));
            let piece = |pair: &[u8]| (between(&key(pair[0]), &key(pair[1])), random.random());
            let token = SnapshotToken {
                cluster: 7,
                pieces: bounds.windows(2).map(piece).collect(),
            };
            let is_ordered = bounds
                .strip_suffix(&[0])
                .unwrap_or(&bounds)
                .is_sorted_by(|a, b| a < b);
            let parsed = token.to_string().parse::<SnapshotToken>().ok();
            assert_eq!(parsed.as_ref(), is_ordered.then_some(&token), "{bounds:?}");

            let mut bytes = token.to_bytes().to_vec();
            let at = random.random_range(0..bytes.len());
            assert_eq!(SnapshotToken::from_bytes(&bytes[..at]), Err(TokenError::Damaged));
            bytes[at] ^= random.random_range(1..=u8::MAX);
            assert_eq!(SnapshotToken::from_bytes(&bytes), Err(TokenError::Damaged));
        }
    }
}
