//! Reads a client's frames as the memory budget allows. While it has no room, TCP slows the client down.

use std::io;
use std::sync::LazyLock;

use client::proto::ClientFrame;
use godwit_http::budget::{Account, Reservation, SMALL_BYTES, Stage};
use godwit_http::cost::{Schema, Shape};
use prost::Message;
use tokio::io::AsyncRead;
use wire::Reader;

/// The native protocol.
pub(in crate::service) static SCHEMA: LazyLock<Schema> =
    LazyLock::new(|| Schema::new(client::proto::FILE_DESCRIPTOR_SET));
static FRAME: LazyLock<Shape> =
    LazyLock::new(|| SCHEMA.shape("godwit.v1.ClientFrame").expect("it is in kv.proto"));

/// The next frame, and the memory for its requests. `None` at the end of the stream.
pub(super) async fn next(
    reader: &mut Reader<impl AsyncRead + Unpin>,
    account: &Account,
) -> io::Result<Option<(ClientFrame, Reservation)>> {
    let Some(bytes) = reader.peek_length().await? else {
        return Ok(None);
    };
    let (_buffer, awaited) = match bytes > SMALL_BYTES {
        true => (
            Some(account.wait_for(Stage::Frame, bytes).await),
            Some(account.await_client()),
        ),
        false => (None, None),
    };
    let encoded = reader.next_encoded().await?.unwrap_or_default();
    drop(awaited);
    let cost = FRAME.cost(&encoded).check().map_err(io::Error::other)?;
    let memory = account.wait_for(Stage::Request, cost.memory_bytes()).await;
    Ok(Some((ClientFrame::decode(encoded)?, memory)))
}
