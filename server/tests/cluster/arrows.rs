//! The arrows between the crates, read from their manifests. A new one needs a line here and in
//! docs/internals/crates.md.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// By folder, the crates that one may depend on.
fn allowed() -> BTreeMap<&'static str, BTreeSet<&'static str>> {
    BTreeMap::from([
        ("storage/etcdpb", BTreeSet::new()),
        ("storage", BTreeSet::from(["etcdpb"])),
        ("placement", BTreeSet::new()),
        ("server/commit", BTreeSet::new()),
        ("node/rpc", BTreeSet::new()),
        ("node/budget", BTreeSet::new()),
        ("node/http", BTreeSet::from(["budget"])),
        ("client/wire", BTreeSet::new()),
        ("client/tls", BTreeSet::new()),
        ("client/sdk", BTreeSet::from(["wire", "tls"])),
        ("node/certs", BTreeSet::from(["tls"])),
        ("raft", BTreeSet::from(["storage", "placement", "wire"])),
        ("ml/table", BTreeSet::new()),
        ("ml", BTreeSet::from(["placement", "table"])),
        (
            "controller/control",
            BTreeSet::from(["storage", "placement", "ml"]),
        ),
        (
            "controller",
            BTreeSet::from(["control", "storage", "placement", "ml", "client", "wire"]),
        ),
        ("node/net", BTreeSet::from(["client", "placement", "ml"])),
        (
            "node",
            BTreeSet::from([
                "controller",
                "control",
                "storage",
                "placement",
                "raft",
                "ml",
                "client",
                "wire",
                "tls",
                "budget",
                "http",
                "net",
                "rpc",
            ]),
        ),
        (
            "api/etcd",
            BTreeSet::from([
                "control",
                "etcdfile",
                "etcdpb",
                "storage",
                "placement",
                "raft",
                "client",
                "wire",
                "net",
                "node",
                "budget",
                "http",
                "rpc",
            ]),
        ),
        ("api/etcdfile", BTreeSet::from(["etcdpb"])),
        ("backup", BTreeSet::from(["client"])),
        ("backup/bucket", BTreeSet::from(["backup"])),
        (
            "backup/jobs",
            BTreeSet::from([
                "backup",
                "bucket",
                "etcd",
                "http",
                "node",
                "client",
                "placement",
                "storage",
            ]),
        ),
        ("api/console", BTreeSet::from(["client", "http"])),
        ("api/plain", BTreeSet::from(["client", "budget", "http", "rpc"])),
        ("demo/localcluster", BTreeSet::from(["client", "certs"])),
        (
            "controller/training",
            BTreeSet::from(["control", "ml", "placement", "storage"]),
        ),
        (
            "controller/plansim",
            BTreeSet::from(["controller", "training", "ml", "placement"]),
        ),
        (
            "demo",
            BTreeSet::from([
                "controller",
                "placement",
                "ml",
                "client",
                "net",
                "node",
                "plansim",
                "localcluster",
                "console",
            ]),
        ),
        (
            "server",
            BTreeSet::from([
                "controller",
                "control",
                "storage",
                "placement",
                "ml",
                "client",
                "node",
                "backup",
                "bucket",
                "jobs",
                "commit",
                "certs",
                "tls",
                "console",
                "plain",
                "etcd",
                "plansim",
                "training",
                "demo",
                "localcluster",
            ]),
        ),
        ("jepsen/testnet", BTreeSet::new()),
        (
            "jepsen",
            BTreeSet::from([
                "ml",
                "testnet",
                "storage",
                "placement",
                "raft",
                "client",
                "backup",
                "bucket",
                "net",
                "node",
                "server",
                "localcluster",
                "etcd",
                "plain",
            ]),
        ),
        (
            "bench",
            BTreeSet::from([
                "controller",
                "client",
                "demo",
                "net",
                "node",
                "server",
                "ml",
                "placement",
                "localcluster",
                "etcd",
                "plain",
                "testnet",
            ]),
        ),
    ])
}

/// Our crates among the normal dependencies of a manifest.
fn dependencies(manifest: &str, ours: &BTreeSet<&str>) -> BTreeSet<String> {
    let table: toml::Table = manifest.parse().expect("a manifest is TOML");
    let names = table
        .get("dependencies")
        .and_then(toml::Value::as_table)
        .into_iter()
        .flat_map(toml::Table::keys);
    names
        // The library of that name is not `godwit-http`.
        .filter(|name| *name != "http")
        .map(|name| name.trim_start_matches("godwit-"))
        .filter(|name| ours.contains(name))
        .map(str::to_owned)
        .collect()
}

#[test]
fn no_arrow_turns() {
    let allowed = allowed();
    let name_of = |folder: &'static str| match folder {
        "client/sdk" => "client",
        _ => folder.rsplit('/').next().unwrap_or(folder),
    };
    let ours: BTreeSet<&str> = allowed.keys().copied().map(name_of).collect();
    for (folder, may) in &allowed {
        let path = format!("{}/../{folder}/Cargo.toml", env!("CARGO_MANIFEST_DIR"));
        let manifest = std::fs::read_to_string(&path).unwrap();
        for found in dependencies(&manifest, &ours) {
            assert!(
                may.contains(found.as_str()),
                "{folder} must not depend on {found}"
            );
        }
    }
}

#[test]
fn a_turned_arrow_would_be_noticed() {
    let ours = BTreeSet::from(["storage", "server"]);
    let manifest = "[dependencies]\nserver.workspace = true\nbytes = \"1\"\n";
    assert_eq!(
        dependencies(manifest, &ours),
        BTreeSet::from(["server".to_owned()])
    );
}

/// Each file below a crate's `src`, by its path from there, without comments.
fn sources(krate: &str) -> Vec<(String, String)> {
    let root = PathBuf::from(format!("{}/../{krate}/src", env!("CARGO_MANIFEST_DIR")));
    let (mut paths, mut found) = (vec![root.clone()], Vec::new());
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else {
            let source = std::fs::read_to_string(&path).unwrap();
            let code = Vec::from_iter(source.lines().flat_map(|line| line.split("//").next())).join("\n");
            found.push((path.strip_prefix(&root).unwrap().display().to_string(), code));
        }
    }
    found
}

/// The one module of a crate that may name a library.
fn names_only_in(krate: &str, library: &str, module: &str) {
    for (path, code) in sources(krate) {
        let may = path.split('/').any(|part| part == module);
        assert!(
            may || !code.contains(&format!("{library}::")),
            "{krate}: {path} names {library}"
        );
    }
}

/// The host's modules from the top. Each may use the later ones, and those not listed lie below all.
const LAYERS: [&str; 13] = [
    "lib",
    "serve",
    "keyspace",
    "service",
    "monitor",
    "controlling",
    "security",
    "node",
    "upkeep",
    "membership",
    "replicas",
    "windows",
    "host",
];

#[test]
fn the_hosts_imports_point_down() {
    let sources = sources("node");
    // A method call needs no import, so only this file may add methods to `Host` from above.
    let (api_path, api) = sources.iter().find(|it| it.0 == "security/host_api.rs").unwrap();
    let methods = api.split_once("impl Host {").unwrap().1.split("fn ").skip(1);
    let calls = Vec::from_iter(methods.map(|rest| format!(".{}(", rest.split('(').next().unwrap())));
    for (path, code) in &sources {
        let module = path.split(['/', '.']).next().unwrap();
        let code = code.split("mod tests {").next().unwrap();
        let code = code.replace("pub use crate::serve::run::{RunError, run, run_with};", "");
        let root = "super::".repeat(path.trim_end_matches("/mod.rs").split('/').count());
        for import in code.replace(&root, "crate::").split("crate::").skip(1) {
            let in_path = |symbol: char| symbol.is_alphanumeric() || symbol == '_';
            let names = match import.starts_with('{') {
                true => import.split(';').next().unwrap(),
                false => import.split(|symbol| !in_path(symbol)).next().unwrap(),
            };
            for above in LAYERS.iter().take_while(|layer| **layer != module) {
                let is_named = names.split(|symbol| !in_path(symbol)).any(|name| name == *above);
                assert!(!is_named, "{path} imports {above}");
            }
        }
        if LAYERS
            .iter()
            .skip_while(|layer| **layer != "node")
            .any(|layer| *layer == module)
        {
            assert_eq!(calls.iter().find(|call| code.contains(*call)), None, "{path}");
        }
        let may_add_methods = module == "host" || path == api_path;
        assert!(may_add_methods || !code.contains("impl Host {"), "{path}");
    }
}

/// The controller's modules from the top, each with its type. Those not listed lie below all.
const PARTS: [(&str, &str); 9] = [
    ("control_loop", "Controller"),
    ("rebalancer", "Rebalancer"),
    ("collections", "Collections"),
    ("models", "Models"),
    ("partitioner", "Partitioner"),
    ("repairer", "Repairer"),
    ("migrator", "Migrator"),
    ("observer", "Observer"),
    ("term", "Term"),
];

/// How a file of the controller breaks its layers. A part can call only those whose types it names, unless another
/// module adds methods to it, or a part hands out its fields.
fn breach_of_parts(path: &str, code: &str) -> Option<String> {
    let module = path.split(['/', '.']).next().unwrap();
    let code = code.split("mod tests {").next().unwrap();
    let root = "super::".repeat(path.trim_end_matches("/mod.rs").split('/').count());
    let code = code.replace(&root, "crate::");
    let is_of_a_part = |import: &str| import.starts_with(|first: char| first == '{' || first.is_uppercase());
    if code.split("crate::").skip(1).any(is_of_a_part) {
        return Some("imports without naming a module".to_owned());
    }
    let mut above = PARTS.iter().take_while(|(part, _)| *part != module);
    if let Some((part, _)) = above.find(|(part, _)| code.contains(&format!("crate::{part}"))) {
        return Some(format!("imports {part}"));
    }
    PARTS.iter().find_map(|(part, name)| {
        let fields = code
            .split_once(&format!("struct {name} {{"))
            .and_then(|it| it.1.split_once('}'));
        if *part != module && code.contains(&format!("impl {name} {{")) {
            Some(format!("adds methods to {name}"))
        } else {
            fields
                .filter(|it| it.0.contains(" pub"))
                .map(|_| format!("exposes a field of {name}"))
        }
    })
}

#[test]
fn the_controllers_parts_call_only_earlier_ones() {
    for (path, code) in sources("controller").iter().filter(|it| it.0 != "lib.rs") {
        assert_eq!(breach_of_parts(path, code), None, "{path}");
    }
}

#[test]
fn a_part_that_reaches_up_would_be_noticed() {
    for (path, code) in [
        ("observer/observe.rs", "use crate::migrator::Migrator;"),
        ("observer/observe.rs", "use super::super::models::Models;"),
        ("observer/mod.rs", "use crate::Controller;"),
        ("node.rs", "use crate::term::Term;"),
        ("migrator/act.rs", "impl Observer {}"),
        ("models/mod.rs", "struct Models { pub(crate) term: Term }"),
    ] {
        assert!(breach_of_parts(path, code).is_some(), "{path}: {code}");
    }
}

/// Each part of a host: its type, its module, and the methods of `Host` that only it may call.
const HOST_PARTS: [(&str, &str, &[&str]); 6] = [
    ("Windows", "windows/", &[]),
    (
        "Replicas",
        "replicas/",
        &["locked_shards_mut", "set_placement", "publish_era"],
    ),
    ("Membership", "membership/", &["publish_identity", "follow_moves"]),
    ("Scrubber", "upkeep/scrub", &[]),
    ("Eraser", "upkeep/erasure", &[]),
    ("Alarms", "upkeep/alarms/", &[]),
];

#[test]
fn the_state_of_a_host_has_one_owner() {
    let sources = sources("node");
    for (part, module, writers) in HOST_PARTS {
        let (inside, outside): (Vec<_>, Vec<_>) = sources.iter().partition(|it| it.0.starts_with(module));
        let uses = writers.iter().map(|method| format!(".{method}("));
        for text in uses.chain([format!("impl {part} {{")]) {
            assert!(
                inside.iter().any(|it| it.1.contains(&text)),
                "{module} lacks {text}"
            );
            for (path, code) in &outside {
                assert!(!code.contains(&text), "{path} has {text}");
            }
        }
    }
}

#[test]
fn redb_is_named_in_one_module() {
    names_only_in("storage", "redb", "engine");
}

#[test]
fn the_s3_library_is_named_in_one_module() {
    for krate in allowed().into_keys() {
        let module = if krate == "backup/bucket" { "s3" } else { "none" };
        names_only_in(krate, "object_store", module);
    }
}

#[test]
fn openraft_is_named_in_one_crate() {
    for krate in allowed().into_keys().filter(|krate| *krate != "raft") {
        names_only_in(krate, "openraft", "none");
    }
}
