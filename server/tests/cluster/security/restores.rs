//! A restore leaves no data less protected than it was.

use godwit_etcd::{Endpoint, pb};

use super::support::{Secure, put, refused};
use crate::command_line::Shell;
use crate::harness::{Cluster, godwit};

#[tokio::test(flavor = "multi_thread")]
async fn users_revocations_and_auth_come_back() {
    let mut secure = Secure::describe(1).start().await;
    secure.add_user("ann", &["read --prefix public/"]);
    secure.add_user("eve", &["read --prefix public/"]);
    Shell::new(&secure.cluster.addresses()).expect(
        0,
        "is locked out",
        &format!(
            "cd {}; g --certs-dir . cert revoke client.eve.crt",
            secure.certs.0.display()
        ),
    );
    for line in [
        "kv put public/k v",
        "keyspace create default",
        "cert create-client guest --keyspace default",
        "user --keyspace default add root --role root --no-password",
        "user --keyspace default add guest --no-password",
    ] {
        secure.ok(line);
    }
    secure
        .etcd_client(0, "client.root")
        .call(pb::AuthEnableRequest::default())
        .await
        .unwrap();
    secure.ok("backup create saved");

    secure.cluster.hosts[0].kill();
    std::fs::remove_dir_all(secure.cluster.hosts[0].folder.join("data")).unwrap();
    let secure = secure.start().await;
    secure.ok("backup restore saved");
    secure.ok("--login ann --password-file password kv get public/k");
    secure.fails("--login ann kv get private/k", "no read access");
    secure.fails("--login eve kv get public/k", "revoked");
    let (root, guest) = (
        secure.etcd_client(0, "client.root"),
        secure.etcd_client(0, "keyspace.default.guest"),
    );
    refused(guest.call(put("k")).await, "permission denied");

    root.call(pb::AuthDisableRequest::default()).await.unwrap();
    secure.ok("user --keyspace default grant-role guest root");
    secure.ok("user --keyspace default add newcomer --no-password");
    secure.ok("user delete ann");
    secure.ok("backup restore saved --into-non-empty");
    refused(guest.call(put("k")).await, "permission denied");
    secure.ok("user --keyspace default list newcomer");
    secure.fails("user list ann", "no such user");

    let (open, saved) = (Cluster::start(1, 1).await, secure.certs.0.join("saved"));
    let restore = [
        "--connect",
        &open.hosts[0].address,
        "backup",
        "restore",
        saved.to_str().unwrap(),
        "--allow-insecure",
    ];
    let (code, _, errors) = godwit(&restore[..5]);
    assert!(
        code == Some(1) && errors.contains("nothing was restored"),
        "{errors}"
    );
    assert_eq!(godwit(&restore).0, Some(0));

    secure.ok("security mode observe");
    secure.ok("backup create observed");
    Shell::new(&open.addresses()).expect(
        0,
        "the security mode was observe and stays off",
        &format!(
            "g backup restore {}/observed --into-non-empty",
            secure.certs.0.display()
        ),
    );
}
