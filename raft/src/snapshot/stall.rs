//! A progress timeout for a snapshot's connection.
//!
//! A ping waits behind the snapshot's own bytes, so its round trip says nothing about the receiver. The connection
//! fails only when no byte moves in either direction: soon if the main stream to that host broke since the last
//! read, and otherwise after a time in which the socket's buffer can drain.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use crate::env::IoStream;
use crate::peer::link::{PATIENCE, SIGN_OF_LIFE};

/// How long nothing may move although the host answers on the main stream.
const STALL_MAX: Duration = Duration::from_secs(30);

/// A stream that fails when it stalls. One task must drive both directions.
pub(super) struct Watched<F> {
    stream: Box<dyn IoStream>,
    is_host_alive_since: F,
    moved_at: Instant,
    /// Only a read shows that the connection has survived an outage: a dead one still buffers writes, such as a ping.
    read_at: Instant,
    check: Pin<Box<Sleep>>,
}

impl<F: Fn(Instant) -> bool> Watched<F> {
    pub(super) fn new(stream: Box<dyn IoStream>, is_host_alive_since: F) -> Self {
        Self {
            stream,
            is_host_alive_since,
            moved_at: Instant::now(),
            read_at: Instant::now(),
            check: Box::pin(sleep(SIGN_OF_LIFE)),
        }
    }

    fn note_progress<T>(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.moved_at = Instant::now();
        }
        self.unless_stalled(cx, polled)
    }

    fn unless_stalled<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            return polled;
        }
        loop {
            ready!(self.check.as_mut().poll(cx));
            let limit = match (self.is_host_alive_since)(self.read_at) {
                true => STALL_MAX,
                false => PATIENCE,
            };
            if self.moved_at.elapsed() >= limit {
                let reason = format!("no byte has moved for {} s", limit.as_secs());
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, reason)));
            }
            self.check.as_mut().reset(Instant::now() + SIGN_OF_LIFE);
        }
    }
}

impl<F: Fn(Instant) -> bool + Unpin> AsyncRead for Watched<F> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        if polled.is_ready() {
            self.read_at = Instant::now();
        }
        self.note_progress(cx, polled)
    }
}

impl<F: Fn(Instant) -> bool + Unpin> AsyncWrite for Watched<F> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.note_progress(cx, polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.note_progress(cx, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(cx);
        self.unless_stalled(cx, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.unless_stalled(cx, polled)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stall_ends_the_connection_sooner_if_the_host_is_lost() {
        for (is_alive, limit) in [(true, STALL_MAX), (false, PATIENCE)] {
            let ((near, _far), began) = (duplex(1), Instant::now());
            let mut watched = Watched::new(Box::new(near), |_| is_alive);
            watched.write_all(b"ab").await.unwrap_err();
            assert_eq!(began.elapsed().as_secs(), limit.as_secs());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_read_shows_that_a_connection_has_survived_an_outage() {
        for (answer, limit) in [("", PATIENCE), ("pong", STALL_MAX)] {
            let ((near, mut far), reconnected_at) = (duplex(16), Instant::now() + SIGN_OF_LIFE / 2);
            let mut watched = Watched::new(Box::new(near), move |at: Instant| reconnected_at <= at);
            sleep(SIGN_OF_LIFE).await;
            watched.write_all(b"ping").await.unwrap();
            far.write_all(answer.as_bytes()).await.unwrap();
            let began = Instant::now();
            watched.read_to_end(&mut Vec::new()).await.unwrap_err();
            assert_eq!(began.elapsed().as_secs(), limit.as_secs());
        }
    }
}
