//! Ends a schedule whose simulated time stands still. One that is only slow, as at a low priority, may take any time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const STEP_TIMEOUT: Duration = Duration::from_secs(600);

static HAS_STEPPED: AtomicBool = AtomicBool::new(false);

/// Starts a thread that aborts this process after ten to twenty minutes without a simulated step.
pub fn abort_if_time_stands_still() {
    std::thread::spawn(|| {
        wait_for_standstill(|| std::thread::sleep(STEP_TIMEOUT));
        eprintln!("the schedule hangs: no step in {STEP_TIMEOUT:?} of real time");
        std::process::abort();
    });
}

pub(super) fn note_step() {
    HAS_STEPPED.store(true, Ordering::Relaxed);
}

fn wait_for_standstill(mut pause: impl FnMut()) {
    pause();
    while HAS_STEPPED.swap(false, Ordering::Relaxed) {
        pause();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_schedule_goes_on_until_a_pause_without_a_step() {
        let mut pauses = 0;
        wait_for_standstill(|| {
            pauses += 1;
            if pauses < 5 {
                note_step();
            }
        });
        assert_eq!(pauses, 5);
    }
}
