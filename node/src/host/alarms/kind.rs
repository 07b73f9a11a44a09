//! The kinds of alarm: their names, their severity, and what an operator does about each.

use client::proto::{Alarm, AlarmScope};
use placement::{HostId, ShardId};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AlarmKind {
    NoController,
    Unavailable,
    HostDown,
    UnderReplicated,
    Rule,
    Restoring,
    Quota,
    NearQuota,
    Snapshot,
    NoSpace,
    NoMemory,
    Share,
    SlowDisk,
    Degraded,
    Exposed,
    Clock,
    Corrupt,
    Stuck,
    Rtt,
    Moves,
    Capacity,
    ShardCap,
    OwnShards,
    RequestIds,
    Postponed,
}

impl AlarmKind {
    pub(crate) const ALL: [Self; 25] = [
        Self::NoController,
        Self::Unavailable,
        Self::HostDown,
        Self::UnderReplicated,
        Self::Rule,
        Self::Restoring,
        Self::Quota,
        Self::NearQuota,
        Self::Snapshot,
        Self::NoSpace,
        Self::NoMemory,
        Self::Share,
        Self::SlowDisk,
        Self::Degraded,
        Self::Exposed,
        Self::Clock,
        Self::Corrupt,
        Self::Stuck,
        Self::Rtt,
        Self::Moves,
        Self::Capacity,
        Self::ShardCap,
        Self::OwnShards,
        Self::RequestIds,
        Self::Postponed,
    ];

    /// The label in `godwit_alarms`.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::NoController => "no_controller",
            Self::Unavailable => "unavailable",
            Self::HostDown => "host_down",
            Self::UnderReplicated => "under_replicated",
            Self::Rule => "rule",
            Self::Restoring => "restoring",
            Self::Quota => "quota",
            Self::NearQuota => "near_quota",
            Self::Snapshot => "snapshot",
            Self::NoSpace => "no_space",
            Self::NoMemory => "no_memory",
            Self::Share => "share",
            Self::SlowDisk => "slow_disk",
            Self::Degraded => "degraded",
            Self::Exposed => "exposed",
            Self::Clock => "clock",
            Self::Corrupt => "corrupt",
            Self::Stuck => "stuck",
            Self::Rtt => "rtt",
            Self::Moves => "moves",
            Self::Capacity => "capacity",
            Self::ShardCap => "shard_cap",
            Self::OwnShards => "own_shards",
            Self::RequestIds => "request_ids",
            Self::Postponed => "postponed",
        }
    }

    /// The name in the API, in etcd's style: `NOSPACE`.
    pub(crate) fn name(self) -> String {
        self.label().replace('_', "").to_uppercase()
    }

    /// An alarm about a host.
    pub(crate) fn at(self, host: HostId, detail: String) -> Alarm {
        Alarm {
            kind: self.name(),
            host_id: host.0,
            detail,
            advice: self.advice().to_owned(),
            critical: self.is_critical(),
            scope: self.scope().into(),
            ..Alarm::default()
        }
    }

    /// An alarm about a shard as a whole.
    pub(crate) fn of(self, shard: ShardId, detail: String) -> Alarm {
        Alarm {
            shard_id: shard.0,
            ..self.at(HostId(0), detail)
        }
    }

    /// These change how requests are served, and are logged at that moment.
    pub(crate) fn is_logged_at_source(self) -> bool {
        matches!(self, Self::NoSpace | Self::NoMemory | Self::Corrupt | Self::Stuck)
    }

    fn is_critical(self) -> bool {
        matches!(
            self,
            Self::NoController
                | Self::Unavailable
                | Self::Restoring
                | Self::Quota
                | Self::NoSpace
                | Self::NoMemory
                | Self::Share
                | Self::SlowDisk
                | Self::Corrupt
        )
    }

    fn scope(self) -> AlarmScope {
        match self {
            Self::NoSpace
            | Self::NoMemory
            | Self::Share
            | Self::SlowDisk
            | Self::Degraded
            | Self::Exposed
            | Self::Clock
            | Self::Corrupt
            | Self::Stuck
            | Self::Capacity
            | Self::Postponed
            | Self::Rtt => AlarmScope::Host,
            _ => AlarmScope::Cluster,
        }
    }

    fn advice(self) -> &'static str {
        match self {
            Self::NoController => {
                "Nothing is repaired or moved. Restart the hosts that are down, or mend the network. If \
                 they are lost, see `godwit admin recover --all --dry-run`."
            }
            Self::Unavailable => {
                "Restart the hosts that are down, or mend the network, and these shards resume without \
                 loss. If the hosts are lost, see `godwit admin recover --all --dry-run`."
            }
            Self::HostDown => {
                "Restart the host. If it is lost, add another and run `godwit admin decommission HOST`."
            }
            Self::UnderReplicated => {
                "These shards still serve. Restart any host that is down, and stop no other. Missing voters \
                 are rebuilt if a host in the allowed regions can take them; see `godwit admin migrations`. \
                 With too few hosts, add some, or run `godwit admin rules set --replication-factor R`."
            }
            Self::Rule => "Add hosts where the rule needs them, or change it with `godwit admin rules`.",
            Self::Restoring => {
                "Clients are refused where the restore writes. Wait for it. If it was interrupted, run it again, \
                 or accept partial data with `godwit backup abandon`."
            }
            Self::Quota => {
                "Puts are refused. Delete keys and compact, or run `godwit keyspace update NAME \
                 --quota-bytes SIZE`."
            }
            Self::NearQuota => {
                "Delete keys and compact, or run `godwit keyspace update NAME --quota-bytes SIZE`."
            }
            Self::Snapshot => {
                "The replica cannot catch up. Check the logs and disks of both hosts, and run `godwit admin \
                 scrub --shard SHARD`."
            }
            Self::NoSpace => {
                "Writes that add data are refused. Free or add disk space, add a host, or delete keys and \
                 compact. Replicas leave by themselves only if each shard then survives the same failures; \
                 `godwit admin drain HOST` moves the rest."
            }
            Self::NoMemory => {
                "Writes that add data are refused. Restart the host with more memory, add a host, or delete \
                 keys and compact."
            }
            Self::Share => {
                "These tenants get no more of what is named, and the others go on. For memory, delete keys and \
                 compact until it is below the size that is named, which takes a while, or give the host more \
                 memory; for native keys, adding a host helps too. Otherwise look for a client that leaks, or \
                 raise `limits.connections_max` or `watch.host_watches_max`."
            }
            Self::SlowDisk => {
                "Check the host's volume. If it does not recover, add another host and run `godwit admin \
                 decommission HOST`."
            }
            Self::Degraded => {
                "The host gives up its homes until it recovers. Check its CPU quota and other load, the MTU of its \
                 link, or the limit that is named."
            }
            Self::Exposed => {
                "Anyone who can reach this address has full access. Give every host certificates, move the \
                 clients to TLS, and run `godwit security mode require`."
            }
            Self::Clock => {
                "Check the host's time source and its hypervisor. A wrong rate turns off its read leases. A clock \
                 that is ahead expires old versions early."
            }
            Self::Corrupt => {
                "Replace the replica with `godwit admin move`, after adding a host if all have the shard. \
                 Check the host's disk and memory, and run `godwit admin scrub --shard SHARD`."
            }
            Self::Moves => {
                "The shard stays where it is. See `godwit admin migrations --all`, and check the target's log, its \
                 disk and the link to it."
            }
            Self::Capacity => {
                "A full host gets no planned copies. Add a host, or restart it with a higher `capacity_bytes`."
            }
            Self::Postponed => {
                "It begins once there is room. Until then the shard, its file or its key index keeps growing. Free \
                 or add disk space, raise `storage.quota_bytes` if it is set, or add a host."
            }
            Self::ShardCap => {
                "Shards are no longer split automatically. Restart the hosts with a higher `shards.count_max`, or \
                 add a host if it is not set. At its maximum, raise `shards.bytes_max` and merge shards."
            }
            Self::OwnShards => {
                "Further large entities of the collection or user with most of them stay in their \
                 regions. See `godwit collection list`. A shard is freed when its entity is destroyed, \
                 returns to its slot's region, or moves after it has shrunk."
            }
            Self::RequestIds => {
                "Writes with new request ids wait. Update the clients, or send the ids in lanes. Otherwise divide the \
                 load with `godwit admin split`."
            }
            Self::Stuck => {
                "The shard cannot move before its merge ends. Add another host, stop this one, and run `godwit \
                 admin decommission HOST`."
            }
            Self::Rtt => "Correct the file of round trips on this host. It is read again in each window.",
        }
    }
}
