//! The emulated regions of a development cluster.
//!
//! Hosts are dealt to the regions in turn, so the first ports are one for each region. Every host has a zone of its
//! own, and delays its connections to the others. Connections from clients are not delayed.

use std::path::Path;

use super::error::DevError;
use super::layout::write;

const NAMES: [&str; 4] = ["us", "eu", "ap", "sa"];
/// Round trips between the zones of two regions, in the order of [`NAMES`].
const RTT_MS: [[u32; NAMES.len()]; NAMES.len()] = [
    [2, 80, 150, 120],
    [80, 2, 200, 190],
    [150, 200, 2, 260],
    [120, 190, 260, 2],
];
/// A majority of three voters then fits into one region, as the survival goal `zone` allows.
const HOSTS_PER_REGION: u16 = 2;

/// The first few of [`NAMES`], and at least one. Hosts are counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Regions(u16);

impl Regions {
    pub(super) fn new(count: u16) -> Result<Self, DevError> {
        match (1..=NAMES.len()).contains(&count.into()) {
            true => Ok(Self(count)),
            false => Err(DevError::RegionCount { max: NAMES.len() }),
        }
    }

    pub(super) fn count(self) -> u16 {
        self.0
    }

    /// The number of hosts in a new cluster, given `--hosts`.
    pub(super) fn hosts(self, asked: Option<u16>) -> Result<u16, DevError> {
        match asked.unwrap_or(self.0 * HOSTS_PER_REGION) {
            hosts if hosts < self.0 => Err(DevError::TooFewHosts(self.0)),
            hosts => Ok(hosts),
        }
    }

    pub(super) fn region(self, host: usize) -> &'static str {
        NAMES[self.index(host)]
    }

    pub(super) fn zone(self, host: usize) -> String {
        format!("{}-{}", self.region(host), host / usize::from(self.0) + 1)
    }

    /// Writes the files of the emulated network into `directory`, and returns the settings that name them.
    pub(super) fn emulate(self, addresses: &[String], directory: &Path) -> Result<Vec<String>, DevError> {
        let (mut rtt, mut zones) = ("from,to,micros\n".to_owned(), "address,zone\n".to_owned());
        for (from, address) in addresses.iter().enumerate() {
            zones += &format!("{address},{}\n", self.zone(from));
            for to in 0..=from {
                let micros = self.rtt_ms(from, to) * 1_000;
                rtt += &format!("{},{},{micros}\n", self.zone(from), self.zone(to));
            }
        }
        let mut settings = Vec::new();
        for (field, name, text) in [("rtt_matrix", "rtt.csv", rtt), ("addresses", "zones.csv", zones)] {
            let path = directory.join(name);
            write(&path, &text)?;
            settings.push(format!("emulation.{field}={}", path.display()));
        }
        Ok(settings)
    }

    /// One line for each region, with its first host and its distances.
    pub(super) fn banner(self, addresses: &[String]) -> String {
        let regions = 0..usize::from(self.0);
        let mut banner = "To be a client in one region, connect to its address alone:\n".to_owned();
        for (from, address) in regions.clone().zip(addresses) {
            banner += &format!("  {}  {address}  zone {}", self.region(from), self.zone(from));
            for to in regions.clone().filter(|to| *to != from) {
                banner += &format!(", {} ms to {}", self.rtt_ms(from, to), self.region(to));
            }
            banner.push('\n');
        }
        banner
    }

    fn rtt_ms(self, from: usize, to: usize) -> u32 {
        match from == to {
            true => 0,
            false => RTT_MS[self.index(from)][self.index(to)],
        }
    }

    fn index(self, host: usize) -> usize {
        host % usize::from(self.0)
    }
}
