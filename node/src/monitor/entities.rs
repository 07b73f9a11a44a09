//! Accesses to entities, and their automatic moves.

use super::families::Families;
use crate::host::Host;

pub(super) fn collect(host: &Host, families: &mut Families) {
    for usage in host.collection_usage() {
        for (served, count) in [("local", usage.local_accesses), ("remote", usage.remote_accesses)] {
            families.counter(
                "godwit_entity_accesses_total",
                "Accesses to keys of entities, from this host's region or from another.",
                &[("collection", &usage.name), ("served", served)],
                count as f64,
            );
        }
        for (outcome, count) in [
            ("moved", usage.moves),
            ("pinned", usage.pinned),
            ("too_large", usage.too_large),
            ("failed", usage.failed),
        ] {
            families.counter(
                "godwit_entity_moves_total",
                "Automatic moves of entities that this host attempted.",
                &[("collection", &usage.name), ("outcome", outcome)],
                count as f64,
            );
        }
    }
}
