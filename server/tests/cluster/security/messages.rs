//! What the commands say about mistakes with certificates, passwords and roles.

use serde_json::{Value, json};

use super::support::{PASSWORD, Secure};
use crate::harness::{godwit, until};

fn listed(secure: &Secure, file: &str) -> Value {
    let list: Value = serde_json::from_str(&secure.ok("cert list --json")).unwrap();
    let mut certificates = list["certificates"].as_array().unwrap().iter();
    certificates.find(|found| found["file"] == file).unwrap().clone()
}

#[test]
fn a_renewal_drops_no_address_in_silence() {
    let secure = Secure::describe(1);
    secure.ok("cert create-host db 127.0.0.1 ::1 *.db.test");
    secure.ok("cert create-host db --renew");
    let renewed = listed(&secure, "host.db.crt");
    assert_eq!(renewed["addresses"], json!(["127.0.0.1", "::1", "*.db.test"]));
    assert_eq!(renewed["revoked"], Value::Null, "no cluster runs");
    secure.fails("cert create-host other --renew", "host.other.crt");

    let directory = secure.certs.0.to_str().unwrap();
    let (_, _, warnings) = godwit(&[
        "--certs-dir",
        directory,
        "cert",
        "create-host",
        "db",
        "127.0.0.1:1,::1",
        "--renew",
    ]);
    assert!(
        warnings.contains("no longer covers *.db.test") && warnings.lines().count() == 1,
        "{warnings}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_and_listings_name_the_real_cause() {
    let secure = Secure::describe(1).start().await;
    secure.add_user("ann", &[]);
    secure.ok("backup create full");
    secure.fails("--login ann backup restore full", "needs the role admin");
    secure.fails("--login ann backup create a", "needs the role backup");
    secure.ok("user grant-role ann viewer");
    secure.fails("--login ann backup create b", "needs the role backup");

    for (password, cause) in [
        ("", "typed is empty"),
        (&format!("{PASSWORD} "), "white space"),
        ("x", "wrong user name"),
    ] {
        std::fs::write(secure.certs.0.join("typed"), password).unwrap();
        secure.fails("--login ann --password-file typed backup create c", cause);
    }

    secure.ok("cert revoke client.ann.crt");
    until("the revocation is listed", || {
        listed(&secure, "client.ann.crt")["problem"] == "revoked"
    })
    .await;
    assert_eq!(listed(&secure, "client.root.crt")["problem"], Value::Null);
    assert!(secure.ok("cert list").starts_with(" file "));
}
