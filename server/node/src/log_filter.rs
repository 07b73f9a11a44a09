//! Keeps `tracing.filter` directives working that name modules by their paths in release 0.1.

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

fn current_paths(target: &str) -> Vec<String> {
    let mut paths = Vec::new();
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
