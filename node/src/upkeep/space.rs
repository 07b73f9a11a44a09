//! Measures this host's disk for the alarm NOSPACE, and tells its neighbours of a shortage.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use godwit_control::proto::{Headroom, SpaceNotice};
use placement::HostId;

use crate::host::{Host, Look, Turn};

/// How often the host looks at its disk, and tells of having no space.
const LOOK_PAUSE: Duration = Duration::from_secs(1);
/// Files whose size is read in a round, on average, where there is no quota.
const FILES_PER_ROUND: usize = 256;
/// How long telling one host may take.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(1);

/// What a notice is about.
#[derive(Debug, Clone, Copy)]
pub(super) enum Resource {
    Disk,
    /// With the headroom, if a holder is near its share.
    Memory(Option<Headroom>),
}

/// Looks at the disk, and tells others when there is no space.
pub(crate) async fn watch_space(host: Host) {
    for round in 0.. {
        let looking = host.clone();
        let looked = host.blocking(move || look_in_round(&looking, round)).await;
        match looked {
            Ok(look) => take_look(&host, look).await,
            Err(error) => tracing::warn!(%error, "the disk does not say how much space is left"),
        }
        let now = host.uptime();
        host.space().forget_old(now);
        host.memory().forget_old(now);
        tokio::time::sleep(LOOK_PAUSE).await;
    }
}

/// What this host takes of its disk, once the log has given up its spare files where space is scarce.
fn look_at_disk(host: &Host) -> io::Result<Look> {
    let look = measure_disk(host)?;
    if !look.is_scarce(&host.config().storage) {
        return Ok(look);
    }
    if let Err(error) = host.log().release_spares() {
        tracing::warn!(%error, "a spare file of the log stays");
    }
    measure_disk(host)
}

/// Adding up the files takes a system call each. While no alarm depends on the sum, most rounds reuse it.
fn look_in_round(host: &Host, round: usize) -> io::Result<Look> {
    let files = host.locked_shards().len();
    let config = &host.config().storage;
    if config.quota_bytes == 0 && !round.is_multiple_of(1 + files / FILES_PER_ROUND) {
        let free_bytes = host.folder().free_bytes()?;
        let look = Look {
            free_bytes,
            ..host.space().own().0
        };
        if !look.is_scarce(config) {
            return Ok(look);
        }
    }
    look_at_disk(host)
}

fn measure_disk(host: &Host) -> io::Result<Look> {
    let folder = host.folder();
    Ok(Look {
        used_bytes: folder.taken_bytes()?,
        free_bytes: folder.free_bytes()?,
    })
}

async fn take_look(host: &Host, look: Look) {
    let config = &host.config().storage;
    let turn = host.space().note_own(look, config, host.now_ms());
    let is_short = host.space().own().1.is_some();
    let Look {
        used_bytes,
        free_bytes,
    } = look;
    match turn {
        Turn::Raised => tracing::error!(
            used_bytes,
            free_bytes,
            "alarm NOSPACE: no space left, refusing writes that add data"
        ),
        Turn::Cleared => tracing::info!(used_bytes, free_bytes, "alarm NOSPACE cleared"),
        Turn::Same => {}
    }
    if is_short || turn == Turn::Cleared {
        tell_neighbours(host, Resource::Disk, is_short).await;
    }
}

/// Tells every host that has a voter of some shard that has one here.
pub(super) async fn tell_neighbours(host: &Host, resource: Resource, is_short: bool) {
    let (map, here) = (host.map(), host.id());
    let shared = map.routes().filter(|route| route.hosts.contains(&here.0));
    let neighbours: BTreeSet<u64> = shared.flat_map(|route| route.hosts.iter().copied()).collect();
    let telling = neighbours.into_iter().filter(|host| *host != here.0);
    let telling = telling.filter_map(|to| {
        let known = map.hosts.get(&HostId(to))?;
        Some(tell(host, HostId(to), known.address.clone(), resource, is_short))
    });
    futures_util::future::join_all(telling).await;
}

async fn tell(host: &Host, to: HostId, address: String, resource: Resource, is_short: bool) {
    let Ok(mut control) = host.channels().control(&address) else {
        return;
    };
    let notice = SpaceNotice {
        cluster_id: host.cluster_id().unwrap_or_default(),
        to_host: to.0,
        from_host: host.id().0,
        is_short,
        of_memory: matches!(resource, Resource::Memory(_)),
        headroom: match resource {
            Resource::Disk => None,
            Resource::Memory(headroom) => headroom,
        },
    };
    // Told again at the next look: who was not reached refuses nothing until then.
    match tokio::time::timeout(NOTICE_TIMEOUT, control.tell_space(notice)).await {
        Ok(Ok(_)) => {}
        Ok(Err(status)) => tracing::debug!(host = %to, error = status.message(), "a host was not told"),
        Err(_) => tracing::debug!(host = %to, "a host was not told in time"),
    }
}
