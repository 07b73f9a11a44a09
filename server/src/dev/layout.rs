//! The addresses of a development cluster.
//!
//! They are saved before the first host starts and never change, because restarted hosts look for their peers
//! at the old addresses.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use godwit_localcluster::free_address;

use super::error::DevError;
use crate::cli::DevArgs;

/// One line, in the format of `--connect`.
const FILE: &str = "addresses";
const DEFAULT_PORT: u16 = 7420;

/// The saved addresses, or new ones, which are then saved. There is at least one, and none is in use.
pub(super) fn open_or_create(args: &DevArgs) -> Result<Vec<String>, DevError> {
    let path = args.data_dir.join(FILE);
    let file_error = |source| DevError::File {
        path: path.clone(),
        source,
    };
    match read(&path) {
        Ok(saved) => {
            check_flags(args, &saved)?;
            check_free(&saved)?;
            Ok(saved)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if args
                .data_dir
                .read_dir()
                .is_ok_and(|mut entries| entries.next().is_some())
            {
                return Err(DevError::ForeignDirectory(args.data_dir.clone()));
            }
            let addresses = choose(args.port.unwrap_or(DEFAULT_PORT), args.hosts.unwrap_or(1))?;
            check_free(&addresses)?;
            std::fs::create_dir_all(&args.data_dir).map_err(file_error)?;
            std::fs::write(&path, addresses.join(",") + "\n").map_err(file_error)?;
            Ok(addresses)
        }
        Err(error) => Err(file_error(error)),
    }
}

fn read(path: &Path) -> io::Result<Vec<String>> {
    let parse = |text: &str| Ok(text.parse::<SocketAddr>().map_err(io::Error::other)?.to_string());
    std::fs::read_to_string(path)?
        .trim()
        .split(',')
        .map(parse)
        .collect()
}

fn choose(first: u16, hosts: u16) -> Result<Vec<String>, DevError> {
    if first == 0 {
        return (0..hosts).map(|_| Ok(free_address()?)).collect();
    }
    let last = first
        .checked_add(hosts - 1)
        .ok_or(DevError::PortRange { first, hosts })?;
    Ok((first..=last).map(loopback).collect())
}

fn loopback(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

fn check_flags(args: &DevArgs, saved: &[String]) -> Result<(), DevError> {
    if args.hosts.is_some_and(|hosts| usize::from(hosts) != saved.len()) {
        return Err(DevError::OtherHosts(saved.len()));
    }
    if args
        .port
        .is_some_and(|port| port != 0 && loopback(port) != saved[0])
    {
        return Err(DevError::OtherPort(saved[0].clone()));
    }
    Ok(())
}

/// Without this check, an unrelated host on the same port could be initialized or joined.
fn check_free(addresses: &[String]) -> Result<(), DevError> {
    for address in addresses {
        TcpListener::bind(address).map_err(|source| DevError::Listen {
            address: address.clone(),
            source,
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_consecutive() {
        assert_eq!(choose(65534, 2).unwrap(), ["127.0.0.1:65534", "127.0.0.1:65535"]);
    }
}
