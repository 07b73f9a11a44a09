//! Warnings about valid arguments that are probably mistakes. They go to standard error and never stop a command.

use std::collections::BTreeSet;

use client::AdminClient;
use client::proto::HistoryRequest;

use crate::output::notice;

/// Warns of each region that no host is in. A caller who may not list the hosts gets no warning.
pub(crate) async fn warn_of_unknown_regions(admin: &AdminClient, regions: &[String], home: Option<&str>) {
    let mut named = BTreeSet::from_iter(regions.iter().map(String::as_str).chain(home));
    named.remove("");
    if named.is_empty() {
        return;
    }
    let Ok(reply) = super::stale::for_display(admin).hosts().await else {
        return;
    };
    let members = reply.hosts.iter().filter(|host| host.state != "decommissioned");
    let known = BTreeSet::from_iter(members.map(|host| host.region.as_str()));
    for region in named.difference(&known) {
        let known = Vec::from_iter(known.iter().copied()).join(", ");
        notice(format!(
            "warning: no host is in the region {region:?}; the regions are: {known}"
        ));
    }
}

/// How many events the cluster's history has dropped so far.
pub(crate) async fn events_dropped(admin: &AdminClient) -> Option<u64> {
    let request = HistoryRequest {
        limit: 1,
        ..HistoryRequest::default()
    };
    Some(admin.history(request).await.ok()?.dropped)
}
