//! How connections are opened and accepted: the network seam of a host.
//!
//! Opening: [`client::TcpConnector`] for a real network, [`DelayedConnector`] around it to emulate
//! the distance between zones on one machine. Accepting: [`incoming`], which outlives accept errors,
//! and [`ConnectionLimit`]. Everything above
//! takes a connector and a stream of connections and cannot tell a real network from an emulated or a simulated one.

mod emulation;
mod inbound;

pub use emulation::connect::DelayedConnector;
pub use emulation::delayed::{BUFFERED_BYTES_MAX, DelayedIo};
pub use inbound::accept::{Listener, incoming};
pub use inbound::limit::{ConnectionCounts, ConnectionLimit, Counted, Demoted, Rank, TooManyConnections};
pub use inbound::shortcut::{Shortcut, WithShortcut};
