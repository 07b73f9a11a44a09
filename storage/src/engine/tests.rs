//! The engine as its users see it.

use std::ops::Bound;
use std::path::Path;

use bytes::Bytes;

use super::*;
use crate::disk::{Disk, OpenMode, RealDisk};
use crate::sim_disk::SimDisk;

const OPTIONS: EngineOptions = EngineOptions {
    cache_bytes: 1 << 20,
    quick_repair: false,
    verify_on_open: false,
    draft: None,
};

fn open(dir: &tempfile::TempDir) -> Engine {
    let file = RealDisk
        .open(&dir.path().join("db"), OpenMode::CreateIfMissing)
        .unwrap();
    Engine::open(file, OPTIONS).unwrap()
}

fn keys(rows: Rows) -> Vec<Bytes> {
    rows.map(|row| row.unwrap().0).collect()
}

#[test]
fn ranges_run_from_either_end_and_views_stand_still() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(&dir);
    let fill = |tx: &mut WriteTx<'_>| {
        for key in [b"a", b"b", b"c", b"d"] {
            tx.put("rows", key, b"value")?;
        }
        Ok::<_, WriteEngineError>(())
    };
    engine.write(Durability::Unsynced, fill).unwrap();
    let before = engine.read().unwrap();
    engine
        .write(Durability::Synced, |tx| {
            tx.delete_range("rows", b"b", b"d")?;
            tx.drop_table("absent")?;
            tx.delete("rows", b"a")
        })
        .unwrap();
    let (all, low): (Bound<&[u8]>, _) = (Bound::Unbounded, Bound::Included(b"b".as_slice()));
    assert_eq!(keys(before.range("rows", (low, all)).unwrap()), ["b", "c", "d"]);
    let backwards = before
        .range("rows", (low, all))
        .unwrap()
        .rev()
        .map(|row| row.unwrap().0);
    assert_eq!(backwards.collect::<Vec<_>>(), ["d", "c", "b"]);
    assert!(
        keys(
            before
                .range("rows", (low, Bound::Excluded(b"a".as_slice())))
                .unwrap()
        )
        .is_empty()
    );
    assert_eq!(
        keys(engine.read().unwrap().range("rows", (all, all)).unwrap()),
        ["d"]
    );
    assert_eq!(engine.read().unwrap().get("absent", b"d").unwrap(), None);
}

#[test]
fn an_error_discards_the_transaction_and_a_reopen_finds_what_was_committed() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(&dir);
    engine
        .write(Durability::Synced, |tx| tx.put("kept", b"k", b"1"))
        .unwrap();
    let refused: Result<(), WriteEngineError> = engine.write(Durability::Synced, |tx| {
        tx.put("kept", b"k", b"2")?;
        tx.drop_table("kept")?;
        Err(WriteEngineError::Corrupt("the caller changed its mind".into()))
    });
    refused.unwrap_err();
    drop(engine);
    let mut engine = open(&dir);
    assert_eq!(engine.read().unwrap().get("kept", b"k").unwrap().unwrap(), "1");
    assert!(engine.check_integrity().unwrap());
    engine
        .write(Durability::Synced, |tx| tx.drop_table("kept"))
        .unwrap();
    assert!(engine.read().unwrap().tables().unwrap().is_empty());
}

#[test]
fn a_view_is_read_although_its_engine_is_gone() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = open(&dir);
    engine
        .write(Durability::Synced, |tx| tx.put("rows", b"k", b"v"))
        .unwrap();
    let table = engine.read().unwrap().table("rows").unwrap();
    assert!(engine.check_integrity().is_err());
    drop(engine);
    assert_eq!(table.get(b"k").unwrap().unwrap(), "v");
    let rows = table.range(..).unwrap();
    drop(table);
    assert_eq!(keys(rows), ["k"]);
    open(&dir);
}

#[test]
fn a_transaction_counts_what_it_adds_and_removes() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(&dir);
    let added = |change: &dyn Fn(&mut WriteTx<'_>) -> Result<(), WriteEngineError>| {
        let counted = engine.write(Durability::Unsynced, |tx| {
            change(tx)?;
            Ok::<_, WriteEngineError>(tx.added_bytes())
        });
        counted.unwrap()
    };
    assert_eq!(added(&|tx| tx.put("rows", b"key", b"value")), 8);
    assert_eq!(added(&|tx| tx.put("rows", b"key", b"v")), -4);
    assert_eq!(added(&|tx| tx.delete("rows", b"absent")), 0);
    assert_eq!(added(&|tx| tx.delete("rows", b"key")), -4);
    assert!(engine.taken_bytes().unwrap() > 0);
}

/// redb writes the pages of an unsynced commit when a reader needs their room: the disk is left to the next writer.
#[test]
fn a_reader_that_makes_room_does_not_wait_for_the_disk() {
    for draft in [None, Some(Draft { page_cache_bytes: 0 })] {
        let options = EngineOptions {
            cache_bytes: 4 << 20,
            draft,
            ..OPTIONS
        };
        let disk = SimDisk::new(1);
        let file = disk.open(Path::new("/db"), OpenMode::CreateNew).unwrap();
        let engine = Engine::open(file, options).unwrap();
        let put = |durability, table: &str, rows: u32| {
            engine.write(durability, |tx| {
                (0..rows).try_for_each(|row| tx.put(table, &row.to_be_bytes(), &[7; 30_000]))
            })
        };
        put(Durability::Synced, "read", 300).unwrap();
        put(Durability::Unsynced, "buffered", 100).unwrap();
        disk.fail_sync(1);
        let (before, unsynced_before) = (disk.stats(), engine.pieces.unsynced_bytes());
        let read = engine.read().unwrap().range("read", ..).unwrap();
        assert_eq!(keys(read).len(), 300);
        let after = disk.stats();
        assert!(
            engine.pieces.unsynced_bytes() > unsynced_before,
            "no page made room"
        );
        assert_eq!(after.bytes_written, before.bytes_written);
        assert_eq!(after.syncs, before.syncs);
        let committed = put(Durability::Synced, "more", 1);
        assert!(committed.is_err(), "{draft:?}");
    }
}

#[test]
fn a_file_of_something_else_is_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    std::fs::write(&path, vec![7; 8192]).unwrap();
    let file = RealDisk.open(&path, OpenMode::Existing).unwrap();
    assert!(matches!(
        Engine::open(file, OPTIONS),
        Err(OpenEngineError::Corrupt(_))
    ));
    assert_eq!(std::fs::read(&path).unwrap(), vec![7; 8192]);
}

#[test]
fn views_and_rows_can_cross_threads() {
    fn assert_send<T: Send>() {}
    assert_send::<Engine>();
    assert_send::<ReadView>();
    assert_send::<Rows>();
}
