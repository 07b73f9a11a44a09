//! Connections that lose replies, so that clients retry writes that have taken effect.
//!
//! Faults rarely do that: most of them also keep the retry from arriving before its deadline.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{BoxFuture, ByteStream, ClientConfig, Connector};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, duplex, split};
use tokio::time::sleep;

use crate::generate::Chance;

const BUFFER_BYTES: usize = 16 << 10;
const LOSS_PERMILLE: u64 = 80;
/// Between the loss and the end of the connection, long enough for an entity to move.
const SILENCE_MS_MAX: u64 = 400;

struct Lossy {
    inner: Arc<dyn Connector>,
    chance: Mutex<Chance>,
}

pub(super) fn losing_replies(config: ClientConfig, seed: u64) -> ClientConfig {
    let connector = Arc::new(Lossy {
        inner: config.connector,
        chance: Chance::new(seed).into(),
    });
    ClientConfig { connector, ..config }
}

impl Connector for Lossy {
    fn connect(&self, address: &str) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        let connecting = self.inner.connect(address);
        let chance = Chance::new(self.chance.lock().expect("no panic while drawing").draw());
        Box::pin(async move {
            let (from_host, mut to_host) = split(connecting.await?);
            let (stream, relayed) = duplex(BUFFER_BYTES);
            let (mut from_client, to_client) = split(relayed);
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    _ = copy(&mut from_client, &mut to_host) => {}
                    _ = copy_until_loss(from_host, to_client, chance) => {}
                }
            });
            Ok(Box::new(stream) as _)
        })
    }
}

async fn copy_until_loss(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut chance: Chance,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    while let count @ 1.. = from.read(&mut buffer).await? {
        if chance.permille(LOSS_PERMILLE) {
            sleep(Duration::from_millis(chance.below(SILENCE_MS_MAX))).await;
            break;
        }
        to.write_all(&buffer[..count]).await?;
    }
    Ok(())
}
