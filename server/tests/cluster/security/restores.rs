//! A restore leaves no data less protected than it was.

use godwit_etcd::{Endpoint, pb};

use super::support::{Secure, put, refused};
use crate::command_line::Shell;
use crate::continuous::support::{Background, directory, manifests};
use crate::harness::{Cluster, godwit, until};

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

    // Undoing changes in a live cluster does not lock its clients out.
    root.call(put("k")).await.unwrap();
    secure.ok("backup create own");
    root.call(pb::AuthDisableRequest::default()).await.unwrap();
    let everything = pb::DeleteRangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..Default::default()
    };
    root.call(everything).await.unwrap();
    secure.ok("backup restore own --keyspace default --exact");
    let put_as_guest = || async { guest.call(put("k")).await.map_err(|status| status.to_string()) };
    crate::harness::eventually("the guest writes", put_as_guest).await;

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
    secure.add_user("nobody", &[]);
    secure.fails("--login nobody backup create rest", "with the role backup");
    secure.ok("--login nobody backup create rest --allow-partial");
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

#[tokio::test(flavor = "multi_thread")]
async fn the_role_backup_suffices_to_follow_a_cluster() {
    let mut secure = Secure::describe(1).start().await;
    secure.add_user("backup", &[]);
    secure.add_user("viewer", &[]);
    secure.until_ok("keyspace create default").await;
    secure.until_ok("collection create users").await;
    let sh = Shell::new(&secure.cluster.addresses());
    let setup = format!("export GODWIT_CERTS_DIR={}", secure.certs.0.display());
    let follow = "follow repo --every 200ms --login";
    sh.expect(
        1,
        "needs the role backup",
        &format!("{setup}; g backup {follow} viewer"),
    );
    let mut follower = Background::start(&sh, &setup, &format!("{follow} backup"));
    follower.next_point().await;
    secure.add_user("ann", &["read --prefix public/"]);
    secure.ok("kv put public/k v");
    secure.ok("kv put --entity users/x k v");
    secure.etcd_client(0, "client.root").call(put("k")).await.unwrap();
    follower.next_point().await;
    let repository = directory(&sh).join("repo");
    until("a point inherits its settings", || {
        manifests(&repository).last().unwrap()["settings_crc32c"].is_null()
    })
    .await;
    assert_eq!(follower.stop("TERM").await, Some(0));
    let saved = manifests(&repository);
    let is_changes =
        |manifest: &serde_json::Value| manifest["keyspaces"][0]["file"].to_string().contains(".changes");
    assert!(saved[1..].iter().all(is_changes));

    secure.cluster.hosts[0].kill();
    std::fs::remove_dir_all(secure.cluster.hosts[0].folder.join("data")).unwrap();
    let secure = secure.start().await;
    let restored = secure.ok(&format!("backup restore {}", repository.display()));
    assert!(restored.contains("keyspace default: 1 keys"), "{restored}");
    secure.ok("--login ann --password-file password kv get public/k");
    assert_eq!(secure.ok("kv get --entity users/x k"), "v\n");
}
