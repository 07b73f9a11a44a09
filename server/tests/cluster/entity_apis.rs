//! Entities through JSON and the command line. The Python package's tests cover gRPC.

use serde_json::{Value, json};

use crate::command_line::Shell;
use crate::harness::{Cluster, eventually};
use crate::http::fetch;

/// A host in `us`, one in `eu`, and the collection `users`. Nothing moves by itself.
pub(crate) async fn two_regions() -> (Cluster, Shell) {
    let mut cluster = Cluster::processes(2);
    (cluster.hosts[0].region, cluster.hosts[1].region) = ("us", "eu");
    cluster.launch().await;
    let sh = Shell::new(&cluster.addresses());
    sh.run("g collection create users; g admin pause balance");
    (cluster, sh)
}

async fn post(cluster: &Cluster, host: usize, method: &str, request: &Value) -> (u16, Value) {
    let (line, body) = (format!("POST /v1/Entity{method}"), request.to_string());
    eventually("the host serves", || async {
        match fetch(&cluster.hosts[host].address, &line, &[], &body).await {
            (503, cause) => Err(cause),
            (status, body) => Ok((status, serde_json::from_str(&body).unwrap())),
        }
    })
    .await
}

#[tokio::test]
async fn json_calls_follow_an_entity_and_name_bad_requests() {
    let (cluster, _sh) = two_regions().await;
    let call = async |host, method, request: Value| {
        let (status, response) = post(&cluster, host, method, &request).await;
        assert_eq!(status, 200, "{method}: {response}");
        response
    };
    let (ann, key) = ("users/ann", "aw==");
    let add = json!({"entity": ann, "key": key, "delta": 5, "request_id": "once"});
    assert_eq!(call(1, "Add", add.clone()).await["value"], "5");
    assert_eq!(
        call(0, "Locate", json!({"entity": ann})).await["location"]["region"],
        "eu"
    );
    let old = call(0, "Get", json!({"entity": ann, "key": key})).await;
    call(1, "Move", json!({"entity": ann, "region": "us"})).await;
    assert_eq!(call(0, "Add", add).await["value"], "5");

    let copy_if = |pair: &Value| {
        json!({
            "compare": [{"entity": ann, "unchanged": {"key": key, "token": pair["token"]}}],
            "success": [{"operation": {"put": {"key": key}}}, {"entity": "users/bob", "operation": {"put": {"key": key}}}],
            "failure": [{"entity": ann, "operation": {"get": {"key": key}}}],
        })
    };
    let failed = call(0, "Txn", copy_if(&old["pair"])).await;
    let current = &failed["results"][0]["get"]["pair"];
    assert_eq!([&current["key"], &current["modRevision"]], [key, "0"], "{failed}");
    assert_eq!(call(0, "Txn", copy_if(current)).await["succeeded"], true);
    let first = call(1, "List", json!({"collection": "users", "limit": 1})).await;
    let rest = call(1, "List", json!({"collection": "users", "start": first["next"]})).await;
    assert_eq!(
        rest["entities"],
        json!([{"id": "bob", "region": "us", "pinned": false}])
    );

    let by_version = json!({"entity": ann, "compare": {"key": key, "version": 1}});
    let stored_key = json!({"operation": {"put": {"key": "dXNlcnMvYQ=="}}});
    let own_key = json!({"entity": ann, "operation": {"put": {"key": key}}});
    for (method, request, cause) in [
        ("Get", json!({"key": key}), "entity is required"),
        ("Put", json!({"entity": ann}), "key is required"),
        (
            "Put",
            json!({"entity": ann, "key": "a2tr".repeat(1_360)}),
            "has 4080 bytes",
        ),
        ("Watch", json!({"entity": "user/ann"}), "no collection"),
        ("Scan", json!({"entity": "users/a\0"}), "256"),
        ("Move", json!({"entity": ann, "region": "mars"}), "mars"),
        ("Pin", json!({"entity": "users/eve"}), "no such entity"),
        ("Txn", json!({"compare": [by_version]}), "token"),
        ("Txn", copy_if(&json!({"token": key})), "token"),
        ("Txn", json!({"success": [{"entity": ann}]}), "kind"),
        ("Txn", json!({"success": [own_key, stored_key]}), "collection"),
    ] {
        let (status, error) = post(&cluster, 0, method, &request).await;
        assert!(
            status == 400 && error.to_string().contains(cause),
            "{request}: {error}"
        );
    }
}

#[tokio::test]
async fn a_commands_origin_is_a_zone_or_a_region() {
    let (_cluster, sh) = two_regions().await;
    for region in ["eu", "us"] {
        sh.run(&format!(
            "g kv --origin {region} --entity users/in-{region} put a 1"
        ));
    }
    let refusal = sh.run("g kv --origin mars --entity users/lost put a 1 2>&1 || true");
    assert!(refusal.contains("use one of eu, us, z1"), "{refusal}");
    assert_eq!(
        sh.run("g collection entities users"),
        "users/in-eu\teu\nusers/in-us\tus\n"
    );
}

#[tokio::test]
async fn commands_use_and_place_an_entity() {
    let (_cluster, sh) = two_regions().await;
    let ann = |script: &str| format!(r#"ann() {{ g kv --entity users/ann --origin z2 "$@"; }}; {script}"#);
    for (script, expected) in [
        ("ann put a 1; ann add a 2; ann get a", "written\n3\n3\n"),
        ("ann cas b 1 --if-absent; ann count", "written\n2\n"),
        ("ann cas b 2 --if-value 0 || echo $?", "not written\n2\n"),
        ("g kv get a || ann get c || echo $?", "2\n"),
        ("ann scan --reverse", "b\t1\na\t3\n"),
        ("g collection entities users", "users/ann\teu\n"),
        (
            "ann watch a --count 3 >log & retry grep put log; g collection pin users/ann us
             retry awk 'END { exit NR < 4 }' log; ann delete a; wait $!; cat log",
            "users/ann\tus\tpinned\ndeleted\nreset\nput\ta\t3\nreset\nput\ta\t3\ndelete\ta\n",
        ),
        ("g collection move users/ann eu", "users/ann\teu\tpinned\n"),
        ("g collection unpin users/ann", "users/ann\teu\n"),
    ] {
        assert_eq!(sh.run(&ann(script)), expected, "{script}");
    }
    let mixed = json!({
        "if": [{"entity": "users/ann", "key": "b", "value": "1"}, {"key": "b", "exists": false}],
        "then": [{"entity": "users/ann", "get": "b"}, {"put": "b", "value": "plain"}],
    });
    let done = sh.json(&format!("g kv txn --json - <<<'{mixed}'"));
    assert_eq!(done["results"][0]["pair"], json!({"key": "b", "value": "1"}));
    assert_eq!(sh.run("g kv get b"), "plain\n");
    assert_eq!(sh.json("g collection explain users/ann --json")["region"], "eu");
    assert_eq!(
        sh.json("g collection list --json")["collections"][0]["name"],
        "users"
    );
    sh.expect(64, "--lease", &ann("ann put a 1 --lease 1"));
    sh.expect(1, "COLLECTION/ID", "g kv put a 1 --entity ''");
    sh.expect(1, "refused", "g collection delete users");
    sh.run("g collection destroy users/ann; g collection delete users");
    sh.expect(1, "no collection", &ann("ann get b"));
}

#[tokio::test]
async fn bulk_commands_keep_entities_apart_from_plain_keys() {
    let cluster = Cluster::start(1, 1).await;
    let sh = Shell::new(&cluster.addresses());
    sh.run(
        r#"g collection create users; g kv put other/where/ann plain; g kv put --entity users/bob --hex ff00 80 --ttl 1h
           seq -f '{"key":"%04g","value":"v"}' 1010 | g kv import --entity users/ann"#,
    );
    sh.expect(1, "collection", "g kv delete --prefix '' --all");
    sh.expect(0, "exported 1012 keys", "g kv export >all");
    assert_eq!(
        sh.json("sed -n 2p all"),
        json!({"entity": "users/ann", "entity_key": "0001", "value": "v"})
    );
    sh.run("g kv export --entity users/ann | cmp - <(grep users/ann all)");
    sh.expect(1, "differs from --entity", "g kv import --entity users/copy all");
    let emptied = sh.run("g kv delete --entity users/ann --prefix '' --all; g collection destroy users/bob");
    assert_eq!(emptied, "deleted 1010 keys\ndeleted\n");
    sh.run(r"lines() { sed -E 's/[0-9]{13}/TIME/'; }; g kv import all; g kv export | lines | cmp - <(lines <all)");
    sh.expect(
        1,
        "line 1",
        r#"g kv import <<<'{"entity":"users","entity_key":"k","value":""}'"#,
    );
}
