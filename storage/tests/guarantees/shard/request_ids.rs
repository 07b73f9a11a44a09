//! What request ids cost in the file, and from which rules on they may be numbered.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use storage::shard::command::Mutation;
use storage::shard::ttl::Stamp;
use storage::shard::{Limits, OutcomeKind, REQUEST_IDS_MAX, Refusal, Rules, ShardStore, Upkeep};
use storage::sim_disk::SimDisk;

use super::support::*;

/// Its record sorts after those of request ids.
const SESSION: u64 = u64::MAX;

fn shard(disk: Arc<SimDisk>, path: &Path) -> ShardStore {
    let mut options = options();
    options.limits = Limits::default();
    let store = ShardStore::create(disk, path, identity(1), options).unwrap();
    apply(&store, 1, &[open_session(SESSION)]);
    store.apply(at(2), Some(&Upkeep::default().payload())).unwrap();
    store
}

fn put_as(sequence: u64, id: &[&[u8]]) -> Mutation {
    Mutation {
        request_id: id.concat().into(),
        ..put(SESSION, sequence, "k", b"v")
    }
}

fn put_with_ids(store: &ShardStore, sequences: std::ops::Range<u64>) {
    let puts = sequences.map(|sequence| put_as(sequence, &[&sequence.to_be_bytes(), &[0; 16]]));
    apply(store, 2, &Vec::from_iter(puts));
}

#[test]
fn ids_beside_a_large_session_share_their_pages() {
    let (disk, path) = (Arc::new(SimDisk::new(1)), Path::new("/7"));
    let store = shard(disk, path);
    let puts = (1..1_000).map(|sequence| put(SESSION, sequence, "k", b"v"));
    apply(&store, 2, &Vec::from_iter(puts));
    checkpoint(&store);
    let before = store.file_size().unwrap().taken_bytes;
    put_with_ids(&store, 1_000..11_000);
    checkpoint(&store);
    let each = (store.file_size().unwrap().taken_bytes - before) / 10_000;
    assert!(each <= 250, "{each} bytes for each put");
}

#[test]
fn a_shard_says_when_it_is_full_of_ids() {
    let store = shard(Arc::new(SimDisk::new(1)), Path::new("/7"));
    for first in (1..=REQUEST_IDS_MAX as u64).step_by(1_000) {
        assert!(!store.is_full_of_request_ids());
        put_with_ids(&store, first..first + 1_000);
    }
    assert!(store.is_full_of_request_ids());
}

#[test]
fn a_numbered_id_is_invalid_under_the_rules_of_release_0_5() {
    let store = shard(Arc::new(SimDisk::new(1)), Path::new("/7"));
    let is_refused = |rules, sequence| {
        let put = Bytes::from(put_as(sequence, &[&[0; 24], &[1]]).encode_to_vec());
        let outcome = enter(&store, Stamp::default().encode_under(rules, 2, [put]));
        matches!(outcome.kind, OutcomeKind::Refused(Refusal::Invalid))
    };
    assert!(is_refused(Rules::V8, 1));
    assert!(!is_refused(Rules::V9, 2));
}
