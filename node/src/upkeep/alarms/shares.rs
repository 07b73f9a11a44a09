//! The alarm SHARE, which names the tenants that hold their share of this host's memory, connections or watches.

use std::cmp::Reverse;

use bytesize::ByteSize;
use client::proto::Alarm;
use godwit_budget::{Resource, Usage};

use crate::host::{AlarmKind, Host};

/// For each resource. Once none of it is left, every tenant is at its share.
const NAMED_MAX: usize = 3;

pub(super) fn alarm(host: &Host) -> Option<Alarm> {
    let full = host.stored().full().into_iter().take(NAMED_MAX);
    let mut details = Vec::from_iter(full.map(|(tenant, bytes)| {
        let (held, target) = (ByteSize(bytes), ByteSize(host.stored().target_bytes(bytes)));
        format!("{tenant}: {held} of memory, which must get below {target}")
    }));
    let (usage, watches_max) = (host.budget().usage(), host.watches_max());
    let free = host.connections().free() as u64;
    for (tenant, count) in at_share(&usage, Resource::Connections, |it| it.connections, free) {
        details.push(format!("{tenant}: {count} connections, and {free} are left"));
    }
    let free = watches_max.saturating_sub(host.budget().watches());
    for (tenant, count) in at_share(&usage, Resource::Watches, |it| it.watches, free) {
        details.push(format!("{tenant}: {count} watches, and {free} are left"));
    }
    (!details.is_empty()).then(|| AlarmKind::Share.at(host.id(), details.join("; ")))
}

fn at_share(usage: &[Usage], resource: Resource, held: fn(&Usage) -> u64, free: u64) -> Vec<(&str, u64)> {
    let counts = usage.iter().map(|it| (it.tenant.as_str(), held(it)));
    let mut full = Vec::from_iter(counts.filter(|(_, count)| *count > 0 && !resource.allows(*count, free)));
    full.sort_by_key(|(_, count)| Reverse(*count));
    full.truncate(NAMED_MAX);
    full
}
