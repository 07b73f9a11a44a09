//! Passwords, tokens, where secrets must not appear, and the bounds on callers without any.

use base64::prelude::{BASE64_STANDARD, Engine};
use client::tls::TlsConnector;
use client::{AdminClient, ClientConfig, Connector};
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::support::{PASSWORD, Secure, refused};
use crate::harness::{PATIENCE, contents, eventually, until};

#[tokio::test(flavor = "multi_thread")]
async fn passwords_and_tokens_end_when_replaced_and_are_never_shown() {
    let mut secure = Secure::describe(1);
    secure.cluster.hosts[0]
        .settings
        .push("tracing.filter=debug,h2=info".to_owned());
    let secure = secure.start().await;
    secure.add_user("ann", &["readwrite --all"]);
    let as_ann = |line: &str| secure.ok(&format!("--login ann --password-file password {line}"));
    as_ann("kv put k v");
    for user in ["ann", "nobody", "root"] {
        secure.fails(
            &format!("--login {user} --password-file splits kv get k"),
            "wrong user name or password",
        );
    }
    secure.audited("access", &["login_failure", "user ann"]).await;
    let scan = async |credentials: &str| {
        secure
            .https(
                "",
                secure.address(),
                "POST /v1/Scan {}",
                &[("authorization", credentials)],
            )
            .await
            .0
    };
    let new_token = || format!("Bearer {}", as_ann("security token").trim());
    let (first, basic) = (
        new_token(),
        format!("Basic {}", BASE64_STANDARD.encode(format!("ann:{PASSWORD}"))),
    );
    assert_eq!(
        [
            scan(&first).await,
            scan(&basic).await,
            scan(&first.replace('.', "A.")).await
        ],
        [200, 200, 401]
    );
    secure.ok("security revoke-tokens");
    let second = new_token();
    assert_eq!([scan(&first).await, scan(&second).await], [401, 200]);

    // Larger than a stranger may send, on a connection whose first request has the token.
    let large = format!(
        r#"POST /v1/Put {{"key": "aw==", "value": "{}"}}"#,
        "A".repeat(400_000)
    );
    assert_eq!(
        secure
            .https("", secure.address(), &large, &[("authorization", &second)])
            .await
            .0,
        200
    );

    let client = secure
        .client(TlsConnector::with_password(secure.certs.ca(None).certificate, "ann", PASSWORD).unwrap())
        .await;
    client.put("k", "v").await.unwrap();
    secure.fails(
        "--login ann user passwd --new-password-file splits",
        "present password",
    );
    as_ann("user passwd --new-password-file splits");
    refused(client.get("k").await, "password");
    assert_eq!([scan(&second).await, scan(&basic).await], [401, 401]);

    // CockroachDB S-26052015: a backup must be no way to become an admin.
    secure.add_user("backup", &[]);
    secure.ok("keyspace create shop");
    secure.ok("--login backup backup create saved");
    secure.ok("kv delete k");
    secure.ok("keyspace drop shop");
    secure.ok("user delete ann");
    secure.fails("--login backup backup restore saved", "permission denied");
    secure.ok("backup restore saved");
    assert_eq!(secure.ok("kv get k").trim(), "v");
    secure.fails("user list ann", "no such user");

    // etcd's CVE-2021-28235: a password was kept after the login.
    let host = &secure.cluster.hosts[0];
    let text_of = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    assert!(
        !contents(&host.folder)
            .into_values()
            .any(|file| text_of(file).contains(PASSWORD))
    );
    let stored = std::fs::read_to_string(host.folder.join("data/auth")).unwrap();
    let stored: serde_json::Value = serde_json::from_str(stored.lines().next().unwrap()).unwrap();
    secure.ok("admin support-bundle saved/bundle.json");
    let mut shown = vec![host.log(), secure.audit("access"), secure.audit("changes")];
    shown.extend(
        ["admin history --json", "user list --json", "serve --print-config"].map(|line| secure.ok(line)),
    );
    for (path, file) in contents(&secure.certs.0.join("saved")) {
        // A restore needs the password hashes, but none of the other secrets.
        shown.push(match path.ends_with("settings.json") {
            true => text_of(file).replace("$argon2", ""),
            false => text_of(file),
        });
    }
    for secret in [
        PASSWORD,
        "$argon2",
        "PRIVATE KEY",
        &second["Bearer ".len()..],
        stored["token_key"].as_str().unwrap(),
    ] {
        assert!(!shown.iter().any(|text| text.contains(secret)), "{secret}");
    }
}

/// etcd once let handshakes wait without a timeout.
#[tokio::test(flavor = "multi_thread")]
async fn strangers_are_bounded_and_keep_no_user_out() {
    let mut secure = Secure::describe(1);
    secure.cluster.hosts[0]
        .settings
        .push("limits.connections_max=64".to_owned());
    let secure = secure.start().await;
    let mut held: Vec<Box<dyn client::ByteStream>> = Vec::new();
    for address in [secure.address(), &secure.etcd[0]].repeat(100) {
        let mut stalled = TcpStream::connect(address).await.unwrap();
        drop(stalled.write_u8(0x16).await);
        held.push(Box::new(stalled));
    }
    secure.ok("kv put k v");

    let config = ClientConfig::new([secure.address()]).with_tls(secure.tls(""));
    let admin = AdminClient::new(config).unwrap();
    eventually("guessing is throttled", || async {
        let guesses = join_all((0..8).map(|_| admin.login("root", "guess".into()))).await;
        let errors = format!("{guesses:?}");
        errors
            .contains("too many login attempts")
            .then_some(())
            .ok_or(errors)
    })
    .await;

    let mut idle = secure.tls("").connect(secure.address()).await.unwrap();
    idle.write_all(b"POST /v1/Get HTTP/1.1\r\n").await.unwrap();
    held.push(idle);
    for mut stream in held {
        assert!(
            timeout(PATIENCE, stream.read_to_end(&mut Vec::new()))
                .await
                .is_ok()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_shorten_tokens_audit_accesses_and_refuse_stale_rights() {
    let mut secure = Secure::describe(1);
    let host = &mut secure.cluster.hosts[0];
    let metrics = host.monitor();
    host.settings.extend(
        ["token_ttl_ms=1000", "audit_accesses=true", "open_metrics=true"]
            .map(|setting| format!("security.{setting}")),
    );
    let mut secure = secure.start().await;
    assert_eq!(crate::http::fetch(&metrics, "GET /metrics", &[], "").await.0, 200);
    secure.add_user("ann", &["readwrite --all"]);
    secure.ok("--login ann kv put audited-key v");
    secure
        .audited("access", &["\"access\"", "user ann", "audited-key"])
        .await;
    let token = secure.ok("--login ann --password-file password security token");
    eventually("the token expires", || async {
        let (_, text) = secure
            .https(
                "",
                secure.address(),
                "POST /v1/Scan {}",
                &[("authorization", token.trim())],
            )
            .await;
        text.contains("has expired").then_some(()).ok_or(text)
    })
    .await;

    let second = secure.cluster.add_host();
    secure.cluster.hosts[second]
        .settings
        .push("security.stale_max_ms=5000".to_owned());
    secure.ok("cert create-host h1 127.0.0.1");
    secure.start_with_certificate(second);
    let status = format!(
        "--connect {} security status",
        secure.cluster.hosts[second].address
    );
    let as_ann = format!("{status} --login ann");
    secure.until_ok(&as_ann).await;
    secure.cluster.hosts[0].kill();
    until("ann is refused", || {
        secure
            .run(&as_ann)
            .is_err_and(|error| error.contains("stale_max_ms"))
    })
    .await;
    secure.ok(&status);
}

#[tokio::test(flavor = "multi_thread")]
async fn json_logs_in_and_creates_collections_with_the_usual_rights_and_audit() {
    let secure = Secure::describe(1).start().await;
    secure.add_user("ann", &[]);
    secure.add_user("operator", &[]);
    let post = async |method: &str, body: String, headers: &[(&str, &str)]| {
        let line = format!("POST /v1/{method} {body}");
        let (status, body) = secure.https("", secure.address(), &line, headers).await;
        (status, serde_json::from_str::<serde_json::Value>(&body).unwrap())
    };
    let login =
        |user: &str, password: &str| serde_json::json!({"user": user, "password": password}).to_string();
    assert_eq!(
        secure.https("", secure.address(), "GET /readyz", &[]).await.0,
        200
    );
    for (method, body, status, reason) in [
        ("Get", "{}".to_owned(), 401, "UNAUTHENTICATED"),
        ("Login", login("ann", "wrong"), 401, "UNAUTHENTICATED"),
        ("Login", login("ann", &"x".repeat(10_000)), 400, "TOO_LARGE"),
    ] {
        let (found, reply) = post(method, body, &[]).await;
        assert!(found == status && reply["error"]["reason"] == reason, "{reply}");
        assert_eq!(reply["error"]["retry"], "no");
    }
    for (user, status) in [("ann", 403), ("operator", 200), ("operator", 200)] {
        let (_, reply) = post("Login", login(user, PASSWORD), &[]).await;
        assert!(reply["expiresMs"].is_string(), "{reply}");
        let bearer = format!("Bearer {}", reply["token"].as_str().unwrap());
        let body = r#"{"collection": "users"}"#.to_owned();
        let (found, reply) = post("CollectionCreate", body, &[("authorization", bearer.as_str())]).await;
        assert_eq!(found, status, "{user}: {reply}");
    }
    for texts in [
        ["user ann", "wrong user name"],
        ["user ann", "CreateCollection"],
        ["user operator", "CreateCollection"],
    ] {
        crate::harness::until(&format!("{texts:?} is audited"), || {
            let files = std::fs::read_dir(secure.cluster.hosts[0].folder.join("data/audit")).unwrap();
            let log =
                String::from_iter(files.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()));
            log.lines()
                .any(|line| texts.iter().all(|text| line.contains(text)))
        })
        .await;
    }
    eventually("guessing is throttled", || async {
        let (_, reply) = post("Login", login("ann", "guess"), &[]).await;
        (reply["error"]["reason"] == "THROTTLED")
            .then_some(())
            .ok_or(reply.to_string())
    })
    .await;
}
