//! The home of a shard stays up, and serves badly: it is starved of CPU, or its link loses full packets.
//!
//! Both last for longer than other faults, so that its peers notice, and it hands over or withdraws under load.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::fault::{Cure, Struck};
use super::field::{Field, host_name};
use super::processes;
use crate::process::{Condition, Effect, End, Signal, both_ways};

pub(super) const NAMES: [&str; 2] = ["starved-cpu", "small-mtu"];

/// How long a host's peers may take to blame it.
const NOTICED: Duration = Duration::from_secs(12);
const MTU_BYTES: usize = 1_450;
/// A starved process is stopped for at least so long, and up to so much more.
const STOPPED_MS: (u64, u64) = (300, 500);
const RUNNING: Duration = Duration::from_millis(50);

pub(super) async fn strike(name: &str, field: &Field<'_>) -> anyhow::Result<Option<Struck>> {
    let Some(host) = field.take_one(&processes::leader(field).await) else {
        return Ok(None);
    };
    field.begin(name, vec![host_name(host)]);
    field.count(name);
    let cluster = field.cluster;
    let cure = if name == "starved-cpu" {
        starve(field, host, NOTICED).await?;
        Cure::Starve(host)
    } else {
        let hosts = Vec::from_iter(cluster.numbers().into_iter().map(End::Host));
        let condition = Condition {
            effect: Effect::Mtu { bytes: MTU_BYTES },
            ways: both_ways(&[End::Host(host)], &hosts),
        };
        cluster.network().impose(name, condition)?;
        sleep(NOTICED).await;
        Cure::Lift
    };
    let (admin, address) = (cluster.admin()?, cluster.address_of(host));
    let alarms = admin.usage_of(&address).await.unwrap_or_default().alarms;
    if alarms.iter().any(|alarm| alarm.kind == "DEGRADED") {
        field.count(&format!("{name}/degraded"));
    }
    Ok(Some(Struck {
        name: name.to_owned(),
        taken: vec![host],
        cure,
    }))
}

/// The host runs again when this returns.
pub(super) async fn starve(field: &Field<'_>, host: usize, length: Duration) -> anyhow::Result<()> {
    let end = Instant::now() + length;
    while Instant::now() < end {
        field.cluster.signal(host, Signal::Stop)?;
        field.pause(STOPPED_MS).await;
        field.cluster.signal(host, Signal::Continue)?;
        sleep(RUNNING).await;
    }
    Ok(())
}
