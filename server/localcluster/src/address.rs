//! Loopback addresses for processes that must know each other's ports before they start.

use std::net::TcpListener;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

/// Below Linux's ephemeral ports, so no outgoing connection takes one while its host is down.
/// Above the fixed ports of the compatibility fixtures.
const PORTS: Range<u32> = 21_000..30_000;

/// Every port of the range is in use.
#[derive(Debug, thiserror::Error)]
#[error("no loopback port from {} to {} is free", PORTS.start, PORTS.end - 1)]
pub struct NoFreePort;

/// A free `127.0.0.1:port` that this process has not handed out before. Another process may still take it
/// first; the host then fails to start and says so.
pub fn free_address() -> Result<String, NoFreePort> {
    static TRIED: AtomicU32 = AtomicU32::new(0);
    let ports = PORTS.end - PORTS.start;
    let first = std::process::id().wrapping_mul(64);
    (0..ports)
        .map(|_| first.wrapping_add(TRIED.fetch_add(1, Ordering::Relaxed)) % ports)
        .map(|offset| format!("127.0.0.1:{}", PORTS.start + offset))
        .find(|address| TcpListener::bind(address).is_ok())
        .ok_or(NoFreePort)
}
