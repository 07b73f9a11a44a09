//! Limits how many tests run beside one that needs CPU time.
//!
//! Most tests wait for their hosts, so five may run at once. More saturate two cores, and a restart then takes so
//! long that its host is marked down. `run-tests` gives this binary more threads than permits, since a queued test
//! occupies one. A test holds its permits until its thread ends, however many clusters it starts.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

const PERMITS: usize = 5;
const DEMANDING_PERMITS: usize = 3;

/// Prefixes of the tests that saturate the CPUs, train at low priority or need a steady request rate.
/// They run one at a time.
const DEMANDING: &[&str] = &[
    "affinity::",
    "control::a_restarted_host",
    "daily_pattern::",
    "demo::",
    "exhaustion::a_host_serves_ten_thousand",
    "growth::",
    "hot_ranges::",
    "model_ranges::",
    "models::",
    "over_shards::contention::",
    "security::tenants::one_users_sessions",
    "snapshots::a_shard_that_is_written_to",
    "snapshots::what_is_written_while",
];

static FREE: Mutex<usize> = Mutex::new(PERMITS);
static RELEASED: Condvar = Condvar::new();
/// Held while waiting, so that small requests do not starve a large one.
static NEXT: Mutex<()> = Mutex::new(());
/// Demanding tests wait for each other here, where they do not hold up the rest.
static DEMANDING_QUEUE: Mutex<()> = Mutex::new(());

struct Permits {
    count: usize,
    _turn: Option<MutexGuard<'static, ()>>,
}

impl Drop for Permits {
    fn drop(&mut self) {
        *FREE.lock().unwrap() += self.count;
        RELEASED.notify_one();
    }
}

/// Blocks until the current test may start hosts. Call it on the test's own thread.
pub(crate) fn reserve() {
    thread_local!(static HELD: Permits = acquire());
    HELD.with(|_| ());
}

fn acquire() -> Permits {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or_default();
    let is_demanding = DEMANDING.iter().any(|prefix| test.starts_with(prefix));
    let count = if is_demanding { DEMANDING_PERMITS } else { 1 };
    let _turn = is_demanding.then(|| DEMANDING_QUEUE.lock().unwrap_or_else(PoisonError::into_inner));
    let _next = NEXT.lock().unwrap();
    let free = RELEASED.wait_while(FREE.lock().unwrap(), |free| *free < count);
    *free.unwrap() -= count;
    Permits { count, _turn }
}

#[test]
fn every_demanding_prefix_names_a_test() {
    let listed = std::process::Command::new(std::env::current_exe().unwrap())
        .arg("--list")
        .output();
    let tests = String::from_utf8(listed.unwrap().stdout).unwrap();
    for prefix in DEMANDING {
        assert!(tests.lines().any(|test| test.starts_with(prefix)), "{prefix}");
    }
}
