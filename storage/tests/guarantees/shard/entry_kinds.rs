//! What each kind of log payload does, also with a body that no host proposes. Stored logs must replay like
//! this.

use bytes::Bytes;
use storage::shard::keyspace::Error;
use storage::shard::{ApplyError, Entry, OutcomeKind, Refusal, Rules, ShardStore};

use super::support::*;

const BATCH: u8 = 1;
const ENDED_LEASES: u8 = 6;
const SPLIT: u8 = 7;
const NEW_GROUP: u8 = 16;
const SCRUB: u8 = 17;
const MERGE: u8 = 18;
const UPKEEP: u8 = 19;
const ERASE: u8 = 20;
const LIMITS: u8 = 24;
const KEYSPACE: u8 = 40;
const STEP_BATCH: u8 = 80;

/// Field 1 of every kind: the time is 5 ms.
const TIME: &[u8] = b"\x08\x05";
/// Field 99, which no kind has.
const UNKNOWN: &[u8] = b"\x98\x06\x01";
/// Field 3 of a batch or a keyspace's entry.
const RULES_9: &[u8] = b"\x18\x09";
const RULES_99: &[u8] = b"\x18\x63";
/// Field 2, as an empty mutation, command or ended lease.
const EMPTY: &[u8] = b"\x12\x00";
/// Field 2, as bytes that are no message.
const GARBAGE: &[u8] = b"\x12\x01\xff";
/// Steps of a merge, for the range's version 3.
const FREEZE: &[u8] = b"\x12\x02\x08\x03";
const THAW: &[u8] = b"\x1a\x02\x08\x03";

fn sealed(kind: u8, fields: &[&[u8]]) -> Bytes {
    let (header, body) = ([1, kind], fields.concat());
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&header), &body);
    [&header[..], &checksum.to_le_bytes(), &body].concat().into()
}

fn serving() -> ShardStore {
    simulated("/shard").1
}

fn frozen() -> ShardStore {
    let store = serving();
    assert_eq!(
        enter(&store, sealed(MERGE, &[FREEZE])).kind,
        OutcomeKind::MergeStep
    );
    store
}

fn kinds(store: &ShardStore, payload: &Bytes) -> Vec<OutcomeKind> {
    Vec::from_iter(apply_entry(store, payload).into_iter().map(|it| it.kind))
}

#[test]
fn the_kind_alone_decides_what_a_body_does_to_a_serving_and_a_frozen_shard() {
    let [invalid, stale] = [Refusal::Invalid, Refusal::StaleRange].map(OutcomeKind::Refused);
    let done = OutcomeKind::Applied {
        existed: false,
        previous: None,
    };
    // With the outcomes of a serving shard, and the number of a frozen one's refusals.
    for (kind, fields, outcomes, refusals) in [
        (BATCH, vec![], vec![], 0),
        (BATCH, vec![EMPTY, GARBAGE], vec![invalid.clone(); 2], 2),
        (STEP_BATCH, vec![GARBAGE], vec![invalid.clone()], 1),
        (ENDED_LEASES, vec![RULES_9], vec![], 0),
        (ENDED_LEASES, vec![EMPTY, EMPTY], vec![done.clone()], 1),
        (SPLIT, vec![RULES_99], vec![stale.clone()], 1),
        (MERGE, vec![EMPTY], vec![stale.clone()], 1),
        (NEW_GROUP, vec![], vec![stale.clone()], 1),
        (SCRUB, vec![RULES_9], vec![], 0),
        (UPKEEP, vec![RULES_9], vec![], 0),
        (ERASE, vec![], vec![done.clone()], 0),
        (LIMITS, vec![], vec![], 0),
    ] {
        let payload = sealed(kind, &[TIME, &fields.concat(), UNKNOWN]);
        let (store, without_unknown) = (serving(), serving());
        assert_eq!(kinds(&store, &payload), outcomes, "kind {kind}");
        assert_eq!((store.clock_ms(), store.rules()), (5, Rules::V5), "kind {kind}");
        let marks = |it: &ShardStore| (it.is_upgraded(), it.limits() != options().limits);
        assert_eq!(marks(&store), (kind == UPKEEP, kind == LIMITS), "kind {kind}");
        apply_entry(&without_unknown, &sealed(kind, &[TIME, &fields.concat()]));
        assert_eq!(store.state_hash_at(), without_unknown.state_hash_at());

        let frozen = frozen();
        let hash = frozen.state_hash();
        assert_eq!(
            kinds(&frozen, &payload),
            vec![stale.clone(); refusals],
            "kind {kind}"
        );
        assert_eq!(frozen.state_hash_at(), (Some(at(2)), hash), "kind {kind}");
        let scrubs = [store, frozen].map(|it| it.pending_scrub().is_some());
        assert_eq!(scrubs, [kind == SCRUB; 2], "kind {kind}");
    }
}

#[test]
fn the_last_of_several_steps_of_a_merge_counts() {
    for (steps, expected) in [([THAW, FREEZE], (true, 4)), ([FREEZE, THAW], (false, 5))] {
        let store = serving();
        assert_eq!(kinds(&store, &sealed(MERGE, &steps)), [OutcomeKind::MergeStep]);
        assert_eq!((store.is_frozen(), store.generation()), expected);
    }
}

#[test]
fn a_frozen_shard_adopts_the_rules_of_commands_but_not_of_mutations() {
    for kind in [BATCH, STEP_BATCH] {
        let stores = [serving(), frozen()];
        for store in &stores {
            apply_entry(store, &sealed(kind, &[RULES_9]));
        }
        assert_eq!(stores.map(|it| it.rules()), [Rules::V9, Rules::V5]);
    }
    let payload = sealed(KEYSPACE, &[TIME, EMPTY, GARBAGE, RULES_9, UNKNOWN]);
    for (store, clock_ms) in [(serving(), 5), (frozen(), 0)] {
        let applied = of_commands(apply_awaited(&store, at(2), &payload));
        let refused = applied
            .iter()
            .map(|it| matches!(it.effect, Err(Error::Malformed)));
        assert_eq!(Vec::from_iter(refused), [true, true]);
        let state = (store.rules(), store.clock_ms(), store.applied());
        assert_eq!(state, (Rules::V9, clock_ms, Some(at(2))));
    }
}

#[test]
fn a_payload_that_does_not_decode_names_its_first_fault_and_changes_nothing() {
    let store = serving();
    let before = store.state_hash_at();
    let damaged = |kind| Bytes::from([&sealed(kind, &[TIME])[..], UNKNOWN].concat());
    for (payload, fault) in [
        (Bytes::new(), "cut short"),
        (Bytes::from_static(&[1, KEYSPACE]), "cut short"),
        (Bytes::from_static(&[2, 99, 0, 0, 0, 0]), "has format 2"),
        (damaged(99), "of kind 99, not 1"),
        (sealed(4, &[]), "of kind 4, not 1"),
        (damaged(SPLIT), "checksum does not match"),
        (damaged(KEYSPACE), "checksum does not match"),
        (sealed(SCRUB, &[b"\xff"]), "does not parse"),
        (sealed(MERGE, &[TIME, UNKNOWN]), "without a known step"),
        (sealed(BATCH, &[EMPTY, RULES_99]), "unknown rules 99"),
        (sealed(KEYSPACE, &[EMPTY, RULES_99]), "unknown rules 99"),
    ] {
        let error = Entry::decode(&payload).unwrap_err().to_string();
        assert!(error.contains(fault), "{error}, not {fault}");
        assert!(matches!(
            store.apply(at(1), Some(&payload)),
            Err(ApplyError::Decode(_))
        ));
        assert_eq!(store.state_hash_at(), before);
    }
}
