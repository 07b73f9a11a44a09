//! The rules that a shard follows after its first upkeep entry.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use proptest::prelude::*;
use storage::shard::command::{Compact, GrantLease, KeepLease, Operation, RevokeLease};
use storage::shard::{LeaseAge, OutcomeKind, Refusal, ShardStore, Upkeep};
use storage::sim_disk::SimDisk;

use super::support::*;

const PATH: &str = "/shard";

fn upkeep(store: &ShardStore, ages: &[LeaseAge]) {
    let entry = Upkeep {
        stamped_ms: 0,
        ages: ages.to_vec(),
    };
    apply_entry(store, &entry.payload());
}

fn restart(disk: &Arc<SimDisk>, store: ShardStore) -> ShardStore {
    checkpoint(&store);
    let hash = store.state_hash();
    drop(store);
    let store = reopen(disk.clone(), Path::new(PATH));
    assert_eq!(store.state_hash(), hash);
    store
}

#[test]
fn a_full_session_table_refuses_before_the_upgrade_and_evicts_after_it() {
    let (_, store) = simulated(PATH);
    let opened = apply(&store, 1, &[1, 2, 3, 4, 5].map(open_session));
    assert_eq!(opened[4].kind, OutcomeKind::Refused(Refusal::TooManySessions));
    upkeep(&store, &[]);
    assert_eq!(
        apply(&store, 2, &[open_session(5)])[0].kind,
        OutcomeKind::SessionOpened
    );
    assert_eq!(store.evicted_sessions(), 1);
    apply(&store, 1 + options().limits.evictable_idle_ms, &[]);
    assert_eq!(store.evicted_sessions(), 0);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// Each client repeats its opening and its only write. Step 0 restarts the replica.
    #[test]
    fn a_retry_after_an_eviction_never_runs_twice(steps in prop::collection::vec(0..16_u64, 60)) {
        let (disk, mut store) = simulated(PATH);
        upkeep(&store, &[]);
        let mut clients = BTreeSet::new();
        for (now_ms, session) in (1..).zip(steps) {
            if session == 0 {
                store = restart(&disk, store);
                continue;
            }
            let before = store.revision();
            apply(&store, now_ms, &[open_session(session), put(session, 1, "k", b"v")]);
            prop_assert_eq!(store.revision() - before, u64::from(clients.insert(session)));
        }
    }
}

#[test]
fn a_logged_age_survives_a_restart_but_no_renewal_or_new_grant() {
    let (disk, store) = simulated(PATH);
    let grant = Operation::GrantLease(GrantLease {
        key: "k".into(),
        lease: 9,
        ttl_ms: 5_000,
        on: None,
    });
    let revoke = Operation::RevokeLease(RevokeLease {
        key: "k".into(),
        lease: 9,
    });
    let keep = Operation::KeepLease(KeepLease {
        key: "k".into(),
        lease: 9,
        until: None,
    });
    let logged = |store: &ShardStore| store.lease_timers()[0].logged;
    upkeep(&store, &[]);
    apply(&store, 1, &[open_session(1), mutation(1, 1, grant.clone())]);
    let age = LeaseAge {
        age_ms: 3_000,
        ..logged(&store)
    };
    upkeep(&store, &[age]);
    let store = restart(&disk, store);
    assert_eq!(logged(&store), age);

    for later in [
        vec![mutation(1, 2, keep)],
        vec![mutation(1, 3, revoke), mutation(1, 4, grant)],
    ] {
        apply(&store, 2, &later);
        upkeep(&store, &[age]);
        assert_eq!(logged(&store).age_ms, 0);
    }
}

#[test]
fn skipped_revisions_are_compacted_and_keep_the_data() {
    let (disk, store) = simulated(PATH);
    let skip = |sequence, revision| {
        mutation(
            1,
            sequence,
            Operation::SkipRevisions(Compact {
                append_floor: 0,
                key: "k".into(),
                revision,
            }),
        )
    };
    let early = apply(
        &store,
        1,
        &[open_session(1), put(1, 1, "k", b"v"), skip(2, 1 << 50)],
    );
    assert_eq!(early[2].kind, OutcomeKind::Refused(Refusal::Invalid));
    upkeep(&store, &[]);
    let outcomes = apply(
        &store,
        2,
        &[
            skip(3, u64::MAX),
            skip(4, 1 << 50),
            skip(5, 7),
            put(1, 6, "l", b"w"),
        ],
    );
    assert_eq!(outcomes[0].kind, OutcomeKind::Refused(Refusal::FutureRevision));
    let store = restart(&disk, store);
    assert_eq!(
        (store.revision(), store.oldest_revision(b"a", None)),
        ((1 << 50) + 1, 1 << 50)
    );
    assert_eq!(pairs(&store).len(), 2);
}
