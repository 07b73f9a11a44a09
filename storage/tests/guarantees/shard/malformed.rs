//! Records with valid checksums and impossible contents are refused, and cause no panic.

use std::path::Path;
use std::sync::Arc;

use prost::Message;
use prost::encoding::{bytes, uint64};
use storage::disk::{Disk, OpenMode};
use storage::engine::{Durability, Engine, EngineOptions, WriteEngineError, WriteTx};
use storage::shard::{
    Freeze, MergeStep, NewGroup, OpenShardError, OutcomeKind, Refusal, ShardStore, Thaw, encode_merge_step,
    encode_new_group,
};
use storage::sim_disk::SimDisk;

use super::support::{apply, at, checkpoint, create, identity, open_session, options, put};

const PATH: &str = "/shard";
const FIRST_ROW: &[u8] = b"\0\0\0\0\0\0\0\x01k";

/// A shard with one row, at log index 1.
fn written() -> (Arc<SimDisk>, ShardStore) {
    let disk = Arc::new(SimDisk::new(1));
    let store = create(disk.clone(), Path::new(PATH));
    apply(&store, 1, &[open_session(1), put(1, 1, "k", b"v")]);
    checkpoint(&store);
    (disk, store)
}

/// An encoded message with `u64::MAX` in the field at this path. Appended to another, it overrides it.
fn highest(path: &[u32]) -> Vec<u8> {
    let mut encoded = Vec::new();
    match path {
        [tag] => uint64::encode(*tag, &u64::MAX, &mut encoded),
        _ => bytes::encode(path[0], &highest(&path[1..]), &mut encoded),
    }
    encoded
}

/// Appends fields to a stored record and reseals it.
fn extend(tx: &mut WriteTx<'_>, table: &str, key: &[u8], fields: &[u8]) -> Result<(), WriteEngineError> {
    let mut record = [&tx.get(table, key)?.unwrap(), fields].concat();
    let crc = crc32c::crc32c(&[&record[..2], key, &record[6..]].concat());
    record[2..6].copy_from_slice(&crc.to_le_bytes());
    tx.put(table, key, &record)
}

fn reopen_changed(
    (disk, store): (Arc<SimDisk>, ShardStore),
    change: impl FnOnce(&mut WriteTx<'_>) -> Result<(), WriteEngineError>,
) -> Result<ShardStore, OpenShardError> {
    drop(store);
    let file = disk.open(Path::new(PATH), OpenMode::Existing).unwrap();
    let plain = EngineOptions {
        cache_bytes: 1 << 20,
        quick_repair: true,
        verify_on_open: false,
        draft: None,
    };
    Engine::open(file, plain)
        .unwrap()
        .write(Durability::Synced, change)
        .unwrap();
    ShardStore::open(disk, Path::new(PATH), &identity(1), options())
}

#[test]
fn a_checkpoint_with_an_exhausted_counter_is_refused_from_files_and_snapshots() {
    for (name, path) in [
        ("range version", &[3][..]),
        ("applied index", &[5, 2]),
        ("revision", &[6]),
        ("lease renewal count", &[13, 3]),
        ("lease count floor", &[17]),
    ] {
        let opened = reopen_changed(written(), |tx| extend(tx, "meta", b"checkpoint", &highest(path)));
        assert!(opened.unwrap_err().to_string().contains(name));

        let (_, store) = written();
        let mut frame = store.export().unwrap().next().unwrap().unwrap().to_vec();
        frame.extend(highest(&[&[3], path].concat()));
        let length = frame.len() as u32 - 24;
        frame[16..20].copy_from_slice(&length.to_le_bytes());
        let crc = crc32c::crc32c(&[&frame[..20], &frame[24..]].concat());
        frame[20..24].copy_from_slice(&crc.to_le_bytes());
        let pushed = store.begin_import().unwrap().push(frame.into());
        assert!(pushed.unwrap_err().to_string().contains(name));
    }
}

#[test]
fn a_key_at_the_highest_version_can_be_written() {
    let store = reopen_changed(written(), |tx| extend(tx, "rows", FIRST_ROW, &highest(&[2]))).unwrap();
    apply(&store, 2, &[put(1, 2, "k", b"new")]);
    let pair = store.get(b"k").unwrap().unwrap();
    assert_eq!((&pair.value[..], pair.version), (&b"new"[..], u64::MAX));
}

#[test]
fn overlapping_blocks_are_corrupt() {
    let (disk, store) = written();
    apply(&store, 2, &[put(1, 2, "k", b"v"), put(1, 3, "k", b"v")]);
    checkpoint(&store);
    let opened = reopen_changed((disk, store), |tx| {
        let last_row = b"\0\0\0\0\0\0\0\x03k";
        let (record, block) = (
            tx.get("rows", FIRST_ROW)?.unwrap(),
            tx.get("rows", last_row)?.unwrap(),
        );
        // The first row replaces the second, which has the same length, so all counts still agree.
        let row = [FIRST_ROW, &record].concat();
        tx.put(
            "rows",
            last_row,
            &[&block[..6], &row, &block[6 + row.len()..]].concat(),
        )
    });
    assert!(opened.unwrap_err().to_string().contains("out of order"));
}

#[test]
fn a_new_group_cannot_exhaust_a_counter() {
    for tag in [2, 3] {
        let (_, store) = written();
        let mut new_group = NewGroup {
            r#gen: 4,
            ..NewGroup::default()
        };
        new_group.merge(&highest(&[tag])[..]).unwrap();
        let outcomes = store.apply(at(2), Some(&encode_new_group(new_group))).unwrap();
        assert_eq!(outcomes[0].kind, OutcomeKind::Refused(Refusal::Invalid));
        assert_eq!(apply(&store, 2, &[put(1, 2, "k", b"v")])[0].revision, 2);
    }
}

#[test]
fn a_thaw_of_the_highest_range_version_is_stale() {
    let (_, store) = written();
    let step = |index, step| store.apply(at(index), Some(&encode_merge_step(2, step))).unwrap();
    step(2, MergeStep::Freeze(Freeze { r#gen: 3 }));
    let outcomes = step(3, MergeStep::Thaw(Thaw { r#gen: u64::MAX }));
    assert_eq!(outcomes[0].kind, OutcomeKind::Refused(Refusal::StaleRange));
    assert!(store.is_frozen());
}
