//! gRPC response streams that keep no buffer. tonic's keep one of the size of their longest message, so a
//! thousand idle watches could hold gigabytes.

use std::sync::{Arc, Mutex};

use bytes::{BufMut, Bytes};
use futures_util::FutureExt;
use futures_util::stream::{self, BoxStream, StreamExt};
use http::HeaderMap;
use http_body_util::StreamBody;
use hyper::body::Frame;
use tonic::Status;
use tonic::body::Body;

/// Messages that are ready share a frame up to this size.
const BATCH_BYTES: usize = 32 << 10;
/// What one step copies.
const SLICE_BYTES: usize = 1 << 20;

/// The messages of a response. The first error ends it.
pub type Messages<T = Bytes> = BoxStream<'static, Result<T, Status>>;

/// Carries a body past tonic's generated code.
#[derive(Clone)]
struct Replacement(Arc<Mutex<Body>>);

/// A response of encoded messages, for a service behind a [`Meter`](crate::meter::Meter).
pub fn stream_response<T: Send + 'static>(messages: Messages) -> tonic::Response<Messages<T>> {
    let ended = messages
        .chain(stream::once(async { Err(Status::ok("")) }))
        .boxed();
    let frames = stream::unfold(Some(ended), |rest| async { next_frame(rest?).await });
    let body = Body::new(StreamBody::new(frames.fuse()));
    let mut response = tonic::Response::new(stream::empty().boxed());
    response
        .extensions_mut()
        .insert(Replacement(Arc::new(Mutex::new(body))));
    response
}

/// Puts the body of a [`stream_response`] in place.
pub(crate) fn install_body(response: &mut crate::Response) {
    if let Some(Replacement(body)) = response.extensions_mut().remove() {
        *response.body_mut() = std::mem::take(&mut *crate::lock(&body));
    }
}

/// Appends `bytes`, and lets other tasks run after each MiB.
pub async fn append_in_slices(buffer: &mut Vec<u8>, bytes: &[u8]) {
    for (index, slice) in bytes.chunks(SLICE_BYTES).enumerate() {
        if index > 0 {
            tokio::task::yield_now().await;
        }
        buffer.extend_from_slice(slice);
    }
}

async fn next_frame(mut messages: Messages) -> Option<(Result<Frame<Bytes>, Status>, Option<Messages>)> {
    let (mut next, mut batch) = (Some(messages.next().await?), Vec::new());
    while let Some(message) = next.take() {
        match message {
            Ok(message) => {
                batch.reserve(size_of::<u8>() + size_of::<u32>() + message.len());
                batch.put_u8(0);
                batch.put_u32(message.len() as u32);
                append_in_slices(&mut batch, &message).await;
                if batch.len() < BATCH_BYTES {
                    next = messages.next().now_or_never().flatten();
                }
            }
            Err(status) if batch.is_empty() => {
                let mut trailers = HeaderMap::new();
                return Some((
                    status
                        .add_header(&mut trailers)
                        .map(|()| Frame::trailers(trailers)),
                    None,
                ));
            }
            Err(status) => messages = stream::iter([Err(status)]).boxed(),
        }
    }
    Some((Ok(Frame::data(batch.into())), Some(messages)))
}
