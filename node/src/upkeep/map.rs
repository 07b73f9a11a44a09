//! Keeps the shard map current, from this host's placement replica or another's, and the read leases that it assigns.

use std::time::Duration;

use godwit_control::confined::Confined;
use godwit_control::proto::WatchMapRequest;
use placement::ShardId;

use crate::host::{ControlError, Host, ShardMap, apply_changes};
use crate::machine::PlacementMachine;

/// A placement replica that says nothing for this long is given up.
const WATCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before another placement replica is asked for the map.
const FOLLOW_PAUSE: Duration = Duration::from_millis(200);
/// Changes within this time, plus so much for each shard, make one new map: it is built as a whole.
const COALESCE_PAUSE: Duration = Duration::from_millis(20);
const COALESCE_PAUSE_PER_SHARD: Duration = Duration::from_micros(40);

/// Keeps the map up to date for as long as the host runs.
pub(crate) async fn follow_map(host: Host) {
    let mut saved = host.map().version;
    loop {
        match host.live_placement() {
            Some(local) => derive_map(&host, &local.machine).await,
            None => stream_map(&host).await,
        }
        // With no placement replica in reach, a restart would have only the saved routes.
        let map = host.map();
        if host.placement().is_none()
            && map.version != saved
            && host.folder().write_peers(&map.encode()).is_ok()
        {
            saved = map.version;
        }
        tokio::time::sleep(FOLLOW_PAUSE).await;
    }
}

/// Follows this host's own placement replica, until it is gone.
async fn derive_map(host: &Host, machine: &PlacementMachine) {
    let mut changes = machine.changes();
    loop {
        changes.borrow_and_update();
        let version = machine.state().version();
        // A change of the rules leaves the version as it is.
        let has_other_rules = || host.map().confined != Some(Confined::of(&machine.state()));
        if version > host.map().version || version == host.map().version && has_other_rules() {
            let map = ShardMap::of(&machine.state());
            let pause = COALESCE_PAUSE + COALESCE_PAUSE_PER_SHARD * map.shards.len() as u32;
            host.set_map(map);
            tokio::time::sleep(pause).await;
        }
        let gone = async {
            while host
                .live_placement()
                .is_some_and(|local| local.machine.is_same(machine))
            {
                tokio::time::sleep(FOLLOW_PAUSE).await;
            }
        };
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = gone => return,
        }
    }
}

/// Follows another host's placement replica, until the stream ends or this host gets a replica of its own.
async fn stream_map(host: &Host) {
    let map = host.map();
    let mut addresses: Vec<String> = map
        .placement
        .values()
        .filter_map(|host| map.hosts.get(host).map(|at| at.address.clone()))
        .collect();
    addresses.extend(host.config().join.iter().cloned());
    // A host that has lost `peers` may know no other.
    addresses.extend(host.controller_address());
    for address in addresses {
        let streamed = stream_map_from(host, &address).await;
        host.channels().follow(None);
        if let Err(e) = streamed {
            tracing::debug!(address, error = %e, "no shard map from there");
        }
        if host.live_placement().is_some() {
            return;
        }
    }
}

async fn stream_map_from(host: &Host, address: &str) -> Result<(), ControlError> {
    let failed = |reason: String| ControlError::Failed {
        address: address.to_owned(),
        reason,
    };
    let mut control = host.channels().control(address)?;
    let request = WatchMapRequest {
        cluster_id: host.cluster_id().unwrap_or_default(),
        known_version: host.map().version,
        accepts_changes: true,
    };
    let watching = wire::stall_timeout(WATCH_TIMEOUT, control.watch_map(request)).await;
    let watching = watching.map_err(|_| failed("no answer".into()))?;
    let mut updates = watching
        .map_err(|status| failed(status.message().to_owned()))?
        .into_inner();
    host.channels().follow(Some(address));
    let (mut routes, mut previous) = (Vec::new(), None);
    while host.live_placement().is_none() {
        // Updates come at least every few seconds, changed or not, so a silent peer is noticed.
        let update = wire::stall_timeout(WATCH_TIMEOUT, updates.message()).await;
        let update = update.map_err(|_| failed("silent".into()))?;
        match update.map_err(|status| failed(status.message().to_owned()))? {
            Some(update) if previous.as_ref() == Some(&update) => {}
            Some(update) => match ShardMap::from_update(previous.insert(update).clone()) {
                Ok(mut map) => {
                    apply_changes(&mut routes, map.shards);
                    map.shards = routes.clone();
                    host.set_map(map);
                }
                Err(e) => return Err(failed(e.to_string())),
            },
            None => return Ok(()),
        }
    }
    Ok(())
}

/// Has Raft keep the leases that the newest map assigns to this host.
pub(crate) async fn follow_read_leases(host: Host) {
    let mut maps = host.maps();
    maps.mark_changed();
    while maps.changed().await.is_ok() {
        let (map, here) = (host.map(), host.id().0);
        let held = map.routes().filter(|route| route.holders.contains(&here));
        if let Some(raft) = host.raft() {
            raft.hold_read_leases(held.map(|route| ShardId(route.shard_id)).collect());
        }
    }
}
