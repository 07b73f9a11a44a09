//! Keeps `tracing.filter` directives working that name modules by their paths in earlier releases.

/// Modules that have a new parent: the old parent, the new one, and their names.
const REGROUPED: [(&str, &str, &str); 9] = [
    (
        "server::service",
        "godwit_node::service::data",
        "exchange execute fresh kv lane record replies reply spread unary watch",
    ),
    (
        "server::service",
        "godwit_node::service::admin",
        "explain hosts limits models replica_states trust windows",
    ),
    ("server::net", "godwit_node::net::inbound", "accept sort"),
    (
        "server::net",
        "godwit_node::net::emulation",
        "connect delayed distance lane",
    ),
    ("raft", "raft::snapshot", "log_length pacing put_off transfers"),
    ("raft::peer", "raft::snapshot", "catch_up growth receive"),
    (
        "storage::shard",
        "storage::shard::mvcc",
        "changes dead dying fresh index key read retention row_cache rows sweep values",
    ),
    (
        "storage::shard",
        "storage::shard::snapshot",
        "arrivals export frame import survivor",
    ),
    (
        "storage::shard",
        "storage::shard::reshard",
        "estate merge split stage",
    ),
];

/// Repeats each directive of `filter` for the current paths of the modules that it names.
pub(crate) fn with_current_paths(filter: &str) -> String {
    let mut directives = Vec::new();
    for directive in filter.split(',') {
        let (target, rest) = directive.split_at(directive.find(['=', '[']).unwrap_or(directive.len()));
        directives.push(directive.to_owned());
        directives.extend(current_paths(target.trim()).into_iter().map(|path| path + rest));
    }
    directives.join(",")
}

/// Silences openraft, which logs routine events at every level, unless `filter` asks for it or for debugging.
pub(crate) fn without_openraft(filter: &str) -> String {
    let lower = filter.to_lowercase();
    match lower.split(',').any(|directive| {
        matches!(directive.trim(), "debug" | "trace" | "openraft")
            || directive.trim().starts_with("openraft=")
    }) {
        true => filter.to_owned(),
        false => format!("openraft=off,{filter}"),
    }
}

/// Modules of release 0.2 that have a new parent, in the form of [`REGROUPED`] and relative to this crate.
#[rustfmt::skip]
const LAYERED: [(&str, &str, &str); 8] = [
    ("host::", "host::membership", "discovery founding join polled restart round_trips version"),
    ("host::", "host::routing", "map map_changes"),
    ("host::", "host::replicas", "merges orders recovery snapshots successors tombstone_floor tombstones"),
    ("host::", "host::upkeep", "checkpoints homes lease_ages leases maintenance quorums scrub transactions"),
    ("host::", "host::resources", "descriptors memory_guard space"),
    ("host::", "host::profiling", "accesses lacking_windows windows"),
    ("host::", "serve", "run"),
    ("", "service", "watch"),
];

fn current_paths(target: &str) -> Vec<String> {
    let mut paths = Vec::new();
    let module = target
        .strip_prefix("server::")
        .or(target.strip_prefix("godwit_node::"));
    for (old, new, names) in LAYERED {
        let rest = module.and_then(|module| module.strip_prefix(old));
        let moved = rest.filter(|rest| names.split(' ').any(|name| rest.starts_with(name)));
        paths.extend(moved.map(|rest| format!("godwit_node::{new}::{rest}")));
    }
    if module == Some("host") {
        paths.push("godwit_node::serve::run".to_owned());
    }
    if let Some(module) = target.strip_prefix("server") {
        paths.push(format!("godwit_node{module}"));
    }
    if matches!(target, "raft::peer" | "raft::peer::snapshot") {
        paths.push("raft::snapshot::send".to_owned());
    }
    for (old, new, names) in REGROUPED {
        // `raft::peer` is the one parent that does not contain its former children.
        let is_named =
            |name: &&str| target == format!("{old}::{name}") || (target == old && old == "raft::peer");
        paths.extend(
            names
                .split(' ')
                .filter(is_named)
                .map(|name| format!("{new}::{name}")),
        );
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_paths_select_the_moved_modules() {
        for (filter, added) in [
            ("warn,server=debug", concat!(env!("CARGO_CRATE_NAME"), "=debug")),
            ("server::controller", "godwit_node::controller"),
            (
                "server::service::execute=trace",
                "godwit_node::service::data::execute=trace",
            ),
            ("godwit_node::host::join", "godwit_node::host::membership::join"),
            ("raft::peer=off", "raft::snapshot::receive=off"),
        ] {
            let current = with_current_paths(filter);
            assert!(
                current.starts_with(filter) && current.split(',').any(|d| d == added),
                "{current}"
            );
        }
        assert_eq!(with_current_paths("info,openraft=warn"), "info,openraft=warn");
    }
}
