//! Metrics of readiness, identity and alarms.

use super::families::Families;
use crate::host::{AlarmKind, Host, checks};
use crate::upkeep::alarms::Alarms;

pub(super) fn collect(host: &Host, alarms: &Alarms, into: &mut Families) {
    let ready = checks(host).iter().all(|check| check.problem.is_none());
    into.gauge(
        "godwit_ready",
        "1 if the host is ready, as reported by /readyz.",
        &[],
        f64::from(u8::from(ready)),
    );
    into.gauge(
        "godwit_uptime_seconds",
        "Time since the host started.",
        &[],
        host.uptime().as_secs_f64(),
    );
    let config = host.config();
    let id = host.id().0.to_string();
    let labels = [
        ("host", id.as_str()),
        ("zone", config.zone.as_str()),
        ("region", config.region.as_str()),
        ("version", env!("CARGO_PKG_VERSION")),
    ];
    into.gauge(
        "godwit_host_info",
        "Always 1; the labels identify the host. Host 0 has not joined a cluster.",
        &labels,
        1.0,
    );
    let alarms = alarms.list();
    for kind in AlarmKind::ALL {
        let name = kind.name();
        into.gauge(
            "godwit_alarms",
            "Alarms that this host reports, by kind. The controller reports those of the cluster.",
            &[("kind", kind.label())],
            alarms.iter().filter(|alarm| alarm.kind == name).count() as f64,
        );
    }
}
