//! Writing one window of an import: batches of plain keys, the count of rows, and what follows a failure.
//!
//! Keys are written in their own order, not the file's. So after a refusal the earlier lines are still written, and the
//! error names the first line that is refused. An earlier line that a later one of the window replaces is not written by
//! itself, and shares that one's fate. After any other failure nothing more is sent, since each further request might
//! wait for its whole deadline. Requests that are under way are always awaited, so that the count is right.
//!
//! A host that is short of memory refuses a large import before other clients. The window is then sent again,
//! until the host has folded earlier keys. No import fails for memory before it has tried ordinary puts.

use std::sync::{Mutex, MutexGuard};

use client::{Client, MutationError};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use godwit_backup::{Batched, PUTS_AT_ONCE, Room, is_refusal, write_batch};

use super::window::{Put, Window};
use crate::VerbError;
use crate::commands::kv::bulk::{Progress, lack_of_memory};
use crate::commands::kv::command::failed_write;
use crate::commands::kv::entity::Access;
use crate::output::notice;
use crate::text::{abridged, escaped};

/// Concurrent writes, which the SDK batches into few log entries.
const IN_FLIGHT_MAX: usize = 512;
/// Plain keys under way. That allows 100,000 a second over a round trip of 80 ms.
const PAIRS_AT_ONCE: usize = 8_192;
/// Passes over a window that write nothing for lack of memory, in a row. Each takes at least seven eighths
/// of a deadline, so by default they outlast the retention period, after which keys can be folded.
const IDLE_PASSES_MAX: u32 = 48;

/// How an import asks for memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    /// Batches that leave memory to splits and other clients, and wait for it.
    Yielding,
    /// Batches like any client's.
    Batches,
    /// Key by key, since small writes are refused last.
    Singles,
}

impl Pace {
    const fn user(self) -> &'static str {
        match self {
            Self::Yielding => Client::YIELDING_IMPORT_USER,
            Self::Batches | Self::Singles => Client::IMPORT_USER,
        }
    }
}

/// A window that is being written.
pub(crate) struct Writer<'w> {
    /// Has the user of `pace`.
    pub(crate) client: Client,
    pub(crate) access: Access,
    pub(crate) pace: Pace,
    /// The client's count of refusals for memory when this pass began.
    refusals: u64,
    ledger: Mutex<Ledger<'w>>,
}

struct Ledger<'w> {
    progress: &'w mut Progress,
    /// By row: its puts that are not confirmed.
    puts_left: Vec<usize>,
    /// By the index of a put.
    are_confirmed: Vec<bool>,
    /// Only earlier lines are still sent. It never rises within a pass.
    end_line: u64,
    /// The one with the lowest line.
    failure: Option<(u64, VerbError)>,
    /// The cause, if any failure was for lack of memory.
    lack: Option<String>,
}

/// Returns the pace for the next window.
pub(crate) async fn write(
    client: &Client,
    access: Access,
    pace: Pace,
    window: Window,
    progress: &mut Progress,
) -> Result<Pace, VerbError> {
    let window = window.sorted();
    let (plain, in_entities) = window.puts();
    let ledger = Mutex::new(Ledger {
        progress,
        puts_left: window.puts_by_row(),
        are_confirmed: vec![false; plain.len() + in_entities.len()],
        end_line: u64::MAX,
        failure: None,
        lack: None,
    });
    let mut writer = Writer {
        client: client.with_user(pace.user()),
        access,
        pace,
        refusals: client.memory_refusals(),
        ledger,
    };
    let mut patience = Patience::default();
    loop {
        match writer.pace {
            Pace::Yielding | Pace::Batches => writer.write_batches(&plain).await,
            Pace::Singles => writer.write_singles(&plain).await,
        }
        writer.write_entities(&in_entities).await;
        client.flush().await;
        let ledger = writer.ledger.get_mut().expect("no panic under this lock");
        let Some((_, error)) = ledger.failure.take() else {
            return Ok(writer.pace);
        };
        let confirmed = ledger.are_confirmed.iter().filter(|it| **it).count();
        let Some((cause, next)) = ledger.lack.take().zip(patience.next_pace(writer.pace, confirmed)) else {
            return Err(ledger.progress.interrupted(error));
        };
        ledger.end_line = u64::MAX;
        let action = match next {
            Pace::Yielding | Pace::Batches => "waiting for memory",
            Pace::Singles => "continuing key by key",
        };
        notice(format!("{action}: {}", escaped(cause.as_bytes())));
        writer.client = client.with_user(next.user());
        (writer.pace, writer.refusals) = (next, client.memory_refusals());
    }
}

/// How long a window waits for memory.
#[derive(Default)]
struct Patience {
    confirmed: usize,
    idle_passes: u32,
}

impl Patience {
    /// What follows a pass that has ended for lack of memory, with so many puts confirmed in all. `None`: the
    /// import fails.
    fn next_pace(&mut self, pace: Pace, confirmed: usize) -> Option<Pace> {
        let is_idle = std::mem::replace(&mut self.confirmed, confirmed) == confirmed;
        self.idle_passes = if is_idle { self.idle_passes + 1 } else { 0 };
        match pace {
            Pace::Yielding if self.idle_passes < IDLE_PASSES_MAX => Some(Pace::Yielding),
            Pace::Yielding | Pace::Batches => Some(Pace::Singles),
            Pace::Singles => None,
        }
    }
}

impl<'w> Writer<'w> {
    /// Takes plain puts in key order. Batches are small if a window spans many shards, so more of them run at once.
    async fn write_batches(&self, puts: &[Put<'_>]) {
        let (mut rest, mut batches) = (puts, Vec::new());
        while let Some(first) = rest.first() {
            let mut room = Room::in_shard_of(&self.client, first.key());
            let batch = split_while(&mut rest, |put| room.take_pair(put.key(), put.value_bytes()));
            batches.push(self.write_batch(batch).boxed());
        }
        let at_once = (PAIRS_AT_ONCE * batches.len() / puts.len().max(1)).clamp(1, IN_FLIGHT_MAX);
        run_all(batches, at_once).await;
    }

    /// In the order of the file, which spreads the requests over the shards.
    async fn write_singles(&self, puts: &[Put<'_>]) {
        let mut puts = self.wanted(puts);
        puts.sort_unstable_by_key(|put| put.line());
        for puts in puts.chunks(IN_FLIGHT_MAX) {
            self.write_each(puts, IN_FLIGHT_MAX).await;
        }
    }

    /// Whether a line is still to be sent.
    pub(crate) fn wants(&self, line: u64) -> bool {
        line < self.ledger().end_line
    }

    /// The puts that are still to be sent.
    pub(crate) fn wanted<'p>(&self, puts: &[Put<'p>]) -> Vec<Put<'p>> {
        let (ledger, mut wanted) = (self.ledger(), puts.to_vec());
        wanted.retain(|put| put.line() < ledger.end_line && !ledger.are_confirmed[put.index()]);
        wanted
    }

    /// Counts the rows that these puts complete.
    pub(crate) fn confirm(&self, puts: &[Put<'_>]) {
        let (mut ledger, mut complete) = (self.ledger(), 0);
        for put in puts {
            ledger.are_confirmed[put.index()] = true;
            for row in put.rows() {
                ledger.puts_left[row] -= 1;
                complete += u64::from(ledger.puts_left[row] == 0);
            }
        }
        ledger.progress.add(complete);
    }

    pub(crate) fn fail(&self, line: u64, error: VerbError) {
        let is_refused = match &error {
            VerbError::Write { source, .. } => is_refusal(source),
            other => matches!(other, VerbError::Refused { .. }),
        };
        let mut ledger = self.ledger();
        ledger.end_line = if is_refused { ledger.end_line.min(line) } else { 0 };
        if ledger.failure.as_ref().is_none_or(|(first, _)| line < *first) {
            ledger.failure = Some((line, error));
        }
    }

    /// Notes that one request for these puts has failed, under the first line among them.
    pub(crate) fn fail_puts(&self, puts: &[Put<'_>], error: MutationError) {
        if let Some(cause) = lack_of_memory(&error, self.client.memory_refusals() > self.refusals) {
            self.ledger().lack = Some(cause.to_owned());
        }
        if let Some(put) = puts.iter().min_by_key(|put| put.line()) {
            let name = match put.key() {
                [] => put.entity().as_bytes(),
                key => key,
            };
            self.fail(
                put.line(),
                failed_write(format!("{} (line {})", abridged(name), put.line()), error),
            );
        }
    }

    async fn write_batch(&self, batch: &[Put<'_>]) {
        let puts = self.wanted(batch);
        let actions = Vec::from_iter(puts.iter().map(|put| put.action(&self.client)));
        match write_batch(&self.client, actions).await {
            Ok(Batched::Written) => self.confirm(&puts),
            Ok(Batched::Declined) => self.write_each(&puts, PUTS_AT_ONCE).await,
            Err(error) => self.fail_puts(&puts, error),
        }
    }

    async fn write_each(&self, puts: &[Put<'_>], at_once: usize) {
        let singles = Vec::from_iter(puts.iter().map(|put| self.write_single(*put).boxed()));
        run_all(singles, at_once).await;
    }

    async fn write_single(&self, put: Put<'_>) {
        if self.wants(put.line()) {
            let (key, value, expiry) = put.parts(&self.client);
            match self.client.put_with_ttl(key, value, expiry).await {
                Ok(_) => self.confirm(&[put]),
                Err(error) => self.fail_puts(&[put], error),
            }
        }
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger<'w>> {
        self.ledger.lock().expect("no panic under this lock")
    }
}

/// Takes the items off the front for which `fits` holds.
pub(crate) fn split_while<'a, T>(items: &mut &'a [T], mut fits: impl FnMut(&T) -> bool) -> &'a [T] {
    let (front, rest) = items.split_at(items.iter().take_while(|item| fits(item)).count());
    *items = rest;
    front
}

/// Begins the jobs in their order.
pub(crate) fn run_all<'a>(jobs: Vec<BoxFuture<'a, ()>>, at_once: usize) -> BoxFuture<'a, ()> {
    stream::iter(jobs)
        .buffer_unordered(at_once)
        .collect::<()>()
        .boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_import_waits_out_the_default_retention_after_each_progress() {
        let mut patience = Patience::default();
        // Passes of 8.75 s, for six minutes.
        for confirmed in [0, 7] {
            assert!((0..42).all(|_| patience.next_pace(Pace::Yielding, confirmed) == Some(Pace::Yielding)));
        }
        let mut later = (0..IDLE_PASSES_MAX).map(|_| patience.next_pace(Pace::Yielding, 7));
        assert_eq!(
            later.find(|it| *it != Some(Pace::Yielding)),
            Some(Some(Pace::Singles))
        );
    }

    #[test]
    fn a_small_import_fails_only_where_ordinary_puts_do() {
        let mut patience = Patience::default();
        assert_eq!(patience.next_pace(Pace::Batches, 0), Some(Pace::Singles));
        assert_eq!(patience.next_pace(Pace::Singles, 0), None);
        assert_eq!(
            [Pace::Batches, Pace::Singles].map(Pace::user),
            [Client::IMPORT_USER; 2]
        );
    }
}
