//! The owner of a TCP socket on this machine, from the kernel's tables (proc_net(5)).
//!
//! TCP has no `SO_PEERCRED`, so a loopback caller is found by the two addresses of its socket.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};

const TABLES: [&str; 2] = ["/proc/self/net/tcp", "/proc/self/net/tcp6"];
/// A read of a table can miss a row while other sockets come and go.
const ATTEMPTS: usize = 3;

/// The user id of the socket that is connected from `from` to `to`. Blocks.
pub(super) fn socket_owner(from: SocketAddr, to: SocketAddr) -> Option<u32> {
    let ends = [from, to].map(|end| SocketAddr::new(end.ip().to_canonical(), end.port()));
    let tables = [TABLES; ATTEMPTS].into_iter().flatten().flat_map(File::open);
    let mut rows = tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok));
    rows.find_map(|row| owner_in(&row, ends))
}

fn owner_in(row: &str, ends: [SocketAddr; 2]) -> Option<u32> {
    let fields = Vec::from_iter(row.split_ascii_whitespace());
    let [_, from, to, _, _, _, _, uid, _, inode, ..] = fields[..] else {
        return None;
    };
    // A closed socket lingers without an inode, and is shown as root's.
    let is_wanted = inode != "0" && [parse_address(from)?, parse_address(to)?] == ends;
    uid.parse().ok().filter(|_| is_wanted)
}

/// The address is printed as 32-bit words in the machine's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let words = u128::from_str_radix(address, 16).ok()?.to_be_bytes();
    let mut octets = [[0; 4]; 4];
    for (octets, word) in octets.iter_mut().zip(words.as_chunks().0) {
        *octets = u32::from_be_bytes(*word).to_ne_bytes();
    }
    let ip = match address.len() {
        8 => IpAddr::from(octets[3]),
        32 => IpAddr::from(<[u8; 16]>::try_from(octets.as_flattened()).ok()?),
        _ => return None,
    };
    let port = u16::from_str_radix(port, 16).ok()?;
    Some(SocketAddr::new(ip.to_canonical(), port))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use proptest::prelude::*;

    use super::*;

    fn printed(address: SocketAddr) -> String {
        let octets = match address.ip() {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        let words = octets.as_chunks().0.iter().map(|word| u32::from_ne_bytes(*word));
        String::from_iter(words.map(|word| format!("{word:08X}"))) + &format!(":{:04X}", address.port())
    }

    #[test]
    fn only_an_open_socket_has_an_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let to = listener.local_addr().unwrap();
        let mapped = SocketAddr::from((Ipv4Addr::LOCALHOST.to_ipv6_mapped(), to.port()));
        // The machine may lack IPv6.
        for caller in [TcpStream::connect(to).unwrap()]
            .into_iter()
            .chain(TcpStream::connect(mapped))
        {
            let (_accepted, from) = listener.accept().unwrap();
            assert_eq!(socket_owner(from, to), Some(rustix::process::geteuid().as_raw()));
            assert_eq!(socket_owner(from, SocketAddr::new(to.ip(), 1)), None);
            drop(caller);
            assert_eq!(socket_owner(from, to), None);
        }
    }

    proptest! {
        #[test]
        fn a_row_gives_its_owner(ends: [(IpAddr, u16); 2], uid: u32, inode in 0..3u64) {
            let [from, to] = ends.map(|end| printed(end.into()));
            let row = format!("  7: {from} {to} 01 0:0 00:0 0 {uid:5} 0 {inode} 1");
            let ends = ends.map(|(ip, port)| SocketAddr::new(ip.to_canonical(), port));
            prop_assert_eq!(owner_in(&row, ends), (inode != 0).then_some(uid));
        }

        #[test]
        fn other_text_gives_none(row in "([0-9A-Fé:+]{0,40} ){0,12}") {
            prop_assert_eq!(owner_in(&row, [SocketAddr::from((Ipv4Addr::LOCALHOST, 1)); 2]), None);
        }
    }
}
