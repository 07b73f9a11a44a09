//! The limit on client connections, and a reserve beyond it for peers and operators.
//!
//! Every connection is accepted, because only its first request shows who is calling. One that arrives at the
//! limit goes into the reserve, where client requests are refused. A full reserve closes its least important
//! connection, the oldest among equals, so no flood can keep a peer or an operator out. A connection whose tenant
//! turns out to have its share is moved there too.
//!
//! A connection below the limit is *provisional* until a tenant or a peer uses it. It counts as free, and the oldest
//! such connection moves to the reserve when another needs its place. So silent connections keep nobody out.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

use super::accept::Listener;

/// Evicted connections that may still be open before accepting pauses.
const CLOSING_MAX: usize = 16;
const CLOSING_PAUSE: Duration = Duration::from_millis(1);

/// Why a connection serves no client requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TooManyConnections {
    /// It is beyond the host's limit.
    #[error(
        "too many connections: this host allows {0} (set by limits.connections_max and its limit of open files)"
    )]
    Count(usize),
    /// Its tenant has its share of that limit.
    #[error(
        "too many connections: this host allows {0} (set by limits.connections_max and its limit of open files), \
         and keeps the rest for other users and keyspaces"
    )]
    Share(usize),
}

/// Who uses a connection, least important first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// Also a connection that has sent no request yet.
    Client,
    /// A caller of the admin services.
    Operator,
    /// Another host.
    Peer,
}

/// The connections of all of a host's listeners. A cheap handle.
#[derive(Debug, Clone, Default)]
pub struct ConnectionLimit(Arc<Mutex<State>>);

/// Counts for metrics.
#[derive(Debug, Clone, Copy, Default)]
pub struct ConnectionCounts {
    /// Open connections, with those in the reserve.
    pub open: usize,
    /// The most connections outside the reserve.
    pub limit: usize,
    /// Connections that were put into the reserve.
    pub over_limit: u64,
}

#[derive(Debug, Default)]
struct State {
    counts: ConnectionCounts,
    reserve_max: usize,
    /// The last id that was given out.
    arrivals: u64,
    /// By id, which is the order of arrival.
    reserve: BTreeMap<u64, Reserved>,
    /// Likewise.
    provisional: BTreeMap<u64, Reserved>,
    /// The same by address.
    provisional_remotes: BTreeSet<(SocketAddr, u64)>,
}

#[derive(Debug)]
struct Reserved {
    remote: SocketAddr,
    rank: Rank,
    /// `None` once it is evicted.
    close: Option<Close>,
}

struct Close(Box<dyn FnOnce() + Send>);

impl std::fmt::Debug for Close {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Close")
    }
}

/// A connection's place in the reserve, which must be dropped with the connection.
#[derive(Debug)]
#[must_use]
pub struct Demoted {
    limit: ConnectionLimit,
    id: u64,
}

impl Drop for Demoted {
    fn drop(&mut self) {
        self.limit.state().reserve.remove(&self.id);
    }
}

impl ConnectionLimit {
    /// Counts the connections of `listener`. Call [`Self::leave_reserve`] before serving a request on one.
    pub fn apply<L: Listener>(&self, listener: L) -> impl Listener + use<L> {
        Limited {
            listener,
            limit: self.clone(),
        }
    }

    /// Gives the connection from `remote` a place of its own. Fails while there is no room.
    pub fn leave_reserve(&self, remote: SocketAddr) -> Result<(), TooManyConnections> {
        let mut state = self.state();
        state.settle(remote);
        let has_room = state.free() > 0;
        match state.find(remote) {
            Some((id, _)) if has_room => {
                let closing = state.make_room(Some(id));
                close_unlocked(state, closing);
            }
            // Peers forward their clients' requests.
            Some((_, reserved)) if reserved.rank < Rank::Peer => {
                return Err(TooManyConnections::Count(state.counts.limit));
            }
            _ => {}
        }
        Ok(())
    }

    /// Moves the connection from `remote` into the reserve, so that it takes no place from other clients. An eviction
    /// calls `close`.
    pub fn demote(&self, remote: SocketAddr, close: impl FnOnce() + Send + 'static) -> Demoted {
        let mut state = self.state();
        state.settle(remote);
        let (id, reserved) = state.arrive(remote, close);
        let closing = state.add_to_reserve(id, reserved);
        close_unlocked(state, closing);
        Demoted {
            limit: self.clone(),
            id,
        }
    }

    /// How many more connections of tenants fit outside the reserve.
    pub fn free(&self) -> usize {
        self.state().free()
    }

    /// Protects the connection from `remote` against eviction by lower ranks.
    pub fn raise(&self, remote: SocketAddr, rank: Rank) {
        let mut state = self.state();
        if rank == Rank::Peer {
            state.settle(remote);
        }
        for id in state.provisional_ids(remote) {
            if let Some(provisional) = state.provisional.get_mut(&id) {
                provisional.rank = provisional.rank.max(rank);
            }
        }
        if let Some((_, reserved)) = state.find(remote) {
            reserved.rank = reserved.rank.max(rank);
        }
    }

    /// A lower limit closes nothing.
    pub fn resize(&self, limit: usize, reserve_max: usize) {
        let mut state = self.state();
        (state.counts.limit, state.reserve_max) = (limit, reserve_max);
    }

    /// The counts at this moment.
    pub fn counts(&self) -> ConnectionCounts {
        self.state().counts
    }

    /// Counts a socket of the client at `remote` while it is open.
    pub fn count<S>(&self, stream: S, remote: SocketAddr) -> Counted<S> {
        let (evict, eviction) = oneshot::channel();
        let mut state = self.state();
        let (id, reserved) = state.arrive(remote, move || evict.send(()).unwrap_or(()));
        let closing = if state.free() == 0 {
            state.add_to_reserve(id, reserved)
        } else {
            let closing = state.make_room(None);
            state.provisional.insert(id, reserved);
            state.provisional_remotes.insert((remote, id));
            closing
        };
        state.counts.open += 1;
        close_unlocked(state, closing);
        Counted {
            stream,
            limit: self.clone(),
            id,
            eviction: Some(eviction),
            is_evicted: false,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no panic under this lock")
    }

    fn is_draining(&self) -> bool {
        let state = self.state();
        state
            .reserve
            .values()
            .filter(|reserved| reserved.close.is_none())
            .count()
            >= CLOSING_MAX
    }
}

/// Closing may drop a [`Demoted`], which takes the lock.
fn close_unlocked(state: MutexGuard<'_, State>, closing: Option<Close>) {
    drop(state);
    if let Some(Close(close)) = closing {
        close();
    }
}

impl State {
    /// The connections outside the reserve.
    fn admitted(&self) -> usize {
        // A `Demoted` may outlast its socket for a moment.
        self.counts.open.saturating_sub(self.reserve.len())
    }

    fn free(&self) -> usize {
        let settled = self.admitted().saturating_sub(self.provisional.len());
        self.counts.limit.saturating_sub(settled)
    }

    fn arrive(&mut self, remote: SocketAddr, close: impl FnOnce() + Send + 'static) -> (u64, Reserved) {
        self.arrivals += 1;
        let reserved = Reserved {
            remote,
            rank: Rank::Client,
            close: Some(Close(Box::new(close))),
        };
        (self.arrivals, reserved)
    }

    /// Returns what closes the connection that it evicts.
    fn add_to_reserve(&mut self, id: u64, reserved: Reserved) -> Option<Close> {
        let closing = self.evict_if_full();
        self.counts.over_limit += 1;
        self.reserve.insert(id, reserved);
        closing
    }

    /// Frees a place for a new connection, or for one that is `leaving` the reserve.
    fn make_room(&mut self, leaving: Option<u64>) -> Option<Close> {
        let is_full = self.admitted() >= self.counts.limit;
        if let Some(id) = leaving {
            self.reserve.remove(&id);
        }
        let oldest = *self.provisional.keys().next().filter(|_| is_full)?;
        let displaced = self.take_provisional(oldest)?;
        self.add_to_reserve(oldest, displaced)
    }

    /// Connections to different listeners may come from one address.
    fn provisional_ids(&self, remote: SocketAddr) -> Vec<u64> {
        let found = self.provisional_remotes.range((remote, 0)..=(remote, u64::MAX));
        Vec::from_iter(found.map(|(_, id)| *id))
    }

    fn take_provisional(&mut self, id: u64) -> Option<Reserved> {
        let taken = self.provisional.remove(&id)?;
        self.provisional_remotes.remove(&(taken.remote, id));
        Some(taken)
    }

    fn settle(&mut self, remote: SocketAddr) {
        for id in self.provisional_ids(remote) {
            self.take_provisional(id);
        }
    }

    fn find(&mut self, remote: SocketAddr) -> Option<(u64, &mut Reserved)> {
        self.reserve
            .iter_mut()
            .map(|(id, reserved)| (*id, reserved))
            .rfind(|(_, reserved)| reserved.remote == remote)
    }

    /// Returns what closes the evicted connection.
    fn evict_if_full(&mut self) -> Option<Close> {
        let is_live = |reserved: &Reserved| reserved.close.is_some();
        let count = self.reserve.values().filter(|reserved| is_live(reserved)).count();
        if count < self.reserve_max {
            return None;
        }
        let live = self.reserve.values_mut().filter(|reserved| is_live(reserved));
        // The newest quarter has not had the time to show its rank.
        let least = live
            .take(count - count / 4)
            .min_by_key(|reserved| reserved.rank)?;
        least.close.take()
    }
}

struct Limited<L> {
    listener: L,
    limit: ConnectionLimit,
}

impl<L: Listener> Listener for Limited<L> {
    type Stream = Counted<L::Stream>;

    async fn accept(&mut self) -> io::Result<(Self::Stream, SocketAddr)> {
        while self.limit.is_draining() {
            tokio::time::sleep(CLOSING_PAUSE).await;
        }
        let (stream, remote) = self.listener.accept().await?;
        Ok((self.limit.count(stream, remote), remote))
    }
}

/// A stream that is counted while it lives, and fails once it is evicted.
pub struct Counted<S> {
    stream: S,
    limit: ConnectionLimit,
    id: u64,
    /// `None` once it has a place of its own, or is evicted.
    eviction: Option<oneshot::Receiver<()>>,
    is_evicted: bool,
}

impl<S: Unpin> Counted<S> {
    fn unless_evicted(&mut self, context: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        if let Some(eviction) = &mut self.eviction
            && let Poll::Ready(sent) = Pin::new(eviction).poll(context)
        {
            (self.eviction, self.is_evicted) = (None, sent.is_ok());
        }
        match self.is_evicted {
            true => Err(io::ErrorKind::ConnectionAborted.into()),
            false => Ok(Pin::new(&mut self.stream)),
        }
    }
}

impl<S> Drop for Counted<S> {
    fn drop(&mut self) {
        let mut state = self.limit.state();
        state.counts.open -= 1;
        state.reserve.remove(&self.id);
        state.take_provisional(self.id);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Counted<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.unless_evicted(context)?.poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Counted<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.unless_evicted(context)?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.unless_evicted(context)?.poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, sink};
    use tokio_util::sync::CancellationToken;

    use super::*;

    fn from(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    #[tokio::test]
    async fn a_flood_evicts_neither_admitted_clients_nor_peers() {
        let limit = ConnectionLimit::default();
        limit.resize(1, 4);
        let mut admitted = limit.count(sink(), from(1));
        assert_eq!(limit.leave_reserve(from(1)), Ok(()));
        let mut peer = limit.count(sink(), from(2));
        limit.raise(from(2), Rank::Peer);
        let mut flood: Vec<_> = (3..=20).map(|port| limit.count(sink(), from(port))).collect();
        assert!(admitted.write_u8(0).await.is_ok() && peer.write_u8(0).await.is_ok());
        assert!(flood[0].write_u8(0).await.is_err());
        assert_eq!(limit.leave_reserve(from(20)), Err(TooManyConnections::Count(1)));

        drop(admitted);
        assert_eq!(limit.leave_reserve(from(20)), Ok(()));
        assert!(limit.leave_reserve(from(19)).is_err());
        drop((peer, flood));
        assert_eq!(limit.counts().open, 0);
    }

    #[tokio::test]
    async fn silent_connections_yield_to_tenants_and_are_evicted_before_operators() {
        let limit = ConnectionLimit::default();
        limit.resize(2, 4);
        let mut operator = limit.count(sink(), from(1));
        limit.raise(from(1), Rank::Operator);
        let mut flood: Vec<_> = (2..=20).map(|port| limit.count(sink(), from(port))).collect();
        assert_eq!(limit.free(), 2);
        // One has a provisional place, and the other has lost it.
        assert_eq!([20, 18].map(|port| limit.leave_reserve(from(port))), [Ok(()); 2]);
        assert_eq!(limit.leave_reserve(from(19)), Err(TooManyConnections::Count(2)));
        assert!(operator.write_u8(0).await.is_ok() && flood[0].write_u8(0).await.is_err());
        drop((operator, flood));
        assert_eq!((limit.counts().open, limit.free()), (0, 2));
    }

    #[test]
    fn demoted_connections_leave_their_places_and_are_evicted_in_turn() {
        let (limit, closed) = (ConnectionLimit::default(), CancellationToken::new());
        limit.resize(2, 1);
        let _open = [1, 2].map(|port| limit.count(sink(), from(port)));
        assert_eq!([1, 2].map(|port| limit.leave_reserve(from(port))), [Ok(()); 2]);
        let closing = closed.clone();
        let first = limit.demote(from(1), move || closing.cancel());
        assert_eq!((limit.free(), closed.is_cancelled()), (1, false));
        let second = limit.demote(from(2), || panic!("the reserve has room for one"));
        assert_eq!((limit.free(), closed.is_cancelled()), (2, true));
        drop((first, second));
        assert_eq!(limit.free(), 0);
    }
}
