//! Loopback addresses for processes that must know each other's ports before they start.
//!
//! A port is unbound until its host starts, and whenever that host is down. So each process first claims a block of
//! ports, by binding an abstract Unix socket that is named after the block. Such a name belongs to the network
//! namespace, as a port does, and the kernel releases it when the process ends.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, PoisonError};

use socket2::{Domain, Socket, Type};

/// Below Linux's ephemeral ports, so no outgoing connection takes one while its host is down.
/// Above the fixed ports of the compatibility fixtures.
const PORTS: Range<u16> = 21_000..32_000;
const BLOCK_PORTS: u16 = 50;

/// Every port of the range is in use.
#[derive(Debug, thiserror::Error)]
#[error("no loopback port from {} to {} is free", PORTS.start, PORTS.end - 1)]
pub struct NoFreePort;

/// A free `127.0.0.1:port` that no other call returns, in any process, while this process lives.
pub fn free_address() -> Result<String, NoFreePort> {
    static CLAIMED: Mutex<Blocks> = Mutex::new(Blocks::NONE);
    let mut claimed = CLAIMED.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(format!("127.0.0.1:{}", claimed.next_port()?))
}

/// The blocks that one owner has claimed.
struct Blocks {
    claims: Vec<UnixDatagram>,
    /// What is left of the last one.
    unused: Range<u16>,
}

impl Blocks {
    const NONE: Self = Self {
        claims: Vec::new(),
        unused: 0..0,
    };

    fn next_port(&mut self) -> Result<u16, NoFreePort> {
        loop {
            if let Some(port) = self.unused.find(|port| can_bind(*port)) {
                return Ok(port);
            }
            self.claim_another()?;
        }
    }

    /// The search begins at a block that depends on the process, so that a block is seldom claimed again while the
    /// clients of its last owner still call it.
    fn claim_another(&mut self) -> Result<(), NoFreePort> {
        let firsts = PORTS.step_by(BLOCK_PORTS.into());
        let count = firsts.len();
        let mut firsts = firsts
            .cycle()
            .skip(std::process::id() as usize % count)
            .take(count);
        let (first, claim) = firsts
            .find_map(|first| Some((first, claim(first)?)))
            .ok_or(NoFreePort)?;
        self.claims.push(claim);
        self.unused = first..first + BLOCK_PORTS;
        Ok(())
    }
}

fn claim(first_port: u16) -> Option<UnixDatagram> {
    let name = SocketAddr::from_abstract_name(format!("godwit-ports-{first_port}")).ok()?;
    UnixDatagram::bind_addr(&name).ok()
}

/// The probe does not listen: a child that another thread forks meanwhile would keep the port until its `exec`.
fn can_bind(port: u16) -> bool {
    let bind = |socket: Socket| {
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddrV4::new(Ipv4Addr::LOCALHOST, port).into())
    };
    Socket::new(Domain::IPV4, Type::STREAM, None)
        .and_then(bind)
        .is_ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn two_owners_never_get_the_same_port() {
        let (mut owners, count) = ([Blocks::NONE, Blocks::NONE], 5 * usize::from(BLOCK_PORTS));
        let ports = (0..count).map(|turn| owners[turn % 2].next_port().expect("a port"));
        assert_eq!(BTreeSet::from_iter(ports).len(), count);
    }

    #[test]
    fn a_port_on_which_another_program_listens_is_passed_over() {
        let mut owner = Blocks::NONE;
        let port = owner.next_port().expect("a port");
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("it is free");
        owner.unused.start = port;
        assert_ne!(owner.next_port().expect("another"), port);
    }
}
