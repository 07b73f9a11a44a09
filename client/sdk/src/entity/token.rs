//! Opaque versions for comparisons.
//!
//! Revisions of different shards are unrelated, but those of one stored key never repeat. The stored key contains
//! the slot, so a slot and a revision name one version, even if the entity returns or is created again.

use bytes::Bytes;

use super::EntityError;

/// The version of a key or range that was read. Once the entity has moved, a comparison with it may fail although
/// nothing has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Token {
    pub(super) slot: u32,
    /// 0: nothing was stored.
    pub(super) revision: u64,
}

impl Token {
    pub(super) const EMPTY: Self = Self { slot: 0, revision: 0 };

    /// Encodes it for another process.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        [&self.slot.to_be_bytes()[..], &self.revision.to_be_bytes()]
            .concat()
            .into()
    }

    /// Decodes the result of [`Self::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, EntityError> {
        let token = bytes.split_first_chunk().and_then(|(slot, revision)| {
            Some(Self {
                slot: u32::from_be_bytes(*slot),
                revision: u64::from_be_bytes(revision.try_into().ok()?),
            })
        });
        token.ok_or_else(|| EntityError::invalid("the token does not come from a read of an entity"))
    }
}
