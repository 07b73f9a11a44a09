//! Data directories of etcd 3.4, whose applied index lags behind its WAL.
#![allow(clippy::unwrap_used, reason = "a test fails where it stands")]

use std::process::Command;

use godwit_etcdfile::{Error, Origin, open};

/// Opens each recorded member of a kind, and names those with another outcome than expected.
fn unexpected(kind: &str, is_expected: fn(Result<Origin, Error>) -> bool) -> Vec<String> {
    let directory = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.args(["-xJf", "testdata/members-3.4.tar.xz", "-C"]);
    assert!(tar.arg(directory.path()).status().unwrap().success());
    let members = directory.path().join(kind).read_dir().unwrap();
    members
        .map(|member| member.unwrap().path())
        .filter(|member| !is_expected(open(member).map(|(_, origin)| origin)))
        .map(|member| member.display().to_string())
        .collect()
}

#[test]
fn a_cleanly_stopped_member_opens() {
    let refused = unexpected("complete", |opened| matches!(opened, Ok(Origin::Member)));
    assert!(refused.is_empty(), "{refused:?}");
}

#[test]
fn a_database_that_lacks_a_change_is_refused() {
    let opened = unexpected("behind", |opened| matches!(opened, Err(Error::WalAhead(_))));
    assert!(opened.is_empty(), "{opened:?}");
}
