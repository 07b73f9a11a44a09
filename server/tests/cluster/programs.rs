//! Runs SDK programs that are compiled into this test binary, which avoids a nested cargo build.

use std::error::Error;
use std::process::Command;

use super::harness::{Cluster, PATIENCE};

pub(crate) type Main = fn() -> Result<(), Box<dyn Error>>;

const IS_CHILD: &str = "SDK_PROGRAM_IS_CHILD";

/// Runs `main` against three new hosts, and checks that it succeeds and prints `expected`.
pub(crate) fn check(test: &str, main: Main, expected: &str) {
    check_with(test, main, expected, async || {
        let cluster = Cluster::start(3, 1).await;
        let environment = vec![("GODWIT_CONNECT", cluster.addresses().join(","))];
        (cluster, environment)
    });
}

/// Like [`check`], against what `set_up` returns: the hosts, and the program's environment.
///
/// Only a child process can be given an environment safely. The child is this binary, running the calling test again;
/// `test` is that test's full name.
pub(crate) fn check_with<Hosts>(
    test: &str,
    main: Main,
    expected: &str,
    set_up: impl AsyncFnOnce() -> (Hosts, Vec<(&'static str, String)>),
) {
    if std::env::var_os(IS_CHILD).is_some() {
        return main().unwrap();
    }
    let output = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let (_hosts, environment) = set_up().await;
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", test, "--nocapture"]).env(IS_CHILD, "1");
        child.envs(environment);
        let output = tokio::process::Command::from(child).kill_on_drop(true).output();
        tokio::time::timeout(PATIENCE, output).await.unwrap().unwrap()
    });
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && printed.contains(" 1 passed"),
        "{output:?}"
    );
    assert!(printed.contains(expected), "{printed}");
}
