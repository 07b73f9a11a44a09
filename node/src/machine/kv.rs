//! A shard's state behind [`raft::Machine`].
//!
//! A thin adapter: what a command means is [`storage::shard`]'s affair, when it is durable is `raft`'s.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use godwit_budget::Account;
use placement::ShardId;
use prometheus::IntCounter;
use raft::{
    Captured, Deferred, Env, Imported, Machine, MachineFault, NotApplied, Position, Preparation, Release,
    Response, SnapshotSink, SnapshotSource,
};
use storage::shard::{
    Answers, ApplyError, Capture, CaptureError, CheckpointError, Entry, Export, ExportError, Import,
    ImportError, ImportedFile, OpenShardError, Outcome, OutcomeKind, ReadError, ShardStore, SlicedEntry, Way,
    from_memory,
};

use super::{Neighbours, OpenTransactions, Successions, work};
use crate::machine::feed::Feed;

/// What a replica's machine uses of its host.
pub(crate) struct HostParts {
    /// Told when the shard was split: a new replica is to be made.
    pub(crate) successions: Arc<Successions>,
    /// Where what it absorbs is found.
    pub(crate) neighbours: Neighbours,
    pub(crate) env: Env,
    /// Entries applied.
    pub(crate) applied: IntCounter,
    pub(crate) transactions: Arc<OpenTransactions>,
    /// The account that long entries are charged to now.
    pub(crate) holder: Box<dyn Fn() -> Account + Send + Sync>,
}

/// One shard replica's machine.
pub struct KvMachine {
    store: ShardStore,
    /// Who watches the shard.
    feed: Feed,
    host: HostParts,
    had_intents: AtomicBool,
    /// No group runs it, so nobody asks for a [`Preparation`].
    is_copy: bool,
}

impl KvMachine {
    /// A shard's state, whose changes are told to `feed`.
    pub(crate) fn new(store: ShardStore, feed: Feed, host: HostParts) -> KvMachine {
        KvMachine {
            had_intents: AtomicBool::new(store.has_intents()),
            is_copy: false,
            store,
            feed,
            host,
        }
    }
}

impl KvMachine {
    /// For the copy on which a forced recovery replays a survivor's log.
    pub(crate) fn of_copy(self) -> Self {
        Self {
            is_copy: true,
            ..self
        }
    }

    fn prepare_copy(&self, entry: &Entry) -> Result<(), MachineFault> {
        let Some(absorb) = self.store.absorbs(entry) else {
            return Ok(());
        };
        let absorbed = self.host.neighbours.stores().get(&ShardId(absorb.shard)).cloned();
        let missing =
            || MachineFault::Storage(format!("it absorbs shard {}, which is missing", absorb.shard));
        let prepared = self
            .store
            .prepare_absorb_in_copy(&absorb, &absorbed.ok_or_else(missing)?);
        prepared.map_err(|error| MachineFault::Storage(error.to_string()))
    }

    /// Registers the replica for recovery, and wakes the requests that wait for its locks.
    fn report_intents(&self) {
        let has_intents = self.store.has_intents();
        if self.had_intents.swap(has_intents, Ordering::Relaxed) || has_intents {
            self.host
                .transactions
                .signal(ShardId(self.store.shard_id()))
                .notify_waiters();
        }
    }

    /// Applies `entry`, which was decoded from `command`, and tells those whom it concerns.
    fn apply_whole(
        &self,
        at: Position,
        command: Option<&Bytes>,
        entry: Option<&Entry>,
        is_awaited: bool,
    ) -> Result<Response, MachineFault> {
        let end_trace = crate::trace::applying(command, at.index);
        let answers = self.store.apply_entry(in_shard(at), entry, is_awaited);
        let answers = answers.map_err(apply_fault)?;
        end_trace();
        Ok(self.respond(answers, is_awaited))
    }

    /// The same in slices, each in a turn of the shard's holder.
    async fn apply_sliced(
        self: Arc<Self>,
        at: Position,
        command: Bytes,
        mut entry: SlicedEntry,
        is_awaited: bool,
    ) -> Result<Response, MachineFault> {
        let end_trace = crate::trace::applying(Some(&command), at.index);
        let answers = work::sliced(&self.host.env, &*self.host.holder, move |slice| entry.step(slice)).await;
        let answers = answers.map_err(apply_fault)?;
        end_trace();
        if matches!(answers, Answers::Native(_)) {
            // A reader may wait for a lock that came and went between the slices.
            self.had_intents.store(true, Ordering::Relaxed);
        }
        Ok(self.respond(answers, is_awaited))
    }

    /// Announces an applied entry. The response is its `Vec<Outcome>`, or a keyspace's [`Outcomes`].
    fn respond(&self, answers: Answers, is_awaited: bool) -> Response {
        self.host.applied.inc();
        match &answers {
            Answers::Native(outcomes) => self.announce(outcomes),
            Answers::Keyspace(_) => self.feed.advance(self.store.revision()),
        }
        match answers {
            _ if !is_awaited => Response::default(),
            Answers::Native(outcomes) => Response::new(outcomes),
            Answers::Keyspace(applied) => Response::new(Outcomes::new(applied.into())),
        }
    }

    fn announce(&self, outcomes: &[Outcome]) {
        self.report_intents();
        // An outcome that is remembered has an older revision than those around it.
        if let Some(newest) = outcomes.iter().map(|outcome| outcome.revision).max() {
            self.feed.advance(newest);
        }
        if outcomes.iter().any(|outcome| outcome.kind == OutcomeKind::Split) {
            self.feed.look_again();
            self.host.successions.ask(&self.store);
        }
        if outcomes
            .iter()
            .any(|outcome| outcome.kind == OutcomeKind::MergeStep)
        {
            self.feed.begin_anew(self.store.revision());
            self.host.neighbours.frozen();
        }
    }

    fn needs_preparation(&self, entry: &Entry) -> bool {
        self.store.must_unfold_for(entry) || self.store.absorbs(entry).is_some()
    }

    fn preparation(&self, entry: &Entry) -> Option<Preparation> {
        if self.store.must_unfold_for(entry) {
            let (store, env, successions) = (
                self.store.clone(),
                self.host.env.clone(),
                self.host.successions.clone(),
            );
            let unfolding = async move { env.blocking(move || store.unfold()).await };
            return Some(Box::pin(async move {
                let unfolded = successions.after_earlier_splits(unfolding).await;
                unfolded.map_err(|e| apply_fault(e.into()))
            }));
        }
        let absorb = self.store.absorbs(entry)?;
        Some(
            self.host
                .neighbours
                .preparation(&self.store, &self.host.env, absorb),
        )
    }
}

/// An entry that could not be applied from memory.
struct KvDeferred {
    machine: Arc<KvMachine>,
    at: Position,
    command: Bytes,
    entry: Entry,
    is_awaited: bool,
}

impl Deferred for KvDeferred {
    fn preparation(&self) -> Option<Preparation> {
        self.machine.preparation(&self.entry)
    }

    fn way(mut self: Box<Self>) -> raft::Way {
        let (at, is_awaited) = (self.at, self.is_awaited);
        match self.machine.store.way(in_shard(at), self.entry, is_awaited) {
            Way::Whole(entry) => {
                self.entry = entry;
                raft::Way::Whole(self)
            }
            Way::Sliced(entry) => raft::Way::Sliced(Box::pin(self.machine.apply_sliced(
                at,
                self.command,
                entry,
                is_awaited,
            ))),
        }
    }

    fn prefetch(&self) {
        self.machine.store.prefetch(&self.entry, self.is_awaited);
    }

    fn apply(&self) -> Result<Response, MachineFault> {
        self.machine
            .apply_whole(self.at, Some(&self.command), Some(&self.entry), self.is_awaited)
    }
}

impl Machine for KvMachine {
    fn apply(
        &self,
        at: Position,
        command: Option<&Bytes>,
        is_awaited: bool,
    ) -> Result<Response, MachineFault> {
        let entry = command.map(decode).transpose()?;
        if let Some(entry) = entry.as_ref().filter(|_| self.is_copy) {
            self.prepare_copy(entry)?;
        }
        self.apply_whole(at, command, entry.as_ref(), is_awaited)
    }

    fn try_apply(
        self: Arc<Self>,
        at: Position,
        command: &Bytes,
        is_awaited: bool,
    ) -> Result<Response, NotApplied> {
        let entry = decode(command)?;
        if !self.needs_preparation(&entry)
            && let Some(response) =
                from_memory(|| self.apply_whole(at, Some(command), Some(&entry), is_awaited))
        {
            return Ok(response?);
        }
        Err(NotApplied::Deferred(Box::new(KvDeferred {
            machine: self,
            at,
            command: command.clone(),
            entry,
            is_awaited,
        })))
    }

    fn mark(&self) -> Option<Bytes> {
        self.store.mark()
    }

    fn capture(&self, mark: Bytes) -> Result<Box<dyn Captured>, MachineFault> {
        match self.store.capture(mark) {
            Ok(capture) => Ok(Box::new(KvCaptured(capture))),
            Err(CaptureError::InProgress) => Err(MachineFault::Busy),
            Err(e) => Err(MachineFault::Storage(e.to_string())),
        }
    }

    /// A new shard's replica that is not durable yet is made from this state.
    fn detained(&self) -> Option<Release> {
        // Begun before the question: what is settled in between is not missed.
        let settled = self.host.successions.settled.clone().notified_owned();
        self.store.holds_heirs().then(|| Box::pin(settled) as Release)
    }

    /// Every change of the range's version counts, since a checkpoint does not say which were splits.
    fn reshapes(&self) -> u64 {
        self.store.generation().saturating_sub(1)
    }

    fn last_outdated_entry(&self) -> u64 {
        self.store.last_outdated_entry()
    }

    fn dirty_bytes(&self) -> u64 {
        let dirty_bytes = self.store.stats().dirty_bytes;
        // What a compaction has forgotten leaves the file with a checkpoint, also where nothing was written since.
        dirty_bytes.max(u64::from(self.store.has_forgotten_rows()))
    }

    fn export(&self) -> Result<Box<dyn SnapshotSource>, MachineFault> {
        let export = self
            .store
            .export()
            .map_err(|error| export_fault(&self.store, error))?;
        Ok(Box::new(KvSource(export, self.store.clone())))
    }

    fn begin_import(&self) -> Result<Box<dyn SnapshotSink>, MachineFault> {
        let import = self.store.begin_import().map_err(import_fault)?;
        Ok(Box::new(KvSink(import)))
    }

    fn install(&self, imported: Imported, _mark: Bytes) -> Result<(), MachineFault> {
        // The mark came with the frames, as the sender wrote it; it is the one that openraft was told of.
        let file = imported.0.downcast::<ImportedFile>();
        let file = file.map_err(|_| MachineFault::Storage("the import is another machine's".into()))?;
        let installed = self.store.install(*file);
        installed.map_err(|e| MachineFault::Storage(e.to_string()))?;
        self.report_intents();
        // Whoever is to absorb this replica may wait for what came with the state.
        self.host.neighbours.frozen();
        Ok(())
    }
}

struct KvCaptured(Capture);

impl Captured for KvCaptured {
    fn write(self: Box<Self>) -> Result<(), MachineFault> {
        self.0
            .write()
            .map(|_| ())
            .map_err(|e: CheckpointError| MachineFault::Storage(e.to_string()))
    }
}

struct KvSource(Export, ShardStore);

impl SnapshotSource for KvSource {
    fn mark(&self) -> Bytes {
        self.0.mark().unwrap_or_default()
    }

    fn expected_bytes(&self) -> u64 {
        self.0.expected_bytes()
    }

    fn next_frame(&mut self) -> Result<Option<Bytes>, MachineFault> {
        self.0
            .next()
            .transpose()
            .map_err(|error| export_fault(&self.1, error))
    }

    fn can_follow(&mut self) -> Result<bool, MachineFault> {
        self.0.can_follow().map_err(|error| export_fault(&self.1, error))
    }

    fn follow(&mut self) -> Result<(), MachineFault> {
        self.0
            .follow()
            .map(drop)
            .map_err(|error| export_fault(&self.1, error))
    }
}

struct KvSink(Import);

impl SnapshotSink for KvSink {
    fn push(&mut self, frame: Bytes) -> Result<(), MachineFault> {
        self.0.push(frame).map_err(import_fault)
    }

    fn finish(self: Box<Self>) -> Result<Imported, MachineFault> {
        let file = self.0.finish().map_err(import_fault)?;
        Ok(Imported(Box::new(file)))
    }
}

fn in_shard(Position { term, index }: Position) -> storage::shard::Position {
    storage::shard::Position { term, index }
}

fn decode(command: &Bytes) -> Result<Entry, MachineFault> {
    Entry::decode(command).map_err(|error| apply_fault(error.into()))
}

fn apply_fault(error: ApplyError) -> MachineFault {
    match error {
        ApplyError::Decode(e) => MachineFault::UnknownEntry(e.to_string()),
        ApplyError::Read(ReadError::Corrupt(what)) => MachineFault::Corrupt(what),
        other => MachineFault::Storage(other.to_string()),
    }
}

fn export_fault(store: &ShardStore, error: ExportError) -> MachineFault {
    let cause = match error {
        ExportError::Corrupt(e) => e.to_string(),
        ExportError::Open(OpenShardError::Corrupt(what)) => what,
        other => return MachineFault::Storage(other.to_string()),
    };
    store.note_corruption(&cause);
    MachineFault::Corrupt(cause)
}

fn import_fault(error: ImportError) -> MachineFault {
    MachineFault::Storage(error.to_string())
}

/// The response to a keyspace's entry, for its proposer to take. Raft's responses must be `Clone`.
pub type Outcomes = Arc<std::sync::Mutex<Vec<storage::shard::keyspace::Applied>>>;
