//! Measures what each holder keeps in memory, and finds those at their share.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use godwit_budget::{Account, Resource};

use crate::host::{Host, Kept, NATIVE_TENANT, keyspace_tenant};

const INTERVAL: Duration = Duration::from_millis(250);
/// Below half of the memory limit no holder is at its share, and the figures are only for operators.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// A smaller holder is no cause of a shortage, so no alarm names it.
const NAMED_BYTES_MIN: u64 = 1 << 20;
/// Under pressure, `folds` reduces the indexes to this part of the memory limit.
const LARGE_INDEX_PART: u64 = 16;

/// What each holder keeps, with its name as a tenant. A keyspace and its import have the same.
type Holders = Vec<(String, Kept)>;

pub(crate) async fn watch_shares(host: Host) {
    let (mut holders, mut accounts) = (Holders::new(), BTreeMap::new());
    let mut next_measurement = Duration::ZERO;
    loop {
        let (stored, now) = (host.stored(), host.uptime());
        stored.forget_old(now);
        if now >= next_measurement || host.is_memory_scarce() || stored.has_others() {
            (holders, next_measurement) = (measure(&host).await, now + IDLE_INTERVAL);
            publish(&host, &holders, &mut accounts);
        }
        stored.note_full(full(&host, &holders));
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn measure(host: &Host) -> Holders {
    let (shards, map, owner) = (host.shards(), host.map(), host.clone());
    host.blocking(move || {
        let (mut holders, mut index_bytes, mut lease_bytes) = (Holders::new(), 0_u64, 0_u64);
        let mut native = Kept::default();
        for local in shards {
            let memory = local.store.memory_use();
            let kept = Kept {
                lasting_bytes: memory.index_bytes + memory.ttl_bytes + memory.lease_bytes,
                unsaved_bytes: memory.unsaved_bytes,
            };
            if !local.is_keyspace {
                native += kept;
                index_bytes += memory.index_bytes;
                lease_bytes += memory.lease_bytes;
                continue;
            }
            local.holding.note(kept);
            if let Some(keyspace) = map.keyspaces.get(&local.group.id()) {
                holders.push((keyspace_tenant(&keyspace.settings.name), kept));
            }
        }
        let stored = owner.stored();
        stored.native.note(native);
        let is_large = index_bytes > owner.budget().memory_bytes() as u64 / LARGE_INDEX_PART;
        stored.is_native_index_large.store(is_large, Relaxed);
        stored.native_lease_bytes.store(lease_bytes, Relaxed);
        holders.push((NATIVE_TENANT.to_owned(), native));
        let largest = holders.iter().map(|(_, kept)| kept.lasting_bytes).max();
        stored.largest_bytes.store(
            largest.filter(|bytes| *bytes >= NAMED_BYTES_MIN).unwrap_or(0),
            Relaxed,
        );
        holders
    })
    .await
}

/// Puts the figures into the budget, which lists a tenant only while it has an open account.
fn publish(host: &Host, holders: &Holders, accounts: &mut BTreeMap<String, Account>) {
    let mut tenants = BTreeMap::<String, Kept>::new();
    for (tenant, kept) in holders {
        *tenants.entry(tenant.clone()).or_default() += *kept;
    }
    for (_, account) in accounts.extract_if(.., |tenant, _| !tenants.contains_key(tenant)) {
        account.note_stored(0);
    }
    for (tenant, kept) in &tenants {
        let open = || host.budget().open(tenant, None);
        let account = accounts.entry(tenant.clone()).or_insert_with(open);
        account.note_stored(kept.lasting_bytes + kept.unsaved_bytes);
    }
}

/// The holders at their share, the largest first. Memtables do not count, since they pass.
fn full(host: &Host, holders: &Holders) -> Vec<(String, u64)> {
    let free = host.stored().claimable_bytes().unwrap_or(u64::MAX);
    let sizes = holders.iter().map(|(tenant, kept)| (tenant, kept.lasting_bytes));
    let full = sizes.filter(|(_, bytes)| *bytes >= NAMED_BYTES_MIN && !Resource::Memory.allows(*bytes, free));
    let mut full = Vec::from_iter(full.map(|(tenant, bytes)| (tenant.clone(), bytes)));
    full.sort_by_key(|(_, bytes)| Reverse(*bytes));
    full
}
