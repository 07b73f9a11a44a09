//! What the largest keyspaces and users take of the host.

use super::families::Families;
use crate::host::{Host, ReportReader};

pub(super) fn collect(host: &Host, into: &mut Families) {
    let reader = match host.config().security.open_metrics {
        true => ReportReader::Anyone,
        false => ReportReader::Operator,
    };
    for tenant in host.largest_tenants(reader) {
        let name = match tenant.name.as_str() {
            "" => "others",
            name => name,
        };
        let labels = [("tenant", name)];
        for (metric, help, value) in [
            (
                "godwit_tenant_stored_bytes",
                "Memory of a tenant's replicas.",
                tenant.stored_bytes,
            ),
            (
                "godwit_tenant_reserved_bytes",
                "Memory of a tenant's calls.",
                tenant.reserved_bytes,
            ),
            (
                "godwit_tenant_connections",
                "Open connections.",
                tenant.connections,
            ),
            ("godwit_tenant_watches", "Open watches.", tenant.watches),
        ] {
            into.gauge(metric, help, &labels, value as f64);
        }
        into.counter(
            "godwit_tenant_work_bytes_total",
            "Cost of long work.",
            &labels,
            tenant.work as f64,
        );
    }
}
