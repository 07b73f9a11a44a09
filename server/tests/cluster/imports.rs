//! `kv import` stores what its file says, or refuses the file before the first write.

use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

use client::entity::NewEntity;
use client::{Expiry, KeyRange};
use serde_json::json;

use super::collections::{create, two_regions};
use super::command_line::Shell;
use super::harness::Cluster;
use super::restores::one_host;

fn import(flags: &str, rows: &str) -> String {
    format!("g kv import {flags} <<'END'\n{rows}\nEND")
}

#[tokio::test]
async fn spaces_belong_to_keys_and_values() {
    let (_cluster, sh) = one_host().await;
    sh.run(&import("", "key,value\n k ,\t  return 0; \nk, \"a, b\" "));
    assert_eq!(
        sh.run("g kv get ' k ' --raw; g kv get k --raw"),
        "\t  return 0; a, b"
    );
    sh.expect(1, "padding or data", &import("", "key, value\na, b"));
}

#[tokio::test]
async fn an_expiry_is_honoured_in_each_spelling() {
    let (_cluster, sh) = one_host().await;
    let end_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() + 3_600;
    let date = jiff::Timestamp::from_second(end_s as i64).unwrap();
    let row = |fields: &str| format!(r#"{{"key": "k", "value": "v", {fields}}}"#);
    let expiry = |flags, rows: &str| {
        sh.run(&format!("g kv put k old; {}", import(flags, rows)));
        sh.json("g kv get k --json")["pair"]["expires_at_ms"].as_u64()
    };
    for (flags, rows) in [
        ("", row(r#""db": 0, "ttl": 3600, "type": "string""#)),
        ("", row(r#""pttl": 3600000"#)),
        ("", row(r#""ttl": 3599.998"#)),
        ("", row(&format!(r#""ttl": {end_s}000"#))),
        ("", row(&format!(r#""ttl": 5, "expireat": {end_s}.5"#))),
        ("", row(&format!(r#""expiration": {end_s}"#))),
        ("", row(&format!(r#""expiration": "{date}""#))),
        ("", row(r#""expiration": 4000000000, "expirationTtl": "3600""#)),
        ("", row(&format!(r#""expireAt": {{"$date": "{date}"}}"#))),
        ("", row(&format!(r#""ttl": {{"N": "{end_s}"}}"#))),
        (
            "--expiry-field ttl.N",
            row(&format!(r#""ttl": {{"N": "{end_s}"}}"#)),
        ),
        ("--expiry-field expires_in", row(r#""expires_in": 3600"#)),
        (
            "--expiry-field meta.ttl_ms",
            row(r#""meta": {"ttl_ms": 3600000}"#),
        ),
        ("", "Key;Value;TTL\nk;v;3600.0".to_owned()),
        ("--key-field key", row(r#""ttl": 3600"#)),
        (
            "--value-field value",
            row(&format!(r#""expires_at_ms": {end_s}000"#)),
        ),
        (
            "--key-field id --expiry-field until",
            format!("id,until\nk,{date}"),
        ),
    ] {
        let found = expiry(flags, &rows);
        assert!(
            found.is_some_and(|ms| (ms / 1_000).abs_diff(end_s) < 600),
            "{rows}: {found:?}"
        );
    }
    for (flags, rows) in [
        ("", row(r#""ttl": -1"#)),
        ("", row(r#""expiration": null"#)),
        ("--ignore-field ttl", row(r#""ttl": 0"#)),
        (
            "--key-field card --expiry-field none",
            format!("card,expiration\nk,{date}"),
        ),
    ] {
        assert_eq!(expiry(flags, &rows), None, "{rows}");
    }
    sh.expect(
        0,
        "1 row with an expiry in the past",
        &import("", &row(r#""ttl": -2"#)),
    );
}

#[tokio::test]
async fn a_possible_expiry_is_refused_until_a_flag_decides() {
    let (_cluster, sh) = one_host().await;
    sh.run("g collection create sessions");
    let (whole, part) = (
        "--key-field Item.id.S",
        "--key-field Item.id.S --value-field Item.id.S",
    );
    let item = r#"{"Item": {"id": {"S": "k"}, "ttl": {"N": "4000000000"}}}"#;
    let row = |fields: &str| format!(r#"{{"key": "k", {fields}}}"#);
    let at = |value: &str| row(&format!(r#""meta": {{"expiresAt": {value}}}"#));
    let mut cases = vec![
        (whole, item.to_owned(), "Item.ttl"),
        (part, item.to_owned(), "Item.ttl"),
        ("--key-field id", "id,ttl\nk,4000000000".to_owned(), "ttl"),
        (
            "",
            row(r#""value": {"cookie": {"expires": 4000000000000}}"#),
            "value.cookie.expires",
        ),
        (
            "--key-field key",
            row(r#""tokens": [{"valid_until": 4e9}]"#),
            "tokens.0.valid_until",
        ),
    ];
    cases.extend(
        [
            "4000000000000000",
            r#""2096-10-02 07:06:40 UTC""#,
            r#"{"$date": "2096-10-02T07:06:40Z"}"#,
            r#"{"$date": {"$numberLong": "4000000000000"}}"#,
            r#"{"timestampValue": "2096-10-02T08:06:40+01:00"}"#,
            r#"{"__datatype__": "timestamp", "value": {"_seconds": 4000000000, "_nanoseconds": 0}}"#,
        ]
        .map(|value| ("--key-field key", at(value), "meta.expiresAt")),
    );
    let expiry = |flags: String, rows: &str| {
        sh.run(&import(&flags, rows));
        let pair = &sh.json("g kv get k --json; g kv delete k >&2")["pair"];
        pair["expires_at_ms"].as_u64()
    };
    for (flags, rows, path) in cases {
        sh.expect(
            1,
            &format!("Pass --expiry-field {path} to"),
            &import(flags, &rows),
        );
        assert_eq!(sh.run("g kv count"), "0\n");
        let found = expiry(format!("{flags} --expiry-field {path}"), &rows);
        assert_eq!(found, Some(4_000_000_000_000), "{rows}");
    }
    for (flags, rows) in [
        (format!("{part} --expiry-field none"), item.to_owned()),
        (format!("{whole} --ignore-field item.ttl"), item.to_owned()),
        ("--key-field key".to_owned(), at(r#"null, "expired": false"#)),
        (
            "--key-field key --expiry-field meta.expiresAt".to_owned(),
            at(r#"{"NULL": true}"#),
        ),
        (String::new(), row(r#""ttl": -1, "value": {"expires": 4e9}"#)),
    ] {
        assert_eq!(expiry(flags, &rows), None, "{rows}");
    }
    let with_unit = import(
        "--key-field key --expiry-field ttl",
        &row(r#""ttl": {"value": 3, "unit": "d"}"#),
    );
    sh.expect(1, "not a positive number of seconds", &with_unit);

    let (columns, table) = ("--collection sessions --entity-field id", "id,ttl\n1,600");
    sh.expect(1, "--expiry-field ttl", &import(columns, table));
    sh.run(&import(&format!("{columns} --expiry-field none"), table));
    assert_eq!(sh.run("g kv get --entity sessions/1 ttl"), "600\n");
}

#[tokio::test]
async fn the_rows_within_an_indented_export_are_imported() {
    let (_cluster, sh) = one_host().await;
    let scan = json!({ "Items": [{ "id": { "S": "a" }, "color": { "S": "red" } }], "Count": 1 });
    sh.run(&import(
        "--key-field id.S --value-field color.S",
        &format!("{scan:#}"),
    ));
    assert_eq!(sh.run("g kv scan"), "a\tred\n");

    let collections = json!({ "users": { "u1": { "name": "Ann" } }, "cars": { "c1": { "seats": 2 } } });
    let dump = json!({ "__collections__": collections });
    let (dump, users) = (format!("{dump:#}"), "'__collections__.users.*'");
    sh.expect(1, users, &import("", &dump));
    sh.run(&import(&format!("--key-field {users}"), &dump));
    assert_eq!(sh.json("g kv get u1"), json!({ "name": "Ann" }));
    sh.run(&import("--key-field '__collections__.cars.*.seats'", &dump));
    assert_eq!(sh.json("g kv get 2"), json!({ "seats": 2 }));
    sh.run("g collection create users");
    sh.run(&import(
        &format!("--collection users --entity-field {users}"),
        &dump,
    ));
    assert_eq!(sh.run("g kv scan --entity users/u1"), "name\tAnn\n");
}

#[tokio::test]
async fn an_encoding_is_honoured_in_each_spelling() {
    let (_cluster, sh) = one_host().await;
    for (rows, value) in [
        (r#"[{"key": "k", "flags": "0", "value": "QW5u"}]"#, "Ann"),
        (r#"[{"key": "k", "flags": 0.0, "value": "Qm9i"}]"#, "Bob"),
        (r#"[{"Key": "k", "Flags": 0, "Value": null, "LockIndex": 0}]"#, ""),
        ("key,flags,value\nk,0,QW5u", "Ann"),
        ("key,flags,value\nk,,a b", "a b"),
        (r#"[{"key": "k", "value": "Qm9i", "base64": true}]"#, "Bob"),
        (r#"[{"key": "k", "value": "Qm9i", "base64": false}]"#, "Qm9i"),
        ("key,value,Encoding\nk,QW5u,BASE64", "Ann"),
        ("key,value,encoding\nk,QW5u,embstr", "QW5u"),
    ] {
        sh.run(&import("", rows));
        assert_eq!(sh.run("g kv get k --raw"), value, "{rows}");
    }
}

#[tokio::test]
async fn a_faulty_pipe_is_refused_before_the_first_write() {
    let (_cluster, sh) = one_host().await;
    sh.run(r#"g collection create users; seq -f '{"key": "%g", "value": "v"}' 600 >good"#);
    for (fields, message) in [
        (r#""ttl": "soon""#, "not a positive number of seconds"),
        (r#""ttl": 0"#, "not a positive number of seconds"),
        (r#""ttl": "3.600""#, "thousands or a fraction"),
        (r#""ttl": 1900000000"#, "below 31 years"),
        (r#""expiration": 600"#, "not a Unix time"),
        (r#""expires_in": 600"#, "may be an expiry"),
        (r#""base64": true"#, "not base64"),
        (r#""base64": "maybe""#, "not true or false"),
        (r#""encoding": "gzip""#, "not base64, hex or utf-8"),
        (r#""entity": "users/a/b""#, "line 601: the entity \"users/a/b\""),
        (r#""entity": "cars/a""#, "line 601: the entity \"cars/a\""),
    ] {
        let row = format!(r#"{{"key": "k", "value": "balance", {fields}}}"#);
        sh.expect(1, message, &format!("cat good - <<<'{row}' | g kv import"));
    }
    for (row, message) in [
        (r#"{"key": "k", "value": null}"#, "\"value\" is null"),
        (r#"{"key": {"$oid": "5f"}, "value": "v"}"#, "such as \"key.$oid\""),
        (r#"{"key": "users/ann", "value": "v"}"#, "--entity-field"),
        (r#"{"key": "k", "value": "QW5u", "flags": 0}"#, "only some rows"),
        (
            r#"{"key": "k", "value": "true", "flags": null}"#,
            "flags are empty",
        ),
        (
            r#"{"key": "k", "value": "QW5u", "flags": 0, "cas": 1}"#,
            "has the field \"cas\"",
        ),
    ] {
        sh.expect(1, message, &format!("cat good - <<<'{row}' | g kv import"));
    }
    sh.expect(1, "no row has the field", "g kv import good --expiry-field until");
    assert_eq!(sh.run("g kv count"), "0\n");
}

#[tokio::test]
async fn only_a_long_pipe_needs_a_temporary_directory() {
    let (_cluster, sh) = one_host().await;
    sh.run(&format!(
        "export TMPDIR=/absent; {}",
        import("", "key,value\nk,v")
    ));
    sh.run(r#"{ echo key,value; for key in $(seq 20); do printf '%s,%0900000d\n' $key 0; done; } >long"#);
    sh.expect(1, "see TMPDIR", "export TMPDIR=/absent; g kv import <long");
    assert_eq!(sh.run("cat long | g kv import"), "imported 20 rows\n");
}

#[tokio::test]
async fn dropped_fields_and_replaced_rows_are_reported() {
    let (_cluster, sh) = one_host().await;
    let script = "{ echo user,key,value; for user in a b c; do seq -f $user,%g,v 700; done; } | g kv import --json 2>said";
    let result = sh.json(script);
    assert!(
        result["imported"] == 2_100 && result["replaced"] == 1_400,
        "{result}"
    );
    assert_eq!(
        sh.run("cat said"),
        "godwit: warning: these fields are dropped: \"user\"\n"
    );
    let merged = import("", "Entity,key,value\nusers/a,city,Paris\n,name,Ann");
    sh.expect(
        0,
        "line 3: a row with an empty",
        &format!("g collection create users; {merged}"),
    );
    sh.run(&import(
        "",
        r#"{"Entity": "users/a", "Key": "name", "Value": "Ann"}"#,
    ));
    assert_eq!(sh.run("g kv get --entity users/a name"), "Ann\n");
}

#[tokio::test]
async fn leased_keys_and_locks_never_become_permanent() {
    let (_cluster, sh) = one_host().await;
    sh.run(
        r#"g kv put plain v; g kv put worker v --lease "$(g kv lease grant worker --ttl 1h)"
           g lock leader -- "$G" kv export >all; g kv delete --prefix '' --all
           echo '{"Key": "held", "Value": "", "Flags": 0, "LockIndex": 1, "Session": "adf4"}' >consul"#,
    );
    for flags in ["", "--key-field key", "--value-field value"] {
        sh.expect(
            0,
            "2 keys with a lease: skipped",
            &format!("g kv import all {flags}"),
        );
    }
    assert_eq!(sh.json("g kv import consul --json")["skipped_leased"], 1);
    for row in [
        r#"{"key": "k", "value": "v", "lease_text": "7"}"#,
        r#"{"Key": "k", "Value": "", "Flags": 0, "Session": "adf4"}"#,
    ] {
        sh.expect(0, "1 key with a lease: skipped", &import("", row));
    }
    assert_eq!(sh.run("g kv scan --keys-only"), "plain\n");
}

#[tokio::test]
async fn an_export_of_entities_is_no_table_of_columns() {
    let (_cluster, sh) = one_host().await;
    sh.run(
        "g collection create users; g kv put --entity users/a name Ann; g kv put --entity users/a city Paris
         g kv export >all; g collection destroy users/a
         g kv import all --entity-field entity; g kv export | cmp - all",
    );
}

#[tokio::test]
async fn a_table_becomes_entities_in_their_regions() {
    let cluster = two_regions().await;
    let sh = Shell::new(&cluster.addresses());
    sh.expect(1, "--entity-field", &import("", "id,name\n1,Ann"));
    sh.expect(
        1,
        "see --collection",
        &import("--entity-field id", "id,name\n1,Ann"),
    );
    let flags = "--collection users --entity-field id";
    let placing = format!("{flags} --region-field home");
    sh.expect(
        1,
        "line 3: \"mars\" is not among",
        &import(&placing, "id,home\n1,b\n2,mars"),
    );
    assert_eq!(sh.run("g kv export"), "");
    let said = sh.run(&import(&placing, "ID,name,home\n1,Ann,b\n2,Bo,b\n2,Bob,A\n3,Cy,"));
    assert_eq!(said, "imported 4 rows, of which 1 replaced an earlier row\n");
    sh.run(&import(flags, "id,key,value\n1,cart,3"));
    sh.run(&import(
        flags,
        r#"[{"id": 4, "tags": [1.50], "name": null}, {"id": 5}]"#,
    ));
    for (id, region) in [(1, "b"), (2, "a")] {
        let found = sh.json(&format!("g collection explain users/{id} --json"));
        assert_eq!(found["region"], json!(region));
    }
    let keys =
        sh.run("for id in 1 2 4 5; do g kv scan --entity users/$id; done; g collection destroy users/5");
    assert_eq!(
        keys,
        "cart\t3\nhome\tb\nname\tAnn\nhome\tA\nname\tBob\ntags\t[1.50]\ndeleted\n"
    );
}

/// How many transactions have written the keys of a prefix in one shard.
async fn revisions(cluster: &Cluster, prefix: &'static str) -> usize {
    let scan = cluster.client().await.scan(KeyRange::prefix(prefix), usize::MAX);
    let pairs = scan.collect().await.unwrap();
    BTreeSet::from_iter(pairs.iter().map(|pair| pair.mod_revision)).len()
}

/// Defines `rows`, which prints the lines of an export without their syntax.
const ROWS: &str = r#"rows() { g kv export "$@" | sed -E 's/"[a-z_]+"://g; s/[{}"]//g'; }"#;

#[tokio::test]
async fn keys_and_entities_are_written_in_batches_unless_the_cluster_refuses_them() {
    for (actions_max, keys, entities) in [(128, 3, 3), (4, 300, 100)] {
        let limit = format!("limits.transaction_actions_max={actions_max}");
        let cluster = Cluster::start_with(1, 1, &[&limit]).await;
        let sh = Shell::new(&cluster.addresses());
        create(&cluster.admin()).await;
        let said = sh.run(&format!(
            "{ROWS}; seq -f k%03g,v 300 >keys; {{ echo key,value; shuf keys; }} | g kv import; rows | cmp - keys"
        ));
        assert_eq!(said, "imported 300 rows\n");
        assert_eq!(revisions(&cluster, "k").await, keys);
        // The second import finds the entities, and the third only some.
        for (value, count) in [("new", 100), ("old", 100), ("mixed", 150)] {
            let said = sh.run(&format!(
                "{ROWS}; seq -f users/%03g,name,{value} {count} >users
                 {{ echo entity,key,value; shuf users; }} | g kv import; rows --prefix users/ | cmp - users"
            ));
            assert_eq!(said, format!("imported {count} rows\n"));
            if count == 100 {
                assert_eq!(revisions(&cluster, "users/where/").await, entities);
            }
        }
        sh.run("g collection check users");
    }
}

#[tokio::test]
async fn the_last_row_wins_within_a_window_and_across_windows() {
    let cluster = Cluster::start(1, 2).await;
    let sh = Shell::new(&cluster.addresses());
    create(&cluster.admin()).await;
    // Each value of `fill` is as large as a value may be, and four of them end a window.
    let result = sh.json(
        r#"row() { printf '{"entity": "%s", "key": "%s", "value": "%s", "ttl": %s}\n' "$@"; }
           both() { row '' "$@"; row users/a "$@"; }
           fill() { for key in "$@"; do both $key "$(printf %01048576d 0)" -1; done; }
           { both near 1 3600; both far 1 -1; both near 2 -1; fill a b z; both far 2 -1; both far 3 3600; } >rows
           g kv import rows --json"#,
    );
    assert!(result["imported"] == 16 && result["replaced"] == 6, "{result}");
    for entity in ["", "--entity users/a"] {
        for (key, value, expires) in [("near", "2", false), ("far", "3", true)] {
            let found = sh.run(&format!("g kv get {entity} {key} --raw"));
            let line = sh.run(&format!("g kv export {entity} --prefix {key}"));
            assert_eq!(
                (&found[..], line.contains("expires_at_ms")),
                (value, expires),
                "{line}"
            );
        }
        let sizes = format!("for key in a b z; do g kv get {entity} $key --raw; done | wc -c");
        assert_eq!(sh.run(&sizes).trim(), (3 << 20).to_string());
    }
}

#[tokio::test]
async fn the_first_refused_row_is_named_and_those_before_it_are_written() {
    let cluster = Cluster::start(1, 2).await;
    let sh = Shell::new(&cluster.addresses());
    create(&cluster.admin()).await;
    // Keys descend, so the later of the two long keys is met first.
    for (header, row, prefix) in [
        ("key,value", "k%04g,v", "k"),
        ("entity,key,value", "users/%04g,k,v", "users/"),
    ] {
        let said = sh.run(&format!(
            r#"{ROWS}; {{ echo {header}; seq -f {row} 1000 -1 1; }} | sed -E "401s/,v/$(printf %05000d 0),v/; 901s/,v/$(printf %05000d 0),v/" >all
               if g kv import all 2>said; then exit 1; fi
               rows --prefix {prefix} >found; tail -n 399 found | cmp - <(sed -n 2,400p all | tac)
               grep -F "imported $(wc -l <found) rows before the error" said"#
        ));
        assert!(said.contains("(line 401): too large"), "{said}");
    }
}

#[tokio::test]
async fn an_entity_may_be_wider_than_a_transaction_or_return_after_its_deletion() {
    let cluster = two_regions().await;
    let sh = Shell::new(&cluster.addresses());
    let said = sh.run(
        r#"for id in gone stays; do g kv put --entity users/$id old 1; g collection move users/$id a; done >&2
           g collection destroy users/gone >&2
           { echo id,home,$(seq -s, -f c%g 300); for id in gone stays new; do echo $id,b,$(seq -s, 300); done
             echo near,a,$(seq -s, 300); } | g kv import --collection users --entity-field id --region-field home"#,
    );
    assert_eq!(said, "imported 4 rows\n");
    for (id, region, keys) in [
        ("gone", "b", 301),
        ("stays", "b", 302),
        ("new", "b", 301),
        ("near", "a", 301),
    ] {
        let found = sh.json(&format!("g collection explain users/{id} --json"));
        assert_eq!(found["region"], json!(region), "{id}");
        let lines = sh.run(&format!("g kv export --entity users/{id}"));
        assert_eq!(lines.lines().count(), keys, "{id}");
    }
    sh.run("g collection check users");
}

#[tokio::test(flavor = "multi_thread")]
async fn entities_that_two_callers_create_in_two_regions_exist_once() {
    let cluster = two_regions().await;
    let (client, sh) = (cluster.client().await, Shell::new(&cluster.addresses()));
    for round in 0..5 {
        let entities = Vec::from_iter((0..20).map(|id| {
            NewEntity {
                entity: client
                    .entity("users", &format!("{round}-{id}"))
                    .unwrap()
                    .passive(),
                pairs: vec![("k".into(), "v".into(), Expiry::Never)],
            }
        }));
        let (in_a, in_b) = tokio::join!(
            client.create_entities(&entities, Some("a")),
            client.create_entities(&entities, Some("b"))
        );
        for ((new, in_a), in_b) in entities.iter().zip(in_a.unwrap()).zip(in_b.unwrap()) {
            let region = new.entity.locate().await.unwrap().unwrap().region;
            assert_eq!((in_a, in_b), (region == "a", region == "b"));
        }
    }
    assert_eq!(
        sh.run("g collection check users >&2; g kv export")
            .lines()
            .count(),
        100
    );
}

#[tokio::test]
async fn an_import_tries_ordinary_puts_before_it_fails_for_memory() {
    let mut cluster = Cluster::processes(1);
    cluster.launch().await;
    let (sh, host) = (Shell::new(&cluster.addresses()), &mut cluster.hosts[0]);
    host.kill();
    host.settings.push("limits.memory_bytes_max=12MiB".to_owned());
    host.start("");
    // An import may run out of time before its host answers, but none may succeed.
    let said = sh.run(
        "retry g kv count; until { g admin alarms || true; } | grep NOMEMORY >&2; do sleep 0.1; done
         { echo key,value; seq -f %g,v 2000; } >rows
         until grep -qs 'continuing key by key' said && grep -q '(line 2)' said; do
             if g kv import rows --deadline-ms 1000 2>said; then exit 1; fi
         done
         cat said",
    );
    for part in [
        "continuing key by key",
        "(line 2)",
        "imported 0 rows before the error",
    ] {
        assert!(said.contains(part), "{said}");
    }
}
