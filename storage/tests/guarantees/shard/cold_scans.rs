//! A scan of a shard that is not in memory reads each block about once, and a scan of keys reads none.

use std::path::Path;
use std::sync::Arc;

use storage::shard::command::KeyRun;
use storage::shard::keyspace::{PinnedPair, SlicedRead};
use storage::shard::{RowCache, ScanContent, ScanQuery, ShardOptions, ShardStore};
use storage::sim_disk::SimDisk;

use super::scrub::scrub;
use super::support::{apply, checkpoint, create, identity, open_session, options, put};

const KEYS: u64 = 4_000;
/// A block and the branch above it.
const MISS_BYTES: u64 = 24 << 10;

fn write_scattered(disk: &Arc<SimDisk>, path: &Path) {
    let store = create(disk.clone(), path);
    apply(&store, 1, &[open_session(1)]);
    for sequence in 1..=KEYS {
        let key = format!("k{:04}", sequence * 1_237 % KEYS);
        let mut write = put(1, sequence, &key, key.repeat(20).as_bytes());
        write.low_water = sequence;
        apply(&store, 1, &[write]);
    }
    checkpoint(&store);
}

#[test]
fn only_a_scan_that_exceeds_the_cache_drops_the_rows_that_it_has_returned() {
    let (disk, path) = (Arc::new(SimDisk::new(1)), Path::new("/shard"));
    write_scattered(&disk, path);
    let row_cache = RowCache::new(300_000);
    let cached = ShardOptions {
        row_cache: row_cache.clone(),
        ..options()
    };
    let store = ShardStore::open(disk, path, &identity(1), cached).unwrap();
    let key = |number: u64| bytes::Bytes::from(format!("k{number:04}"));
    let misses_of_scan = |keys: std::ops::Range<u64>| {
        let before = row_cache.stats().misses;
        for first in keys.clone().step_by(40) {
            let query = ScanQuery {
                scan_end: Some(key(keys.end)),
                ..ScanQuery::of(KeyRun::new(&key(first), &key(first + 40)))
            };
            let pairs = store.scan_page(&query).unwrap().unwrap().pairs;
            assert!(pairs.len() == 40 && pairs.iter().all(|pair| pair.value == pair.key.repeat(20)));
        }
        row_cache.stats().misses - before
    };
    assert!(misses_of_scan(0..120) > 0);
    assert_eq!(misses_of_scan(0..120), 0);
    let misses = misses_of_scan(120..KEYS);
    assert!(misses < KEYS / 10, "{misses}");
    assert_eq!(
        misses_of_scan(0..120),
        0,
        "the long scan has displaced the short one's rows"
    );
}

#[test]
fn a_cold_scan_misses_once_for_a_block_and_not_for_a_row() {
    let (disk, path) = (Arc::new(SimDisk::new(1)), Path::new("/shard"));
    write_scattered(&disk, path);
    // The rows fill 35 blocks, and take 930 kB in the cache. Whatever its size, none of the 8 pages reads a block twice.
    for (cache_bytes, misses_max) in [(4 << 20, 40), (600_000, 320), (40_000, 320), (0, 320)] {
        let row_cache = RowCache::new(cache_bytes);
        let cached = ShardOptions {
            row_cache: row_cache.clone(),
            cache_bytes: 16 << 10,
            ..options()
        };
        let store = ShardStore::open(disk.clone(), path, &identity(1), cached).unwrap();
        let keys = store
            .scan_page(&ScanQuery {
                content: ScanContent::Keys,
                ..ScanQuery::of(KeyRun::default())
            })
            .unwrap()
            .unwrap();
        assert_eq!((keys.pairs.len() as u64, row_cache.stats().misses), (KEYS, 0));
        let before = disk.stats().bytes_read;
        let (mut next, mut count) = (Some(bytes::Bytes::new()), 0);
        while let Some(start) = next {
            let page = store.scan_at(&start, None, 500, usize::MAX, KEYS).unwrap();
            assert!(page.pairs.iter().all(|pair| pair.value == pair.key.repeat(20)));
            (next, count) = (page.next, count + page.pairs.len() as u64);
        }
        assert_eq!(count, KEYS);
        assert!(row_cache.stats().misses <= misses_max, "{:?}", row_cache.stats());
        let scanned = disk.stats().bytes_read;
        assert!(
            scanned - before <= misses_max * MISS_BYTES,
            "{}",
            scanned - before
        );
        let pairs = PinnedPair::read_all(store.begin_image().finish().unwrap().pairs).map(Result::unwrap);
        assert_eq!(
            pairs.filter(|pair| pair.value == pair.key.repeat(20)).count() as u64,
            KEYS
        );
        let imaged = disk.stats().bytes_read - scanned;
        assert!(imaged <= 40 * MISS_BYTES, "{imaged}");
        assert_eq!(scrub(&store).unwrap().keys, KEYS);
        let scrubbed = disk.stats().bytes_read - scanned - imaged;
        assert!(scrubbed <= 40 * MISS_BYTES, "{scrubbed}");
    }
}
