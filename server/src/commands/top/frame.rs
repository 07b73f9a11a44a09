//! One frame of `godwit top`: what two looks at a cluster come to, as text.

use std::collections::{BTreeMap, BTreeSet};

use client::Alarms;
use client::proto::{
    HostStatus, LoadReply, MigrationStatus, PlacementLimits, ShardStatus, StatusReply, TenantUsage,
    UsageReply,
};
use godwit_console::Served;

use crate::commands::admin::health::alarm_kinds;
use crate::commands::admin::inspect::alarms::{SUMMARY_ROWS, alarms_text};
use crate::text::{self, escaped, id, numbers, utc, words};
use crate::wording::migration_reason;

/// How wide the bar of the busiest zone is, in characters.
const BAR: u64 = 30;
const TENANT_ROWS: usize = 8;

/// What was seen at one look. Hosts that did not answer are missing from `loads` and `usage`.
#[derive(Clone, Debug, Default)]
pub(super) struct Look {
    pub(super) at_ms: u64,
    pub(super) status: StatusReply,
    pub(super) hosts: Vec<HostStatus>,
    pub(super) shards: Vec<ShardStatus>,
    pub(super) migrations: Vec<MigrationStatus>,
    pub(super) limits: PlacementLimits,
    pub(super) usage: BTreeMap<u64, UsageReply>,
    pub(super) loads: BTreeMap<u64, LoadReply>,
}

fn p99(served: &Served) -> String {
    match served.requests {
        0 => String::new(),
        _ => served.p99_micros().map_or_else(|| "more".to_owned(), millis),
    }
}

fn millis(micros: u64) -> String {
    format!("{}.{:02} ms", micros / 1_000, micros % 1_000 / 10)
}

/// The frame; without a line feed at its end.
pub(super) fn frame(before: &Look, now: &Look) -> String {
    let served: BTreeMap<u64, Served> = now
        .loads
        .iter()
        .filter_map(|(host, after)| Some((*host, Served::between(before.loads.get(host)?, after)?)))
        .collect();
    let alarms = Alarms::merge(now.usage.values());
    let mut parts = vec![
        head(now, &alarms),
        alarms_text(&alarms, SUMMARY_ROWS),
        hosts(now, &served),
        zones(now, &served),
    ];
    parts.extend(tenants(now));
    parts.push(migrations(now));
    parts.join("\n\n")
}

fn head(now: &Look, alarms: &Alarms) -> String {
    let paused = match now.limits.paused.is_empty() {
        true => "nothing".to_owned(),
        false => now.limits.paused.join(", "),
    };
    let unavailable = alarms.listed.iter().filter(|alarm| alarm.kind == "UNAVAILABLE");
    let unavailable = BTreeSet::from_iter(unavailable.map(|alarm| alarm.shard_id));
    let is_homeless = |shard: &&ShardStatus| shard.home == 0 || unavailable.contains(&shard.shard_id);
    let homeless = now.shards.iter().filter(is_homeless).count();
    // A replica without a quorum still names the last leader that it knew.
    let is_lost = alarms.listed.iter().any(|alarm| alarm.kind == "NOCONTROLLER");
    let controller = match now.status.placement_leader {
        _ if is_lost => "none".to_owned(),
        0 => "unknown".to_owned(),
        host => format!("host {host}"),
    };
    format!(
        "godwit top  {}  cluster {}  controller {controller}  shards {} ({homeless} without a home)  migrations {}  paused {}",
        utc(now.at_ms),
        escaped(now.status.cluster_id.as_bytes()),
        now.shards.len(),
        now.migrations.len(),
        escaped(paused.as_bytes()),
    )
}

fn hosts(now: &Look, served: &BTreeMap<u64, Served>) -> String {
    let columns = [
        numbers("host"),
        words("zone"),
        words("state"),
        numbers("homes"),
        numbers("replicas"),
        numbers("disk"),
        numbers("requests/s"),
        numbers("mean"),
        numbers("p99"),
        words("alarms"),
    ];
    let row = |host: &HostStatus| {
        let usage = now.usage.get(&host.host_id);
        let served = served.get(&host.host_id);
        let alarms = usage.map(alarm_kinds);
        [
            host.host_id.to_string(),
            escaped(host.zone.as_bytes()),
            escaped(host.state.as_bytes()),
            host.homes.to_string(),
            host.replicas.to_string(),
            usage
                .map(|usage| text::bytes(usage.used_bytes))
                .unwrap_or_default(),
            served
                .map(|served| format!("{:.1}", served.per_s(served.requests)))
                .unwrap_or_default(),
            served
                .and_then(Served::mean_micros)
                .map(millis)
                .unwrap_or_default(),
            served.map(p99).unwrap_or_default(),
            alarms.unwrap_or_else(|| "silent".to_owned()),
        ]
    };
    text::table(columns, now.hosts.iter().map(row))
}

/// What comes from a zone, and what is there.
#[derive(Default)]
struct Zone {
    per_s: f64,
    local_per_s: f64,
    hosts: u64,
    homes: u64,
}

fn zones(now: &Look, served: &BTreeMap<u64, Served>) -> String {
    let mut zones: BTreeMap<&str, Zone> = BTreeMap::new();
    for host in &now.hosts {
        let zone = zones.entry(&host.zone).or_default();
        zone.hosts += 1;
        zone.homes += host.homes;
    }
    for (host, served) in served {
        let own = now.hosts.iter().find(|known| known.host_id == *host);
        for (origin, accesses) in &served.origins {
            let zone = zones.entry(origin).or_default();
            zone.per_s += served.per_s(*accesses);
            if own.is_some_and(|own| own.zone == *origin) {
                zone.local_per_s += served.per_s(*accesses);
            }
        }
    }
    let all: f64 = served
        .values()
        .map(|served| served.per_s(served.accesses()))
        .sum();
    let local: f64 = zones.values().map(|zone| zone.local_per_s).sum();
    let hottest = zones.values().map(|zone| zone.per_s).fold(0.0, f64::max);
    let columns = [
        words("zone"),
        numbers("hosts"),
        numbers("homes"),
        numbers("accesses/s"),
        numbers("served locally"),
        words("heat"),
    ];
    let row = |(name, zone): (&&str, &Zone)| {
        [
            escaped(name.as_bytes()),
            zone.hosts.to_string(),
            zone.homes.to_string(),
            format!("{:.1}", zone.per_s),
            share(zone.local_per_s, zone.per_s),
            bar(zone.per_s, hottest),
        ]
    };
    let local = share(local, all);
    let summary = match local.is_empty() {
        true => "no accesses in this interval".to_owned(),
        false => format!("{all:.1} accesses/s, {local} served in the zone they came from"),
    };
    format!("{}\n{summary}", text::table(columns, zones.iter().map(row)))
}

fn share(part: f64, whole: f64) -> String {
    if whole > 0.0 {
        format!("{:.1} %", part / whole * 100.0)
    } else {
        String::new()
    }
}

fn bar(part: f64, most: f64) -> String {
    if most <= 0.0 {
        return String::new();
    }
    let filled = (part / most * BAR as f64).ceil() as usize;
    "█".repeat(filled)
}

/// `None` if no host reports any.
fn tenants(now: &Look) -> Option<String> {
    let tenants = client::tenants::largest(&client::tenants::summed(now.usage.values()), TENANT_ROWS);
    let columns = [
        words("tenant"),
        numbers("stored"),
        numbers("reserved"),
        numbers("connections"),
        numbers("watches"),
        numbers("work/s"),
    ];
    let row = |tenant: &TenantUsage| {
        [
            match tenant.name.as_str() {
                "" => "others".to_owned(),
                name => escaped(name.as_bytes()),
            },
            text::bytes(tenant.stored_bytes),
            text::bytes(tenant.reserved_bytes),
            tenant.connections.to_string(),
            tenant.watches.to_string(),
            text::bytes(tenant.work_per_s),
        ]
    };
    (!tenants.is_empty()).then(|| text::table(columns, tenants.iter().map(row)))
}

fn migrations(now: &Look) -> String {
    if now.migrations.is_empty() {
        return "no migrations in flight".to_owned();
    }
    let columns = [
        numbers("migration"),
        numbers("shard"),
        words("kind"),
        words("state"),
        words("proposer"),
        numbers("from"),
        numbers("to"),
        numbers("elapsed"),
        words("reason"),
    ];
    let row = |migration: &MigrationStatus| {
        let since_ms = now.at_ms.saturating_sub(migration.started_ms);
        [
            migration.migration_id.to_string(),
            migration.shard_id.to_string(),
            escaped(migration.kind.as_bytes()),
            escaped(migration.state.as_bytes()),
            escaped(migration.origin.as_bytes()),
            id(migration.from_host),
            id(migration.to_host),
            text::length(std::time::Duration::from_millis(since_ms)),
            migration_reason(migration),
        ]
    };
    text::table(columns, now.migrations.iter().map(row))
}

#[cfg(test)]
mod tests {
    use client::proto::{Alarm, DurationBucket, KindLoad, OriginLoad};

    use super::*;

    fn load(at_ms: u64, from_a: u64, from_b: u64, requests: u64, slow: u64) -> LoadReply {
        let bucket = |up_to_micros, requests| DurationBucket {
            up_to_micros,
            requests,
        };
        let origin = |zone: &str, accesses| OriginLoad {
            zone: zone.to_owned(),
            accesses,
        };
        LoadReply {
            task_polls: 0,
            peer_requests: 0,
            wal_syncs: 0,
            wal_stall_micros: 0,
            traffic: Vec::new(),
            host_id: 1,
            at_ms,
            origins: vec![origin("a", from_a), origin("b", from_b)],
            kinds: vec![KindLoad {
                kind: "get".into(),
                requests,
                sum_micros: requests * 2_000,
                buckets: vec![bucket(1_000, requests - slow), bucket(50_000, requests)],
            }],
        }
    }

    fn look(loads: Option<LoadReply>) -> Look {
        let host = |host_id, zone: &str, homes| HostStatus {
            host_id,
            zone: zone.into(),
            state: "up".into(),
            homes,
            ..HostStatus::default()
        };
        Look {
            at_ms: 10_000,
            hosts: vec![host(1, "a", 2), host(2, "b", 0)],
            shards: vec![ShardStatus {
                home: 1,
                ..ShardStatus::default()
            }],
            migrations: vec![MigrationStatus {
                migration_id: 9,
                shard_id: 4,
                kind: "move".into(),
                state: "CatchingUp".into(),
                started_ms: 7_000,
                ..MigrationStatus::default()
            }],
            loads: loads.into_iter().map(|load| (load.host_id, load)).collect(),
            ..Look::default()
        }
    }

    #[test]
    fn a_frame_tells_rates_between_two_looks() {
        let before = look(Some(load(1_000, 100, 50, 10, 0)));
        let now = look(Some(load(3_000, 400, 150, 210, 10)));
        let shown = frame(&before, &now);
        let line = |part: &str| shown.lines().find(|line| line.contains(part)).unwrap_or_default();
        // 200 requests in two seconds, ten of them slow.
        for part in ["100.0", "2.00 ms", "50.00 ms"] {
            assert!(line(" a  ").contains(part), "{part}: {shown}");
        }
        assert!(
            shown.contains("200.0 accesses/s, 75.0 % served in the zone"),
            "{shown}"
        );
        assert!(
            shown.contains(&"█".repeat(30)) && shown.contains("silent"),
            "{shown}"
        );
        assert!(line("CatchingUp").contains("3.0 s"), "{shown}");
        assert!(shown.contains("(0 without a home)"), "{shown}");
    }

    #[test]
    fn tenants_are_summed_over_hosts_and_their_names_are_text() {
        let mut now = look(None);
        assert_eq!(tenants(&now), None);
        let usage = UsageReply {
            tenants: vec![TenantUsage {
                name: "user \x1b[2J".into(),
                watches: 617,
                ..TenantUsage::default()
            }],
            ..UsageReply::default()
        };
        now.usage = BTreeMap::from([(1, usage.clone()), (2, usage)]);
        let shown = frame(&now, &now);
        assert!(shown.contains("[2J") && shown.contains("1234"), "{shown}");
        assert!(!shown.contains('\x1b'), "{shown}");
    }

    #[test]
    fn a_lost_controller_is_not_named() {
        let (mut now, mut alarms) = (look(None), Alarms::default());
        now.status.placement_leader = 2;
        assert!(head(&now, &alarms).contains("controller host 2"));
        alarms.listed.push(Alarm {
            kind: "NOCONTROLLER".into(),
            ..Alarm::default()
        });
        assert!(head(&now, &alarms).contains("controller none"));
    }

    #[test]
    fn a_host_that_was_started_again_has_no_rates() {
        let before = look(Some(load(1_000, 100, 50, 10, 0)));
        let now = look(Some(load(3_000, 4, 1, 2, 0)));
        let shown = frame(&before, &now);
        assert!(shown.contains("no accesses in this interval"), "{shown}");
        let silent = frame(&look(None), &look(None));
        assert!(silent.contains("no accesses in this interval"), "{silent}");
    }

    #[test]
    fn one_slow_request_in_a_hundred_is_beyond_the_p99() {
        let served = |slow| {
            let (before, after) = (load(0, 0, 0, 0, 0), load(1, 0, 0, 100, slow));
            p99(&Served::between(&before, &after).unwrap())
        };
        assert_eq!(
            (served(1), served(2)),
            ("1.00 ms".to_owned(), "50.00 ms".to_owned())
        );
    }
}
