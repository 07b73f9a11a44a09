//! Nothing is open to a network, or shown to every client, by default.

use std::process::Command;

use godwit_localcluster::need;

use super::support::Secure;
use crate::harness::{Cluster, eventually, free_address, godwit, write_all};

/// In a network namespace of its own, where the address 192.0.2.1 exists.
fn in_namespace(script: &str) -> String {
    let set_up = "ip link set lo up && ip addr add 192.0.2.1 dev lo";
    let secure = Secure::describe(1);
    secure.ok("cert create-host open 192.0.2.1");
    let functions = r#"
        within() { for _ in $(seq 300); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done; echo "never: $*"; exit; }
        serve() { "$G" serve --data-dir data --listen 192.0.2.1:7420 "$@" >log 2>&1 & host=$!; }
        stop() { kill -KILL $host; wait $host; }
        trap stop EXIT
        export GODWIT_CONNECT=192.0.2.1:7420"#;
    let output = Command::new("unshare")
        .args(["-rn", "sh", "-c", &format!("{set_up}\n{functions}\n{script}")])
        .env("G", env!("CARGO_BIN_EXE_godwit"))
        .current_dir(&secure.certs.0)
        .output()
        .unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn a_listener_beyond_loopback_needs_certificates_or_the_flag() {
    if need::lacks(&[need::NETWORK_NAMESPACES]) {
        return;
    }
    let script = r#"
        refused() { timeout 20 "$G" serve --data-dir data "$@" 2>&1 | grep -e --certs-dir | grep -c -e --insecure; }
        serve --insecure
        within "$G" init --replication-factor 1
        within "$G" kv put k v
        "$G" admin alarms | grep -c EXPOSED
        stop
        refused --listen 192.0.2.1:7420
        refused --listen 0.0.0.0:7420 --advertise 192.0.2.1:7420
        refused --listen 127.0.0.1:7420 --listen-etcd 192.0.2.1:2379
        refused --listen 127.0.0.1:7420 --listen-console 192.0.2.1:8080
        is_exposed() { "$G" --certs-dir . admin alarms | grep -q EXPOSED; }
        is_closed() { "$G" --certs-dir . admin status && ! is_exposed; }
        serve --certs-dir .
        within is_exposed
        within "$G" --certs-dir . security mode require
        within is_closed
        echo done"#;
    assert_eq!(in_namespace(script), "0\n1\n1\n1\n1\ndone\n");
}

#[test]
fn the_flag_opens_no_keyspace_with_a_client_ca_and_one_with_passwords_raises_the_alarm() {
    if need::lacks(&[need::NETWORK_NAMESPACES, need::CURL]) {
        return;
    }
    let script = r#"
        timeout 20 "$G" serve --data-dir data --listen 192.0.2.1:7420 --insecure \
            --listen-etcd 127.0.0.1:2379 --etcd-trusted-ca-file ca.crt \
            --etcd-cert-file host.open.crt --etcd-key-file host.open.key 2>&1 |
            grep -c 'keyspace default demands client certificates'
        serve --insecure --listen-etcd 127.0.0.1:2379
        within "$G" init --replication-factor 1
        auth() { within curl -f --noproxy '*' "127.0.0.1:2379/v3/auth/$1" -d "$2"; }
        auth user/add '{"name": "root", "password": "sesame"}'
        auth role/add '{"name": "root"}'
        auth user/grant '{"user": "root", "role": "root"}'
        auth enable '{}'
        is_exposed() { "$G" admin alarms | grep -q 'gives keyspace default'; }
        within is_exposed
        echo done"#;
    assert_eq!(in_namespace(script), "1\ndone\n");
}

/// The address is reserved for documentation, so no machine could bind it.
#[test]
fn the_refusal_comes_before_anything_is_stored() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let serve = ["serve", "--data-dir", data.to_str().unwrap()];
    let (code, _, errors) = godwit(&[&serve[..], &["--listen", "192.0.2.1:7420"]].concat());
    assert!(
        code != Some(0) && errors.contains("--certs-dir") && errors.contains("--insecure"),
        "{errors}"
    );
    assert!(!data.exists());
    let metrics = ["--listen", &free_address(), "--listen-metrics", "192.0.2.1:9420"];
    assert!(
        godwit(&[&serve[..], &metrics].concat())
            .2
            .contains("cannot listen")
    );
}

fn tokens() -> Vec<String> {
    let token = |number: u128| number.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    (1..=400)
        .map(|number| format!("{:032x}", token(number)))
        .collect()
}

async fn assert_boundaries_hide_tokens(cluster: &Cluster, shards_min: usize) {
    let shards = eventually("the shard is split", || async {
        let shards = cluster
            .admin()
            .shards(Default::default())
            .await
            .map_err(|error| error.to_string())?
            .shards;
        (shards.len() >= shards_min)
            .then_some(shards)
            .ok_or("too few".to_owned())
    })
    .await;
    for shard in shards {
        let start = String::from_utf8_lossy(&shard.start).into_owned();
        assert!(
            tokens().iter().all(|token| !start.contains(&token[..12])),
            "{start}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn splits_by_size_show_no_key_and_no_entity() {
    let cluster = Cluster::start_with(1, 1, &["shards.bytes_max=200000"]).await;
    let keys = Vec::from_iter(tokens().iter().map(|token| format!("sessions/{token}")));
    let (client, value) = (cluster.client().await, "v".repeat(1_000));
    write_all(&client, &keys, &value).await;
    assert_boundaries_hide_tokens(&cluster, 3).await;

    cluster.admin().create_collection("users").await.unwrap();
    let client = cluster.client().await;
    for token in &tokens()[..40] {
        let entity = client.entity("users", token.as_str()).unwrap();
        for field in 0..8 {
            entity
                .put(format!("field{field}"), value.repeat(2))
                .await
                .unwrap();
        }
    }
    assert_boundaries_hide_tokens(&cluster, 6).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn splits_by_load_show_no_key() {
    let cluster = Cluster::start_with(1, 1, &["shards.accesses_max_per_s=100"]).await;
    let (client, tokens) = (cluster.client().await, tokens());
    let load = async {
        loop {
            futures_util::future::join_all(
                tokens.iter().map(|token| client.get(format!("sessions/{token}"))),
            )
            .await;
        }
    };
    tokio::select! {
        () = assert_boundaries_hide_tokens(&cluster, 3) => {}
        () = load => {}
    }
}
