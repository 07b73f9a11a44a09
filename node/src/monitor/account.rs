//! What the placement saves clients, and the bytes between regions. Labels are the regions of hosts.

use client::Traffic;

use super::families::Families;
use crate::host::Host;

/// Each host has its own part of the bytes.
pub(super) fn traffic(host: &Host, into: &mut Families) {
    for (from, to, counts) in host.region_traffic().pairs() {
        for (purpose, bytes) in Traffic::PURPOSES.into_iter().zip(counts) {
            into.counter(
                "godwit_cross_region_bytes_total",
                "Bytes between regions on the connections that this host opened. Sum them over the hosts.",
                &[("from", from), ("to", to), ("purpose", purpose)],
                bytes as f64,
            );
        }
    }
}

/// The controller's sums, which begin again with a new controller.
pub(super) fn waits(host: &Host, into: &mut Families) {
    let account = host.balancer_status().and_then(|status| status.account);
    for row in account.map(|account| account.total).unwrap_or_default() {
        into.counter(
            "godwit_distance_accesses_total",
            "Accesses whose wait for distance was priced, by the clients' region.",
            &[("region", &row.region)],
            row.accesses as f64,
        );
        for (layout, micros) in [
            ("actual", row.actual_micros),
            ("one_region", row.one_region_micros),
            ("zone_goal", row.zone_goal_micros),
        ] {
            into.counter(
                "godwit_distance_wait_seconds_total",
                "Wait for distance as served, with all homes in the best single region, and with the survival goal zone in \
                 place of the default.",
                &[("region", &row.region), ("layout", layout)],
                micros as f64 / 1e6,
            );
        }
    }
}
