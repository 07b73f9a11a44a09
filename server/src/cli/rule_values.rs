//! The values of `--survive` and `--reads`, which several commands take.

use clap::ValueEnum;

/// The failure that every shard must stay available through.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum SurviveArg {
    /// The loss of one zone; writes can stay within a region
    Zone,
    /// The loss of one region; every write waits for a second region
    Region,
}

impl From<SurviveArg> for placement::Survival {
    fn from(goal: SurviveArg) -> Self {
        match goal {
            SurviveArg::Zone => Self::Zone,
            SurviveArg::Region => Self::Region,
        }
    }
}

/// How reads that name no mode are made linearizable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ReadsArg {
    /// The home asks a quorum; assumes nothing about clocks
    Index,
    /// By lease, at the home and in the regions where that pays; clock rates must differ by less than 10%
    Local,
    /// As local, but at every voter, so that each write waits for all of them
    Everywhere,
}

impl From<ReadsArg> for placement::ReadRule {
    fn from(rule: ReadsArg) -> Self {
        match rule {
            ReadsArg::Index => Self::Index,
            ReadsArg::Local => Self::Local,
            ReadsArg::Everywhere => Self::Everywhere,
        }
    }
}

impl From<ReadsArg> for client::proto::ReadRule {
    fn from(rule: ReadsArg) -> Self {
        match rule {
            ReadsArg::Index => Self::Index,
            ReadsArg::Local => Self::Local,
            ReadsArg::Everywhere => Self::Everywhere,
        }
    }
}
