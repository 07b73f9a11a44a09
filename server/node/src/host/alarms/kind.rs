//! The kinds of alarm: their names, their severity, and what an operator does about each.

/// A kind of alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AlarmKind {
    NoController,
    Unavailable,
    HostDown,
    UnderReplicated,
    Rule,
    Quota,
    NearQuota,
    Snapshot,
    NoSpace,
    NoMemory,
    SlowDisk,
    Clock,
    Corrupt,
    Stuck,
    Rtt,
}

impl AlarmKind {
    pub(crate) const ALL: [Self; 15] = [
        Self::NoController,
        Self::Unavailable,
        Self::HostDown,
        Self::UnderReplicated,
        Self::Rule,
        Self::Quota,
        Self::NearQuota,
        Self::Snapshot,
        Self::NoSpace,
        Self::NoMemory,
        Self::SlowDisk,
        Self::Clock,
        Self::Corrupt,
        Self::Stuck,
        Self::Rtt,
    ];

    /// The label in `godwit_alarms`.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::NoController => "no_controller",
            Self::Unavailable => "unavailable",
            Self::HostDown => "host_down",
            Self::UnderReplicated => "under_replicated",
            Self::Rule => "rule",
            Self::Quota => "quota",
            Self::NearQuota => "near_quota",
            Self::Snapshot => "snapshot",
            Self::NoSpace => "no_space",
            Self::NoMemory => "no_memory",
            Self::SlowDisk => "slow_disk",
            Self::Clock => "clock",
            Self::Corrupt => "corrupt",
            Self::Stuck => "stuck",
            Self::Rtt => "rtt",
        }
    }

    /// The name in the API, in etcd's style: `NOSPACE`.
    pub(crate) fn name(self) -> String {
        self.label().replace('_', "").to_uppercase()
    }
}
