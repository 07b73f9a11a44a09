//! Positions in an entity's changes, and their portable form.

use std::{fmt, str::FromStr};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::{Buf, Bytes};
use prost::encoding::{decode_varint, encode_varint};

use super::layout::name_hash;
use super::{Entity, EntityError};
use crate::txn::cluster_of;

/// The first byte, unlike that of any other token. The fields and a CRC-32C of it all follow.
const FORMAT: u8 = 0xe1;

/// A point in an entity's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    /// `None`: the entity did not exist.
    pub(super) slot: Option<u32>,
    /// Of the slot's shard, or without a slot of the locator's.
    pub(super) revision: u64,
}

/// Where [`Entity::changes`] continues, in any program and on any API. It has at most 25 bytes, is valid for one
/// entity, and grants no rights. Its text form is the base64 that JSON and the command line use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResumeToken {
    /// Checksums of the cluster's id and of the entity's name.
    cluster: u32,
    entity: u32,
    pub(super) position: Position,
}

impl Entity {
    pub(super) fn token_at(&self, position: Position) -> ResumeToken {
        ResumeToken {
            cluster: cluster_of(self.client.shared()),
            entity: name_hash(self.collection(), self.id()),
            position,
        }
    }

    /// `None`: the token is from another cluster, as after a restore.
    pub(super) fn position_of(&self, token: ResumeToken) -> Result<Option<Position>, EntityError> {
        let own = self.token_at(token.position);
        match own.entity == token.entity {
            true => Ok((own == token).then_some(token.position)),
            false => Err(EntityError::invalid(format!(
                "the resume token is of another entity than {}",
                self.name()
            ))),
        }
    }
}

impl ResumeToken {
    /// The bytes that plain gRPC uses.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut bytes = vec![FORMAT];
        bytes.extend(self.cluster.to_le_bytes());
        bytes.extend(self.entity.to_le_bytes());
        let slot = self.position.slot.map_or(0, |slot| u64::from(slot) + 1);
        encode_varint(slot, &mut bytes);
        encode_varint(self.position.revision, &mut bytes);
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes.into()
    }

    /// Parses the result of [`to_bytes`](Self::to_bytes).
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, EntityError> {
        bytes
            .split_last_chunk()
            .filter(|(body, checksum)| crc32c::crc32c(body).to_le_bytes() == **checksum)
            .and_then(|(body, _)| Self::parse(body.strip_prefix(&[FORMAT])?))
            .ok_or_else(damaged)
    }

    fn parse(mut body: &[u8]) -> Option<Self> {
        let (cluster, entity) = (body.try_get_u32_le().ok()?, body.try_get_u32_le().ok()?);
        let slot = u32::try_from(decode_varint(&mut body).ok()?).ok()?.checked_sub(1);
        let revision = decode_varint(&mut body).ok()?;
        body.is_empty().then_some(Self {
            cluster,
            entity,
            position: Position { slot, revision },
        })
    }
}

impl fmt::Display for ResumeToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(self.to_bytes()))
    }
}

impl FromStr for ResumeToken {
    type Err = EntityError;

    fn from_str(text: &str) -> Result<Self, EntityError> {
        Self::from_bytes(&STANDARD.decode(text.trim()).map_err(|_| damaged())?)
    }
}

fn damaged() -> EntityError {
    EntityError::invalid("the resume token is damaged, or does not come from an entity's scan or changes")
}
