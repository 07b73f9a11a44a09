//! Erasures on request, which remove all that was deleted or overwritten before they began.
//!
//! A host [waits](super::waiting) until its replicas' states hold nothing of that, and then cleans its files. It is done
//! only while it has the replicas that it has cleaned: one that arrives may come from a host that is not done. So each
//! inquiry compares them, and resumes the erasure if they differ.

use std::collections::VecDeque;

use storage::seeded_bug;

use super::waiting::{Holdings, Wait, Waiting};
use super::{EraseError, Eraser, replace_wal};
use crate::host::Host;
use crate::sync::lock;

/// A further request ends the oldest, which begins again if it is asked for.
const REQUESTS_MAX: usize = 16;

/// How far a host is with an erasure.
#[derive(Clone)]
pub(crate) enum Progress {
    Running(Wait),
    Done,
    Failed(EraseError),
}

pub(super) struct Request {
    id: u64,
    progress: Progress,
    /// `None` until the first cleaning has ended.
    cleaned: Option<Holdings>,
    /// Stops the task when the request is dropped.
    _task: tokio_util::sync::DropGuard,
}

impl Eraser {
    /// Starts or resumes the erasure with this id, unless it runs, is done or has failed.
    pub(crate) fn request(&self, id: u64) -> Progress {
        let held = Holdings::of(&self.host, &self.replicas, id);
        let mut requests = lock(&self.erasures.requests);
        let cleaned = match requests.iter().position(|request| request.id == id) {
            Some(at) => match &requests[at].progress {
                Progress::Done if requests[at].cleaned.as_ref() == Some(&held) => {
                    return verdict(&self.host, &held);
                }
                Progress::Done => requests.remove(at).and_then(|request| request.cleaned),
                progress => return progress.clone(),
            },
            None => None,
        };
        self.start(id, cleaned, &mut requests);
        Progress::Running(Wait::Start)
    }

    fn start(&self, id: u64, cleaned: Option<Holdings>, requests: &mut VecDeque<Request>) {
        if requests.len() == REQUESTS_MAX {
            requests.pop_front();
        }
        let (owner, dropped) = (self.clone(), tokio_util::sync::CancellationToken::new());
        requests.push_back(Request {
            id,
            progress: Progress::Running(Wait::Start),
            cleaned: None,
            _task: dropped.clone().drop_guard(),
        });
        self.host.spawn(async move {
            let Some(outcome) = Box::pin(owner.erase_on_request(id, cleaned, &dropped))
                .await
                .transpose()
            else {
                return;
            };
            match &outcome {
                Ok(_) => tracing::info!(id, "erased what was deleted before the request"),
                Err(error) => tracing::warn!(id, %error, "deleted data may remain"),
            }
            owner.update(id, |request| match outcome {
                Ok(cleaned) => (request.progress, request.cleaned) = (Progress::Done, Some(cleaned)),
                Err(error) => request.progress = Progress::Failed(error),
            });
        });
    }

    fn update(&self, id: u64, change: impl FnOnce(&mut Request)) {
        let mut requests = lock(&self.erasures.requests);
        if let Some(request) = requests.iter_mut().find(|request| request.id == id) {
            change(request);
        }
    }

    /// Returns what it has cleaned, or `None` if the request was `dropped`. That ends only the waiting, never a rewrite.
    async fn erase_on_request(
        &self,
        id: u64,
        cleaned: Option<Holdings>,
        dropped: &tokio_util::sync::CancellationToken,
    ) -> Result<Option<Holdings>, EraseError> {
        let report = |wait| self.update(id, |request| request.progress = Progress::Running(wait));
        if cleaned.is_none() {
            // Before the wait, during which they could reach a host that has finished.
            self.host.forget_sampled_keys();
        }
        // The host holds it while it opens its replicas.
        drop(self.replicas.lock_changes().await);
        let mut waiting = Waiting::new(&self.host, &self.replicas, id);
        loop {
            let Some(held) = dropped.run_until_cancelled(waiting.finish(&report)).await else {
                return Ok(None);
            };
            report(Wait::Files);
            match waiting
                .failure()
                .map_or(Ok(()), Err)
                .and(self.clean(&held, cleaned.as_ref()).await)
            {
                Ok(()) => return Ok(Some(held)),
                Err(EraseError::Busy(_) | EraseError::Pinned(_)) => report(Wait::Snapshot),
                Err(error) => return Err(error),
            }
        }
    }

    /// Cleans what has changed since `cleaned`. It does all steps, and returns the gravest failure.
    async fn clean(&self, held: &Holdings, cleaned: Option<&Holdings>) -> Result<(), EraseError> {
        let all_open = self.check_none_to_reopen().await;
        let shards = self
            .host
            .shards_where(|local| cleaned.is_none_or(|it| held.differs_in(it, local.group.replica())));
        let collected = self.collect_all(&shards).await;
        for local in shards.into_iter().filter(|local| local.store.is_staged()) {
            // The copy for a split may have rows that were collected since. The split does without it.
            self.host.blocking(move || local.store.drop_stage()).await;
        }
        let mut outcome = self.delete_leftovers().await.and(all_open);
        // Seeded bug B142: an erasure leaves the samples.
        if cleaned.is_none() && !seeded_bug::is_on("B142") {
            let cleared = self.windows.clear_samples().await;
            outcome = outcome.and(cleared.map_err(|error| EraseError::Samples(error.to_string())));
        }
        outcome = outcome.and(collected);
        // Snapshots do not pass through the WAL, and each purge may cause another.
        // Seeded bug B143: an erasure leaves the WAL.
        if cleaned.is_none_or(|it| !held.has_same_logs(it)) && !seeded_bug::is_on("B143") {
            outcome = outcome.and(replace_wal(&self.host).await);
        }
        outcome
    }
}

fn verdict(host: &Host, held: &Holdings) -> Progress {
    let map = host.map();
    let named = held
        .histories()
        .map(|(shard, revision)| match map.keyspaces.get(&shard) {
            Some(keyspace) => format!("keyspace {:?} to revision {revision}", keyspace.settings.name),
            None => format!("the keyspace in shard {} to revision {revision}", shard.0),
        });
    let named = Vec::from_iter(named);
    // Seeded bug B144: an erasure overlooks the history of keyspaces.
    match named.is_empty() || seeded_bug::is_on("B144") {
        true => Progress::Done,
        false => Progress::Failed(EraseError::History(named.join(", "))),
    }
}
