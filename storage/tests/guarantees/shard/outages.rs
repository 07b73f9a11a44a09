//! An outage does not use up the retention period, whatever entry ends it.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use storage::shard::ttl::Stamp;
use storage::shard::{Erase, ReadError, Rules, ShardStore, Upkeep, encode_scrub};
use storage::sim_disk::SimDisk;

use super::merges::{pair, split_in_term, write};
use super::support::*;

const PATH: &str = "/shard";
/// Of [`options`].
const RETENTION_MS: u64 = 500;
/// Too early to show an outage without an election.
const RETURN_MS: u64 = 10 * RETENTION_MS;

/// A shard whose revision 1 was superseded at the time 1, in term 1.
fn with_history(rules: Rules) -> (Arc<SimDisk>, ShardStore) {
    let (disk, store) = simulated(PATH);
    apply_entry(&store, &rules.encode_batch(1, []));
    let mutations = [open_session(7), put(7, 1, "n", b"1"), put(7, 2, "n", b"2")];
    apply(&store, 1, &mutations);
    (disk, store)
}

fn keeps_history_after(store: &ShardStore, term: u64, entry: &Bytes) -> bool {
    apply_in_term(store, term, entry);
    match store.get_at(b"n", 1) {
        Err(ReadError::Compacted { .. }) => false,
        other => other.map(|_| true).unwrap(),
    }
}

#[test]
fn any_first_entry_of_a_new_leader_keeps_the_history_for_one_period() {
    let stamped_ms = RETURN_MS;
    let upkeep = Upkeep {
        stamped_ms,
        ages: Vec::new(),
    };
    let erase = Erase {
        stamped_ms,
        id: 1,
        r#gen: 3,
        ..Erase::default()
    };
    for (kind, entry) in [
        (
            "a write that was stamped before the log was applied",
            Stamp::default().encode_under(Rules::V9, stamped_ms, []),
        ),
        ("leases", upkeep.payload()),
        ("an erasure", erase.payload()),
        ("limits", options().limits.encode_change(stamped_ms)),
        ("a scrub", encode_scrub(stamped_ms, 1)),
    ] {
        let (_, store) = with_history(Rules::V9);
        assert!(keeps_history_after(&store, 2, &entry), "{kind}");
        for (later_ms, is_kept) in [(RETENTION_MS - 1, true), (RETENTION_MS, false)] {
            let next = batch(RETURN_MS + later_ms, &[]);
            assert_eq!(keeps_history_after(&store, 2, &next), is_kept, "{kind}");
        }
    }
}

#[test]
fn replicas_agree_on_what_is_an_outage() {
    let large = Stamp {
        has_large_history: true,
        ..Stamp::default()
    };
    let large = large.encode_under(Rules::V9, RETURN_MS, []);
    for (case, rules, term, entry, is_kept) in [
        ("idle", Rules::V9, 1, batch(RETURN_MS, &[]), false),
        ("elected", Rules::V9, 2, batch(RETURN_MS, &[]), true),
        ("overdue", Rules::V9, 1, batch(200_000, &[]), true),
        ("too large", Rules::V9, 2, large, false),
        ("the rules of 0.5", Rules::V8, 2, batch(200_000, &[]), false),
    ] {
        let (disk, store) = with_history(rules);
        checkpoint(&store);
        drop(store);
        let restarted = reopen(disk, Path::new(PATH));
        let (running, copy) = (with_history(rules).1, simulated(PATH).1);
        install_snapshot(&restarted, &copy);
        for replica in [&running, &restarted, &copy] {
            assert_eq!(keeps_history_after(replica, term, &entry), is_kept, "{case}");
            assert_eq!(replica.state_hash(), running.state_hash(), "{case}");
        }
    }
}

#[test]
fn a_quick_election_does_not_extend_the_retention() {
    let (_, store) = with_history(Rules::V9);
    assert!(keeps_history_after(&store, 2, &batch(100, &[])));
    assert!(!keeps_history_after(&store, 2, &batch(1 + RETENTION_MS, &[])));
}

#[test]
fn a_write_that_was_stamped_before_the_outage_does_not_hide_it() {
    let (_, store) = with_history(Rules::V9);
    let late = Stamp {
        term: 1,
        ..Stamp::default()
    };
    for entry in [late.encode_under(Rules::V9, 2, []), batch(RETURN_MS, &[])] {
        assert!(keeps_history_after(&store, 2, &entry));
    }
}

#[test]
fn history_outlasts_a_second_long_outage_but_is_not_kept_without_end() {
    let (_, store) = with_history(Rules::V9);
    let kept = [2, 3, 4].map(|term| keeps_history_after(&store, term, &batch(term * 7_200_000, &[])));
    assert_eq!(kept, [true, true, false]);
}

#[test]
fn an_outage_after_a_merge_does_not_depend_on_what_a_replica_has_swept() {
    let [swept, unswept] = [true, false].map(|sweeps| {
        let pair = pair();
        write(&pair.right, 1, &[compact(9, 4, "n", 3)]);
        if sweeps {
            pair.right.sweep_all();
        }
        pair.merge();
        apply_entry(&pair.left, &Rules::V9.encode_batch(1, []));
        let generation = pair.left.generation();
        apply(&pair.left, 400, &[of_gen(generation, put(9, 5, "n", b"new"))]);
        assert_eq!(value(&pair.left, "n").unwrap(), "new");
        // Two minutes after what was compacted would be due, but not after what the put superseded.
        apply(&pair.left, 120_700, &[]);
        pair.left.state_hash()
    });
    assert_eq!(swept, unswept);
}

#[test]
fn a_shard_that_was_split_off_counts_its_own_terms() {
    for (term, is_kept) in [(1, false), (2, true)] {
        let (disk, parent) = with_history(Rules::V9);
        let child = split_in_term(disk, parent, 2).right;
        let entry = batch(RETURN_MS, &[]);
        assert_eq!(keeps_history_after(&child, term, &entry), is_kept, "{term}");
    }
}
