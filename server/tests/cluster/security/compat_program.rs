//! The program that was written against the SDK of release 0.6 still compiles and passes.

use super::support::Secure;
use crate::compat::query;
use crate::harness::Cluster;
use crate::programs;

#[allow(clippy::all, reason = "the program stays as it was written for the release")]
mod released {
    include!("../../compat/0.6.0/sdk_program.rs");
    pub(super) const MAIN: crate::programs::Main = main;
}

#[test]
fn the_sdk_program_of_0_6_0_runs() {
    let test = "security::compat_program::the_sdk_program_of_0_6_0_runs";
    programs::check_with(test, released::MAIN, "", async || {
        let (plain, secure) = (plain().await, secure().await);
        let environment = vec![
            ("GODWIT_CONNECT", plain.addresses().join(",")),
            ("SECURE", secure.address().to_owned()),
            ("CERTS", secure.certs.0.display().to_string()),
        ];
        ((plain, secure), environment)
    });
}

async fn plain() -> Cluster {
    let mut cluster = Cluster::processes(3);
    for (host, zone) in cluster.hosts.iter_mut().zip(["za", "zb", "zc"]) {
        (host.region, host.zone) = ("local", zone.to_owned());
        host.start("");
    }
    cluster.init(4).await;
    cluster.wait_until_settled(4).await;
    query(&cluster, "collection create teams").await;
    cluster
}

/// One shard, and the admin ann.
async fn secure() -> Secure {
    let mut secure = Secure::describe(1);
    secure.cluster.hosts[0].region = "local";
    secure.start_with_certificate(0);
    secure.until_ok("admin status").await;
    secure.ok("init --replication-factor 1");
    secure.ok("cert create-client ann");
    std::fs::write(secure.certs.0.join("ann"), "test").unwrap();
    let add = "user add ann --role admin --new-password-file ann";
    secure.until_ok(add).await;
    secure
}
