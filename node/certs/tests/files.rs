//! Issued and foreign certificates, as a host reads them.
#![allow(clippy::unwrap_used)]

use std::collections::VecDeque;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use godwit_certs::{Authority, Existing, Subject};
use godwit_localcluster::need;
use godwit_tls::rustls::{ClientConnection, Connection, ServerConnection};
use godwit_tls::{CertsDir, Credentials, Files, KeyPairFiles, read_certificates};
use proptest::test_runner::TestRunner;

const DAY: Duration = Duration::from_secs(86_400);

fn as_host(directory: &CertsDir, own: &KeyPairFiles, address: &str) -> Result<(), String> {
    let files = Files {
        ca: directory.ca(None).certificate,
        own: Some(own.clone()),
    };
    Credentials::read(&files, Some(address))
        .map(drop)
        .map_err(|error| error.to_string())
}

fn issue(directory: &CertsDir, subject: Subject<'_>) -> Result<KeyPairFiles, godwit_certs::Error> {
    Authority::open(&directory.ca(None))?.issue(directory, subject, DAY, Existing::Refuse)
}

fn with_host() -> (tempfile::TempDir, CertsDir, KeyPairFiles) {
    let scratch = tempfile::tempdir().unwrap();
    let directory = CertsDir(scratch.path().join("certs"));
    Authority::create(&directory.ca(None), DAY, Existing::Refuse).unwrap();
    let addresses = ["db.test:7420", "::1", "*.db.test"].map(str::to_owned);
    let host = issue(&directory, Subject::Host("db", &addresses)).unwrap();
    (scratch, directory, host)
}

#[test]
fn a_host_starts_only_with_its_own_private_files() {
    let (_scratch, directory, host) = with_host();
    for address in ["db.test:1", "[::1]:1", "shop.db.test:1"] {
        as_host(&directory, &host, address).unwrap();
    }
    let problem = |own: &KeyPairFiles| as_host(&directory, own, "other.test:1").unwrap_err();
    assert!(problem(&host).contains("not valid for name"));
    let user = issue(&directory, Subject::User("godwit:host:db", None)).unwrap();
    assert!(problem(&user).contains("not a host certificate"));
    assert!(
        problem(&KeyPairFiles {
            key: user.key,
            ..host.clone()
        })
        .contains("does not match")
    );
    std::fs::set_permissions(&host.key, PermissionsExt::from_mode(0o644)).unwrap();
    assert!(problem(&host).contains("chmod 600"));

    assert!(Authority::create(&directory.ca(None), DAY, Existing::Refuse).is_err());
    for subject in [
        Subject::Host("db", &[]),
        Subject::User("../ann", None),
        Subject::Host("any", &["0.0.0.0".to_owned()]),
    ] {
        assert!(issue(&directory, subject).is_err(), "{subject:?}");
    }
}

#[test]
fn files_are_read_as_editors_save_them_and_damage_is_noticed() {
    let (_scratch, directory, host) = with_host();
    let (text, original) = (
        std::fs::read_to_string(&host.certificate).unwrap(),
        read_certificates(&host.certificate).unwrap(),
    );
    let der = original[0].der.to_vec();
    for saved in [
        format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes(),
        format!("subject=CN=db\n{text}")
            .replace('\n', " \n\t")
            .into_bytes(),
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        der.clone(),
    ] {
        std::fs::write(&host.certificate, saved).unwrap();
        assert_eq!(read_certificates(&host.certificate).unwrap(), original);
    }
    let damaged = TestRunner::deterministic().run(&(0..der.len(), 1..=255_u8), |(at, bits)| {
        let mut damaged = der.clone();
        damaged[at] ^= bits;
        std::fs::write(&host.certificate, damaged).unwrap();
        assert!(as_host(&directory, &host, "db.test:1").is_err());
        Ok(())
    });
    damaged.unwrap();
}

#[test]
fn openssl_and_godwit_use_each_others_certificates() {
    if need::lacks(&[need::OPENSSL]) {
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let directory = CertsDir(scratch.path().to_owned());
    let shell = |script: &str| {
        let output = Command::new("bash")
            .args(["-ec", script])
            .current_dir(&directory.0)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    shell("openssl req -x509 -newkey rsa:2048 -nodes -subj /C=NZ/O=Shop/CN=CA -keyout ca.key -out ca.crt");
    let page = include_str!("../../../docs/operations/certificates.md");
    shell(
        page.split("```")
            .find_map(|block| block.strip_prefix("sh\n"))
            .unwrap(),
    );
    as_host(
        &directory,
        &directory.find_host("10.0.0.1:7420").unwrap(),
        "10.0.0.1:7420",
    )
    .unwrap();
    issue(&directory, Subject::User("ann", None)).unwrap();
    shell("openssl verify -purpose sslclient -CAfile ca.crt client.ann.crt");
}

#[test]
fn the_last_of_many_tenants_connects_although_all_their_authorities_have_one_name() {
    let (_scratch, directory, host) = with_host();
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, "long name ".repeat(60));
    for tenant in 100..=220 {
        let (files, key) = (
            directory.ca(Some(&tenant.to_string())),
            rcgen::KeyPair::generate().unwrap(),
        );
        std::fs::write(&files.certificate, params.self_signed(&key).unwrap().pem()).unwrap();
        std::fs::write(&files.key, key.serialize_pem()).unwrap();
        std::fs::set_permissions(&files.key, PermissionsExt::from_mode(0o600)).unwrap();
    }
    let last = Authority::open(&directory.ca(Some("220"))).unwrap();
    let user = last
        .issue(&directory, Subject::User("ann", None), DAY, Existing::Refuse)
        .unwrap();
    let read = |own, address| {
        Credentials::read(
            &Files {
                ca: directory.ca(None).certificate,
                own: Some(own),
            },
            address,
        )
        .unwrap()
    };
    let client = ClientConnection::new(read(user, None).client_config(), "db.test".try_into().unwrap());
    let server = ServerConnection::new(read(host, Some("db.test:1")).server_config(&[]).unwrap());
    let (mut from, mut to) = (
        Connection::from(client.unwrap()),
        Connection::from(server.unwrap()),
    );
    while from.wants_write() {
        let mut flight = VecDeque::new();
        while from.write_tls(&mut flight).unwrap() > 0 {}
        while !flight.is_empty() {
            to.read_tls(&mut flight).unwrap();
            to.process_new_packets().unwrap();
        }
        std::mem::swap(&mut from, &mut to);
    }
    assert!(
        [from, to]
            .iter()
            .all(|side| !side.is_handshaking() && side.peer_certificates().is_some())
    );
}
