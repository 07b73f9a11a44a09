//! Connections that break in the middle of a snapshot. Simulated copies are too short for partitions to hit many.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use raft::{Connecting, Connector, IoStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::generate::Chance;

/// Its name in the tally of faults.
pub(super) const NAME: &str = "broken-copy";
/// Among Raft's connections, only those of snapshots speak HTTP/2.
const PREFACE: &[u8] = b"PRI * HTTP/2";
/// About what precedes a snapshot's first frame.
const HEAD_BYTES: u64 = 400;

/// Shared by all hosts.
#[derive(Default)]
pub(super) struct Breaks {
    pub(super) count: AtomicU64,
    /// New connections no longer break.
    pub(super) are_over: AtomicBool,
}

/// Breaks each snapshot's connection after a random number of bytes, if it carries so many.
pub(super) struct Breaker {
    pub(super) connector: Arc<dyn Connector>,
    pub(super) chance: Mutex<Chance>,
    pub(super) breaks: Arc<Breaks>,
}

impl Connector for Breaker {
    fn connect(&self, address: String) -> Connecting {
        if self.breaks.are_over.load(Ordering::Relaxed) {
            return self.connector.connect(address);
        }
        let mut chance = self.chance.lock().expect("no panic while drawing");
        let scale = 512 << chance.below(12);
        let left_bytes = (HEAD_BYTES + chance.below(scale)) as usize;
        let (connecting, breaks) = (self.connector.connect(address), Some(self.breaks.clone()));
        Box::pin(async move {
            let stream = connecting.await?;
            Ok(Box::new(Brittle {
                stream,
                is_snapshot: None,
                left_bytes,
                breaks,
            }) as Box<dyn IoStream>)
        })
    }
}

struct Brittle {
    stream: Box<dyn IoStream>,
    is_snapshot: Option<bool>,
    left_bytes: usize,
    /// Until this break is counted.
    breaks: Option<Arc<Breaks>>,
}

impl AsyncRead for Brittle {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Brittle {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if !*self.is_snapshot.get_or_insert(bytes.starts_with(PREFACE)) {
            return Pin::new(&mut self.stream).poll_write(cx, bytes);
        }
        if self.left_bytes == 0 {
            if let Some(breaks) = self.breaks.take() {
                breaks.count.fetch_add(1, Ordering::Relaxed);
            }
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        let bytes = &bytes[..bytes.len().min(self.left_bytes)];
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        self.left_bytes -= written;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
