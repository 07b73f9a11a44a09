//! Binds the WAL to this host and its checkpoints, and keeps its anchor recent.

use std::io;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::host::{Host, HostFailure};

/// Checkpoints can be a minute apart. This bounds how much of the WAL can go missing unnoticed.
const ANCHOR_INTERVAL: Duration = Duration::from_secs(1);

/// Binds the WAL, and keeps its anchor recent. The data directory must be ready for the served version.
pub(crate) async fn keep_wal_bound(host: Host) {
    let owner = host.identities().borrow().wal_owner();
    let (done, named) = oneshot::channel();
    let done = Box::new(move |outcome| drop(done.send(outcome)));
    host.log().name_owner(&owner, done);
    // A WAL that fails stops its host.
    let Ok(Ok(())) = named.await else { return };
    loop {
        match anchor_wal(&host, &owner).await {
            // A member must run on a full disk, to be able to free it.
            Err(error) if error.kind() != io::ErrorKind::StorageFull => {
                return host.fail(HostFailure::Anchor(error.to_string()));
            }
            _ => tokio::time::sleep(ANCHOR_INTERVAL).await,
        }
    }
}

async fn anchor_wal(host: &Host, owner: &str) -> io::Result<()> {
    let log = host.log().clone();
    if log.is_bound() && !log.is_anchor_behind() {
        return Ok(());
    }
    let (disk, path, owner) = (host.disk(), host.folder().anchor(), owner.to_owned());
    let anchor = move || {
        log.create_anchor(&*disk, &path, &owner)?;
        log.advance_anchor()
    };
    host.blocking(anchor).await
}
