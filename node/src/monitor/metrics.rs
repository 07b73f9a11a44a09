//! The text of `/metrics`.

use std::time::Duration;

use prometheus::proto::MetricFamily;
use prometheus::{Encoder, TextEncoder};

use super::families::Families;
use super::{account, entities, health, placement, raft, resources, security, shards, storage, tenants};
use crate::host::Host;
use crate::upkeep::alarms::Alarms;

/// What a host tells, in Prometheus' text format. It names no tenant, since support bundles are shared.
pub(crate) fn text(host: &Host, alarms: &Alarms) -> prometheus::Result<Vec<u8>> {
    gather(host, alarms, Families::default())
}

/// The same, together with the tenants' and a front end's series.
pub(super) fn text_with(host: &Host, alarms: &Alarms, mut families: Families) -> prometheus::Result<Vec<u8>> {
    tenants::collect(host, &mut families);
    gather(host, alarms, families)
}

fn gather(host: &Host, alarms: &Alarms, mut families: Families) -> prometheus::Result<Vec<u8>> {
    health::collect(host, alarms, &mut families);
    resources::collect(host, &mut families);
    security::collect(host, &mut families);
    raft::collect(host, &mut families);
    storage::collect(host, &mut families);
    storage::transactions(host, &mut families);
    entities::collect(host, &mut families);
    shards::collect(host, &mut families);
    account::traffic(host, &mut families);
    placement::collect(host, &mut families);
    let mut all = host.metrics().registry.gather();
    all.extend(families.into_iter());
    all.sort_by(|a, b| a.name().cmp(b.name()));
    encode(&all)
}

pub(super) fn encode(families: &[MetricFamily]) -> prometheus::Result<Vec<u8>> {
    let mut text = Vec::new();
    TextEncoder::new().encode(families, &mut text)?;
    Ok(text)
}

/// Seconds of a duration in milliseconds.
pub(super) fn seconds(millis: u64) -> f64 {
    Duration::from_millis(millis).as_secs_f64()
}
