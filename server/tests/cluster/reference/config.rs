//! `config.md`: names and defaults from [`HostConfig`], descriptions from its fields' doc comments.

use godwit_node::config::HostConfig;
use serde_json::Value;

use super::page;

const INTRODUCTION: &str = "\
# Settings

`godwit serve` reads its settings at startup from the defaults, a TOML file (`--config`), environment
variables and flags. Later sources win, and an unknown setting is an error. `scrub.interval_s` is `interval_s`
under `[scrub]` in the file, `GODWIT_SCRUB__INTERVAL_S` in the environment, and `--set scrub.interval_s=N` as
a flag. `godwit serve --print-config` prints the result. A variable that resembles no setting, such as
`GODWIT_VERSION`, is ignored with a warning.

A bare number is in the unit that the name states; `ppm` is parts per million. Durations and sizes also take
[units](../guide/command-line.md#durations-and-sizes) such as `5m` and `2GiB`, in quotes in the file.

| Scope | Whose value applies |
|---|---|
| host | Each host uses its own |
| all hosts | Each host uses its own, and they must be equal |
| controller | That of the current controller, which can be any host, so keep them equal |
| init | `godwit init` copies the first host's value into the cluster, and hosts then ignore their own; `godwit admin limits` changes it |
";

/// Name prefixes by scope. The first match applies, and other settings have the scope `host`.
const SCOPES: [(&str, &[&str]); 4] = [
    (
        "init",
        &[
            "limits.key_",
            "limits.value_",
            "limits.transaction_",
            "limits.lease",
            "limits.retention_ms",
            "balancer.dwell_windows",
            "balancer.replica_dwell_windows",
            "balancer.host_moves_max",
            "balancer.dead_after_ms",
            "balancer.trust_",
        ],
    ),
    ("host", &["balancer.archive_bytes_max"]),
    ("controller", &["balancer.", "shards."]),
    (
        "all hosts",
        &["raft.", "profiler.window_ms", "profiler.clock_speed"],
    ),
];

/// Name prefixes of the settings that are not advanced.
const COMMON: &[&str] = &[
    "data_dir",
    "listen",
    "advertise",
    "zone",
    "region",
    "join",
    "capacity_bytes",
    "cluster_version_max",
    "limits.key_bytes_max",
    "limits.value_bytes_max",
    "limits.retention_ms",
    "limits.connections_max",
    "limits.memory_bytes_max",
    "shards.bytes_max",
    "snapshot.bytes_per_s",
    "snapshot.move_bytes_per_s",
    "storage.",
    "checkpoint.row_cache_bytes",
    "scrub.",
    "balancer.enabled",
    "balancer.policy",
    "balancer.dead_after_ms",
    "console.",
    "tracing.format",
    "tracing.filter",
    "monitoring.listen",
    "etcd.listen",
    "etcd.advertise",
    "security.certs_dir",
    "security.insecure",
    "security.open_metrics",
];

struct Setting {
    name: String,
    default: Value,
    description: String,
}

impl Setting {
    fn matches(&self, prefixes: &[&str]) -> bool {
        prefixes.iter().any(|prefix| self.name.starts_with(prefix))
    }

    fn row(&self) -> [String; 4] {
        let scope = SCOPES.iter().find(|(_, prefixes)| self.matches(prefixes));
        let scope = scope.map_or("host", |(scope, _)| scope).to_owned();
        let description = self.description.replace("[`", "`").replace("`]", "`");
        [
            format!("`{}`", self.name),
            self.default_text(),
            scope,
            description,
        ]
    }

    fn default_text(&self) -> String {
        const MIB: u64 = 1 << 20;
        match self.default.as_u64() {
            _ if self.name == "checkpoint.row_cache_bytes" => "depends on memory".to_owned(),
            _ if self.default.is_null() => "unset".to_owned(),
            Some(bytes @ MIB..) if self.name.contains("bytes") => format!("`{bytes}` ({} MiB)", bytes / MIB),
            _ => format!("`{}`", self.default),
        }
    }
}

#[test]
fn the_page_is_current() {
    let defaults = serde_json::to_value(HostConfig::default()).unwrap();
    let sources = page::sources("../node/src/config") + &page::sources("../controller/src/config");
    let settings = settings_of(&sources, "HostConfig", "", &defaults);
    for prefix in SCOPES.iter().flat_map(|(_, prefixes)| *prefixes).chain(COMMON) {
        assert!(
            settings.iter().any(|setting| setting.matches(&[prefix])),
            "no setting matches {prefix}"
        );
    }
    let (common, advanced) = settings.into_iter().partition(|setting| setting.matches(COMMON));
    let [common, advanced] = [common, advanced].map(|settings: Vec<Setting>| {
        page::table(
            ["Setting", "Default", "Scope", "Description"],
            settings.iter().map(Setting::row),
        )
    });
    let text = format!(
        "{INTRODUCTION}\n## Common settings\n\n{common}## Advanced settings\n\n\
         These are for tuning, replays and debugging. Most clusters need none of them.\n\n{advanced}"
    );
    page::check("config.md", &text);
}

/// The fields of a struct and its sections, in source order. Fails unless they are those that serde sees.
fn settings_of(source: &str, type_name: &str, prefix: &str, defaults: &Value) -> Vec<Setting> {
    let opening = format!("pub struct {type_name} {{");
    let lines = source.lines().skip_while(|line| *line != opening);
    let mut defaults = defaults.as_object().unwrap().clone();
    let (mut settings, mut comment) = (Vec::new(), Vec::new());
    for line in lines.take_while(|line| *line != "}").map(str::trim) {
        comment.extend(line.strip_prefix("/// "));
        let Some((field, field_type)) = line.strip_prefix("pub ").and_then(|rest| rest.split_once(": "))
        else {
            continue;
        };
        let name = format!("{prefix}{field}");
        let default = defaults
            .remove(field)
            .unwrap_or_else(|| panic!("{name} is not serialized"));
        let description = std::mem::take(&mut comment).join(" ");
        if default.is_object() {
            let section = field_type.trim_end_matches(',');
            settings.extend(settings_of(source, section, &format!("{name}."), &default));
        } else {
            settings.push(Setting {
                name,
                default,
                description,
            });
        }
    }
    assert!(defaults.is_empty(), "not found in {type_name}: {defaults:?}");
    settings
}
