//! What a receiver tells about its latest copy, so that a new leader waits for it instead of sending another.
//!
//! A copy is under way for as long as its sender shows signs of life: messages of the snapshot, and after the installation
//! offers of the [log behind it](super::relay). The longer a copy has taken, the longer its sender may be silent.
//!
//! Safety does not depend on any of this.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::delivery::install_timeout;
use crate::proto::{self, CopyQuery, CopyState};

const SILENCE_MIN: Duration = Duration::from_secs(2);
/// Well below the minute after which a migration without progress is aborted.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Between those limits, a sender may be silent for this part of the copy's age.
const SILENCE_PARTS: u32 = 4;

/// A copy whose sender goes on after its term. A cheap handle.
#[derive(Clone)]
pub(super) struct Arrival(Arc<Mutex<State>>);

struct State {
    sender: u64,
    stage: Stage,
    began: Instant,
    /// For the next sign of life.
    deadline: Instant,
    bytes: u64,
    wanted: Option<proto::LogId>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Importing,
    Installing,
    Installed,
    Failed,
}

impl Arrival {
    pub(super) fn begin(sender: u64) -> Self {
        let began = Instant::now();
        Self(Arc::new(Mutex::new(State {
            sender,
            stage: Stage::Importing,
            began,
            deadline: began + SILENCE_MIN,
            bytes: 0,
            wanted: None,
        })))
    }

    pub(super) fn note_message(&self, bytes: usize) {
        self.lock().note_life(bytes as u64);
    }

    pub(super) fn note_installing(&self) {
        let mut state = self.lock();
        (state.stage, state.deadline) = (Stage::Installing, Instant::now() + install_timeout(state.bytes));
    }

    pub(super) fn note_installed(&self) {
        let mut state = self.lock();
        state.stage = Stage::Installed;
        state.note_life(0);
    }

    pub(super) fn note_failure(&self) {
        self.lock().stage = Stage::Failed;
    }

    pub(super) fn is_under_way(&self) -> bool {
        self.lock().is_under_way()
    }

    /// Answers replica `from`, with all but how far the log is committed.
    pub(super) fn answer(&self, from: u64, query: CopyQuery) -> CopyState {
        let mut state = self.lock();
        let has_the_log = state.stage == Stage::Installed && from == state.sender;
        match query.wanted {
            Some(wanted) => state.wanted = Some(wanted),
            None if has_the_log => state.note_life(query.relayed_bytes),
            None => {}
        }
        // A sender that leads must not wait for its own offer.
        let is_under_way = state.is_under_way() && !has_the_log;
        CopyState {
            committed: None,
            is_under_way,
            is_installing: is_under_way && state.stage == Stage::Installing,
            bytes: state.bytes,
            wanted: state.wanted,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn note_life(&mut self, bytes: u64) {
        let silence = (self.began.elapsed() / SILENCE_PARTS).clamp(SILENCE_MIN, SILENCE_MAX);
        self.deadline = Instant::now() + silence;
        self.bytes = self.bytes.saturating_add(bytes);
    }

    fn is_under_way(&self) -> bool {
        self.stage != Stage::Failed && Instant::now() < self.deadline
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const SENDER: u64 = 1;
    const LEADER: u64 = 2;

    fn waits(arrival: &Arrival, leader: u64) -> bool {
        let query = CopyQuery {
            wanted: Some(proto::LogId::default()),
            relayed_bytes: 0,
        };
        arrival.answer(leader, query).is_under_way
    }

    #[tokio::test(start_paused = true)]
    async fn an_older_copy_is_awaited_through_a_longer_silence() {
        for (age_s, silence_s) in [(1, 2), (40, 10), (1_000, 30)] {
            let arrival = Arrival::begin(SENDER);
            sleep(Duration::from_secs(age_s)).await;
            arrival.note_message(1);
            sleep(Duration::from_secs(silence_s - 1)).await;
            assert!(waits(&arrival, LEADER), "{age_s}");
            sleep(Duration::from_secs(1)).await;
            assert!(!waits(&arrival, LEADER), "{age_s}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_installed_copy_is_awaited_while_its_sender_offers_the_log() {
        let arrival = Arrival::begin(SENDER);
        arrival.note_installing();
        sleep(SILENCE_MAX * 5).await;
        assert!(waits(&arrival, LEADER));
        arrival.note_installed();
        for (offering, is_awaited) in [(SENDER, true), (3, false)] {
            for _ in 0..SILENCE_MAX.as_secs() {
                sleep(Duration::from_secs(1)).await;
                arrival.answer(offering, CopyQuery::default());
            }
            assert_eq!(waits(&arrival, LEADER), is_awaited);
            assert!(!waits(&arrival, SENDER));
        }
    }

    #[test]
    fn a_failed_copy_is_not_awaited() {
        let arrival = Arrival::begin(SENDER);
        arrival.note_failure();
        assert!(!waits(&arrival, LEADER));
    }
}
