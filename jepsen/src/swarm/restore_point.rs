//! Whether a restored point is a state that the history allows at the point's time.
//!
//! The state joins the history as one read of every key, and the usual checkers decide. The read begins no earlier than
//! the last write that it shows, so a state that lacks an earlier write to another key fails too. The native keys and the
//! keyspace are two such reads, since each is saved at an instant of its own.
//!
//! A partial point must have no key that it says it lacks, and is checked on the keys that it vouches for.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use client::KeyValue;
use client::entity::layout::{self, KeyKind};
use godwit_backup::Unavailable;

use super::{KEYSPACE_PREFIX, is_unrecorded};
use crate::history::{Action, Operation, Outcome, Read};
use crate::linearizability::{self, Bounds};
use crate::verdict::{Verdict, Violation};
use crate::workload::{WorkloadName, text, unbalanced_banks};
use crate::{list_append, transactions};

/// The process and transaction of the native read; the keyspace's has the next number. No client gets that far.
const READER: u64 = 1_000_000_000;

type State = BTreeMap<String, String>;

/// What is wrong with `pairs` as the state at some instant of `window_ns`.
pub(super) fn violations(
    history: &[Operation],
    pairs: &[KeyValue],
    window_ns: &RangeInclusive<u64>,
    unavailable: &Unavailable,
) -> Vec<String> {
    let is_lacking = |key: &str| match key.starts_with(KEYSPACE_PREFIX) {
        true => !unavailable.keyspaces.is_empty(),
        false => unavailable.ranges.contains(key.as_bytes()),
    };
    let is_vouched_for = |key: &str| {
        !is_lacking(key)
            && (key.starts_with(KEYSPACE_PREFIX) || !unavailable.undecided.contains(key.as_bytes()))
    };
    let mut state = State::from_iter(pairs.iter().map(|pair| (text(&pair.key), text(&pair.value))));
    // A restore makes the directory entries of the entities that it has.
    let is_locator = |key: &str| layout::parse(key.as_bytes()).is_some_and(|it| it.kind == KeyKind::Locator);
    if let Some(key) = state.keys().find(|key| is_lacking(key) && !is_locator(key)) {
        return vec![format!("it has the key {key:?}, which it says it lacks")];
    }
    let bank = |key: &str| {
        key.trim_end_matches(|last: char| last.is_ascii_digit())
            .to_owned()
    };
    let gaps = history.iter().filter(|it| !is_vouched_for(it.key()));
    let broken_banks = BTreeSet::from_iter(gaps.map(|it| bank(it.key())));
    let is_checked = |key: &str| is_checked(key) && is_vouched_for(key);
    state.retain(|key, _| is_checked(key));
    let mut history = Vec::from_iter(history.iter().filter(|it| is_checked(it.key())).cloned());
    let (keyspace, native): (BTreeSet<_>, BTreeSet<_>) =
        BTreeSet::from_iter(history.iter().map(Operation::key))
            .into_iter()
            .chain(state.keys().map(String::as_str))
            .partition(|key| key.starts_with(KEYSPACE_PREFIX));
    let reads = [(READER, native), (READER + 1, keyspace)]
        .map(|(reader, keys)| read(reader, &keys, &state, &history, window_ns));
    history.extend(reads.into_iter().flatten());

    let registers = linearizability::check(&history, Bounds::default());
    history.retain(|it| WorkloadName::of_key(it.key()) == Some(WorkloadName::Append));
    let mut found = match registers.and(list_append::check(&history)) {
        Verdict::Unknown(why) => vec![format!("it cannot be checked: {why}")],
        verdict => Vec::from_iter(verdict.violations().iter().map(|it| describe(it, &state))),
    };
    state.retain(|key, _| !broken_banks.contains(&bank(key)));
    found.extend(unbalanced_banks(&state));
    // The ledger's keys lie all over the key space.
    if unavailable.ranges.iter().next().is_none() {
        found.extend(transactions::ledger_violations(pairs));
    }
    found
}

/// The operations that show a violation need not include the read of the state.
fn describe(violation: &Violation, state: &State) -> String {
    match violation.about.strip_prefix("key ") {
        Some(key) => format!("{violation}\n    restored: {:?}", state.get(key)),
        None => violation.to_string(),
    }
}

/// A keyspace's leases are restored, so their keys may expire before they are read.
fn is_checked(key: &str) -> bool {
    match WorkloadName::of_key(key) {
        Some(WorkloadName::Lease) if key.starts_with(KEYSPACE_PREFIX) => false,
        workload => workload.is_some() && !is_unrecorded(key),
    }
}

/// The gets of one transaction that found `state`.
fn read(
    reader: u64,
    keys: &BTreeSet<&str>,
    state: &State,
    history: &[Operation],
    window_ns: &RangeInclusive<u64>,
) -> Vec<Operation> {
    // A counter's value may have been written several times.
    let mut first_calls_ns = BTreeMap::new();
    for write in history.iter().filter(|it| keys.contains(it.key())) {
        if state
            .get(write.key())
            .is_some_and(|value| writes(write.action(), value))
        {
            let first_ns = first_calls_ns.entry(write.key()).or_insert(u64::MAX);
            *first_ns = write.call_ns().min(*first_ns);
        }
    }
    let call_ns = first_calls_ns.into_values().fold(*window_ns.start(), u64::max);
    let return_ns = *window_ns.end();
    let get = |key: &&str| {
        let action = Action::Get(Outcome::Ok(Read {
            value: state.get(*key).cloned(),
            version: None,
        }));
        let get = Operation::new(reader, *key, call_ns.min(return_ns), Some(return_ns), action);
        get.expect("the call is not after the return")
            .in_txn(Some(reader))
    };
    keys.iter().map(get).collect()
}

fn writes(action: &Action, found: &str) -> bool {
    match action {
        Action::Put { value, .. } | Action::Cas { value, .. } => value == found,
        Action::Append { element, .. } => found.rsplit(',').next() == Some(element),
        Action::Get(_) | Action::Delete(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{append, put, put_unknown, read_list};

    const A: &str = "a/register-1";
    const B: &str = "b/register-2";

    fn allows(history: &[Operation], state: &[(&str, &str)], window_ns: RangeInclusive<u64>) -> bool {
        allows_without(&Unavailable::default(), history, state, window_ns)
    }

    fn allows_without(
        unavailable: &Unavailable,
        history: &[Operation],
        state: &[(&str, &str)],
        window_ns: RangeInclusive<u64>,
    ) -> bool {
        let pairs = state.iter().map(|(key, value)| KeyValue {
            key: key.to_string().into(),
            value: value.to_string().into(),
            ..KeyValue::default()
        });
        violations(history, &Vec::from_iter(pairs), &window_ns, unavailable).is_empty()
    }

    #[test]
    fn a_partial_point_lacks_just_what_it_says() {
        let history = [put(A, "1", 10, 20), put(B, "1", 10, 20)];
        let unavailable = Unavailable {
            ranges: [client::KeyRange::prefix("b/")].into_iter().collect(),
            ..Unavailable::default()
        };
        let allows = |state: &[(&str, &str)]| allows_without(&unavailable, &history, state, 30..=40);
        assert!(allows(&[(A, "1")]) && !allows(&[]) && !allows(&[(A, "1"), (B, "1")]));
    }

    #[test]
    fn a_restore_may_make_the_directory_entries_that_a_point_lacks_but_no_entity() {
        let unavailable = Unavailable {
            ranges: [client::KeyRange::prefix("users/")].into_iter().collect(),
            ..Unavailable::default()
        };
        let allows = |key| allows_without(&unavailable, &[], &[(key, "")], 30..=40);
        assert!(allows("users/where/ann") && !allows("users/at/000/ann"));
    }

    #[test]
    fn a_stale_a_future_and_an_invented_state_are_caught() {
        let history = [put(A, "1", 10, 20), put(A, "2", 30, 40), put_unknown(A, "3", 50)];
        for (state, window_ns, is_allowed) in [
            (&[][..], 0..=5, true),
            (&[(A, "1")], 35..=45, true),
            (&[(A, "2")], 25..=35, true),
            (&[(A, "2")], 60..=70, true),
            (&[(A, "3")], 60..=70, true),
            (&[], 25..=28, false),
            (&[(A, "1")], 45..=48, false),
            (&[(A, "2")], 22..=28, false),
            (&[(A, "3")], 42..=48, false),
            (&[(A, "1"), (B, "1")], 22..=28, false),
        ] {
            let found = allows(&history, state, window_ns.clone());
            assert_eq!(found, is_allowed, "{state:?} in {window_ns:?}");
        }
    }

    #[test]
    fn keys_of_different_instants_are_caught_unless_one_is_in_the_keyspace() {
        let history = |first| [put(first, "1", 10, 20), put(B, "1", 30, 40)];
        assert!(allows(&history(A), &[(A, "1")], 0..=50));
        assert!(!allows(&history(A), &[(B, "1")], 0..=50));
        assert!(allows(&history("etcd/a/register-1"), &[(B, "1")], 0..=50));
    }

    #[test]
    fn half_of_a_transaction_is_caught() {
        let lists = ["a/append-0", "b/append-0"];
        let appends = lists.map(|key| append(key, "1", 10, 20).in_txn(Some(1)));
        let history = [appends, lists.map(|key| read_list(key, &["1"], 30, 40))].concat();
        assert!(allows(&history, &lists.map(|key| (key, "1")), 12..=18));
        assert!(!allows(&history, &[(lists[0], "1")], 12..=18));

        let accounts = [
            "a/bank-1.0",
            "a/bank-1.1",
            "a/bank-1.2",
            "a/bank-1.3",
            "a/bank-1.4",
        ];
        let history = accounts.map(|key| put(key, "20 tag", 10, 20));
        let opened = accounts.map(|key| (key, "20 tag"));
        assert!(allows(&history, &opened, 12..=18));
        assert!(!allows(&history, &opened[1..], 12..=18));

        let transfer = [("#/ledger/bank-0", "3"), ("y/ledger/bank-0", "-3")];
        assert!(allows(&[], &transfer, 0..=1));
        assert!(!allows(&[], &transfer[1..], 0..=1));
    }
}
