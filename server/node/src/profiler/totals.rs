//! Cumulative access counts. Windows do not reset them, so any reader can derive rates.

/// The accesses to one shard from one origin.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) reads: u64,
    /// Those among the reads that follow a read rule with leases.
    pub(crate) rule_reads: u64,
    pub(crate) writes: u64,
    pub(crate) bytes: u64,
}

impl Totals {
    pub(crate) fn add(&mut self, other: Self) {
        self.reads += other.reads;
        self.rule_reads += other.rule_reads;
        self.writes += other.writes;
        self.bytes += other.bytes;
    }

    pub(crate) fn accesses(self) -> u64 {
        self.reads + self.writes
    }
}
