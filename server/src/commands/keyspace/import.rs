//! `godwit keyspace import`: makes a job of the flags, and words its report.

use std::io::{self, IsTerminal};
use std::time::Duration;

use godwit_etcd::admin::Admin;
use godwit_jobs::{EtcdSource, ImportJob, ImportSource, Imported, ImportedUsers, KeyspaceError};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use super::flags::KeyspaceImportArgs;
use super::manage::Output;
use crate::calls::job_env::tell;

/// How often an import in the background checks whether it has the terminal.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn import(admin: &Admin, args: KeyspaceImportArgs) -> Result<Output, KeyspaceError> {
    let source = match args.snapshot {
        Some(path) => ImportSource::Snapshot {
            path,
            bump_revision: args.bump_revision,
        },
        None => ImportSource::Etcd(EtcdSource {
            addresses: args.from,
            user: args.user,
            cacert: args.cacert,
            cert: args.cert,
            key: args.key,
            follow_until: args.follow.then(listen_for_finish).transpose()?,
            allow_missed_writes: args.allow_missed_writes,
        }),
    };
    let job = ImportJob {
        name: args.name,
        source,
        settings: Box::new(move |base| args.settings.over(base)),
        widen: args.widen,
        replace: args.replace,
    };
    let imported = job.run(admin, &tell).await?;
    Ok(report(&job.name, imported))
}

fn report(name: &str, imported: Imported) -> Output {
    let Imported {
        revision,
        keys,
        leases,
        revisions_missed,
        users,
    } = imported;
    let ImportedUsers {
        users,
        roles,
        is_auth_enabled,
        keeps_own,
    } = users;
    let mut text = format!(
        "imported and verified {keys} keys and {leases} leases; keyspace {name} is at revision {revision}"
    );
    if keeps_own {
        text.push_str("\nthe keyspace had Auth on, and keeps its own users and roles");
    } else if users + roles > 0 {
        let state = if is_auth_enabled { "on" } else { "off" };
        text.push_str(&format!(
            "\nimported {users} users and {roles} roles; Auth is {state}"
        ));
    }
    let document = json!({
        "name": name,
        "revision": revision,
        "keys": keys,
        "leases": leases,
        "revisions_missed": revisions_missed,
        "users": users,
        "roles": roles,
        "auth_enabled": is_auth_enabled,
    });
    (document, text)
}

/// Becomes true at the line `finish` or at SIGUSR1. A stray Enter, or the end of the input, must not switch
/// over.
fn listen_for_finish() -> io::Result<watch::Receiver<bool>> {
    let (typed, finish) = watch::channel(false);
    let (signalled, mut signals) = (typed.clone(), signal(SignalKind::user_defined1())?);
    tokio::spawn(async move { signalled.send_replace(signals.recv().await.is_some()) });
    // Not a task: the runtime would wait for the read when it shuts down.
    std::thread::Builder::new().spawn(move || {
        // Reading the terminal would stop a background job.
        while io::stdin().is_terminal() && is_in_background() {
            std::thread::sleep(POLL_INTERVAL);
        }
        if io::stdin()
            .lines()
            .map_while(Result::ok)
            .any(|line| line.trim() == "finish")
        {
            typed.send_replace(true);
        }
    })?;
    Ok(finish)
}

/// Compares the process group with the terminal's: the third and sixth fields after the program's name.
fn is_in_background() -> bool {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let field = |index| stat.rsplit(')').next()?.split_whitespace().nth(index);
    field(5) != field(2) && field(5) != Some("-1")
}
