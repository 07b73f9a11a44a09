//! The cluster's alarms, merged from the replies of its hosts.

use std::cmp::Reverse;

use crate::proto::{Alarm, AlarmScope, UsageReply};

/// What is wrong with a cluster.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Alarms {
    /// The critical alarms first, then by kind, shard and host.
    pub listed: Vec<Alarm>,
    /// Further alarms, for which the replies had no room.
    pub omitted: u64,
}

impl Alarms {
    /// Merges replies to [`AdminClient::usage_of`](crate::AdminClient::usage_of).
    ///
    /// To an isolated host everything seems down. So only one view of the cluster is kept: the controller's, or else
    /// that of the host that reaches the most others.
    pub fn merge<'a>(replies: impl IntoIterator<Item = &'a UsageReply>) -> Self {
        let replies = Vec::from_iter(replies);
        let is_unconfirmed = |alarm: &Alarm| alarm.scope() == AlarmScope::Unconfirmed;
        let has_view = |reply: &UsageReply| reply.is_controller || reply.alarms.iter().any(is_unconfirmed);
        let best = replies
            .iter()
            .filter(|reply| has_view(reply))
            .min_by_key(|reply| {
                let down = reply.alarms.iter().filter(|alarm| alarm.kind == "HOSTDOWN");
                (!reply.is_controller, down.count(), Reverse(reply.alarms.len()))
            });
        let mut merged = Self::default();
        for reply in &replies {
            let is_kept = !has_view(reply) || best.is_some_and(|best| best.host_id == reply.host_id);
            let kept = reply
                .alarms
                .iter()
                .filter(|alarm| is_kept || !is_unconfirmed(alarm));
            merged.listed.extend(kept.cloned());
            merged.omitted += if is_kept { reply.alarms_omitted } else { 0 };
        }
        let order = |alarm: &Alarm| (!alarm.critical, alarm.kind.clone(), alarm.shard_id, alarm.host_id);
        merged.listed.sort_by_cached_key(order);
        // The controller repeats a degraded host's own alarm.
        merged
            .listed
            .dedup_by(|a, b| a.kind == "DEGRADED" && a.kind == b.kind && a.host_id == b.host_id);
        merged
    }

    /// The alarms of each kind. No slice is empty.
    pub fn by_kind(&self) -> impl Iterator<Item = &[Alarm]> {
        self.listed.chunk_by(|a, b| a.kind == b.kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(host_id: u64, scope: AlarmScope, down: &[u64]) -> UsageReply {
        let alarm = |host: &u64| Alarm {
            kind: "HOSTDOWN".into(),
            host_id: *host,
            scope: scope.into(),
            ..Alarm::default()
        };
        UsageReply {
            host_id,
            is_controller: scope == AlarmScope::Cluster,
            alarms: down.iter().map(alarm).collect(),
            ..UsageReply::default()
        }
    }

    #[test]
    fn an_isolated_host_adds_only_its_own_alarms() {
        let mut isolated = reply(1, AlarmScope::Unconfirmed, &[2, 3, 4]);
        isolated.alarms.push(Alarm {
            host_id: 1,
            critical: true,
            ..Alarm::default()
        });
        let beside = |other: UsageReply| {
            let merged = Alarms::merge([&isolated, &other]);
            Vec::from_iter(merged.listed.iter().map(|alarm| alarm.host_id))
        };
        assert_eq!(beside(reply(2, AlarmScope::Cluster, &[])), [1]);
        assert_eq!(beside(reply(2, AlarmScope::Unconfirmed, &[4])), [1, 4]);
        assert_eq!(beside(reply(2, AlarmScope::Host, &[])), [1, 2, 3, 4]);
    }
}
