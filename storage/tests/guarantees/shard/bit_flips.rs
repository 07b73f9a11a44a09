//! A bit that flipped at rest is found, or was in a byte that means nothing: data that differs from
//! what was written is never served, neither by a read, nor at open, nor in a snapshot.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use storage::seed::SplitMix64;
use storage::shard::{ApplyError, CaptureError, ReadError, ShardOptions, ShardStore};
use storage::sim_disk::SimDisk;

use super::support::*;

const PATH: &str = "/shard";
/// redb's pages, and the first byte of one that is a branch.
const PAGE_BYTES: usize = 4096;
const BRANCH_PAGE: u8 = 2;

/// Pages are read from the disk each time.
fn uncached() -> ShardOptions {
    ShardOptions {
        cache_bytes: 0,
        ..options()
    }
}

fn filled(disk: &Arc<SimDisk>, options: ShardOptions) -> ShardStore {
    let store = ShardStore::create(disk.clone(), Path::new(PATH), identity(1), options).unwrap();
    apply(&store, 1, &[open_session(1), open_session(2)]);
    for sequence in 1..=60 {
        let key = format!("k{}", sequence % 40);
        let value = format!("value {sequence} ").repeat(12);
        apply(
            &store,
            1 + sequence,
            &[put(1 + sequence % 2, sequence, &key, value.as_bytes())],
        );
        if sequence % 20 == 0 {
            checkpoint(&store);
        }
    }
    store
}

fn flips(count: usize, len: usize) -> impl Iterator<Item = (u64, u8)> {
    let mut chance = SplitMix64::new(42);
    (0..count).map(move |_| (chance.below(len as u64), chance.below(8) as u8))
}

/// Where the file has bytes other than zero: flips elsewhere hit nothing.
fn used_blocks(image: &[u8]) -> Vec<u64> {
    let used = |(_, block): &(usize, &[u8])| block.iter().any(|byte| *byte != 0);
    let blocks = image.chunks(64).enumerate().filter(used);
    blocks.map(|(block, _)| block as u64 * 64).collect()
}

#[test]
fn a_damaged_file_is_refused_at_open_or_holds_what_was_written() {
    let disk = Arc::new(SimDisk::new(3));
    // Without a cache each row is a transaction, and most pages are of earlier ones.
    let store = filled(&disk, options());
    let (expected, hash) = (pairs(&store), store.state_hash());
    drop(store);
    let image = disk.image(Path::new(PATH)).unwrap();
    let used = used_blocks(&image);
    let mut refused = 0;
    for (at, bit) in flips(1_500, used.len() * 64) {
        let byte = used[at as usize / 64] + at % 64;
        disk.put_image(Path::new(PATH), image.clone()).unwrap();
        disk.flip(Path::new(PATH), byte, bit).unwrap();
        match ShardStore::open(disk.clone(), Path::new(PATH), &identity(1), uncached()) {
            Err(_) => refused += 1,
            Ok(store) => {
                assert_eq!(store.state_hash(), hash, "byte {byte} bit {bit}");
                assert_eq!(pairs(&store), expected, "byte {byte} bit {bit}");
            }
        }
    }
    assert!(refused > 100, "only {refused} of 1500 flips were noticed");
}

/// Who reads all rows in their order never looks at the keys of a branch: only who looks a row up is led astray.
#[test]
fn a_damaged_branch_is_refused_at_open() {
    let disk = Arc::new(SimDisk::new(6));
    let store = filled(&disk, options());
    let expected = pairs(&store);
    drop(store);
    let image = disk.image(Path::new(PATH)).unwrap();
    let pages = image.chunks(PAGE_BYTES).enumerate();
    let mut refused = 0;
    for (page, bytes) in pages.filter(|(_, bytes)| bytes[0] == BRANCH_PAGE) {
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        for byte in (0..=used).map(|at| (page * PAGE_BYTES + at) as u64) {
            disk.put_image(Path::new(PATH), image.clone()).unwrap();
            disk.flip(Path::new(PATH), byte, 5).unwrap();
            match ShardStore::open(disk.clone(), Path::new(PATH), &identity(1), uncached()) {
                Err(_) => refused += 1,
                // The page is of an earlier checkpoint.
                Ok(store) => assert_eq!(pairs(&store), expected, "byte {byte}"),
            }
        }
    }
    assert!(refused > 100, "only {refused} flips met a branch that is in use");
}

#[test]
fn damage_under_an_open_store_is_an_error_never_data() {
    let disk = Arc::new(SimDisk::new(4));
    let store = filled(&disk, uncached());
    let expected = pairs(&store);
    let image = disk.image(Path::new(PATH)).unwrap();
    let mut used = used_blocks(&image);
    // Most of the used pages are of older checkpoints; aim at values.
    used.retain(|at| {
        image[*at as usize..*at as usize + 64]
            .windows(5)
            .any(|text| text == b"value")
    });
    let (mut noticed, mut stopped_exports) = (0, 0);
    let sent: Vec<Bytes> = store.export().unwrap().map(|frame| frame.unwrap()).collect();
    for (at, bit) in flips(400, used.len() * 64) {
        let byte = used[at as usize / 64] + at % 64;
        disk.flip(Path::new(PATH), byte, bit).unwrap();
        for (key, value) in &expected {
            match store.get(key.as_bytes()) {
                Ok(pair) => assert_eq!(&pair.unwrap().value, value, "byte {byte} bit {bit}"),
                Err(ReadError::Corrupt(_)) => noticed += 1,
                Err(other) => panic!("byte {byte} bit {bit}: {other}"),
            }
        }
        match store.export().map(Iterator::collect::<Result<Vec<_>, _>>) {
            Ok(Ok(frames)) => assert_eq!(frames, sent, "byte {byte} bit {bit}"),
            Ok(Err(_)) | Err(_) => stopped_exports += 1,
        }
        disk.flip(Path::new(PATH), byte, bit).unwrap();
    }
    assert!(noticed > 50, "only {noticed} reads met the damage");
    assert!(
        stopped_exports > 50,
        "only {stopped_exports} exports met the damage"
    );
}

/// The entry is applied, and its caller takes it for not applied: a checkpoint that holds it would be ahead of its mark.
#[test]
fn an_answer_that_does_not_verify_is_not_given_and_no_checkpoint_follows() {
    let disk = Arc::new(SimDisk::new(5));
    let store = filled(&disk, uncached());
    let image = disk.image(Path::new(PATH)).unwrap();
    let copies = image.windows(8).enumerate();
    for (byte, _) in copies.filter(|(_, bytes)| bytes == b"value 45") {
        disk.flip(Path::new(PATH), byte as u64, 0).unwrap();
    }
    let next = at(store.applied().unwrap().index + 1);
    let applied = store.apply(next, Some(&batch(62, &[put(1, 61, "k5", b"new")])));
    assert!(matches!(applied, Err(ApplyError::Read(ReadError::Corrupt(_)))));
    assert_eq!(store.capture(mark(&store)).unwrap_err(), CaptureError::Stopped);
}
