//! Clients that watch everything and take down what they are told.
//!
//! Now and then a watcher lets go and begins again from the position that it kept, as a program that was restarted does.
//! When the others have stopped it asks every shard how far it has come, and goes on until it has been told as much.

use std::sync::Arc;
use std::time::Duration;

use client::{
    Client, KeyRange, ReadMode, Watch, WatchError, WatchFrom, WatchOptions, WatchPosition, WatchUpdate,
};
use futures_util::future::join_all;
use tokio_util::sync::CancellationToken;

use super::keys::letters;
use super::recording::text;
use super::store::Store;
use super::worker::{Shared, connected};
use crate::generate::Chance;
use crate::swarm::is_unrecorded;
use crate::watch::{Change, WatchLine, WatchStep};

/// After what did not work: so as not to spin where nothing answers.
const REST: Duration = Duration::from_millis(50);
/// Of a thousand updates, so many are the last before the watcher begins again.
const RESUMES_PERMILLE: u64 = 5;
/// How long a watcher may take to be told of the last write.
const PATIENCE: Duration = Duration::from_secs(60);

struct Watcher {
    shared: Arc<Shared>,
    number: u64,
    chance: Chance,
    client: Client,
}

/// Watches as client `number` until it was told of everything, once `over` says that there is no more.
pub(super) async fn watch_all(shared: Arc<Shared>, number: u64, over: CancellationToken) {
    let client = match connected(&shared, number).await {
        Some(Store::Sdk(client) | Store::Plain(_, client)) => client,
        Some(Store::Etcd(client)) => {
            return super::etcd_watcher::watch_all(shared, number, client, over).await;
        }
        None => return,
    };
    let mut watcher = Watcher {
        chance: Chance::new(shared.plan.seed ^ number.wrapping_mul(0xd1b5_4a32_d192_ed03)),
        shared,
        number,
        client,
    };
    let stop = watcher.shared.stop.clone();
    let Some(watch) = stop.run_until_cancelled(watcher.begin(WatchFrom::Now)).await else {
        return;
    };
    watcher.note(WatchStep::Made);
    let too_late = async {
        over.cancelled().await;
        tokio::time::sleep(PATIENCE).await;
    };
    let complete = tokio::select! {
        biased;
        complete = watcher.run(watch, &over) => complete,
        () = too_late => false,
    };
    watcher.note(WatchStep::Ended { complete });
}

impl Watcher {
    /// Whether it was told of everything.
    async fn run(&mut self, mut watch: Watch, over: &CancellationToken) -> bool {
        while let Some(update) = over.run_until_cancelled(watch.next()).await {
            if !self.take(update, &mut watch).await {
                return false;
            }
            if self.chance.permille(RESUMES_PERMILLE) {
                watch = self.resume(&watch).await;
            }
        }
        let due = self.revisions().await;
        let is_told = |watch: &Watch| {
            let position = watch.position();
            let mut due = due.iter();
            due.all(|(key, revision)| position.revision_of(key.as_bytes()) >= Some(*revision))
        };
        while !is_told(&watch) {
            if !self.take(watch.next().await, &mut watch).await {
                return false;
            }
        }
        true
    }

    async fn begin(&self, mut from: WatchFrom) -> Watch {
        let mut is_compacted = false;
        loop {
            let options = WatchOptions {
                from: from.clone(),
                previous: true,
            };
            match self.client.watch(KeyRange::all(), options).await {
                Ok(watch) => {
                    if is_compacted {
                        self.note(WatchStep::Compacted);
                    }
                    return watch;
                }
                Err(WatchError::Compacted { .. }) if self.shared.plan.short_retention => {
                    (from, is_compacted) = (WatchFrom::Now, true)
                }
                Err(e) => tracing::debug!("watcher {} does not watch: {e}", self.number),
            }
            tokio::time::sleep(REST).await;
        }
    }

    async fn resume(&self, watch: &Watch) -> Watch {
        let kept = watch.position().to_bytes();
        let position = WatchPosition::from_bytes(&kept).expect("a position is read back");
        self.note(WatchStep::Resumed);
        self.begin(WatchFrom::Position(position)).await
    }

    /// Takes an update down; false: the watch is over.
    async fn take(&self, update: Result<WatchUpdate, WatchError>, watch: &mut Watch) -> bool {
        match update {
            Ok(update) => {
                let (part, shard) = (update.part, update.shard_id);
                let events = update
                    .events
                    .into_iter()
                    .filter(|event| !is_unrecorded(&text(&event.pair.key)));
                events.for_each(|event| self.note(WatchStep::Event(change(&part, shard, event))));
                true
            }
            Err(WatchError::Compacted { .. }) if self.shared.plan.short_retention => {
                *watch = self.begin(WatchFrom::Now).await;
                self.note(WatchStep::Compacted);
                true
            }
            // A lost quorum, or a stranger at an endpoint. Nothing may be missed after resuming.
            Err(WatchError::Deadline { .. } | WatchError::WrongCluster { .. }) => {
                *watch = self.resume(watch).await;
                true
            }
            Err(e) => {
                self.note(WatchStep::Broken { why: e.to_string() });
                false
            }
        }
    }

    /// The revision of each letter's shard. One key per shard would not do: after a merge, a watch has several parts
    /// in one shard, and each has its own position. A part that holds no one-letter key, which only automatic
    /// splits make, is not waited for.
    async fn revisions(&self) -> Vec<(String, u64)> {
        // The revision that a lease holder reports can precede acknowledged writes to other keys.
        let at_home = &self.client.with_read_mode(ReadMode::Index);
        let reads = letters().map(|key| async move {
            loop {
                match at_home.get(key.clone()).await {
                    Ok(read) => break (key, read.revision),
                    Err(_) => tokio::time::sleep(REST).await,
                }
            }
        });
        join_all(reads).await
    }

    fn note(&self, step: WatchStep) {
        let line = WatchLine {
            watcher: self.number,
            at_ns: self.shared.recorder.now_ns(),
            step,
        };
        self.shared.recorder.watched(line);
    }
}

fn change(part: &[u8], shard: u64, event: client::Event) -> Change {
    Change {
        part: text(part),
        shard,
        version: event.pair.mod_revision,
        key: text(&event.pair.key),
        value: (!event.is_deletion()).then(|| text(&event.pair.value)),
        replaced: event.previous.map(|previous| previous.mod_revision),
    }
}
