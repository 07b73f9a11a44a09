//! How much work this machine affords now.
//!
//! A host mostly passes small messages, so the benchmark does too, on every CPU at once. Counting its results on the
//! wall clock takes in whatever withholds CPU time: affinity, a quota, the hypervisor and other processes. The work is
//! the kernel's, so the build's optimization level hardly matters.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::{Duration, Instant};

/// Several periods of a cgroup's quota.
const DURATION: Duration = Duration::from_millis(600);
/// The rate of one core of the machine on which the costs in [`super::fit`] were measured.
const MESSAGES_PER_CORE_S: f64 = 450_000.0;
/// More would not change what the demo replays.
const THREADS_MAX: usize = 16;

/// The available capacity, in cores of the reference machine.
pub(super) fn measure_cores() -> io::Result<f64> {
    let threads = thread::available_parallelism()?.get().min(THREADS_MAX);
    let started = Instant::now();
    let messages = thread::scope(|scope| {
        let workers = Vec::from_iter((0..threads).map(|_| scope.spawn(|| pass_messages(started + DURATION))));
        let counts = workers.into_iter().map(|worker| match worker.join() {
            Ok(count) => count,
            Err(panic) => std::panic::resume_unwind(panic),
        });
        counts.sum::<io::Result<u64>>()
    })?;
    Ok(messages as f64 / started.elapsed().as_secs_f64() / MESSAGES_PER_CORE_S)
}

fn pass_messages(until: Instant) -> io::Result<u64> {
    let (mut sender, mut receiver) = UnixStream::pair()?;
    let (mut message, mut count) = ([0; 256], 0);
    while Instant::now() < until {
        sender.write_all(&message)?;
        receiver.read_exact(&mut message)?;
        count += 1;
    }
    Ok(count)
}
