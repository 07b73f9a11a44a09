//! Heartbeats of streams. HTTP/1 has no pings, so a client could not otherwise tell a quiet stream from a frozen host.
//!
//! A heartbeat repeats the last response without its news. So its token is as exact as that one, however long the
//! stream's queue is.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use godwit_http::grpc::Messages;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use tokio::time::timeout;

/// Clients are promised a response every 5 s.
const INTERVAL: Duration = Duration::from_secs(4);
const WELL_FORMED: &str = "this host has encoded the response";

/// What the heartbeats of one kind of stream hold.
#[derive(Clone, Copy)]
pub(crate) struct Heartbeat {
    /// The numbers of the fields that are repeated.
    repeated: &'static [u32],
    /// Encoded fields that are added.
    mark: &'static [u8],
}

impl Heartbeat {
    /// `resume_token`, `fragment` and `consistent`.
    pub(crate) const WATCH: Self = Self::repeating(&[3, 4, 5]);
    /// The same without the token, which may be large.
    pub(crate) const PERIODIC_WATCH: Self = Self::repeating(&[4, 5]);
    /// `resume_token` and `fragment`.
    pub(crate) const ENTITY_CHANGES: Self = Self::repeating(&[4, 5]);
    /// `resume_token`, `fragment` and `lacking`.
    pub(crate) const COLLECTION_WATCH: Self = Self::repeating(&[3, 4, 5]);
    /// `fragment`.
    pub(crate) const ENTITY_WATCH: Self = Self::repeating(&[3]);
    pub(crate) const EMPTY: Self = Self::repeating(&[]);
    /// `leader`, and `heartbeat: true`.
    pub(crate) const OBSERVE: Self = Self {
        repeated: &[1],
        mark: &[2 << 3, 1],
    };

    const fn repeating(repeated: &'static [u32]) -> Self {
        Self { repeated, mark: &[] }
    }

    /// Fills the pauses between encoded responses.
    pub(crate) fn fill(self, responses: Messages) -> Messages {
        let filled = stream::unfold(
            (responses, Bytes::new()),
            move |(mut responses, mut beat)| async move {
                let next = match timeout(INTERVAL, responses.next()).await {
                    Ok(next) => next?.inspect(|response| beat = self.after(response)),
                    Err(_) => Ok(beat.clone()),
                };
                Some((next, (responses, beat)))
            },
        );
        filled.fuse().boxed()
    }

    fn after(self, response: &[u8]) -> Bytes {
        let (mut rest, mut beat) = (response, self.mark.to_vec());
        while !rest.is_empty() {
            let field = rest;
            let (number, wire_type) = decode_key(&mut rest).expect(WELL_FORMED);
            skip_field(wire_type, number, &mut rest, DecodeContext::default()).expect(WELL_FORMED);
            if self.repeated.contains(&number) {
                beat.extend_from_slice(&field[..field.len() - rest.len()]);
            }
        }
        beat.into()
    }
}
