//! What a host holds: its disk, the data of its shards, the cache of rows, sessions, leases and watches.

use storage::shard::ShardStats;

use super::families::Families;
use crate::host::Host;
use crate::upkeep::transactions::open_transactions;

pub(super) fn collect(host: &Host, into: &mut Families) {
    disk(host, into);
    data(host, into);
    let cache = host.row_cache().stats();
    into.gauge(
        "godwit_row_cache_bytes",
        "Memory used by the row cache.",
        &[],
        cache.bytes as f64,
    );
    into.counter(
        "godwit_row_cache_hits_total",
        "Reads that found their row in the cache.",
        &[],
        cache.hits as f64,
    );
    into.counter(
        "godwit_row_cache_misses_total",
        "Reads that had to go to a shard's file.",
        &[],
        cache.misses as f64,
    );
}

fn disk(host: &Host, into: &mut Families) {
    let (look, _) = host.space().own();
    let config = &host.config().storage;
    let gauges = [
        (
            "godwit_storage_used_bytes",
            "Disk space used by shard files and the WAL.",
            look.used_bytes,
        ),
        ("godwit_storage_free_bytes", "Free disk space.", look.free_bytes),
        (
            "godwit_storage_quota_bytes",
            "The setting storage.quota_bytes; 0 is unlimited.",
            config.quota_bytes,
        ),
        (
            "godwit_storage_free_min_bytes",
            "The setting storage.free_bytes_min; 0 is no minimum.",
            config.free_bytes_min,
        ),
        (
            "godwit_capacity_bytes",
            "The setting capacity_bytes: how much data the planner may place here.",
            host.capacity_bytes(),
        ),
    ];
    for (name, help, value) in gauges {
        into.gauge(name, help, &[], value as f64);
    }
}

fn data(host: &Host, into: &mut Families) {
    let mut sum = ShardStats::default();
    let (mut leases, mut watches) = (0, 0);
    for local in host.shards() {
        let stats = local.store.stats();
        sum.keys += stats.keys;
        sum.bytes += stats.bytes;
        sum.versions += stats.versions;
        sum.dirty_bytes += stats.dirty_bytes;
        sum.sessions += stats.sessions;
        watches += local.feed.count();
        if local.group.is_leader() {
            leases += local.store.leases().len();
        }
    }
    let gauges = [
        (
            "godwit_storage_keys",
            "Keys of the shards with a replica here.",
            sum.keys,
        ),
        (
            "godwit_storage_data_bytes",
            "Size of the keys and current values on this host.",
            sum.bytes,
        ),
        (
            "godwit_storage_versions",
            "Readable MVCC versions, including deletions.",
            sum.versions,
        ),
        (
            "godwit_storage_dirty_bytes",
            "Bytes applied but not yet checkpointed.",
            sum.dirty_bytes,
        ),
        (
            "godwit_sessions",
            "Sessions of clients, over the shards with a replica here.",
            sum.sessions,
        ),
        (
            "godwit_leases",
            "Leases of the shards that this host leads.",
            leases as u64,
        ),
        ("godwit_watches", "Watches that this host serves.", watches as u64),
    ];
    for (name, help, value) in gauges {
        into.gauge(name, help, &[], value as f64);
    }
}

pub(super) fn transactions(host: &Host, into: &mut Families) {
    let open = open_transactions(host);
    for (state, committed) in [("prepared", false), ("committed", true)] {
        into.gauge(
            "godwit_transactions_open",
            "Prepared parts and commit records in the shards that this host leads.",
            &[("state", state)],
            open.iter().filter(|open| open.committed == committed).count() as f64,
        );
    }
    into.gauge(
        "godwit_transaction_oldest_age_seconds",
        "Age of the oldest prepared part or commit record in the shards that this host leads.",
        &[],
        super::metrics::seconds(open.first().map_or(0, |oldest| oldest.age_ms)),
    );
}
