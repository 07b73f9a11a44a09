//! The marker check of writes to entities.

use std::path::Path;
use std::sync::Arc;

use prost::Message;
use storage::shard::command::Mutation;
use storage::shard::intents::StepOutcome;
use storage::shard::ttl::Stamp;
use storage::shard::{EntityWrite, OutcomeKind, Upkeep};
use storage::sim_disk::SimDisk;

use super::support::*;

#[test]
fn a_miss_is_final_for_its_sequence_and_leaves_the_request_id_unused() {
    let store = create(Arc::new(SimDisk::new(1)), Path::new("/7"));
    apply(&store, 1, &[open_session(7)]);
    // Request ids count from the first upkeep entry on.
    store.apply(at(2), Some(&Upkeep::default().payload())).unwrap();
    let run = |it: Mutation| {
        enter(
            &store,
            Stamp::default().encode_batch(1, [it.encode_to_vec().into()]),
        )
    };
    let write = |sequence| Mutation {
        entity: Some(Box::new(EntityWrite {
            markers: vec!["b".into()],
            ..EntityWrite::default()
        })),
        ..with_request_id(1, put(7, sequence, "b\0k", b"v"))
    };
    let miss = OutcomeKind::Step(StepOutcome::Conflict { fence: 0 });
    assert_eq!(run(write(1)).kind, miss);

    let arrived = run(put(7, 2, "b", b"")).revision;
    assert!(store.has_marker(b"b", arrived) && !store.has_marker(b"b", arrived - 1));
    assert_eq!(run(write(1)).kind, miss, "a late copy");
    let applied = OutcomeKind::Applied {
        existed: false,
        previous: None,
    };
    assert_eq!(run(write(3)).kind, applied);

    run(delete(7, 4, "b"));
    assert_eq!(run(write(5)).kind, applied, "a replay needs no marker");
}
