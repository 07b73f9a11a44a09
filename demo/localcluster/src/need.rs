//! The tools and privileges that some tests need beyond those that the README names.
//!
//! A test asks [`lacks`] first, and returns if it does. `run-tests` counts the `SKIPPED` lines that this prints, and
//! ends with their remedies.

use std::io::Write;
use std::process::{Command, Stdio};

/// A tool or a privilege.
#[derive(Debug, Clone, Copy)]
pub struct Need {
    /// A shell command that succeeds if the machine has it.
    probe: &'static str,
    /// What the user should do otherwise.
    remedy: &'static str,
}

/// Encrypts backups.
pub const AGE: Need = Need {
    probe: "age --version",
    remedy: "install age",
};
/// Shows the console.
pub const BROWSER: Need = Need {
    probe: "chromedriver --version",
    remedy: "install chromium and chromium-driver",
};
/// Calls the JSON APIs from a shell script.
pub const CURL: Need = Need {
    probe: "curl --version",
    remedy: "install curl",
};
/// The oracle for etcd's API, with `etcdutl` beside it.
pub const ETCD: Need = Need {
    probe: r#""$ETCD" --version"#,
    remedy: "install etcd 3.5 and etcdutl, and set ETCD to the path of etcd",
};
/// A gRPC client that relies on reflection.
pub const GRPCURL: Need = Need {
    probe: "grpcurl -version",
    remedy: "install grpcurl",
};
/// A private mount namespace, also for an ordinary user.
pub const MOUNT_NAMESPACES: Need = Need {
    probe: "unshare -rm mount -t tmpfs none /tmp",
    remedy: "allow user and mount namespaces (unshare -rm)",
};
/// Named network namespaces with packet filters, for the faults of `jepsen run`.
pub const NETWORK_FAULTS: Need = Need {
    probe: "unshare -mn sh -c 'ip tuntap add probe mode tun && nft add table inet probe' && test -w /run",
    remedy: "install iproute2 and nftables, and run as root",
};
/// A private network namespace, also for an ordinary user.
pub const NETWORK_NAMESPACES: Need = Need {
    probe: "unshare -rn ip link set lo up",
    remedy: "install iproute2, and allow user and network namespaces (unshare -rn)",
};
/// Runs the examples in JavaScript.
pub const NODE: Need = Need {
    probe: "node -e fetch",
    remedy: "install Node.js 26",
};
/// Makes and checks certificates.
pub const OPENSSL: Need = Need {
    probe: "openssl version",
    remedy: "install openssl",
};
/// Acting as another user of the machine.
pub const OTHER_USERS: Need = Need {
    probe: "setpriv --reuid 65534 true && test $(id -u) = 0",
    remedy: "install setpriv, from util-linux, and run as root",
};
/// Evaluates the alerts and the dashboard.
pub const PROMETHEUS: Need = Need {
    probe: "prometheus --version && promtool --version",
    remedy: "install prometheus and promtool",
};
/// Generates the stubs of the example in Python.
pub const PYTHON_GRPC: Need = Need {
    probe: "python3 -c 'import grpc_tools, mypy_protobuf'",
    remedy: "pip install -r client/examples/python/requirements.txt",
};
/// A real S3 server, and a client that signs its requests.
pub const S3: Need = Need {
    probe: "weed version && curl --version",
    remedy: "install SeaweedFS (weed) and curl",
};
/// Runs a command in a pseudoterminal.
pub const SCRIPT: Need = Need {
    probe: "script --version",
    remedy: "install script, from util-linux",
};
/// Makes keys with a passphrase.
pub const SSH_KEYGEN: Need = Need {
    probe: "command -v ssh-keygen",
    remedy: "install openssh-client",
};
/// Links a program statically.
pub const STATIC_LIBC: Need = Need {
    probe: r#"test -e "$(cc -print-file-name=libc.a)""#,
    remedy: "install the static C library",
};
/// TUN devices in a private network namespace, for links with delays.
pub const TUN_DEVICES: Need = Need {
    probe: "unshare -rmn ip tuntap add probe mode tun",
    remedy: "install iproute2, and allow user namespaces and /dev/net/tun",
};

impl Need {
    fn is_met(&self) -> bool {
        let mut probe = Command::new("sh");
        probe.args(["-c", self.probe]).stdin(Stdio::null());
        probe.output().is_ok_and(|output| output.status.success())
    }
}

/// Whether this machine lacks one of `needs`. The current test is then reported as skipped, and must return.
///
/// # Panics
/// If it does where `CI` is set, so that a missing tool cannot hide a test.
#[must_use]
pub fn lacks(needs: &[Need]) -> bool {
    let unmet = needs.iter().filter(|need| !need.is_met());
    let remedies = Vec::from_iter(unmet.map(|need| need.remedy)).join("; ");
    if remedies.is_empty() {
        return false;
    }
    assert!(
        std::env::var_os("CI").is_none(),
        "CI must not skip this test: {remedies}"
    );
    let thread = std::thread::current();
    let line = format!("SKIPPED {}: {remedies}\n", thread.name().unwrap_or("test"));
    // The test harness captures `eprintln!`, but not this. One write keeps other threads' output out of the line.
    drop(std::io::stderr().write_all(line.as_bytes()));
    true
}
