//! From plaintext to `require` under load.

use super::support::{Load, Secure, refused};
use crate::harness::{eventually, godwit};

#[tokio::test(flavor = "multi_thread")]
async fn a_running_cluster_becomes_secure_without_a_failed_operation() {
    let mut secure = Secure::describe(3);
    let metrics = secure.cluster.hosts[0].monitor();
    // The console holds connections of the host's own.
    secure.cluster.hosts[0]
        .settings
        .push("console.listen=127.0.0.1:0".to_owned());
    secure.cluster.launch().await;
    let mut old_clients = Load::default();
    old_clients.add_native(secure.cluster.client().await, "old");
    secure.fails("admin status", "plaintext, not TLS");
    for index in 0..3 {
        if index == 2 {
            secure.fails("security mode require", "is not ready for TLS");
        }
        secure.cluster.hosts[index].signal("TERM");
        secure.cluster.hosts[index].wait_for_end();
        secure.start_with_certificate(index);
        secure
            .until_ok(&format!(
                "--connect {} admin hosts",
                secure.cluster.hosts[index].address
            ))
            .await;
    }
    let in_plaintext = |line: &str| {
        godwit(&Vec::from_iter(
            line.split(' ').chain(["--connect", secure.address()]),
        ))
        .2
    };
    assert!(in_plaintext("admin status").contains("still serves plaintext"));
    assert!(in_plaintext("security mode require").contains("authentication required"));

    secure.add_user("ann", &["readwrite new"]);
    secure.ok("keyspace create default");
    let (ann, mut new_clients) = (secure.client(secure.tls("client.ann")).await, Load::default());
    new_clients.add_native(ann.clone(), "new");
    (0..3).for_each(|host| new_clients.add_etcd(secure.etcd_client(host, "client.root")));
    let token = secure.ok("--login ann --password-file password security token");
    secure.ok("security mode observe");
    assert_eq!(
        secure
            .https(
                "",
                secure.address(),
                "POST /v1/Scan {}",
                &[("authorization", token.trim())]
            )
            .await
            .0,
        401
    );
    assert!(in_plaintext("user add mallory --role admin --no-password").contains("requires TLS"));
    secure.ok("--login ann admin hosts");
    secure
        .audited("access", &["would_refuse", "user ann", "viewer"])
        .await;
    ann.get("old").await.unwrap();
    old_clients.finish().await;
    eventually("no plaintext is left", || async {
        let (_, text) = crate::http::fetch(&metrics, "GET /metrics", &[], "").await;
        text.contains("godwit_connections_plaintext 0")
            .then_some(())
            .ok_or(text)
    })
    .await;
    let plaintext = secure.cluster.client().await;
    plaintext.get("old").await.unwrap();

    secure.ok("security mode require");
    refused(ann.get("old").await, "no read access");
    // The client retries until its deadline, and names the cause only if a host has answered by then.
    let impatient = plaintext.with_deadline(std::time::Duration::from_secs(2));
    eventually("the refusal of plaintext names its cause", || async {
        let error = impatient.get("old").await.map(drop).unwrap_err().to_string();
        error.contains("requires TLS").then_some(()).ok_or(error)
    })
    .await;
    secure.ok("admin scrub");
    secure.ok("security mode off");
    plaintext.get("old").await.unwrap();
    new_clients.finish().await;
    secure.audited("changes", &["user root", "mode to off"]).await;
}
