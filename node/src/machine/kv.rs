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
    Captured, Env, Imported, Machine, MachineFault, Position, Preparation, Release, Response, Slices,
    SnapshotSink, SnapshotSource,
};
use storage::shard::{
    ApplyError, Capture, CaptureError, CheckpointError, Export, ExportError, Import, ImportError,
    ImportedFile, OpenShardError, Outcome, OutcomeKind, ReadError, ShardStore, SlicedEntry, keyspace,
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

    fn prepare_copy(&self, command: &Bytes) -> Result<(), MachineFault> {
        let Some(absorb) = self.store.absorbs(command) else {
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

    /// Runs each step in a turn of the shard's holder.
    async fn finish<T: Send + 'static>(&self, mut entry: SlicedEntry<T>) -> Result<T, ApplyError> {
        work::sliced(&self.host.env, &*self.host.holder, move |slice| entry.step(slice)).await
    }

    fn apply_to_keyspace<T>(
        &self,
        Position { term, index }: Position,
        apply: impl FnOnce(storage::shard::Position) -> Result<T, ApplyError>,
    ) -> Result<T, MachineFault> {
        let outcomes = apply(storage::shard::Position { term, index }).map_err(apply_fault)?;
        self.host.applied.inc();
        self.feed.advance(self.store.revision());
        Ok(outcomes)
    }

    /// Applies an entry with `apply`, and tells those whom it concerns.
    fn apply_with(
        &self,
        at: Position,
        command: Option<&Bytes>,
        apply: impl FnOnce(storage::shard::Position) -> Result<Vec<Outcome>, ApplyError>,
    ) -> Result<Vec<Outcome>, MachineFault> {
        let at = storage::shard::Position {
            term: at.term,
            index: at.index,
        };
        let end_trace = crate::trace::applying(command, at.index);
        self.announce(apply(at), end_trace)
    }

    fn announce(
        &self,
        applied: Result<Vec<Outcome>, ApplyError>,
        end_trace: impl FnOnce(),
    ) -> Result<Vec<Outcome>, MachineFault> {
        let outcomes = applied.map_err(apply_fault)?;
        end_trace();
        self.host.applied.inc();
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
        Ok(outcomes)
    }
}

impl Machine for KvMachine {
    fn preparation(&self, command: &Bytes) -> Option<Preparation> {
        if self.store.must_unfold_for(command) {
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
        let absorb = self.store.absorbs(command)?;
        Some(
            self.host
                .neighbours
                .preparation(&self.store, &self.host.env, absorb),
        )
    }

    fn prefetch(&self, command: &Bytes, is_awaited: bool) {
        self.store.prefetch(command, is_awaited);
    }

    fn slices(self: Arc<Self>, at: Position, command: &Bytes, is_awaited: bool) -> Option<Slices> {
        let (Position { term, index }, command) = (at, command.clone());
        let position = storage::shard::Position { term, index };
        if keyspace::is_entry(&command) {
            let entry = self.store.sliced_commands(position, &command, is_awaited)?;
            return Some(Box::pin(async move {
                let applied = self.finish(entry).await;
                let applied = self.apply_to_keyspace(at, |_| applied);
                applied.map(|applied| Response::new(Outcomes::new(applied.into())))
            }));
        }
        let entry = self.store.sliced(position, &command, is_awaited)?;
        Some(Box::pin(async move {
            let end_trace = crate::trace::applying(Some(&command), index);
            let outcomes = self.finish(entry).await;
            // A reader may wait for a lock that came and went between the slices.
            self.had_intents.store(true, Ordering::Relaxed);
            self.announce(outcomes, end_trace).map(Response::new)
        }))
    }

    /// Answers with the batch's `Vec<Outcome>`, or a keyspace's `Outcomes`.
    fn apply(&self, at: Position, command: Option<&Bytes>) -> Result<Response, MachineFault> {
        if let Some(entry) = command.filter(|command| keyspace::is_entry(command)) {
            return self
                .apply_to_keyspace(at, |at| self.store.apply_commands(at, entry))
                .map(|applied| Response::new(Outcomes::new(applied.into())));
        }
        let outcomes = self.apply_with(at, command, |at| self.store.apply(at, command))?;
        Ok(Response::new(outcomes))
    }

    fn apply_unheard(&self, at: Position, command: Option<&Bytes>) -> Result<(), MachineFault> {
        if let Some(entry) = command.filter(|command| keyspace::is_entry(command)) {
            return self.apply_to_keyspace(at, |at| self.store.replay_commands(at, entry));
        }
        if let Some(command) = command.filter(|_| self.is_copy) {
            self.prepare_copy(command)?;
        }
        let outcomes = self.apply_with(at, command, |at| self.store.apply_unheard(at, command));
        outcomes.map(drop)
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
