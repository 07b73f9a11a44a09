//! The program's allocator, and how a host that allocates nothing comes to give freed memory back.
//!
//! mimalloc has no thread of its own. What is freed goes back to the system a second later (`MIMALLOC_PURGE_DELAY`), but only
//! if one of its pages is let go then. A host that has become idle frees much at once, and nothing afterwards.

use std::hint::black_box;
use std::time::Duration;

/// The allocator that every binary that runs a host installs.
pub use mimalloc::MiMalloc as Allocator;

/// So large a block is a page by itself.
const OWN_PAGE_BYTES: usize = 1 << 20;
/// mimalloc's own delay: asking more often finds nothing more.
const PURGE_PAUSE: Duration = Duration::from_secs(1);

/// Has freed memory go back to the system, for as long as it is polled.
pub(crate) async fn keep_purging() {
    loop {
        tokio::time::sleep(PURGE_PAUSE).await;
        // `mi_collect` would need unsafe code. The block is never touched, so it takes no memory.
        drop(black_box(Vec::<u8>::with_capacity(OWN_PAGE_BYTES)));
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::FileExt;
    use std::process::Command;

    use super::*;

    #[global_allocator]
    static ALLOCATOR: Allocator = Allocator;

    const IS_ALONE: &str = "ALLOCATOR_TEST_IS_ALONE";

    /// Allocates nothing.
    fn resident_pages(statm: &File) -> u64 {
        let mut text = [0; 128];
        let len = statm.read_at(&mut text, 0).unwrap();
        let second = str::from_utf8(&text[..len]).unwrap().split(' ').nth(1);
        second.unwrap().parse().unwrap()
    }

    #[tokio::test]
    async fn a_process_that_does_nothing_gives_back_what_it_has_freed() {
        if std::env::var_os(IS_ALONE).is_none() {
            // Beside other tests it would not be doing nothing.
            let mut alone = Command::new(std::env::current_exe().unwrap());
            let said = alone.arg("allocator::").env(IS_ALONE, "1").output().unwrap();
            let told = String::from_utf8_lossy(&said.stdout);
            return assert!(told.contains(" 1 passed"), "{told}");
        }
        let statm = File::open("/proc/self/statm").unwrap();
        tokio::spawn(keep_purging());
        let empty = resident_pages(&statm);
        let blocks = black_box(vec![vec![1_u8; 4_000]; 16_000]);
        let half_full = empty.midpoint(resident_pages(&statm));
        drop(blocks);
        let shrinking = async {
            while resident_pages(&statm) > half_full {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let shrunk = tokio::time::timeout(PURGE_PAUSE * 30, shrinking).await;
        shrunk.expect("memory goes back");
    }
}
