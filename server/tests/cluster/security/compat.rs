//! The secure clusters, backups and keyspace snapshots that releases stored open whole.
//!
//! `tests/compat/README.md` describes the fixtures.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use godwit_etcd::{Client, Endpoint, pb};
use serde_json::{Value, json};

use super::support::{Secure, put, refused};
use crate::compat::{columns, unpack, use_stored, wait_for_latest_version};
use crate::harness::{eventually, godwit};

struct Release {
    directory: &'static str,
    lease: i64,
    /// Parts of the output of `admin rules` and of `keyspace list`.
    rules: &'static [&'static str],
    limits: &'static [&'static str],
}

const RELEASES: [Release; 5] = [
    Release {
        directory: "tests/compat/0.2.0",
        lease: 0x73a3_fc89_5def_4b5c,
        rules: &["shop/", r#""zone""#],
        limits: &["123456789"],
    },
    Release {
        directory: "tests/compat/0.3.0",
        lease: 0x6677_e0c3_1213_c99c,
        rules: &["shop/", r#""zone""#, "orders/", "everywhere"],
        limits: &["123456789", ":2345678"],
    },
    Release {
        directory: "tests/compat/0.4.0",
        lease: 0x4359_abac_3c7c_f72c,
        rules: &["shop/", r#""zone""#, "orders/", "everywhere"],
        limits: &["123456789", ":2345678"],
    },
    Release {
        directory: "tests/compat/0.5.0",
        lease: 0x6ed2_851e_b1c2_7775,
        rules: &["shop/", r#""zone""#, "orders/", "everywhere"],
        limits: &["123456789", ":2345678"],
    },
    Release {
        directory: "tests/compat/0.6.0",
        lease: 0x7133_a1e6_1a63_b1f6,
        rules: &["shop/", r#""zone""#, "orders/", "everywhere"],
        limits: &["123456789", ":2345678"],
    },
];

#[tokio::test(flavor = "multi_thread")]
async fn released_data_directories_keep_rights_rules_and_keyspaces() {
    // One after the other, since they have the same ports.
    for release in &RELEASES {
        open_data_directories(release).await;
    }
}

async fn open_data_directories(release: &Release) {
    println!("{}", release.directory);
    let (stored, mut secure) = (unpack(release.directory), Secure::describe(3));
    use_stored(&mut secure.cluster, stored.path(), 20911);
    serve_shop(&mut secure);
    let expected = recorded(&stored.path().join("expected"));
    // The second start reads what this build has added to the old files.
    for _ in 0..2 {
        secure.cluster.hosts.iter_mut().for_each(|host| host.kill());
        (0..3).for_each(|index| secure.start_with_certificate(index));
        let fields = ["key", "value", "version", "create_revision", "mod_revision"];
        assert_eq!(native_pairs(&secure, &fields).await, expected[0]);
        let shop = secure.etcd_client(0, "client.root");
        assert_eq!(keyspace_pairs(&shop, 0).await, expected[1]);
        assert_eq!(keyspace_pairs(&shop, 12).await, expected[2]);
        let leases = shop.call(pb::LeaseLeasesRequest {}).await.unwrap().leases;
        assert_eq!(
            Vec::from_iter(leases.iter().map(|lease| lease.id)),
            [release.lease]
        );
        check_rights(&secure).await;
        let rules = secure.until_ok("admin rules --json").await;
        assert!(release.rules.iter().all(|rule| rules.contains(rule)), "{rules}");
        let listed = secure.until_ok("keyspace list --json").await;
        assert!(
            release.limits.iter().all(|limit| listed.contains(limit)),
            "{listed}"
        );
        shop.call(put("new")).await.unwrap();
        shop.call(pb::DeleteRangeRequest {
            key: "new".into(),
            ..Default::default()
        })
        .await
        .unwrap();
        let status = || async {
            serde_json::from_str::<Value>(&secure.until_ok("admin status --json").await).unwrap()
        };
        wait_for_latest_version(status).await;
        secure.until_ok("admin scrub").await;
    }
    secure.cluster.hosts.iter_mut().for_each(|host| host.kill());
}

#[tokio::test(flavor = "multi_thread")]
async fn released_backups_and_snapshots_of_keyspaces_open() {
    for release in &RELEASES {
        open_backup_and_snapshot(release).await;
    }
}

async fn open_backup_and_snapshot(release: &Release) {
    println!("{}", release.directory);
    let (stored, mut secure) = (unpack(release.directory), Secure::describe(1));
    serve_shop(&mut secure);
    let secure = secure.start().await;
    let (shop, file) = (secure.etcd_client(0, "client.root"), |name| {
        stored.path().join(name)
    });
    // Some hold a rule for a region that this cluster lacks.
    secure.ok(&format!("backup restore --widen {}", file("full").display()));
    assert_eq!(
        native_pairs(&secure, &["key", "value"]).await,
        recorded(&file("backed-up"))[0]
    );
    assert_eq!(keyspace_pairs(&shop, 0).await, recorded(&file("keyspace"))[0]);

    shop.call(put("k1")).await.unwrap();
    secure.ok(&format!(
        "keyspace import shop --replace --snapshot {}",
        file("snapshot").display()
    ));
    assert_eq!(keyspace_pairs(&shop, 0).await, recorded(&file("keyspace"))[0]);
}

fn serve_shop(secure: &mut Secure) {
    secure.cluster.hosts[0]
        .settings
        .push(format!("etcd.listen=shop={}", secure.etcd[0]));
}

async fn check_rights(secure: &Secure) {
    let (_, _, errors) = godwit(&["--connect", secure.address(), "admin", "hosts"]);
    assert!(errors.contains("requires TLS"), "{errors}");

    std::fs::write(secure.certs.0.join("ann"), "test").unwrap();
    assert_eq!(
        secure
            .until_ok("--login ann --password-file ann kv get shop/a")
            .await,
        "2\n"
    );
    secure.fails("--login ann --password-file ann kv get zed", "no read access");

    let mut web = secure.etcd_client(0, "");
    web.log_in("web", "test").await.unwrap();
    let read = pb::RangeRequest {
        key: "k7".into(),
        ..Default::default()
    };
    assert_eq!(web.call(read).await.unwrap().kvs[0].value, "v16");
    refused(web.call(put("k7")).await, "permission denied");
}

async fn native_pairs(secure: &Secure, fields: &[&str]) -> Value {
    let scan: Value = serde_json::from_str(&secure.until_ok("kv scan --json").await).unwrap();
    columns(&scan["pairs"], fields)
}

/// All pairs at a revision, in the form of etcdctl's JSON.
async fn keyspace_pairs(client: &Client, revision: i64) -> Value {
    let all = pb::RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        revision,
        ..Default::default()
    };
    let reply = eventually("the keyspace serves", || async {
        client
            .call(all.clone())
            .await
            .map_err(|status| status.to_string())
    });
    Value::from_iter(reply.await.kvs.iter().map(|pair| {
        let mut document = json!({
            "key": BASE64_STANDARD.encode(&pair.key), "value": BASE64_STANDARD.encode(&pair.value),
            "create_revision": pair.create_revision, "mod_revision": pair.mod_revision,
            "version": pair.version,
        });
        if pair.lease != 0 {
            document["lease"] = pair.lease.into();
        }
        document
    }))
}

/// The lists at the start of a file, one a line. They are JSON with single quotes.
fn recorded(file: &Path) -> Vec<Value> {
    let text = std::fs::read_to_string(file).unwrap().replace('\'', "\"");
    text.lines()
        .map_while(|line| serde_json::from_str(line).ok())
        .collect()
}
