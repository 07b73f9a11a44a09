//! Digests of callers' request ids, in the form that shards store.
//!
//! Hosts of different releases must compute the same bytes, or a retry at another host would run again.

use bytes::Bytes;
use prost::Message;
use sha2::{Digest, Sha256};

use crate::backend::Call;
use crate::error::{CallError, InvalidRequest};

const BYTES_MAX: usize = 128;

/// Checks a request id and returns the value of `Mutation.request_id`; empty if there is no id.
pub(crate) async fn of(call: &Call, id: &str, request: &impl Message) -> Result<Bytes, CallError> {
    match id.len() {
        0 => Ok(Bytes::new()),
        1..=BYTES_MAX => call.require_request_ids().await.map(|()| digest(id, request)),
        bytes => Err(InvalidRequest::LongRequestId {
            bytes,
            limit: BYTES_MAX,
        }
        .into()),
    }
}

fn digest(id: &str, request: &impl Message) -> Bytes {
    let (name, content) = (Sha256::digest(id), Sha256::digest(request.encode_to_vec()));
    [&name[..16], &content[..8]].concat().into()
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
}
