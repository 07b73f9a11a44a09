//! The byte form of proofs and tickets, which callers carry from one host to the next.
//!
//! The checksum covers the cluster and the kind, so damage and mix-ups are refused. It is no signature: a forged proof
//! or ticket can do only what the caller's own SDK could, since shards check the rights for every step.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{decode_varint, encode_varint};

use super::spans::{RangeMap, between, has_keys};
use super::token::{cluster_of, read_key, write_key};
use crate::error::Failure;
use crate::setback::Refusal;
use crate::{Client, KeyRange};

/// The ranges in one ticket, or in all proofs of one commit. Bounds the memory for parsing.
pub(crate) const SPANS_MAX: usize = 16_384;

pub(super) fn seal(client: &Client, kind: &str, message: &impl Message) -> Bytes {
    let mut bytes = message.encode_to_vec();
    bytes.extend(checksum(client, kind, &bytes));
    bytes.into()
}

pub(super) fn unseal<M: Message + Default>(client: &Client, kind: &str, bytes: &Bytes) -> Result<M, Failure> {
    let intact = bytes.split_last_chunk();
    let intact = intact.filter(|(body, sum)| checksum(client, kind, body) == **sum);
    let message = intact.and_then(|(body, _)| M::decode(bytes.slice_ref(body)).ok());
    message.ok_or_else(|| {
        let cause = format!("a {kind} is damaged, or does not come from this cluster");
        Failure::refused(Refusal::Invalid, cause)
    })
}

pub(super) fn pack<'a>(spans: impl Iterator<Item = (&'a KeyRange, u64)>) -> Bytes {
    let mut bytes = Vec::new();
    for (range, revision) in spans {
        write_key(&range.start, &mut bytes);
        write_key(&range.end, &mut bytes);
        encode_varint(revision, &mut bytes);
    }
    bytes.into()
}

/// Takes each range from `room`.
pub(super) fn unpack(mut bytes: Bytes, room: &mut usize) -> Result<RangeMap<u64>, Failure> {
    let mut spans = RangeMap::default();
    while !bytes.is_empty() {
        *room = room.checked_sub(1).ok_or_else(|| {
            let cause =
                format!("the transaction has read more than the limit of {SPANS_MAX} keys and ranges");
            Failure::refused(Refusal::TooLarge, cause)
        })?;
        let (range, revision) = read_span(&mut bytes)
            .ok_or_else(|| Failure::refused(Refusal::Invalid, "a proof or ticket is malformed"))?;
        spans.insert(range, revision);
    }
    Ok(spans)
}

fn read_span(bytes: &mut Bytes) -> Option<(KeyRange, u64)> {
    let range = Some(between(&read_key(bytes)?, &read_key(bytes)?)).filter(has_keys)?;
    Some((range, decode_varint(bytes).ok()?))
}

fn checksum(client: &Client, kind: &str, body: &[u8]) -> [u8; 4] {
    let seed = crc32c::crc32c_append(cluster_of(client.shared()), kind.as_bytes());
    crc32c::crc32c_append(seed, body).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;

    #[test]
    fn any_bytes_unpack_to_ranges_that_survive_packing_or_are_refused() {
        let (mut random, mut parsed) = (SmallRng::seed_from_u64(1), 0);
        for _ in 0..20_000 {
            let bytes =
                Bytes::from_iter((0..random.random_range(1..12)).map(|_| random.random_range(0..3u8)));
            let Ok(spans) = unpack(bytes, &mut 4) else {
                continue;
            };
            let packed = pack(spans.iter().map(|(range, revision)| (range, *revision)));
            assert!(unpack(packed.clone(), &mut 9).unwrap().iter().eq(spans.iter()));
            assert!(unpack(packed, &mut (spans.iter().count() - 1)).is_err());
            parsed += 1;
        }
        assert!(parsed > 100, "{parsed}");
    }
}
