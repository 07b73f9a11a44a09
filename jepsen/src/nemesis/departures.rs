//! A host is decommissioned, and its machine joins again with an empty disk.

use std::time::Duration;

use super::fault::{Cure, Struck};
use super::field::{Field, host_name};
use crate::swarm::set_admission;

pub(super) const NAMES: [&str; 1] = ["decommission"];

/// A host that has not left by then loses its disk all the same.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn strike(name: &str, field: &Field<'_>) -> anyhow::Result<Option<Struck>> {
    if !field.take_disk() {
        return Ok(None);
    }
    let Some((host, id)) = take_victim(field).await else {
        field.release_disk();
        return Ok(None);
    };
    let cluster = field.cluster;
    field.begin(name, vec![host_name(host)]);
    // First, so that healing replaces the host wherever this is cut short.
    cluster.spoil(host, id);
    cluster.reissue_certificate(host)?;
    if set_admission(&cluster.admin()?, id, "decommissioning")
        .await
        .is_ok()
        && cluster.wait_for_end(host, EXIT_TIMEOUT).await
    {
        field.count(name);
    }
    Ok(Some(Struck {
        name: name.to_owned(),
        taken: vec![host],
        cure: Cure::Rebuild(host),
    }))
}

async fn take_victim(field: &Field<'_>) -> Option<(usize, u64)> {
    let layout = field.layout().await?;
    if field.cluster.has_debris().await.ok()? {
        return None;
    }
    let hosts = layout.up().filter_map(|id| layout.number_of(id));
    let host = field.take_one(&Vec::from_iter(hosts.filter(|host| layout.can_lose(*host))))?;
    Some((host, layout.id_of(host)?))
}
