//! What one attempt to watch a part is told, and how that reaches its watch.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use tokio::sync::{Notify, mpsc};

use super::meter::Charge;
use crate::{
    proto::{Error, Event, WatchEnded, WatchEvents, watch_reply::Reply},
    setback::Setback,
    txn::bytes_of,
};

/// News of one attempt.
#[derive(Debug)]
pub(super) enum Told {
    /// The host tells from this revision on.
    Started(u64),
    /// Changes, and their memory.
    Events(WatchEvents, Charge),
    /// Changes were dropped for lack of memory, so the attempt is over.
    NoMemory,
    /// The attempt is over, by the host's word; and the oldest revision to start after, where others were forgotten.
    Ended(Setback, u64),
    /// The stream has ended.
    Lost(Setback),
}

impl From<Reply> for Told {
    fn from(reply: Reply) -> Self {
        match reply {
            Reply::Started(started) => Self::Started(started.revision),
            Reply::Events(events) => Self::Events(events, Charge::default()),
            Reply::Ended(WatchEnded { error, oldest }) => {
                let error = error.unwrap_or_else(Error::default);
                Self::Ended(error.into(), oldest)
            }
        }
    }
}

/// Where the news of an attempt go: the queue of its watch.
#[derive(Debug)]
pub(super) struct Listener {
    pub(super) attempt: u64,
    pub(super) queue: mpsc::Sender<(u64, Told)>,
    pub(super) missed: Missed,
    /// The events of a divided reply, until their revision is complete.
    pub(super) begun: Vec<Event>,
    /// Of those.
    pub(super) charge: Charge,
}

impl Listener {
    /// Joins the parts of a revision; `None`: more of them follow.
    pub(super) fn join(&mut self, told: Told) -> Option<Told> {
        let Told::Events(mut told, _) = told else {
            return Some(told);
        };
        let pairs = told
            .events
            .iter()
            .flat_map(|event| event.pair.iter().chain(&event.previous));
        let bytes = size_of_val(&told.events[..]) + pairs.map(bytes_of).sum::<usize>();
        if !self.charge.try_grow(bytes) {
            return Some(Told::NoMemory);
        }
        if !self.begun.is_empty() {
            self.begun.append(&mut told.events);
            told.events = std::mem::take(&mut self.begun);
        }
        let last = told.events.last().and_then(|event| event.pair.as_ref());
        if last.is_some_and(|pair| pair.mod_revision > told.revision) {
            self.begun = told.events;
            return None;
        }
        Some(Told::Events(told, self.charge.split_off()))
    }

    /// False: there was no room, or nobody listens; the attempt is over.
    pub(super) fn tell(&self, told: Told) -> bool {
        let is_told = self.queue.try_send((self.attempt, told)).is_ok();
        if !is_told {
            self.missed.mark();
        }
        is_told
    }
}

/// Whether news of an attempt were dropped because its watch's queue was full.
#[derive(Debug, Clone)]
pub(super) struct Missed {
    flag: Arc<AtomicBool>,
    wake: Arc<Notify>,
}

impl Missed {
    /// Of an attempt whose watch waits on `wake`.
    pub(super) fn new(wake: Arc<Notify>) -> Self {
        Self {
            flag: Arc::default(),
            wake,
        }
    }

    fn mark(&self) {
        self.flag.store(true, Ordering::Release);
        self.wake.notify_one();
    }

    pub(super) fn is_marked(&self) -> bool {
        self.flag.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::KeyValue;

    #[test]
    fn a_divided_revision_is_told_whole() {
        let mut listener = Listener {
            attempt: 1,
            queue: mpsc::channel(1).0,
            missed: Missed::new(Arc::default()),
            begun: Vec::new(),
            charge: Charge::default(),
        };
        let event = |mod_revision: u64| Event {
            pair: Some(KeyValue {
                mod_revision,
                ..KeyValue::default()
            }),
            ..Event::default()
        };
        let mut join = |revisions: &[u64], revision: u64| {
            let events = Vec::from_iter(revisions.iter().copied().map(event));
            match listener.join(Told::Events(WatchEvents { events, revision }, Charge::default())) {
                Some(Told::Events(told, _)) => Some((told.events.len(), told.revision)),
                _ => None,
            }
        };
        assert_eq!(join(&[6, 7], 6), None);
        assert_eq!(join(&[7, 7], 6), None);
        assert_eq!(join(&[7], 8), Some((5, 8)));
        assert_eq!(join(&[9], 9), Some((1, 9)));
        assert_eq!(join(&[], 10), Some((0, 10)));
    }
}
