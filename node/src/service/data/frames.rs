//! Reads a client's frames as the memory budget allows. While it has no room, TCP slows the client down.

use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use client::proto::ClientFrame;
use godwit_budget::{Account, Reservation, SMALL_BYTES, Stage};
use godwit_http::cost::{Schema, Shape};
use prost::Message;
use tokio::io::AsyncRead;
use tokio::time::timeout;
use wire::Reader;

/// A shard without a quorum can hold a client's whole share, and its small requests to others must still be read.
const WAIT_MAX: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// Refusals take memory too, so a frame with more requests waits.
const REFUSALS_MAX: usize = 4 << 10;

/// The native protocol.
pub(in crate::service) static SCHEMA: LazyLock<Schema> =
    LazyLock::new(|| Schema::new(client::proto::FILE_DESCRIPTOR_SET));
static FRAME: LazyLock<Shape> =
    LazyLock::new(|| SCHEMA.shape("godwit.v1.ClientFrame").expect("it is in kv.proto"));

/// The next frame, and the memory for its requests unless they are to be refused. `None` at the end of the stream.
pub(super) async fn next(
    reader: &mut Reader<impl AsyncRead + Unpin>,
    account: &Account,
    report_progress: impl Fn(),
) -> io::Result<Option<(ClientFrame, Option<Reservation>)>> {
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
    let encoded = match awaited {
        Some(_) => receive_long(reader, report_progress).await?,
        None => reader.next_encoded().await?,
    };
    let encoded = encoded.unwrap_or_default();
    drop(awaited);
    let cost = FRAME.cost(&encoded).check().map_err(io::Error::other)?;
    let room = account.wait_for(Stage::Request, cost.memory_bytes());
    let memory = match cost.elements <= REFUSALS_MAX {
        true => timeout(WAIT_MAX, room).await.ok(),
        false => Some(room.await),
    };
    Ok(Some((ClientFrame::decode(encoded)?, memory)))
}

/// The client cannot see how far its bytes have come, and would send them again.
async fn receive_long(
    reader: &mut Reader<impl AsyncRead + Unpin>,
    report_progress: impl Fn(),
) -> io::Result<Option<bytes::Bytes>> {
    loop {
        let before = reader.pulse().received_bytes();
        match timeout(PROGRESS_INTERVAL, reader.next_encoded()).await {
            Ok(received) => return received,
            Err(_) if reader.pulse().received_bytes() > before => report_progress(),
            Err(_) => {}
        }
    }
}
