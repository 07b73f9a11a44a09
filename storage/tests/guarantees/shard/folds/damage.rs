//! Blocks of the table that are lost, altered or exchanged, in ways that redb's own checks do not see.

use std::path::Path;

use storage::disk::{Disk, OpenMode};
use storage::engine::{Durability, Engine, EngineOptions, WriteEngineError};
use storage::shard::command::{Act, Delete, Operation, Put};
use storage::shard::{ApplyError, ReadError};

use super::reads::{KEYS, PATH, execute, folded, key, let_retention_pass, transact};
use crate::shard::support::{at, checkpoint, mark, reopen};

#[derive(Debug, Clone, Copy)]
enum Damage {
    Lost,
    Altered,
    Exchanged,
}

fn damage(disk: &dyn Disk, block: Option<usize>, how: Damage) {
    let options = EngineOptions {
        cache_bytes: 1 << 20,
        quick_repair: true,
        verify_on_open: false,
        draft: None,
    };
    let engine = Engine::open(disk.open(Path::new(PATH), OpenMode::Existing).unwrap(), options).unwrap();
    let blocks = Vec::from_iter(
        engine
            .read()
            .unwrap()
            .range("heads", ..)
            .unwrap()
            .map(Result::unwrap),
    );
    let (name, record) = &blocks[block.unwrap_or(blocks.len() - 1)];
    let written: Result<(), WriteEngineError> = engine.write(Durability::Synced, |tx| match how {
        Damage::Lost => tx.delete("heads", name),
        Damage::Altered => tx.put("heads", name, &record[..record.len() - 1]),
        Damage::Exchanged => tx.put("heads", name, &blocks[3].1),
    });
    written.unwrap();
}

#[test]
fn a_damaged_block_is_an_error_and_the_others_are_served() {
    let (disk, store) = folded(1);
    drop(store);
    let sound = disk.image(Path::new(PATH)).unwrap();
    for block in [Some(0), Some(9), None] {
        for how in [Damage::Lost, Damage::Altered, Damage::Exchanged] {
            disk.put_image(Path::new(PATH), sound.clone()).unwrap();
            damage(&*disk, block, how);
            let store = reopen(disk.clone(), Path::new(PATH));
            let is_damaged = |key: &String| match store.get(key.as_bytes()) {
                Ok(Some(_)) => false,
                Err(ReadError::Corrupt(_)) => true,
                other => panic!("{block:?}, {how:?}: {key} is {other:?}"),
            };
            let damaged = Vec::from_iter((0..KEYS).rev().step_by(7).map(key).filter(is_damaged));
            assert!(
                (1..30).contains(&damaged.len()) && store.corruption().is_some(),
                "{block:?}, {how:?}"
            );
            assert!(store.scan(b"", None, usize::MAX, usize::MAX).is_err());
            assert!(store.find_marker(damaged[0].as_bytes(), u64::MAX).is_err());
            assert!(store.verify_base().is_err() && store.unfold().is_err());
            let (hash, delete) = (
                store.state_hash(),
                Delete {
                    key: damaged[0].clone().into(),
                    return_previous: false,
                },
            );
            let applied = store.apply(at(1 << 20), Some(&execute(&store, Operation::Delete(delete))));
            assert!(
                matches!(applied, Err(ApplyError::Read(ReadError::Corrupt(_)))),
                "{applied:?}"
            );
            assert_eq!((store.state_hash(), store.index_bytes()), (hash, 0));
        }
    }
}

/// Otherwise the host would take it for a failed disk, and exit.
#[test]
fn damage_that_a_fold_meets_halfway_is_reported_as_damage() {
    let (disk, store) = folded(1);
    let put = |number| Put {
        key: key(number).into(),
        ..Put::default()
    };
    transact(
        &store,
        (1..=KEYS / 61).map(|it| put(KEYS - it * 61 + 60)).map(Act::Put),
    );
    let_retention_pass(&store);
    checkpoint(&store);
    let (image, late) = (disk.image(Path::new(PATH)).unwrap(), key(KEYS - 3));
    let suffix = &late.as_bytes()[10..];
    for at in (0..image.len()).filter(|at| image[*at..].starts_with(suffix)) {
        disk.flip(Path::new(PATH), at as u64 + 8, 0).unwrap();
    }
    store.request_fold();
    let error = store.capture(mark(&store)).unwrap().write().unwrap_err();
    assert!(error.to_string().contains("may or may not"), "{error}");
    assert!(store.corruption().is_some());
}
