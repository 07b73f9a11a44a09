//! Which responses of a watch carry a resume token, whose size grows with the number of shards.

use std::time::Duration;

use tokio::time::Instant;

/// A periodic token is sent this long after the last, if there was progress.
const INTERVAL: Duration = Duration::from_secs(10);
/// It is sent sooner if it is no larger than this plus a quarter of the events since the last.
const FREE_BYTES: usize = 256;

#[derive(Clone)]
pub(crate) struct TokenSchedule {
    is_periodic: bool,
    sent_at: Instant,
    token_bytes: usize,
    /// The size of the events since the last token; `None` without any progress.
    event_bytes: Option<usize>,
}

impl TokenSchedule {
    pub(crate) fn of(request: &crate::proto::WatchRequest) -> Self {
        Self {
            is_periodic: request.periodic_tokens,
            sent_at: Instant::now(),
            token_bytes: 0,
            event_bytes: None,
        }
    }

    pub(crate) fn note_progress(&mut self, event_bytes: usize) {
        *self.event_bytes.get_or_insert(0) += event_bytes;
    }

    pub(crate) fn note_token(&mut self, token: &[u8]) {
        (self.sent_at, self.token_bytes, self.event_bytes) = (Instant::now(), token.len(), None);
    }

    /// When the next token is due; `None` while the last one is current.
    pub(crate) fn due(&self) -> Option<Instant> {
        let is_cheap = self.token_bytes <= FREE_BYTES + self.event_bytes? / 4;
        Some(match is_cheap || !self.is_periodic {
            true => self.sent_at,
            false => self.sent_at + INTERVAL,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_periodic_token_after_small_changes_waits() {
        for (periodic_tokens, token_bytes, event_bytes, wait) in [
            (true, 20_000, 100, INTERVAL),
            (true, 20_000, 80_000, Duration::ZERO),
            (true, 100, 0, Duration::ZERO),
            (false, 20_000, 100, Duration::ZERO),
        ] {
            let mut schedule = TokenSchedule::of(&crate::proto::WatchRequest {
                periodic_tokens,
                ..Default::default()
            });
            schedule.note_token(&vec![0; token_bytes]);
            assert_eq!(schedule.due(), None);
            schedule.note_progress(event_bytes);
            assert_eq!(schedule.due(), Some(schedule.sent_at + wait));
        }
    }
}
