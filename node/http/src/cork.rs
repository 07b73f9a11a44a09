//! Writes the responses of many HTTP/2 streams with one system call.
//!
//! h2 flushes after every data frame of 256 bytes or more. A corked socket ignores those flushes, and is flushed
//! instead once the tasks that were ready have run.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::lock;

/// One TLS record. Larger writes bypass the buffer.
const BUFFER_BYTES: usize = 16 << 10;

/// Only the future that [`Cork::run`] drives may write to it.
pub(crate) struct Corked<S>(Arc<Mutex<Buffered<S>>>);

/// Flushes a [`Corked`] socket.
pub(crate) struct Cork<S>(Arc<Mutex<Buffered<S>>>);

/// Unlike a `BufWriter`, it has no buffer while it is idle, as most connections are.
struct Buffered<S> {
    socket: S,
    unwritten: BytesMut,
}

pub(crate) fn cork<S>(socket: S) -> (Corked<S>, Cork<S>) {
    let unwritten = BytesMut::new();
    let socket = Arc::new(Mutex::new(Buffered { socket, unwritten }));
    (Corked(socket.clone()), Cork(socket))
}

impl<S: AsyncWrite + Unpin> Buffered<S> {
    /// Writes the buffer, and returns the socket for what is to follow it.
    fn poll_drained(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut S>>> {
        while !self.unwritten.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(context, &self.unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.unwritten.advance(written),
            }
        }
        self.unwritten = BytesMut::new();
        Poll::Ready(Ok(Pin::new(&mut self.socket)))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drained(context))?.poll_flush(context)
    }
}

impl<S: AsyncWrite + Unpin> Cork<S> {
    /// Runs a connection, and flushes for it. The connection must shut the socket down to wait for its last bytes.
    pub(crate) async fn run<T>(self, mut connection: BoxFuture<'_, T>) -> io::Result<T> {
        let mut has_yielded = false;
        poll_fn(|context| {
            let outcome = connection.as_mut().poll(context);
            let mut socket = lock(&self.0);
            if outcome.is_pending() && !has_yielded && !socket.unwritten.is_empty() {
                has_yielded = true;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            let flushed = socket.poll_flush(context);
            if outcome.is_pending() {
                ready!(flushed)?;
                has_yielded = false;
            }
            outcome.map(Ok)
        })
        .await
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Corked<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut lock(&self.0).socket).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Corked<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let (mut buffered, bytes) = (lock(&self.0), parts.iter().map(|part| part.len()).sum::<usize>());
        if buffered.unwritten.len() + bytes > BUFFER_BYTES {
            let socket = ready!(buffered.poll_drained(context))?;
            if bytes >= BUFFER_BYTES {
                return socket.poll_write_vectored(context, parts);
            }
        }
        parts
            .iter()
            .for_each(|part| buffered.unwritten.extend_from_slice(part));
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(lock(&self.0).poll_drained(context))?.poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    /// Records the size of each write.
    struct Writes<'a>(&'a mut Vec<usize>);

    impl AsyncWrite for Writes<'_> {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.0.push(bytes.len());
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn flushed_frames_share_one_write() {
        let mut writes = Vec::new();
        let (mut socket, cork) = cork(Writes(&mut writes));
        let connection = cork.run(Box::pin(async move {
            for _ in 0..10 {
                socket.write_all(&[0; 300]).await.unwrap();
                socket.flush().await.unwrap();
            }
        }));
        connection.await.unwrap();
        assert_eq!(writes, [3_000]);
    }

    #[tokio::test]
    async fn a_slow_reader_gets_every_byte_while_the_connection_waits_and_when_it_ends() {
        for bytes in [1, 1_000, BUFFER_BYTES, 3 * BUFFER_BYTES + 1] {
            let (near, mut far) = duplex(64);
            let sent = Vec::from_iter((0..=250).cycle().take(bytes));
            let (mut socket, cork) = cork(near);
            let server = cork.run(Box::pin(async {
                socket.write_all(&sent).await?;
                socket.read_u8().await?;
                socket.write_all(&sent).await?;
                socket.shutdown().await
            }));
            let client = async {
                let mut received = vec![0; bytes];
                far.read_exact(&mut received).await?;
                far.write_u8(0).await?;
                far.read_to_end(&mut received).await?;
                Ok(received)
            };
            let (served, received) = tokio::try_join!(server, client).unwrap();
            served.unwrap();
            assert_eq!(received, sent.repeat(2));
        }
    }
}
