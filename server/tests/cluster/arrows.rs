//! The arrows between the crates, read from their manifests. A new one needs a line here and in ARCHITECTURE.md.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};

/// By folder, the crates that one may depend on.
fn allowed() -> BTreeMap<&'static str, BTreeSet<&'static str>> {
    BTreeMap::from([
        ("storage/etcdpb", BTreeSet::new()),
        ("storage", BTreeSet::from(["etcdpb"])),
        ("placement", BTreeSet::new()),
        ("server/commit", BTreeSet::new()),
        ("client/wire", BTreeSet::new()),
        ("client/tls", BTreeSet::new()),
        ("client", BTreeSet::from(["wire", "tls"])),
        ("server/certs", BTreeSet::from(["tls"])),
        ("raft", BTreeSet::from(["storage", "placement", "wire"])),
        ("ml/table", BTreeSet::new()),
        ("ml", BTreeSet::from(["placement", "table"])),
        (
            "server/node",
            BTreeSet::from(["storage", "placement", "raft", "ml", "client", "wire", "tls"]),
        ),
        (
            "server/etcd",
            BTreeSet::from(["etcdpb", "storage", "placement", "raft", "client", "wire", "node"]),
        ),
        ("server/backup", BTreeSet::from(["client"])),
        ("server/console", BTreeSet::from(["client"])),
        ("server/plain", BTreeSet::from(["client"])),
        ("server/localcluster", BTreeSet::from(["client", "certs"])),
        ("server/plansim", BTreeSet::from(["ml", "placement"])),
        (
            "server/demo",
            BTreeSet::from([
                "placement",
                "ml",
                "client",
                "node",
                "plansim",
                "localcluster",
                "console",
            ]),
        ),
        (
            "server",
            BTreeSet::from([
                "storage",
                "placement",
                "ml",
                "client",
                "node",
                "backup",
                "commit",
                "certs",
                "tls",
                "console",
                "plain",
                "etcd",
                "plansim",
                "demo",
                "localcluster",
            ]),
        ),
        (
            "jepsen",
            BTreeSet::from([
                "storage",
                "placement",
                "raft",
                "client",
                "server",
                "localcluster",
                "etcd",
            ]),
        ),
        (
            "bench",
            BTreeSet::from(["client", "server", "ml", "placement", "localcluster", "etcd"]),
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
        .map(|name| name.trim_start_matches("godwit-"))
        .filter(|name| ours.contains(name))
        .map(str::to_owned)
        .collect()
}

#[test]
fn no_arrow_turns() {
    let allowed = allowed();
    let name_of = |folder: &'static str| folder.rsplit('/').next().unwrap_or(folder);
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

/// The one module of a crate that may name a library.
fn names_only_in(krate: &str, library: &str, module: &str) {
    let folder = format!("{}/../{krate}/src", env!("CARGO_MANIFEST_DIR"));
    let mut folders = vec![std::path::PathBuf::from(folder)];
    while let Some(next) = folders.pop() {
        for entry in std::fs::read_dir(next).unwrap() {
            let path = entry.unwrap().path();
            if path.ends_with(module) {
                continue;
            }
            if path.is_dir() {
                folders.push(path);
            } else {
                let source = std::fs::read_to_string(&path).unwrap();
                let used = source.lines().any(|line| {
                    let code = line.split("//").next().unwrap_or_default();
                    code.contains(&format!("{library}::"))
                });
                assert!(!used, "{} names {library}", path.display());
            }
        }
    }
}

#[test]
fn redb_is_named_in_one_module() {
    names_only_in("storage", "redb", "engine");
}

#[test]
fn openraft_is_named_in_one_crate() {
    for krate in allowed().into_keys().filter(|&krate| krate != "raft") {
        names_only_in(krate, "openraft", "none");
    }
}
