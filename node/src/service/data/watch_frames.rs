//! Cuts watch frames to the size that gRPC libraries accept by default.

use bytes::Bytes;
use client::grpc::{MESSAGE_BYTES_MAX, paginate};
use client::proto::watch_reply::Reply;
use client::proto::{WatchEvents, WatchReplies, WatchReply};
use godwit_budget::Account;
use prost::Message;
use tonic::Status;

/// [`split`] for an encoded frame.
pub(super) async fn split_encoded(account: Account, frame: Bytes) -> Result<Vec<Bytes>, Status> {
    if frame.len() <= MESSAGE_BYTES_MAX {
        return Ok(vec![frame]);
    }
    let convert = |frame: Bytes| {
        let frames = split(WatchReplies::decode(frame).expect("the outbox encoded it"));
        Ok(Vec::from_iter(
            frames.iter().map(|frame| Bytes::from(frame.encode_to_vec())),
        ))
    };
    godwit_http::meter::convert(&account, frame, convert).await
}

/// The same replies in frames that fit. A reply is divided only if it cannot fit alone.
fn split(frame: WatchReplies) -> Vec<WatchReplies> {
    if frame.encoded_len() <= MESSAGE_BYTES_MAX {
        return vec![frame];
    }
    let pages = paginate(frame.replies.into_iter().flat_map(fragments));
    pages
        .into_iter()
        .map(|replies| WatchReplies { replies })
        .collect()
}

/// Each fragment names the last revision that is complete with it, so a watch resumed there misses nothing.
fn fragments(whole: WatchReply) -> Vec<WatchReply> {
    let fits = prost::encoding::message::encoded_len(1, &whole) <= MESSAGE_BYTES_MAX;
    let id = whole.id;
    let all = match whole.reply {
        Some(Reply::Events(all)) if !fits => all,
        _ => return vec![whole],
    };
    let mut pages = paginate(all.events).into_iter().peekable();
    let mut fragments = Vec::new();
    while let Some(events) = pages.next() {
        let following = pages.peek().and_then(|page| page.first()?.pair.as_ref());
        let revision = following.map_or(all.revision, |pair| pair.mod_revision - 1);
        fragments.push(WatchReply {
            id,
            reply: Some(Reply::Events(WatchEvents { events, revision })),
        });
    }
    fragments
}
