//! Assembles a host's alarms, dates them, and logs when a kind is raised or cleared.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::proto::{Alarm, AlarmShard};
use placement::ShardId;

use super::{cluster, local};
use crate::host::{AlarmKind, Host, ShardMap};
use crate::replicas::Replicas;
use crate::sync;
use crate::upkeep::scrub::Scrubber;

/// Building the list visits every shard, so the pause grows with their number.
const LOG_PAUSE: Duration = Duration::from_secs(2);
const LOG_PAUSE_PER_SHARD: Duration = Duration::from_millis(3);

/// By kind, host and shard.
type Dates = BTreeMap<(String, u64, u64), u64>;

/// A host's list of alarms.
#[derive(Clone)]
pub(crate) struct Alarms {
    host: Host,
    replicas: Replicas,
    scrubber: Scrubber,
    /// When each alarm was first listed.
    since_ms: Arc<Mutex<Dates>>,
}

impl Alarms {
    pub(crate) fn new(host: Host, replicas: Replicas, scrubber: Scrubber) -> Self {
        Self {
            host,
            replicas,
            scrubber,
            since_ms: Arc::default(),
        }
    }

    /// Everything that this host knows to be wrong.
    pub(crate) fn list(&self) -> Vec<Alarm> {
        let mut set = self.host.raised_alarms();
        // Only the controller reads the file again.
        set.retain(|kind, _| *kind != AlarmKind::Rtt || self.host.leads_placement());
        let mut alarms = Vec::from_iter(
            set.into_iter()
                .map(|(kind, detail)| kind.at(self.host.id(), detail)),
        );
        alarms.extend(local::alarms(&self.host, &self.replicas, &self.scrubber));
        alarms.extend(cluster::alarms(&self.host));

        let (map, now_ms) = (self.host.map(), self.host.now_ms());
        let mut since_ms = sync::lock(&self.since_ms);
        let earlier = std::mem::take(&mut *since_ms);
        for alarm in &mut alarms {
            alarm.shard = contents(&map, ShardId(alarm.shard_id));
            if alarm.since_ms == 0 {
                let key = (alarm.kind.clone(), alarm.host_id, alarm.shard_id);
                alarm.since_ms = earlier.get(&key).copied().unwrap_or(now_ms);
                since_ms.insert(key, alarm.since_ms);
            }
        }
        alarms
    }

    /// Logs one line for each kind, however many shards it affects.
    pub(crate) async fn log_alarms(self) {
        let mut logged = BTreeSet::new();
        loop {
            let shards = self.host.map().routes().count() as u32;
            tokio::time::sleep(LOG_PAUSE + LOG_PAUSE_PER_SHARD * shards).await;
            let alarms = self.list();
            for kind in AlarmKind::ALL
                .into_iter()
                .filter(|kind| !kind.is_logged_at_source())
            {
                let name = kind.name();
                match alarms.iter().find(|alarm| alarm.kind == name) {
                    Some(first) if logged.insert(kind) => tracing::warn!(
                        host = first.host_id,
                        shard = first.shard_id,
                        detail = first.detail.as_str(),
                        "alarm {name} raised; see `godwit admin alarms`"
                    ),
                    None if logged.remove(&kind) => tracing::info!("alarm {name} cleared"),
                    _ => {}
                }
            }
        }
    }
}

fn contents(map: &ShardMap, shard: ShardId) -> Option<AlarmShard> {
    let (route, keyspace) = (map.route(shard)?, map.keyspaces.get(&shard));
    Some(AlarmShard {
        start: route.start.clone(),
        end: route.end.clone(),
        keyspace: keyspace.map(|it| it.settings.name.clone()).unwrap_or_default(),
    })
}
