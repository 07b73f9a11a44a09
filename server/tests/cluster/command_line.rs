//! The command line as shell scripts use it: pipes, exit codes, binary keys, locks and hosts that hang.

use std::process::{Command, Stdio};

use godwit_etcd::{Endpoint, pb};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::harness::{Cluster, free_address};

/// `g` is the binary, and `retry` repeats a command until it succeeds. `token` finds the token in a scan's standard error,
/// where a slow machine adds notices.
const PRELUDE: &str = r#"
g() { "$G" "$@"; }
retry() { until "$@" >/dev/null 2>&1; do sleep 0.1; done; }
token() { sed -En 's/^(snapshot|resume_token) //p' "$@"; }
trap 'kill $(jobs -p) 2>/dev/null || true' EXIT
"#;

/// Runs bash scripts in a directory of their own.
pub(crate) struct Shell {
    connect: String,
    directory: TempDir,
}

impl Shell {
    pub(crate) fn new(addresses: &[String]) -> Self {
        Self {
            connect: addresses.join(","),
            directory: tempfile::tempdir().unwrap(),
        }
    }

    /// Checks the exit code and a part of standard error, and returns standard output.
    #[track_caller]
    pub(crate) fn expect(&self, code: i32, message: &str, script: &str) -> String {
        let output = Command::new("timeout")
            .args([
                "120",
                "bash",
                "-eo",
                "pipefail",
                "-c",
                &format!("{PRELUDE}{script}"),
            ])
            .env("G", env!("CARGO_BIN_EXE_godwit"))
            .env("GODWIT_CONNECT", &self.connect)
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(code) && errors.contains(message),
            "{script}: {output:?}"
        );
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> String {
        self.expect(0, "", script)
    }

    #[track_caller]
    pub(crate) fn json(&self, script: &str) -> Value {
        serde_json::from_str(&self.run(script)).unwrap()
    }
}

pub(crate) async fn one_host() -> (Cluster, Shell) {
    let cluster = Cluster::start(1, 2).await;
    let shell = Shell::new(&cluster.addresses());
    (cluster, shell)
}

#[tokio::test]
async fn bulk_commands_cover_all_pages_and_shards() {
    let (_cluster, sh) = one_host().await;
    sh.run(r#"seq -f '{"key":"p/%04g","value":"v"}' 1010 | g kv import; g kv put --hex ff00 80"#);
    assert_eq!(sh.run("g kv count; g kv count --prefix p/"), "1011\n1010\n");
    let on_terminal = sh.run(r#"script -qec '"$G" kv scan' /dev/null"#);
    assert!(on_terminal.contains(r#"more, from "p/0101""#), "{on_terminal}");
    assert_eq!(on_terminal.matches("\tv").count(), 100);
    assert_eq!(sh.run("g kv scan").lines().count(), 1011);
    sh.expect(0, r#"more, from "p/0101""#, "g kv scan --limit 100");
    sh.expect(
        1,
        "more than 1000 keys",
        r#"g kv txn - <<<'{"then":[{"delete_range":"p","end":"q"}]}'"#,
    );
    sh.run("g kv export >all");
    sh.expect(64, "--all", "g kv delete --prefix ''");
    sh.expect(64, "--all", "g kv delete '' --end p/0003");
    assert_eq!(sh.run("g kv delete p/0001 --end p/0003"), "deleted 2 keys\n");
    assert_eq!(sh.run("g kv delete --prefix p/"), "deleted 1008 keys\n");
    assert_eq!(sh.run("g kv delete --hex 01 --end ffff"), "deleted 1 key\n");
    sh.expect(
        1,
        "line 1012: missing field `value`",
        r#"cat all - >bad <<<'{"key":"k"}'; g kv import bad"#,
    );
    assert_eq!(sh.run("g kv count"), "0\n");
    sh.run("g kv import all; g kv export | cmp - all");
    assert_eq!(sh.json("g kv delete --prefix '' --all --json")["deleted"], 1011);
    let imported = sh.run(r#"seq -f '{"key":"k","value":"%g"}' 9 | g kv import"#);
    assert_eq!(imported, "imported 9 rows, of which 8 replaced an earlier row\n");
    assert_eq!(sh.run("g kv get k"), "9\n");
    sh.run(r#"cat >counts <<<'{"if":[{"key":"k","exists":false}],"else":[{"put":"l","value":""},{"count":"a"},{"count":"x"}]}'"#);
    let results = &sh.json("g kv txn --json counts || test $? = 2")["results"];
    assert!(results[1]["value"] == 2 && results[2]["value"] == 0, "{results}");
    assert!(sh.expect(2, "", "g kv txn counts").contains("counted 2 in"));
}

#[tokio::test]
async fn a_script_gets_whole_lists() {
    let cluster = Cluster::start_with(1, 1, &["limits.scan_pairs_max=40"]).await;
    let sh = Shell::new(&cluster.addresses());
    sh.run(
        r#"for n in {1..101}; do g kv put k $n; done; for n in {1..101}; do g admin limits --homes $n; done"#,
    );
    let versions = sh.json("g kv history k --json");
    let values = versions["versions"].as_array().unwrap().iter();
    assert!(
        values
            .map(|it| it["value"].as_str().unwrap().parse::<u32>().unwrap())
            .eq((1..=101).rev())
    );
    assert_eq!(versions["more"], false);
    assert_eq!(
        sh.json("g kv history k --json --limit 50")["versions"][49]["value"],
        "52"
    );
    assert!(sh.run("g admin history").matches("homes_max").count() > 100);
    sh.run(r#"g collection create users; seq -f '{"key":"%g","value":"v"}' 101 | g kv import --entity users/ann"#);
    assert_eq!(sh.run("g collection scan users").lines().count(), 101);
}

#[tokio::test]
async fn any_bytes_pass_through_arguments_and_pipes() {
    let (_cluster, sh) = one_host().await;
    sh.run(r"echo 1 | g kv put --escaped 'a\tb'; g kv put c ''; g kv put d 3");
    assert_eq!(sh.run("g kv scan --limit 2"), "a\\tb\t1\\n\nc\t\n");
    assert_eq!(sh.run("g kv scan --keys-only"), "a\\tb\nc\nd\n");
    let keys = |limit: u32| sh.json(&format!("g kv scan --keys-only --json --limit {limit}"));
    assert_eq!(keys(2), json!({ "keys": ["a\tb", "c"], "more": true }));
    assert_eq!(keys(3), json!({ "keys": ["a\tb", "c", "d"], "more": false }));
    let page = sh.json("g kv scan --limit 1 --json");
    assert_eq!(
        json!([page["pairs"][0]["value"], page["pairs"][1], page["more"]]),
        json!(["1\n", null, true])
    );
    sh.run(r"printf '\0\377' >v; g kv put --hex ff00 <v; g kv get --raw --escaped '\xff\x00' | cmp - v");
    sh.run(r#"g kv txn - <<<'{"if":[{"key":{"hex":"ff00"},"exists":true}]}'"#);
    assert_eq!(sh.json("g kv locate --hex ff00 --json")["shard_id"], 2);
    assert_eq!(sh.run("g kv get d --connect http://$GODWIT_CONNECT/"), "3\n");
    sh.expect(64, "no value", "g kv put d");
    sh.expect(0, "standard input", "g kv put d -");
    for (code, command) in [
        (0, "kv scan"),
        (0, "kv export"),
        (0, "--help"),
        (2, "kv get x --json"),
        (1, "kv get ''"),
    ] {
        sh.expect(
            code,
            "",
            &format!("exec 3> >(true); wait $!; g {command} >&3 2>&3"),
        );
    }
}

#[tokio::test]
async fn refusals_name_the_cause_and_the_limit() {
    let (_cluster, sh) = one_host().await;
    for (message, script) in [
        ("4097 bytes; the limit is 4096", "g kv put $(printf %04097d 0) v"),
        (
            "1048577 bytes; the limit is 1048576",
            "head -c 1048577 /dev/zero | g kv put k",
        ),
        ("1048576 by default", "g kv put k --value-file /dev/zero"),
        ("must not be empty", "g kv put '' v"),
        ("366 days", "g kv lease grant k --ttl-ms 99999999999"),
        (
            "only once",
            r#"g kv txn - <<<'{"then":[{"delete":"k"},{"delete":"k"}]}'"#,
        ),
        (
            "the limit is 128",
            r#"g kv txn - <<<"{\"then\":[$(seq -s, -f '{"get":"%g"}' 129)]}""#,
        ),
        ("no earlier model", "g model rollback"),
        ("no host 9", "g admin cordon h9"),
        ("no host 9", "g admin home 1 --to 9"),
        (
            "A shard that serves needs no recovery",
            "g admin recover 1 --unsafe",
        ),
    ] {
        sh.expect(1, message, script);
    }
}

#[test]
fn a_missing_cluster_or_file_is_reported_without_waiting_for_the_deadline() {
    let mut cluster = Cluster::processes(1);
    let sh = Shell::new(&cluster.addresses());
    let errors = sh.expect(1, "", "g kv get k --deadline-ms 600000 2>&1");
    let admin_errors = sh.expect(1, "", "g admin status 2>&1");
    for text in [errors, admin_errors] {
        assert_eq!(
            (text.matches("refused").count(), text.matches(&sh.connect).count()),
            (1, 1),
            "{text}"
        );
    }
    sh.expect(64, "16384", "g init --shards 16385");
    sh.expect(
        1,
        "no.csv",
        "g serve --data-dir d --listen 127.0.0.1:0 --set balancer.rtt_matrix=no.csv",
    );
    assert_eq!(sh.run("g version"), sh.run("g --version"));
    cluster.hosts[0].start("");
    sh.expect(
        1,
        "run `godwit init`",
        "retry g admin status; g kv get k --deadline-ms 600000",
    );
    sh.run(&format!(
        "blames_no_init() {{ [[ $(g kv put k v --deadline-ms 300 --connect {},{} 2>&1) == *'run `godwit init`'* ]]; }}
         retry blames_no_init",
        sh.connect,
        free_address()
    ));
    sh.run("g init --hosts 3");
    sh.run(&format!(
        "blames_init() {{ [[ $(g kv put k v --deadline-ms 300 --connect {},{} 2>&1) == *'init --hosts'* ]]; }}
         retry blames_init",
        free_address(),
        sh.connect
    ));
}

#[test]
fn a_misplaced_subcommand_or_flag_gets_a_hint() {
    let sh = Shell::new(&[free_address()]);
    sh.expect(64, "'godwit kv put'", "g put k v");
    sh.expect(64, "'godwit admin status'", "g status");
    sh.expect(64, "kv scan --prefix", "g kv get --prefix k");
    sh.expect(64, "similar subcommand", "g admni");
}

#[test]
fn a_foreign_variable_is_ignored_and_a_misspelled_setting_is_not() {
    let sh = Shell::new(&[free_address()]);
    sh.run(
        r#"GODWIT_VERSION=1 "$G" serve --listen $GODWIT_CONNECT >log 2>&1 &
        retry g admin status; retry grep 'ignoring.*GODWIT_VERSION' log"#,
    );
    for name in ["GODWIT_DATADIR", "GODWIT_SECURITY_CERTS_DIR", "GODWIT_TLS_CERT"] {
        sh.expect(1, name, &format!("{name}=x g serve --print-config"));
    }
    assert!(
        sh.run("GODWIT_ADVERTISE=db:1 g serve --print-config")
            .contains("db:1")
    );
}

#[tokio::test]
async fn etcd_clients_at_the_native_port_learn_of_the_right_one() {
    let (_cluster, sh) = one_host().await;
    let client = godwit_etcd::Client::new(&sh.connect).unwrap();
    let status = client.call(pb::RangeRequest::default()).await.unwrap_err();
    assert!(status.message().contains("--listen-etcd"), "{status}");
    let (code, body) = super::http::fetch(&sh.connect, "POST /v3/kv/range", &[], "").await;
    assert!(code == 404 && body.contains("--listen-etcd"), "{body}");
}

#[tokio::test]
async fn an_import_takes_csv_and_an_applications_own_json() {
    let (_cluster, sh) = one_host().await;
    let value = |key: &str| sh.json(&format!("g kv get {key} --json"))["pair"]["value"].clone();
    sh.run(r#"printf 'Users\nName;ID\n"Doe; Jane";007\n' | gzip >users"#);
    sh.expect(1, "--key-field", "g kv import users");
    sh.run("g kv import users --key-field id --prefix user/; g kv import users --key-field id --value-field name");
    assert_eq!(value("user/007"), r#"{"Name":"Doe; Jane","id":"007"}"#);
    assert_eq!(value("007"), "Doe; Jane");

    let row = r#"{"n": 18446744073709551616, "lease": 1, "key": "k", "value": {"b": 1.50}}"#;
    sh.run(&format!(
        "echo '{row}' >rows; g kv import rows --ignore-field lease; g kv import rows --key-field n"
    ));
    assert_eq!(value("k"), r#"{"b": 1.50}"#);
    assert_eq!(value("18446744073709551616"), row);
    sh.expect(
        1,
        "neither a string nor a number",
        "g kv import rows --key-field value",
    );
}

#[tokio::test]
async fn an_import_takes_entities_from_csv_and_the_exports_of_mongodb_and_consul() {
    let (_cluster, sh) = one_host().await;
    sh.run(
        r"g collection create users
          printf 'entity,entity_key,value\nusers/a,name,Ann\n' | g kv import
          printf 'Entity;Key;Value\nusers/b;name;Bob\n;name;nobody\n' | g kv import",
    );
    let names = "for user in a b; do g kv --entity users/$user get name; echo; done; g kv get name";
    assert!(sh.run(names).split_whitespace().eq(["Ann", "Bob", "nobody"]));
    let own_rows = r"printf 'entity,id\nusers/c,7\n' | g kv import --key-field id";
    sh.expect(0, "selects no entity", own_rows);

    sh.run(
        r#"echo '[{"_id": {"$oid": "5f"}, "n": 1}]' | g kv import --key-field '_id.$oid' --value-field n"#,
    );
    assert_eq!(sh.run("g kv get 5f").trim(), "1");
    let consul = |value| {
        format!(
            r#"printf '[\n\t{{\n\t\t"key": "c",\n\t\t"flags": 0,\n\t\t"value": "{value}"\n\t}}\n]\n' | g kv import"#
        )
    };
    sh.expect(0, "decoded from base64", &consul("aGk="));
    sh.expect(1, "not base64", &consul("h i"));
    assert_eq!(sh.run("g kv get c").trim(), "hi");
}

#[tokio::test]
async fn an_import_takes_any_line_ends() {
    let (_cluster, sh) = one_host().await;
    for end in [r"\r", r"\r\n", r"\n"] {
        sh.run(&format!(
            r#"printf '{{"key":"%s","value":"v"}}{end}' a b >lines; g kv import lines"#
        ));
        assert_eq!(sh.run("g kv delete a --end c"), "deleted 2 keys\n");
        sh.expect(1, "line 3:", "echo x >>lines; g kv import lines");
    }
}

#[tokio::test]
async fn a_migration_can_be_waited_for() {
    let (_cluster, sh) = one_host().await;
    let shards = sh.json("g admin split 1 --at m --wait >&2; g admin shards --json");
    assert_eq!(shards["shards"].as_array().unwrap().len(), 3);
    assert!(sh.run("g admin merge 1 --wait").ends_with("is done\n"));
}

#[tokio::test]
async fn mistakes_with_backups_are_not_called_damage() {
    let (_cluster, sh) = one_host().await;
    sh.run("g backup create full; g backup create later --incremental-from full");
    for (message, arguments) in [
        ("ful: No such file", "verify ful"),
        ("ful: No such file", "create new --incremental-from ful"),
        ("the full backup first", "verify later full"),
        ("the full backup first", "restore later"),
        ("already holds a backup", "create full"),
    ] {
        let errors = sh.expect(1, "", &format!("g backup {arguments} 2>&1"));
        assert!(
            errors.contains(message) && !errors.contains("damaged"),
            "{errors}"
        );
    }
}

#[tokio::test]
async fn a_lock_excludes_others_and_its_loss_stops_the_command() {
    let (_cluster, sh) = one_host().await;
    sh.run(
        "for n in 1 2 3; do
            g lock l -- sh -c 'mkdir held && echo $GODWIT_LOCK_REVISION >>tokens && sleep .2 && rmdir held' &
         done; wait",
    );
    assert_eq!(sh.run("sort -nuc tokens; wc -l <tokens"), "3\n");
    sh.expect(7, "", "g lock l -- sh -c 'exit 7'");
    sh.expect(127, "cannot run", "g lock l --timeout 0 -- ./missing");
    sh.expect(2, "is held", r#"g lock l -- "$G" lock l --timeout 0 -- true"#);
    sh.expect(143, "", "g lock l -- sh -c 'kill $PPID; sleep 100'");
    sh.expect(2, "", "g kv get l");
    let stubborn = r#"g lock l -- sh -c 'trap "" TERM; "$G" kv delete l; (sleep 100; echo survived); true'"#;
    assert!(!sh.expect(1, "lost the lock", stubborn).contains("survived"));
    sh.expect(1, "without a lease", "g kv put data 1; g lock data -- true");
}

#[tokio::test]
async fn keep_alive_follows_a_lease_through_a_split() {
    let (_cluster, sh) = one_host().await;
    sh.expect(
        2,
        "renewing lease 7",
        r#"g kv lease grant a --ttl-ms 5000 --id 7; g kv put z v --lease 7
        "$G" kv lease keep-alive a 7 2> >(tee started >&2) &
        retry test -s started
        g admin split 1 --hex --at 6d
        g kv put --hex ff 00 --lease $(g kv lease grant --hex ff --ttl-ms 8000)
        g kv watch --hex ff --count 1
        g kv lease list --json >leases
        g kv lease revoke a 7
        wait $!"#,
    );
    let listed = sh.json("cat leases");
    let leases = listed["leases"].as_array().unwrap().iter();
    let leases =
        Value::from_iter(leases.map(|lease| json!([lease["id"], lease["key"], lease["keys_total"]])));
    assert_eq!(leases, json!([[7, "\0", 0], [7, "z", 1]]));
}

#[tokio::test]
async fn hot_shards_are_found_and_a_bundle_holds_no_keys() {
    let (_cluster, sh) = one_host().await;
    let hot = sh.json("while g kv put --hex ff 00; do sleep .1; done >/dev/null & g admin hot --json");
    assert_eq!(hot["shards"][0]["shard_id"], 2);
    assert!(
        hot["shards"][0]["writes_per_s"].as_f64() > Some(0.0) && hot["shards"][1].is_null(),
        "{hot}"
    );
    sh.run("g kv put hush hush --user hush; g admin split 1 --at hush --reason hush");
    sh.run("retry g admin shards 3; retry g admin rules prefix hush --home test; g admin support-bundle b");
    let bundle = sh.run("cat b");
    assert!(
        !bundle.contains("hush") && !bundle.contains("\"error\""),
        "{bundle}"
    );
    assert!(
        bundle.contains("godwit_ready 1") && bundle.contains("key_bytes_max"),
        "{bundle}"
    );
    sh.expect(1, "exists", "g admin support-bundle b");
}

#[tokio::test]
async fn a_hanging_host_is_reported_and_can_be_named_by_address() {
    let cluster = Cluster::start(3, 1).await;
    let mut addresses = cluster.addresses();
    addresses.reverse();
    let sh = Shell::new(&addresses);
    sh.run("retry g admin health");
    sh.expect(
        1,
        "no host of this cluster",
        &format!("g admin drain {}", free_address()),
    );
    cluster.hosts[2].signal("STOP");
    let cordoned = sh.json(&format!("g admin cordon {} --json", addresses[0]));
    assert_eq!(cordoned["host"]["address"], addresses[0]);
    let health: Value = serde_json::from_str(&sh.expect(1, "", "g admin health --json")).unwrap();
    assert_eq!(health["hosts"].as_array().unwrap().len(), 3);
    for host in health["hosts"].as_array().unwrap() {
        assert_eq!(host["healthy"], host["address"] != addresses[0], "{health}");
    }
    let output = sh.run("g admin replicas & g admin alarms & g admin hot & g admin support-bundle & wait");
    assert_eq!(output.matches("no answer within 3 s").count(), 3, "{output}");
    assert!(output.contains("2 of 3 hosts answered"), "{output}");
    cluster.hosts[1].signal("STOP");
    let alone = Shell::new(&addresses[2..]);
    assert!(
        alone
            .expect(1, "may be stale", "g admin health")
            .contains("no quorum")
    );
    assert_eq!(alone.json("g admin shards --json")["stale"], true);
    alone.run(r#""$G" backup create b 2>log & retry grep 'shard 1: no answer' log"#);
}

#[tokio::test]
async fn likely_slips_are_carried_out_with_a_warning() {
    let (_cluster, sh) = one_host().await;
    assert_eq!(
        sh.run("g admin limits --history-age 7d --dead-after 5m 2>&1 >/dev/null"),
        ""
    );
    for (warning, command) in [
        ("the new limit erased", "g admin limits --history-events 2"),
        (
            r#"region "mars""#,
            "g keyspace create a; g keyspace update a --home mars",
        ),
        (r#"region "mars""#, "g admin rules prefix p --home mars"),
    ] {
        sh.expect(0, warning, command);
    }
    sh.run(
        "g cert create-ca; g cert create-client early; g cert create-ca --rotate; g cert create-client tardy",
    );
    let said = sh.run("g cert retire-ca 2>&1 >/dev/null");
    assert!(said.contains("early.crt") && !said.contains("tardy"), "{said}");
}
