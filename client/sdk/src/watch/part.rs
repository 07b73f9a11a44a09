//! One part of a watch: keys of one shard, and how far they have been told.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;

use super::{attempt::Missed, outage::Outage, stream::WatchStream};
use crate::{operation::KeyRange, retry::Backoff};

/// A part and what is being done about it.
pub(super) struct Part {
    pub(super) range: KeyRange,
    /// The shard that it was told of last; 0: none yet.
    pub(super) shard_id: u64,
    /// Told up to here; `None`: it begins with what comes.
    pub(super) after: Option<u64>,
    /// When it began to fail, on the client's clock.
    pub(super) down_since: Option<Duration>,
    /// Later changes wait for the next consistent point.
    pub(super) ceiling: u64,
    pub(super) state: State,
    pub(super) backoff: Backoff,
    /// Attempts since the last one that was told anything.
    pub(super) failures: usize,
    /// Where the host that was asked last says that the shard is led.
    pub(super) hint: Option<Arc<str>>,
    /// Hosts report that the shard has no quorum, or that they have no room.
    pub(super) outage: Outage,
    /// The first host to refuse the credentials since the part last ran.
    denied_by: Option<Arc<str>>,
}

/// Whether a part is told.
pub(super) enum State {
    /// To be started, on the client's clock.
    Waiting { until: Duration },
    /// To be started when the map was fetched anew: nobody has said where.
    Lost,
    /// Asked for, with a time limit.
    Starting { attempt: Attempt, until: Duration },
    /// Told by a host.
    Running { attempt: Attempt },
    /// To be started again when there is room: it was told more than waits to be handed out while the watch is made.
    Full,
    /// Stopped before a change above its ceiling.
    AtCeiling,
}

/// A watch on a host's stream, which ends when this is dropped.
pub(super) struct Attempt {
    pub(super) number: u64,
    pub(super) address: Arc<str>,
    pub(super) missed: Missed,
    pub(super) stream: Arc<WatchStream>,
    pub(super) id: u64,
}

impl Drop for Attempt {
    fn drop(&mut self) {
        self.stream.stop(self.id);
    }
}

impl Part {
    pub(super) fn new(range: KeyRange, after: Option<u64>, backoff: Backoff) -> Self {
        Self {
            range,
            shard_id: 0,
            after,
            down_since: None,
            ceiling: u64::MAX,
            state: State::Waiting {
                until: Duration::ZERO,
            },
            backoff,
            failures: 0,
            hint: None,
            outage: Outage::default(),
            denied_by: None,
        }
    }

    /// Takes out the keys from `at` on.
    pub(super) fn split_off(&mut self, at: &Bytes, backoff: Backoff) -> Self {
        let rest = KeyRange {
            start: at.clone(),
            end: std::mem::replace(&mut self.range.end, at.clone()),
        };
        Self {
            down_since: self.down_since,
            ceiling: self.ceiling,
            ..Self::new(rest, self.after, backoff)
        }
    }

    pub(super) fn attempt(&self) -> Option<&Attempt> {
        match &self.state {
            State::Waiting { .. } | State::Lost | State::Full | State::AtCeiling => None,
            State::Starting { attempt, .. } | State::Running { attempt } => Some(attempt),
        }
    }

    pub(super) fn is_receiving(&self, shared: &crate::shared::Shared) -> bool {
        self.attempt()
            .is_some_and(|attempt| attempt.stream.is_receiving(shared))
    }

    /// Whether it was told where it begins, so that it will miss nothing.
    pub(super) fn has_begun(&self) -> bool {
        matches!(self.state, State::Running { .. } | State::Full | State::AtCeiling)
    }

    /// When something is to be done about it, on the client's clock.
    pub(super) fn due(&self) -> Option<Duration> {
        match &self.state {
            State::Waiting { until } | State::Starting { until, .. } => Some(*until),
            State::Lost | State::Running { .. } | State::Full | State::AtCeiling => None,
        }
    }

    /// The host tells it.
    pub(super) fn start(&mut self, revision: u64, backoff: Backoff) {
        self.after.get_or_insert(revision);
        self.failures = 0;
        self.down_since = None;
        self.outage = Outage::default();
        self.denied_by = None;
        self.backoff = backoff;
        let waiting = State::Waiting {
            until: Duration::ZERO,
        };
        self.state = match std::mem::replace(&mut self.state, waiting) {
            State::Starting { attempt, .. } => State::Running { attempt },
            other => other,
        };
    }

    /// Records that the attempt's host refused the credentials, and returns whether that ends the watch. One host's
    /// refusal to start it does not: that host may have yet to learn of the user.
    pub(super) fn confirm_denial(&mut self) -> bool {
        let State::Starting { attempt, .. } = &self.state else {
            return true;
        };
        let first = self.denied_by.get_or_insert_with(|| Arc::clone(&attempt.address));
        *first != attempt.address
    }

    /// To be started again, after a pause.
    pub(super) fn retry(&mut self, now: Duration) {
        let pause = match self.failures {
            // A home that has just moved is told of at once.
            0 => Duration::ZERO,
            _ => self.backoff.next(),
        };
        self.failures += 1;
        self.down_since.get_or_insert(now);
        self.state = State::Waiting { until: now + pause };
    }
}
