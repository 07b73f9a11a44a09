//! Counting accesses: every request into the profiler, a sample of them into the access log.
//!
//! The log is written by a task of its own; a request never waits for it. Samples that come faster than the disk takes
//! them are dropped and counted.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::entity::layout;
use client::proto::Code;
use godwit_control::profiler::{
    Access, AccessLog, AccessLogFileError, AccessLogOptions, AccessSampler, Op, OriginId, RuleRead, key_text,
};
use ml::AccessLogEntry;
use placement::ShardId;
use tokio::sync::{mpsc, oneshot};

use crate::host::Host;
use crate::host::entities::MOVER_USER;
use crate::metrics::RequestKind;

/// Samples waiting for the disk.
const SAMPLES_MAX: usize = 4096;

/// One served request.
#[derive(Debug, Clone, Copy)]
#[expect(missing_docs, reason = "the fields are those of `Access`")]
pub struct AccessOf<'a> {
    pub shard: ShardId,
    /// A keyspace's keys stay out of the sampled log, from which the native key space is partitioned.
    pub is_keyspace: bool,
    pub origin: &'a str,
    /// The origin's number, if the caller has asked for it.
    pub origin_id: Option<OriginId>,
    pub op: Op,
    pub by_lease: bool,
    pub is_quorumless: bool,
    pub rule_read: Option<RuleRead>,
    pub key: &'a [u8],
    /// The lowest and highest key of the transaction that it is part of.
    pub span: Option<(&'a [u8], &'a [u8])>,
    pub user: &'a str,
    pub bytes: u64,
}

/// Where sampled accesses go.
pub(crate) struct AccessSamples {
    sampler: AccessSampler,
    entries: mpsc::Sender<Order>,
    dropped: AtomicU64,
}

/// What the writer is asked to do. One queue for both, so that no earlier sample is written after an edit.
enum Order {
    Append(AccessLogEntry),
    Edit(Box<dyn FnOnce(&mut AccessLog) + Send>),
}

impl AccessSamples {
    fn offer(&self, host: &Host, access: AccessOf<'_>, at_ms: u64) {
        // A host outside a new jurisdiction serves its keys until their shard has left.
        let is_barred = || host.map().confined().bars(access.key, &host.region());
        if access.is_keyspace || !self.sampler.pick() || is_barred() {
            return;
        }
        let entry = AccessLogEntry {
            timestamp_ms: at_ms,
            user_id: access.user.to_owned(),
            data_id: key_text(access.key),
            origin: access.origin.to_owned(),
            op: access.op.as_str().to_owned(),
            size: access.bytes,
        };
        if self.entries.try_send(Order::Append(entry)).is_err()
            && self.dropped.fetch_add(1, Ordering::Relaxed) == 0
        {
            tracing::warn!("sampled accesses come faster than the disk takes them; dropping some");
        }
    }
}

impl Host {
    /// Counts a request to a keyspace among the host's requests.
    pub fn count_request(&self, kind: RequestKind, outcome: Code, took: Duration) {
        self.metrics()
            .proxied_requests
            .observe(kind, outcome as usize, took);
    }

    /// Times a call that this host may forward, until the result is dropped.
    pub fn time_request(&self, kind: RequestKind) -> impl Send + use<> {
        self.metrics().requests.start_timer(kind)
    }

    /// Counts one served request. `workload_ms` 0 means now.
    pub fn record_access(&self, mut access: AccessOf<'_>, workload_ms: u64) {
        let at_ms = || match workload_ms {
            0 => self.config().profiler.workload_ms(self.now_ms()),
            given => given,
        };
        if access.user == MOVER_USER {
            return;
        }
        let mut entity_at_ms = None;
        if self.has_collections() && !access.is_keyspace {
            // Its writes would make a slot look as if it were used from the region that it runs in.
            if access.user.starts_with(client::Client::RESTORE_USER) {
                return;
            }
            self.record_entity_access(&access, *entity_at_ms.insert(at_ms()));
            // Samples leave the host and outlive the data, so they name an entity and none of its keys.
            access.key = without_own_key(access.key);
            access.span = access
                .span
                .map(|(first, last)| (without_own_key(first), without_own_key(last)));
        }
        let Some(profiler) = self.profiler() else { return };
        let at_ms = entity_at_ms.unwrap_or_else(at_ms);
        profiler.record(Access {
            shard: access.shard,
            origin: profiler.current_origin(access.origin_id, access.origin),
            op: access.op,
            by_lease: access.by_lease,
            is_quorumless: access.is_quorumless,
            rule_read: access.rule_read,
            key: access.key,
            span: access.span,
            user: access.user,
            bytes: access.bytes,
            at_ms,
        });
        if let Some(samples) = self.shared.profiling.access_samples.get() {
            samples.offer(self, access, at_ms);
        }
    }

    /// The folder of windows that are kept here.
    pub(crate) fn windows_folder(&self) -> PathBuf {
        self.folder().windows()
    }

    /// Where retraining works.
    pub(crate) fn retraining_folder(&self) -> PathBuf {
        self.folder().retraining()
    }

    /// Works on the access log, also on one that only an earlier run has written. Without any, it returns the
    /// default.
    pub(crate) async fn with_access_log<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&mut AccessLog) -> Result<T, AccessLogFileError> + Send + 'static,
    ) -> io::Result<T> {
        let Some(samples) = self.shared.profiling.access_samples.get() else {
            let (disk, folder) = (self.disk(), self.folder().access_log());
            let working = move || {
                if !disk.exists(&folder)? {
                    return Ok(T::default());
                }
                let log = AccessLog::open(disk, &folder, AccessLogOptions { bytes_max: u64::MAX });
                log.and_then(|mut log| work(&mut log)).map_err(io::Error::other)
            };
            return self.background(working).await;
        };
        let (done, outcome) = oneshot::channel();
        let edit = move |log: &mut AccessLog| drop(done.send(work(log)));
        // If the writer has stopped, `done` is dropped.
        drop(samples.entries.send(Order::Edit(Box::new(edit))).await);
        outcome.await.map_err(io::Error::other)?.map_err(io::Error::other)
    }

    /// Opens the access log and starts its writer. Without a log the host serves all the same.
    pub(crate) fn start_access_log(&self) {
        let config = &self.config().profiler;
        if config.access_log_sample_ppm == 0 {
            return;
        }
        let options = AccessLogOptions {
            bytes_max: config.access_log_bytes_max,
        };
        let opened = AccessLog::open(self.disk(), &self.folder().access_log(), options);
        match opened {
            Ok(log) => {
                let (entries, queue) = mpsc::channel(SAMPLES_MAX);
                let seed = self.env().context.next_u64();
                let sampler = AccessSampler::new(seed, config.access_log_sample_ppm);
                let samples = AccessSamples {
                    sampler,
                    entries,
                    dropped: AtomicU64::new(0),
                };
                self.shared.profiling.access_samples.get_or_init(|| samples);
                self.spawn(write_samples(self.clone(), log, queue));
            }
            Err(e) => tracing::error!(error = %e, "no access log"),
        }
    }
}

fn without_own_key(stored: &[u8]) -> &[u8] {
    match layout::parse(stored) {
        Some(_) => layout::marker_of(stored),
        None => stored,
    }
}

async fn write_samples(host: Host, mut log: AccessLog, mut queue: mpsc::Receiver<Order>) {
    loop {
        let mut entries = Vec::new();
        if queue.recv_many(&mut entries, SAMPLES_MAX).await == 0 {
            return;
        }
        let (back, written) = host
            .env()
            .blocking(move || {
                let mut written = Ok(());
                for order in entries {
                    match order {
                        Order::Append(entry) => written = written.and_then(|()| log.append(&entry)),
                        Order::Edit(edit) => edit(&mut log),
                    }
                }
                let written = written.and_then(|()| log.flush());
                (log, written)
            })
            .await;
        log = back;
        if let Err(e) = written {
            tracing::warn!(error = %e, "sampled accesses were lost");
        }
    }
}
