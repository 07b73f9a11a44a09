//! A checkpoint whose sync failed stays in the page cache. Nothing may be built on it unless it becomes durable.

use std::path::Path;
use std::sync::Arc;

use storage::sim_disk::SimDisk;

use super::support::*;

#[test]
fn what_a_restarted_process_finds_survives_a_power_cut() {
    for seed in 0..8 {
        let (disk, path) = (Arc::new(SimDisk::new(seed)), Path::new("/shard"));
        let store = create(disk.clone(), path);
        apply(&store, 1, &[open_session(1), put(1, 1, "a", &[1; 20_000])]);
        checkpoint(&store);
        apply(&store, 2, &[put(1, 2, "b", &[2; 20_000])]);
        // The commit has two phases.
        disk.fail_sync(1 + seed % 2);
        assert!(store.capture(mark(&store)).unwrap().write().is_err());
        disk.kill_process();
        drop(store);

        let store = reopen(disk.clone(), path);
        if seed >= 4 {
            apply(&store, 3, &[put(1, 3, "c", b"3")]);
            checkpoint(&store);
        }
        let found = (store.durable_applied(), pairs(&store));
        disk.crash();
        drop(store);
        let store = reopen(disk, path);
        assert!(found == (store.durable_applied(), pairs(&store)), "seed {seed}");
    }
}
