//! A scan of the past passes newer keys in slices, and yields the pages that it did before they came.

use storage::shard::command::{KeyRun, Mutation};
use storage::shard::{ScanContent, ScanOrder, ScanPage, ScanQuery, ShardStore};

use super::support::{apply, checkpoint, compact, open_session, put, simulated};

fn pages(store: &ShardStore, at: u64) -> Vec<ScanPage> {
    let mut pages = Vec::new();
    for order in [ScanOrder::Ascending, ScanOrder::Descending] {
        for content in [ScanContent::Pairs, ScanContent::Count] {
            for (limit, bytes_max) in [(1, 999), (7, 999), (99, 40), (99, 999)] {
                let query = ScanQuery {
                    at: Some(at),
                    order,
                    content,
                    limit,
                    bytes_max,
                    ..ScanQuery::of(KeyRun::default())
                };
                pages.push(store.scan_page(&query).unwrap().unwrap());
            }
        }
    }
    pages
}

#[test]
fn a_scan_of_the_past_passes_newer_keys_in_slices() {
    let shards = [false, true].map(|is_folded| {
        let (_, store) = simulated("/shard");
        apply(&store, 1, &[open_session(1)]);
        let mut last = 0;
        let mut write = |mut mutation: Mutation| {
            last += 1;
            (mutation.sequence, mutation.low_water) = (last, last);
            apply(&store, 1, &[mutation]);
        };
        (1..20).for_each(|number| write(put(1, 0, &format!("k{number:02}"), b"old")));
        if is_folded {
            write(compact(1, 0, "k01", store.revision()));
            store.request_fold();
            checkpoint(&store);
        }
        assert_eq!(store.base_revision().is_some(), is_folded);
        write(put(1, 0, "k10+", b"old"));
        let at = store.revision();
        let expected = pages(&store, at);
        for gap in ["k00", "k01", "k10", "k19"] {
            write(put(1, 0, gap, b"new"));
            (0..300).for_each(|number| write(put(1, 0, &format!("{gap}/{number}"), b"new")));
        }
        (store, at, expected)
    });
    // From here on, a step that passes 300 keys panics.
    storage::slice::simulate(|| 3);
    for (store, at, expected) in shards {
        assert_eq!(pages(&store, at), expected);
    }
}
