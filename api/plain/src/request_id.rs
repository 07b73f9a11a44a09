//! Digests of callers' request ids, in the form that shards store.
//!
//! Hosts of different releases must compute the same bytes, or a retry at another host would run again.

use std::num::NonZeroU64;

use bytes::Bytes;
use prost::Message;
use sha2::{Digest, Sha256};

use crate::error::{CallError, InvalidRequest};

const BYTES_MAX: usize = 128;
const NAME_BYTES: usize = 16;
/// Begins an id of the form `godwit-lane/LANE/NUMBER/TEXT`.
const LANE_PREFIX: &str = "godwit-lane/";
const NUMBER_BYTES: usize = 5;
/// How many bits the ids of new leases have. A JSON reader that has only doubles keeps 53.
pub(crate) const LEASE_BITS: u32 = f64::MANTISSA_DIGITS;

/// Checks a request id and returns the value of `Mutation.request_id`; empty if there is no id.
pub(crate) fn of(id: &str, request: &impl Message) -> Result<Bytes, CallError> {
    let Some(rest) = id.strip_prefix(LANE_PREFIX).filter(|_| id.len() <= BYTES_MAX) else {
        return unnumbered(id, request);
    };
    let mut parts = rest.splitn(3, '/');
    let (lane, number) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let number = number
        .parse::<u64>()
        .ok()
        .filter(|number| number >> (8 * NUMBER_BYTES) == 0);
    let number = number
        .filter(|_| !lane.is_empty())
        .ok_or(InvalidRequest::Lane)?
        .to_be_bytes();
    // The request has the whole id, so copies of one process, which differ only in `TEXT`, are told apart.
    let digest = digest(&id[..LANE_PREFIX.len() + lane.len()], request);
    let (name, content) = digest.split_at(NAME_BYTES);
    Ok([
        name,
        &number[number.len() - NUMBER_BYTES..],
        &content[NUMBER_BYTES..],
        &[1],
    ]
    .concat()
    .into())
}

/// The same, but an id of a lane counts as any other, with a name of its own.
pub(crate) fn unnumbered(id: &str, request: &impl Message) -> Result<Bytes, CallError> {
    match id.len() {
        0 => Ok(Bytes::new()),
        1..=BYTES_MAX => Ok(digest(id, request)),
        bytes => Err(InvalidRequest::LongRequestId {
            bytes,
            limit: BYTES_MAX,
        }
        .into()),
    }
}

/// The same for a call whose message may equal another call's. An id that is reused between them is then refused.
pub(crate) fn of_method(method: &str, id: &str, request: &impl Message) -> Result<Bytes, CallError> {
    of(id, &[method.as_bytes(), &request.encode_to_vec()].concat())
}

/// A lease's id is taken from its grant's digest, which must therefore differ between users.
pub(crate) fn for_lease(digest: Bytes, user: Option<&str>) -> Bytes {
    let Some((name, content)) = digest.split_at_checked(NAME_BYTES) else {
        return digest;
    };
    let user = format!("{}\0{LEASE_BITS}", user.unwrap_or_default());
    let name = Sha256::digest([name, user.as_bytes()].concat());
    [&name[..NAME_BYTES], content].concat().into()
}

/// The lease of one user's acquisition of one lock; positive in languages without unsigned integers.
pub(crate) fn for_lock(
    id: &str,
    name: &[u8],
    user: Option<&str>,
) -> Result<Option<NonZeroU64>, InvalidRequest> {
    let (bytes, limit) = (id.len(), BYTES_MAX);
    if bytes > limit {
        return Err(InvalidRequest::LongRequestId { bytes, limit });
    }
    let parts = [id.as_bytes(), name, user.unwrap_or_default().as_bytes()];
    let digest = Sha256::digest(parts.map(|part| Sha256::digest(part).to_vec()).concat());
    let drawn = digest.first_chunk().filter(|_| !id.is_empty());
    Ok(drawn
        .and_then(|drawn| NonZeroU64::new((u64::from_be_bytes(*drawn) >> (u64::BITS - LEASE_BITS)).max(1))))
}

fn digest(id: &str, request: &impl Message) -> Bytes {
    let (name, content) = (Sha256::digest(id), Sha256::digest(request.encode_to_vec()));
    [&name[..NAME_BYTES], &content[..8]].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// SHA-256 of "abc" and of no bytes.
    #[test]
    fn the_digest_is_stable() {
        assert_eq!(
            format!("{:x}", digest("abc", &())),
            "ba7816bf8f01cfea414140de5dae2223e3b0c44298fc1c14"
        );
    }

    /// A grant that is retried across an upgrade must find its lease.
    #[test]
    fn the_digest_of_a_grant_is_stable() {
        assert_eq!(
            format!("{:x}", for_lease(digest("abc", &()), Some("ann"))),
            "b01c5e98718049ed7ebc87ba4c5d5368e3b0c44298fc1c14"
        );
    }

    #[test]
    fn the_ids_of_a_lane_share_a_name_and_sort_by_number() {
        let ids = ["a/255", "a/256/x/y", "a/1099511627775/"]
            .map(|id| of(&format!("{LANE_PREFIX}{id}"), &()).unwrap());
        assert!(ids.is_sorted() && ids.iter().all(|id| id[..NAME_BYTES] == ids[0][..NAME_BYTES]));
        assert_eq!(ids[1][NAME_BYTES..], [0, 0, 0, 1, 0, 0xfc, 0x1c, 0x14, 1]);
        for bad in ["", "a", "/1", "a/x", "a/-1", "a/1099511627776"] {
            assert!(of(&format!("{LANE_PREFIX}{bad}"), &()).is_err(), "{bad}");
        }
    }
}
