//! Admission control: a test starts its hosts when the machine has CPU time for them.
//!
//! Most tests wait for their hosts, so many can run at once. But on saturated CPUs a restart takes so long that its
//! host is marked down. How many fit depends on the tests, the machine and its other work, so the next test waits
//! until a short computation is no longer delayed. `run-tests` gives this binary more threads than can be admitted,
//! since a waiting test occupies one. A test stays admitted until its thread ends, however many clusters it starts.

use std::cell::Cell;
use std::fs::File;
use std::io::Write;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use godwit_localcluster::demanding_turn;
use rustix::time::{ClockId, clock_gettime};

/// So many tests run however busy the machine is.
const RUNNING_MIN: usize = 2;
const RUNNING_MAX: usize = 16;
/// Longer than a time slice, so that the probe meets the other runnable threads and a container's quota.
const PROBE_CPU: Duration = Duration::from_millis(15);
/// The probe may take this long, which means that it shares its core with less than one other thread.
const PROBE_ELAPSED_MAX: Duration = Duration::from_millis(25);
const PROBE_PAUSE: Duration = Duration::from_millis(200);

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

static RUNNING: AtomicUsize = AtomicUsize::new(0);
/// Held by the one test that probes.
static NEXT: Mutex<()> = Mutex::new(());

thread_local! {
    static ADMISSION: Admission = admit();
    static HOSTS_CPU: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

struct Admission {
    test: String,
    since: Instant,
    _turn: Option<File>,
}

impl Drop for Admission {
    /// Appends the test's cost to the file `CLUSTER_TEST_TIMES`, in the form that `.ci/budget` reads.
    fn drop(&mut self) {
        RUNNING.fetch_sub(1, Ordering::Relaxed);
        if let Some(path) = std::env::var_os("CLUSTER_TEST_TIMES") {
            let (cpu, elapsed) = (HOSTS_CPU.get().as_secs_f64(), self.since.elapsed().as_secs_f64());
            let line = format!("{cpu:.1} 0 {elapsed:.1} {}\n", self.test);
            let file = File::options().create(true).append(true).open(path);
            drop(file.and_then(|mut file| file.write_all(line.as_bytes())));
        }
    }
}

/// Blocks until the current test may start hosts. Call it on the test's own thread.
pub(crate) fn reserve() {
    ADMISSION.with(|_| ());
}

/// Adds the CPU time of a host that is about to be killed to the current test's cost.
pub(crate) fn charge(pid: u32) {
    HOSTS_CPU.update(|sum| sum + godwit_localcluster::cpu_time(pid).unwrap_or_default());
}

fn admit() -> Admission {
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    let is_demanding = DEMANDING.iter().any(|prefix| test.starts_with(prefix));
    // They wait here, where they do not hold up the rest.
    let _turn = is_demanding.then(|| demanding_turn(env!("CARGO_TARGET_TMPDIR")).unwrap());
    let _next = NEXT.lock().unwrap();
    while !has_room() {}
    RUNNING.fetch_add(1, Ordering::Relaxed);
    Admission {
        test,
        since: Instant::now(),
        _turn,
    }
}

/// The pause lets the test that was admitted last start its hosts.
fn has_room() -> bool {
    let running = || RUNNING.load(Ordering::Relaxed);
    if running() < RUNNING_MIN {
        return true;
    }
    std::thread::sleep(PROBE_PAUSE);
    running() < RUNNING_MAX && probe() <= PROBE_ELAPSED_MAX
}

/// The time that this thread takes to get [`PROBE_CPU`].
fn probe() -> Duration {
    let used = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
    let (started, enough) = (Instant::now(), used() + PROBE_CPU);
    while used() < enough {}
    started.elapsed()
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
