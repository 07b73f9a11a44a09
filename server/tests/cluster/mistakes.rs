//! Mistakes that would pass in silence get an answer: text in place of base64, rounded ids, a useless version hold.

use super::command_line::{Shell, one_host};
use super::harness::{Cluster, until};
use super::http::fetch;

#[tokio::test]
async fn the_json_service_refuses_base64_that_no_encoder_writes() {
    let cluster = Cluster::start(1, 1).await;
    for (method, body, status) in [
        ("Put", r#"{"key": "YQ==", "value": null}"#, 200),
        ("Put", r#"{"key": "YQ", "value": "-_8"}"#, 200),
        ("Put", r#"{"key": "balance"}"#, 400),
        ("Put", r#"{"key": "YQ==", "value": "YR=="}"#, 400),
        ("Put", r#"{"key": "YQ="}"#, 400),
        ("Txn", r#"{"success": [{"put": {"key": "balance"}}]}"#, 400),
        ("Watch", r#"{"key": "YQ==", "resumeToken": "no"}"#, 400),
        ("Watch", r#"{"key": "YQ==", "resume_token": "no"}"#, 400),
    ] {
        let (code, said) = fetch(
            &cluster.hosts[0].address,
            &format!("POST /v1/{method}"),
            &[],
            body,
        )
        .await;
        let says_why = said.contains("invalid base64 in") && said.contains("`godwit-encoding: text`");
        assert!(code == status && (code == 200 || says_why), "{body}: {said}");
    }
}

#[tokio::test]
async fn a_null_bound_deletes_nothing() {
    let (cluster, sh) = one_host().await;
    sh.run("g kv put feed/1 unread");
    for (method, list) in [("Txn", "success"), ("Commit", "writes")] {
        for bound in ["start", "end"] {
            let body =
                format!(r#"{{"{list}": [{{"deleteRange": {{"prefix": "ZmVlZC8=", "{bound}": null}}}}]}}"#);
            let (code, said) = fetch(
                &cluster.hosts[0].address,
                &format!("POST /v1/{method}"),
                &[],
                &body,
            )
            .await;
            assert!(
                code == 400 && said.contains(&format!("`{bound}` is null")),
                "{body}: {said}"
            );
        }
    }
    assert_eq!(sh.run("g kv count"), "1\n");
}

#[tokio::test]
async fn a_large_lease_id_is_also_a_string() {
    let cluster = Cluster::start(1, 1).await;
    let (sh, id) = (Shell::new(&cluster.addresses()), "8476275225699437254");
    sh.run(&format!(
        r#"g kv lease grant k --ttl 1h --id {id}
           g kv txn - <<<'{{"then": [{{"put": "k", "value": "v", "lease": "{id}"}}]}}'
           g kv txn - <<<'{{"if": [{{"key": "k", "lease": "{id}"}}]}}'"#
    ));
    for command in ["get k", "scan", "history k", "export", "lease list"] {
        let printed = sh.run(&format!("g kv {command} --json"));
        let [all, strings] = [id, &format!(r#"_text":"{id}""#)].map(|it| printed.matches(it).count());
        assert!(strings > 0 && all == 2 * strings, "{command}: {printed}");
    }
}

#[tokio::test]
async fn a_version_hold_without_effect_says_so() {
    let cluster = Cluster::start_with(1, 1, &["cluster_version_max=99"]).await;
    until("the host warns", || {
        cluster.hosts[0].log().contains("=99 has no effect")
    })
    .await;
}

#[test]
fn a_start_after_one_as_root_names_the_owner() {
    let serve = r#""$G" serve --data-dir data --listen 127.0.0.1:0"#;
    let script = match rustix::process::geteuid().is_root() {
        true => format!(
            "chmod 755 .; install -d -o 65534 data; install -m 600 /dev/null data/identity
             setpriv --reuid 65534 --regid 65534 --clear-groups {serve}"
        ),
        false => format!("ln -s /usr/share data; {serve}"),
    };
    let message = "belongs to root, but this host runs as user";
    Shell::new(&[]).expect(1, message, &format!("unset GODWIT_CONNECT; {script}"));
}
