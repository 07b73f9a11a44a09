//! The addresses and regions of a development cluster.
//!
//! They are saved before the first host starts and never change, because restarted hosts look for their peers
//! at the old addresses.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use godwit_localcluster::free_address;

use super::error::DevError;
use super::flags::DevArgs;
use super::regions::Regions;

/// One line, in the format of `--connect`.
const ADDRESSES_FILE: &str = "addresses";
/// The value of `--regions`; absent without that flag.
const REGIONS_FILE: &str = "regions";
const DEFAULT_PORT: u16 = 7420;
/// From the first host's port to the console's, which is thus 7480 by default.
const CONSOLE_PORT_OFFSET: u16 = 60;

/// Where the hosts are.
pub(super) struct Layout {
    pub(super) addresses: Vec<String>,
    pub(super) regions: Option<Regions>,
}

impl Layout {
    /// The saved layout, or a new one, which is then saved. It has at least one address, and none is in use.
    pub(super) fn open_or_create(args: &DevArgs) -> Result<Self, DevError> {
        let Some(addresses) = read(&args.data_dir.join(ADDRESSES_FILE), parse_addresses)? else {
            return Self::create(args);
        };
        let regions = read(&args.data_dir.join(REGIONS_FILE), |text| {
            Regions::new(text.parse().ok()?).ok()
        })?;
        if let Some(asked) = args
            .regions
            .filter(|_| args.regions != regions.map(Regions::count))
        {
            return Err(DevError::OtherRegions(asked));
        }
        check_flags(args, &addresses)?;
        check_free(&addresses)?;
        Ok(Self { addresses, regions })
    }

    fn create(args: &DevArgs) -> Result<Self, DevError> {
        let directory = &args.data_dir;
        if directory
            .read_dir()
            .is_ok_and(|mut entries| entries.next().is_some())
        {
            return Err(DevError::ForeignDirectory(directory.clone()));
        }
        let regions = args.regions.map(Regions::new).transpose()?;
        let hosts = match regions {
            Some(regions) => regions.hosts(args.hosts)?,
            None => args.hosts.unwrap_or(1),
        };
        let addresses = choose(args.port.unwrap_or(DEFAULT_PORT), hosts)?;
        check_free(&addresses)?;
        std::fs::create_dir_all(directory).map_err(file_error(directory))?;
        if let Some(regions) = regions {
            write(&directory.join(REGIONS_FILE), &format!("{}\n", regions.count()))?;
        }
        write(&directory.join(ADDRESSES_FILE), &(addresses.join(",") + "\n"))?;
        Ok(Self { addresses, regions })
    }

    /// The same at every start, so that an open page reconnects. If that port is taken, the next free one.
    pub(super) fn console_address(&self) -> String {
        let first = self.addresses[0]
            .parse::<SocketAddr>()
            .map_or(DEFAULT_PORT, |first| first.port());
        (first.saturating_add(CONSOLE_PORT_OFFSET)..=u16::MAX)
            .map(loopback)
            .find(|address| TcpListener::bind(address).is_ok())
            .unwrap_or_else(|| loopback(0))
    }
}

pub(super) fn write(path: &Path, text: &str) -> Result<(), DevError> {
    std::fs::write(path, text).map_err(file_error(path))
}

/// `None` if there is no such file.
fn read<T>(path: &Path, parse: impl Fn(&str) -> Option<T>) -> Result<Option<T>, DevError> {
    let parsed = match std::fs::read_to_string(path) {
        Ok(text) => parse(text.trim()).ok_or_else(|| io::ErrorKind::InvalidData.into()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => Err(error),
    };
    parsed.map(Some).map_err(file_error(path))
}

fn file_error(path: &Path) -> impl FnOnce(io::Error) -> DevError {
    let path = path.to_owned();
    |source| DevError::File { path, source }
}

fn parse_addresses(line: &str) -> Option<Vec<String>> {
    let parse = |text: &str| Some(text.parse::<SocketAddr>().ok()?.to_string());
    line.split(',').map(parse).collect()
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
