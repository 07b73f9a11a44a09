//! What movers send to each other and to the controller. Any of it may be lost.

use std::collections::BTreeMap;
use std::time::Duration;

use godwit_control::proto::{MoverNotice, SampledVisitsReply, VisitLog};
use ml::entities::Visit;
use placement::HostId;

use super::table::Notice;
use crate::host::Host;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Sends one message to each host, in the background.
pub(super) fn send(host: &Host, notices: Vec<(HostId, Notice)>) {
    let mut by_host = BTreeMap::<_, Vec<_>>::new();
    for (to, notice) in notices {
        by_host.entry(to).or_default().push(notice);
    }
    for (to, notices) in by_host {
        let member = host.map().address(to);
        let Some(mut control) = member.and_then(|it| host.channels().control(&it.address).ok()) else {
            continue;
        };
        let message = MoverNotice {
            cluster_id: host.cluster_id().unwrap_or_default(),
            to_host: to.0,
            from_host: host.id().0,
            notices: serde_json::to_vec(&notices).unwrap_or_default().into(),
        };
        host.spawn(async move { drop(tokio::time::timeout(TIMEOUT, control.notify_mover(message)).await) });
    }
}

pub(crate) fn receive(host: &Host, message: &MoverNotice) -> serde_json::Result<()> {
    let notices: Vec<Notice> = serde_json::from_slice(&message.notices)?;
    let table = &mut host.tracker().table;
    for notice in &notices {
        table.receive(HostId(message.from_host), notice, host.uptime_ms());
    }
    Ok(())
}

/// The sizes of all samples, and the logs of one collection.
pub(crate) fn sampled_visits(host: &Host, collection: &str) -> SampledVisitsReply {
    let table = &mut host.tracker().table;
    let sizes = table
        .collections
        .iter()
        .map(|(name, it)| (name.clone(), it.sample.accesses));
    let mut reply = SampledVisitsReply {
        accesses: sizes.collect(),
        cutoff: u64::MAX,
        logs: Vec::new(),
    };
    let visits_max = table.visits_max();
    if let Some(sample) = table.collections.get_mut(collection).map(|it| &mut it.sample) {
        let numbers = |it: &Visit| {
            [
                it.at_ms,
                it.duration_ms.into(),
                it.accesses.into(),
                it.region.into(),
                it.slot.into(),
            ]
        };
        reply.cutoff = sample.cutoff;
        reply.logs.extend(sample.logs.iter().map(|(hash, log)| VisitLog {
            hash: *hash,
            visits: log.iter().flat_map(numbers).collect(),
        }));
        sample.expire(visits_max);
    }
    reply
}
