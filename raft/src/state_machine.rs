//! openraft's state machine, driving a [`Machine`].
//!
//! One openraft task applies entries; checkpoints and snapshots run beside it. `Cell::mark` is the lock between
//! them: an entry is applied and the mark advanced under it, and a capture is taken under it, so what is captured
//! and its mark always agree. No I/O happens under the lock. A long entry is applied in [`Slices`] without it, and
//! holds `Cell::slicing` instead, for which only captures wait.
//!
//! The flush gate: a replica may apply an entry before its own log has it on disk, so a checkpoint waits until the
//! log is flushed up to the captured index. openraft's own storage suite applies entries that were never appended;
//! it runs with the gate open.
//!
//! openraft's shutdown waits for its core but not for the task that applies, so a replica is closed here too: after
//! [`Cell::close`] nothing touches the machine, and its files may be deleted.

use std::io;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot, SnapshotMeta};
use storage::shard::from_memory;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::backlog::{Loader, Unsaved, UnsavedBudget, command_bytes};
use crate::binding::Binding;
use crate::convert::Mark;
use crate::env::Env;
use crate::log_store::LogStore;
use crate::machine::{
    Captured, Deferred, Imported, Machine, MachineFault, NotApplied, Release, Response, Slices, Way,
};
use crate::snapshot::former_range::FormerRange;
use crate::snapshot::put_off::PutOff;
use crate::types::{ConfStamp, Entry, LeaderId, LogId, Membership, Position, StoredMembership, TypeConfig};

pub(crate) type RaftSnapshotMeta = SnapshotMeta<LeaderId, Membership>;
pub(crate) type RaftSnapshot = Snapshot<LeaderId, Membership, SnapshotContent>;

/// A frozen state, and the mark that it covers.
type Frozen = (Box<dyn Captured>, Mark);

/// An entry that could not be applied at once, with its decoded command.
type Waiting = (EntryResponder<TypeConfig>, Box<dyn Deferred>);

/// The most entries that are applied in one piece in the background, and the fewest: what comes a few at a time is no log to go
/// through, and would wait for the processor each time.
const BACKGROUND_ENTRIES: RangeInclusive<usize> = 32..=256;
/// A piece also ends at this size.
const PIECE_BYTES_MAX: usize = 1 << 20;

/// Whether anything waits for a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// Something does: a snapshot, a merge, space in the log.
    Awaited,
    /// Nothing does: it is written behind what requests wait for.
    Background,
}

/// When a checkpoint may be written.
#[derive(Clone)]
pub(crate) enum FlushGate {
    /// Once the log is durable up to the captured index.
    Closed(watch::Receiver<Option<u64>>, Binding),
    /// At once.
    #[cfg(test)]
    Open,
}

impl FlushGate {
    fn binding(&self) -> Option<&Binding> {
        match self {
            FlushGate::Closed(_, binding) => Some(binding),
            #[cfg(test)]
            FlushGate::Open => None,
        }
    }

    /// A blocking job that advances the WAL's anchor, and then writes a state.
    fn anchored<W>(&self, write: W) -> impl FnOnce() -> Result<(), MachineFault> + Send + use<W>
    where
        W: FnOnce() -> Result<(), MachineFault> + Send,
    {
        let binding = self.binding().cloned();
        move || {
            binding.iter().try_for_each(Binding::advance_anchor)?;
            write()
        }
    }

    async fn pass(&self, upto: u64) -> Result<(), MachineFault> {
        let mut flushed = match self {
            FlushGate::Closed(flushed, _) => flushed.clone(),
            #[cfg(test)]
            FlushGate::Open => return Ok(()),
        };
        let passed = flushed
            .wait_for(|index| index.is_some_and(|index| index >= upto))
            .await;
        passed
            .map(|_| ())
            .map_err(|_| MachineFault::Storage("the log is closed".into()))
    }
}

/// What a snapshot's bytes are: a replica's last checkpoint, in this process, or a finished import.
pub(crate) enum SnapshotContent {
    Local(Arc<Cell>),
    Received { imported: Imported, stamp: ConfStamp },
}

/// A machine and the mark of what it has applied.
pub(crate) struct Cell {
    machine: Arc<dyn Machine>,
    mark: Mutex<Mark>,
    /// Those of the mark. Every append and heartbeat asks for them, and must not wait for an apply.
    voters: Mutex<Vec<u64>>,
    /// The mark of the last durable checkpoint: what a snapshot sent from here would bring its receiver to.
    durable: Mutex<Option<Mark>>,
    /// Only one checkpoint, snapshot or install at a time.
    pub(crate) writing: tokio::sync::Mutex<()>,
    /// Held from the first slice of an entry until the mark covers it. Taken after `writing`.
    slicing: tokio::sync::Mutex<()>,
    /// Cancelled under the lock of the mark.
    pub(crate) closed: CancellationToken,
    gate: FlushGate,
    env: Env,
    /// Commands that no client of this host waited for. A leader's are bounded where it admits writes.
    unsaved: Unsaved,
    /// The newest membership received gives this replica a vote. Sets the priority of applying only.
    is_promoted: AtomicBool,
    pub(crate) former_range: FormerRange,
    /// Seeded bug B4: the answers of entries that were applied before they were committed.
    #[cfg(feature = "seeded-bugs")]
    early: Mutex<std::collections::BTreeMap<u64, Response>>,
}

impl Cell {
    pub(crate) fn open(
        machine: Arc<dyn Machine>,
        gate: FlushGate,
        env: Env,
        budget: Arc<UnsavedBudget>,
    ) -> io::Result<Arc<Self>> {
        let durable = machine.mark().map(Mark::decode).transpose()?;
        let mark: Mark = durable.clone().unwrap_or_default();
        let voters = Mutex::new(mark.membership.voter_ids().collect());
        Ok(Arc::new(Self {
            machine,
            mark: Mutex::new(mark),
            voters,
            durable: Mutex::new(durable),
            writing: tokio::sync::Mutex::new(()),
            slicing: tokio::sync::Mutex::new(()),
            closed: CancellationToken::new(),
            gate,
            env,
            unsaved: Unsaved::of(budget),
            is_promoted: AtomicBool::new(false),
            former_range: FormerRange::default(),
            #[cfg(feature = "seeded-bugs")]
            early: Mutex::default(),
        }))
    }

    fn lock_mark(&self) -> MutexGuard<'_, Mark> {
        self.mark.lock().expect("an apply does not panic")
    }

    /// Whether a replica votes, as far as the log is applied.
    pub(crate) fn is_voter(&self, replica: u64) -> bool {
        self.voters().contains(&replica)
    }

    fn voters(&self) -> MutexGuard<'_, Vec<u64>> {
        self.voters.lock().expect("no panic under this lock")
    }

    fn note_voters(&self, mark: &Mark) {
        *self.voters() = mark.membership.voter_ids().collect();
    }

    pub(crate) fn mark(&self) -> Mark {
        self.lock_mark().clone()
    }

    /// Notes a change of `replica`'s vote when it arrives, since a backlog may have to be applied before it.
    pub(crate) fn note_received(&self, replica: u64, entries: &[Entry]) {
        let newest = entries
            .iter()
            .rev()
            .find_map(|entry| entry.payload.membership.as_ref());
        if let Some(membership) = newest {
            let votes = membership.voter_ids().any(|voter| voter == replica);
            self.is_promoted.store(votes, Ordering::Relaxed);
        }
    }

    /// Whether `replica` applies at full priority.
    pub(crate) fn has_priority(&self, replica: u64) -> bool {
        self.is_promoted.load(Ordering::Relaxed) || self.lock_mark().is_voter(replica)
    }

    /// The last entry applied, and the last of those that set a membership.
    pub(crate) fn position(&self) -> (Option<LogId>, Option<u64>) {
        let mark = self.lock_mark();
        (mark.applied, mark.membership.log_id().map(|id| id.index()))
    }

    pub(crate) fn machine(&self) -> &Arc<dyn Machine> {
        &self.machine
    }

    /// Refuses every later apply, checkpoint and install, and waits for the one under way.
    pub(crate) async fn close(&self) {
        {
            let _no_apply = self.lock_mark();
            self.closed.cancel();
        }
        drop(self.writing.lock().await);
        drop(self.slicing.lock().await);
    }

    fn check_open(&self) -> Result<(), MachineFault> {
        match self.closed.is_cancelled() {
            true => Err(MachineFault::Closed),
            false => Ok(()),
        }
    }

    /// Waits for a checkpoint that is being written: what is opened then covers it.
    pub(crate) async fn settled(&self) {
        drop(self.writing.lock().await);
    }

    /// Waits until the log is durable up to `index`.
    pub(crate) async fn flushed_to(&self, index: u64) -> Result<(), MachineFault> {
        let passing = self.gate.pass(index);
        let passed = self.closed.run_until_cancelled(passing).await;
        passed.ok_or(MachineFault::Closed)?
    }

    /// Makes the present state durable and returns the mark it covers.
    pub(crate) async fn checkpoint(&self, urgency: Urgency) -> Result<Mark, MachineFault> {
        let _writing = self.writing.lock().await;
        self.write_checkpoint(urgency).await
    }

    /// The same, or [`MachineFault::Busy`] instead of a wait for a merge, a split or a snapshot.
    pub(crate) async fn try_checkpoint(&self, urgency: Urgency) -> Result<Mark, MachineFault> {
        let _writing = self.writing.try_lock().map_err(|_| MachineFault::Busy)?;
        if self.machine.detained().is_some() {
            return Err(MachineFault::Busy);
        }
        self.write_checkpoint(urgency).await
    }

    /// See [`crate::Group::write_exclusively`].
    pub(crate) async fn write_exclusively<T: Send + 'static>(
        &self,
        urgency: Urgency,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, MachineFault> {
        let _writing = self.writing.lock().await;
        self.check_open()?;
        Ok(match urgency {
            Urgency::Awaited => self.env.blocking(job).await,
            Urgency::Background => self.env.background(job).await,
        })
    }

    /// The caller holds `writing`.
    async fn write_checkpoint(&self, urgency: Urgency) -> Result<Mark, MachineFault> {
        let (captured, mark) = loop {
            let between_entries = self.slicing.lock().await;
            let captured = self.try_capture()?;
            drop(between_entries);
            match captured {
                Ok(frozen) => break frozen,
                Err(release) => self.wait_for(release).await?,
            }
        };
        let _captured = self.unsaved.take();
        if let Some(applied) = &mark.applied {
            self.flushed_to(applied.index()).await?;
        }
        let write = self.gate.anchored(move || captured.write());
        match urgency {
            Urgency::Awaited => self.env.blocking(write).await?,
            Urgency::Background => self.env.background(write).await?,
        }
        self.set_durable(&mark);
        Ok(mark)
    }

    /// Freezes the present state, with its mark, unless the machine is detained.
    fn try_capture(&self) -> Result<Result<Frozen, Release>, MachineFault> {
        let mark = self.lock_mark();
        self.check_open()?;
        if let Some(release) = self.machine.detained() {
            return Ok(Err(release));
        }
        let binding = self.gate.binding();
        let encoded = binding.map_or_else(|| mark.encode(), |binding| binding.encode(&mark));
        Ok(Ok((self.machine.capture(encoded)?, mark.clone())))
    }

    async fn wait_for(&self, release: Release) -> Result<(), MachineFault> {
        let released = self.closed.run_until_cancelled(release).await;
        released.ok_or(MachineFault::Closed)
    }

    /// Imports the last checkpoint of another replica in this process.
    async fn copy_of(&self, from: &Self) -> Result<(Imported, ConfStamp), MachineFault> {
        let (source, target) = (from.machine.clone(), self.machine.clone());
        self.env
            .background(move || {
                let mut frames = source.export()?;
                let stamp = Mark::decode(frames.mark())
                    .map_err(|e| MachineFault::Corrupt(e.to_string()))?
                    .stamp;
                let mut sink = target.begin_import()?;
                while let Some(frame) = frames.next_frame()? {
                    sink.push(frame)?;
                }
                Ok((sink.finish()?, stamp))
            })
            .await
    }

    async fn install(&self, imported: Imported, mark: Mark) -> Result<(), MachineFault> {
        let _writing = self.writing.lock().await;
        self.check_open()?;
        // Nothing is applied meanwhile: openraft applies and installs in one task.
        while let Some(release) = self.machine.detained() {
            self.wait_for(release).await?;
        }
        let machine = self.machine.clone();
        let encoded = mark.encode();
        // Reading a large state takes seconds, and who waits for it is nobody but this replica.
        let install = self.gate.anchored(move || machine.install(imported, encoded));
        self.env.background(install).await?;
        self.set_durable(&mark);
        self.note_voters(&mark);
        *self.lock_mark() = mark;
        drop(self.unsaved.take());
        Ok(())
    }

    fn set_durable(&self, mark: &Mark) {
        *self.durable.lock().expect("no panic while storing a mark") = Some(mark.clone());
    }

    /// The mark of the last durable checkpoint.
    pub(crate) fn durable(&self) -> Option<Mark> {
        self.durable
            .lock()
            .expect("no panic while storing a mark")
            .clone()
    }

    /// Writes a checkpoint if the host's followers still exceed their budget after the one that is in progress.
    async fn make_room(&self) -> Result<(), MachineFault> {
        // A checkpoint that holds the lock may be waiting for the same cause.
        if self.machine.detained().is_some() {
            return Ok(());
        }
        let _writing = self.writing.lock().await;
        if !self.unsaved.is_over_budget() || self.machine.detained().is_some() {
            return Ok(());
        }
        match self.write_checkpoint(Urgency::Awaited).await {
            Ok(_) | Err(MachineFault::Busy) => Ok(()),
            Err(fault) => Err(fault),
        }
    }

    /// Applies an entry once what it needs is there.
    async fn apply_prepared(self: &Arc<Self>, item: EntryResponder<TypeConfig>) -> Result<(), MachineFault> {
        let Some(waiting) = self.try_apply(item)? else {
            return Ok(());
        };
        Box::pin(self.apply_deferred(waiting)).await
    }

    async fn apply_deferred(self: &Arc<Self>, (item, deferred): Waiting) -> Result<(), MachineFault> {
        let Some(preparation) = deferred.preparation() else {
            return self.apply_prefetched((item, deferred)).await;
        };
        self.checkpoint(Urgency::Awaited).await?;
        let _writing = self.writing.lock().await;
        let prepared = self.closed.run_until_cancelled(preparation).await;
        prepared.ok_or(MachineFault::Closed)??;
        match deferred.way() {
            Way::Sliced(slices) => self.apply_sliced(item, slices).await,
            Way::Whole(deferred) => self.apply_whole((item, deferred)),
        }
    }

    /// Applies an entry that is long or needs the disk. That is read on another thread, and without the lock of the mark.
    async fn apply_prefetched(self: &Arc<Self>, (item, deferred): Waiting) -> Result<(), MachineFault> {
        let prefetch = move || {
            let way = deferred.way();
            if let Way::Whole(deferred) = &way {
                deferred.prefetch();
            }
            way
        };
        let deferred = match self.env.blocking(prefetch).await {
            Way::Sliced(slices) => return self.apply_sliced(item, slices).await,
            Way::Whole(deferred) => deferred,
        };
        if let Some(response) = from_memory(|| self.execute(&item, || deferred.apply())) {
            return response.map(|response| respond(item, response));
        }
        // A fold has ended since, or the row cache has not kept a value.
        let this = self.clone();
        self.env
            .blocking(move || this.apply_whole((item, deferred)))
            .await
    }

    async fn apply_sliced(
        &self,
        item: EntryResponder<TypeConfig>,
        slices: Slices,
    ) -> Result<(), MachineFault> {
        let slicing = self.slicing.lock().await;
        // Seeded bug B161: a checkpoint is captured between the slices of an entry.
        let _slicing = (!storage::seeded_bug::is_on("B161")).then_some(slicing);
        let applied = self.closed.run_until_cancelled(slices).await;
        let response = applied.ok_or(MachineFault::Closed)??;
        self.follow(&mut self.lock_mark(), item.0.clone(), item.1.is_some());
        respond(item, response);
        Ok(())
    }

    /// Applies an entry, or returns it if that would block.
    fn try_apply(&self, item: EntryResponder<TypeConfig>) -> Result<Option<Waiting>, MachineFault> {
        let Some(command) = &item.0.payload.command else {
            return self.apply(item).map(|()| None);
        };
        let (machine, at) = (self.machine.clone(), position_of(&item.0));
        match self.execute(&item, || machine.try_apply(at, &command.0, item.1.is_some())) {
            Ok(response) => respond(item, response),
            Err(NotApplied::Deferred(deferred)) => return Ok(Some((item, deferred))),
            Err(NotApplied::Fault(fault)) => return Err(fault),
        }
        Ok(None)
    }

    /// Applies entries of a replica that had no vote when they came.
    async fn apply_piece(
        self: &Arc<Self>,
        replica: u64,
        items: Vec<EntryResponder<TypeConfig>>,
    ) -> Result<(), MachineFault> {
        if items.len() >= *BACKGROUND_ENTRIES.start() && !self.has_priority(replica) {
            return self.apply_in_background(items).await;
        }
        for item in items {
            self.apply_prepared(item).await?;
        }
        Ok(())
    }

    /// Applies entries behind what requests wait for. Whether one needs anything first is asked when all before it are applied.
    async fn apply_in_background(
        self: &Arc<Self>,
        items: Vec<EntryResponder<TypeConfig>>,
    ) -> Result<(), MachineFault> {
        let mut items = items.into_iter();
        loop {
            let this = self.clone();
            let applying = self.env.background(move || {
                while let Some(item) = items.next() {
                    let Some((item, deferred)) = this.try_apply(item)? else {
                        continue;
                    };
                    if deferred.preparation().is_some() {
                        return Ok((Some((item, Way::Whole(deferred))), items));
                    }
                    match deferred.way() {
                        Way::Whole(deferred) => this.apply_whole((item, deferred))?,
                        sliced @ Way::Sliced(_) => return Ok((Some((item, sliced)), items)),
                    }
                }
                Ok::<_, MachineFault>((None, items))
            });
            let (to_prepare, left) = applying.await?;
            items = left;
            match to_prepare {
                Some((item, Way::Sliced(slices))) => self.apply_sliced(item, slices).await?,
                Some((item, Way::Whole(deferred))) => self.apply_deferred((item, deferred)).await?,
                None => return Ok(()),
            }
        }
    }

    fn apply(&self, item: EntryResponder<TypeConfig>) -> Result<(), MachineFault> {
        let response = self.execute(&item, || self.apply_to_machine(&item.0, item.1.is_some()));
        response.map(|response| respond(item, response))
    }

    fn apply_to_machine(&self, entry: &Entry, is_awaited: bool) -> Result<Response, MachineFault> {
        let command = entry.payload.command.as_ref().map(|command| &command.0);
        self.machine.apply(position_of(entry), command, is_awaited)
    }

    fn apply_whole(&self, (item, deferred): Waiting) -> Result<(), MachineFault> {
        let response = self.execute(&item, || deferred.apply());
        response.map(|response| respond(item, response))
    }

    fn execute<E: From<MachineFault>>(
        &self,
        (entry, responder): &EntryResponder<TypeConfig>,
        apply: impl FnOnce() -> Result<Response, E>,
    ) -> Result<Response, E> {
        #[cfg(feature = "seeded-bugs")]
        return self.apply_unless_early(entry, responder.is_some(), apply);
        #[cfg(not(feature = "seeded-bugs"))]
        self.apply_entry(entry, responder.is_some(), apply)
    }

    /// Calls `apply` under the lock of the mark, which follows if it succeeds.
    fn apply_entry<E: From<MachineFault>>(
        &self,
        entry: &Entry,
        is_awaited: bool,
        apply: impl FnOnce() -> Result<Response, E>,
    ) -> Result<Response, E> {
        let mut mark = self.lock_mark();
        self.check_open()?;
        let response = apply()?;
        self.follow(&mut mark, entry.clone(), is_awaited);
        Ok(response)
    }

    /// Advances the mark over an entry that was applied.
    fn follow(&self, mark: &mut Mark, entry: Entry, is_awaited: bool) {
        if !is_awaited {
            self.unsaved.add(command_bytes(&entry));
        }
        let sets_membership = entry.payload.membership.is_some();
        mark.follow(entry);
        if sets_membership {
            self.note_voters(mark);
        }
    }
}

fn position_of(entry: &Entry) -> Position {
    Position {
        term: entry.log_id.committed_leader_id().term,
        index: entry.log_id.index(),
    }
}

fn respond((_, responder): EntryResponder<TypeConfig>, response: Response) {
    tracing::trace!(target: "godwit::steps", count = 1_u64, "entry applied");
    if let Some(responder) = responder {
        responder.send(response);
    }
}

#[cfg(feature = "seeded-bugs")]
impl Cell {
    /// Seeded bug B4: applies an entry as it comes into the log, before a quorum has it, unless some before it are
    /// still to be applied.
    pub(crate) fn apply_early(&self, entry: &Entry) {
        if !storage::seeded_bug::is_on("B4") {
            return;
        }
        let mut early = self.early.lock().expect("no panic while storing an answer");
        let next = self.mark().applied.map_or(0, |applied| applied.index() + 1);
        if entry.log_id.index() == next
            && let Ok(response) = self.apply_entry(entry, true, || self.apply_to_machine(entry, true))
        {
            early.insert(next, response);
        }
    }

    /// Applies a committed entry, or finds its answer where it was applied already.
    fn apply_unless_early<E: From<MachineFault>>(
        &self,
        entry: &Entry,
        is_awaited: bool,
        apply: impl FnOnce() -> Result<Response, E>,
    ) -> Result<Response, E> {
        if !storage::seeded_bug::is_on("B4") {
            return self.apply_entry(entry, is_awaited, apply);
        }
        let mut early = self.early.lock().expect("no panic while storing an answer");
        let index = entry.log_id.index();
        if self
            .mark()
            .applied
            .is_some_and(|applied| applied.index() >= index)
        {
            return Ok(early.remove(&index).unwrap_or_default());
        }
        self.apply_entry(entry, is_awaited, apply)
    }
}

impl From<MachineFault> for io::Error {
    fn from(fault: MachineFault) -> Self {
        Self::other(fault)
    }
}

/// openraft's view of a [`Cell`].
pub(crate) struct StateMachine {
    pub(crate) cell: Arc<Cell>,
    /// Whose state it is.
    pub(crate) replica: u64,
    pub(crate) log: LogStore,
    /// What puts snapshots off; nothing in openraft's own storage suite.
    pub(crate) put_off: Option<Arc<PutOff>>,
}

pub(crate) fn meta_of(mark: &Mark) -> RaftSnapshotMeta {
    SnapshotMeta {
        last_log_id: mark.applied,
        last_membership: mark.membership.clone(),
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotContent;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let mark = self.cell.mark();
        Ok((mark.applied, mark.membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let (cell, mut loader) = (&self.cell, Loader::new(&mut self.log));
        // Nobody waits for a replica that has no vote, and it may have a long log to go through.
        let has_priority = cell.has_priority(self.replica);
        let (mut piece, mut piece_bytes) = (Vec::new(), 0);
        while let Some(item) = entries.next().await {
            let mut item = item?;
            if item.1.is_none() && cell.unsaved.is_over_budget() {
                Box::pin(cell.make_room()).await?;
            }
            loader.load(&mut item.0).await?;
            if has_priority {
                cell.apply_prepared(item).await?;
                continue;
            }
            piece_bytes += command_bytes(&item.0);
            piece.push(item);
            if piece.len() == *BACKGROUND_ENTRIES.end() || piece_bytes >= PIECE_BYTES_MAX {
                piece_bytes = 0;
                cell.apply_piece(self.replica, std::mem::take(&mut piece)).await?;
            }
        }
        Ok(cell.apply_piece(self.replica, piece).await?)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            cell: self.cell.clone(),
            put_off: self.put_off.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &RaftSnapshotMeta,
        snapshot: SnapshotContent,
    ) -> Result<(), io::Error> {
        let (imported, stamp) = match snapshot {
            // At a start openraft installs the current snapshot: that is the checkpoint the machine was opened from.
            SnapshotContent::Local(from) if Arc::ptr_eq(&from, &self.cell) => return Ok(()),
            SnapshotContent::Local(from) => self.cell.copy_of(&from).await?,
            SnapshotContent::Received { imported, stamp } => (imported, stamp),
        };
        let mark = Mark {
            applied: meta.last_log_id,
            membership: meta.last_membership.clone(),
            stamp,
        };
        Ok(self.cell.install(imported, mark).await?)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        let Some(mark) = self.cell.durable() else {
            return Ok(None);
        };
        let meta = meta_of(&mark);
        Ok(meta.last_log_id.is_some().then_some(Snapshot {
            meta,
            snapshot: SnapshotContent::Local(self.cell.clone()),
        }))
    }
}

/// Takes a snapshot: a checkpoint, remembered as metadata only. Its view is opened when sending starts.
pub(crate) struct SnapshotBuilder {
    cell: Arc<Cell>,
    put_off: Option<Arc<PutOff>>,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotContent;

    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, io::Error> {
        if let Some(put_off) = &self.put_off {
            // A replica that is closed takes none.
            self.cell.closed.run_until_cancelled(put_off.over()).await;
            if put_off.take_reuse()
                && let Some(mark) = self.cell.durable()
            {
                return Ok(self.snapshot_at(&mark));
            }
        }
        // Also one that is due for its policy: the log behind it is purged, and the longer it takes, the likelier a replica
        // that is sent the one before needs that log.
        let mark = self.cell.checkpoint(Urgency::Awaited).await?;
        if let Some(put_off) = &self.put_off {
            put_off.settle();
        }
        Ok(self.snapshot_at(&mark))
    }
}

impl SnapshotBuilder {
    fn snapshot_at(&self, mark: &Mark) -> RaftSnapshot {
        Snapshot {
            meta: meta_of(mark),
            snapshot: SnapshotContent::Local(self.cell.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use bytes::Bytes;
    use openraft::vote::RaftLeaderId;
    use prost::Message;
    use storage::log::LogGroup;
    use storage::shard::command::{CompareAndSet, Expectation, Mutation, OpenSession, Operation, Put};
    use storage::shard::encode_batch;

    use super::*;
    use crate::conformance::{Stores, test_env, test_transfers};
    use crate::env::Executor;
    use crate::machine::Preparation;
    use crate::types::{Command, Payload};

    fn entry(index: u64) -> EntryResponder<TypeConfig> {
        let log_id = LogId::new(LeaderId::new(1, 1), index);
        (
            openraft::Entry {
                log_id,
                payload: Payload::default(),
            },
            None,
        )
    }

    fn closed_gate(flushed: watch::Receiver<Option<u64>>, stores: &Stores) -> FlushGate {
        let log = stores.hub();
        FlushGate::Closed(flushed, Binding { log, replica: 1 })
    }

    #[tokio::test(start_paused = true)]
    async fn a_checkpoint_waits_until_the_log_is_flushed_so_far() {
        let stores = Stores::new();
        let (flush, flushed) = watch::channel(Some(6));
        let cell = Cell::open(
            stores.shard(),
            closed_gate(flushed, &stores),
            test_env(),
            UnsavedBudget::new(u64::MAX),
        )
        .unwrap();
        cell.apply(entry(7)).unwrap();
        let early = tokio::time::timeout(Duration::from_secs(5), cell.checkpoint(Urgency::Awaited)).await;
        assert!(early.is_err(), "entry 7 was checkpointed before it was flushed");
        assert!(cell.durable().is_none());
        flush.send_replace(Some(7));
        let mark = cell.checkpoint(Urgency::Awaited).await.unwrap();
        assert_eq!(mark.applied.map(|id| id.index()), Some(7));
        assert_eq!(cell.durable(), Some(mark));
    }

    #[tokio::test]
    async fn a_sender_does_not_wait_for_an_apply() {
        let stores = Stores::new();
        let budget = UnsavedBudget::new(u64::MAX);
        let cell = Cell::open(stores.shard(), FlushGate::Open, test_env(), budget).unwrap();
        let _applying = cell.lock_mark();
        assert!(!cell.is_voter(1));
    }

    /// Runs each job at once, and counts it.
    #[derive(Default)]
    struct Counting {
        awaited: AtomicUsize,
        background: AtomicUsize,
    }

    impl Executor for Counting {
        fn execute(&self, job: Box<dyn FnOnce() + Send>) {
            self.awaited.fetch_add(1, Ordering::Relaxed);
            job();
        }

        fn execute_background(&self, job: Box<dyn FnOnce() + Send>) {
            self.background.fetch_add(1, Ordering::Relaxed);
            job();
        }
    }

    #[tokio::test]
    async fn a_checkpoint_that_nothing_waits_for_is_written_in_the_background() {
        let (stores, executor) = (Stores::new(), Arc::new(Counting::default()));
        let env = Env {
            executor: executor.clone(),
            ..test_env()
        };
        let cell = Cell::open(stores.shard(), FlushGate::Open, env, UnsavedBudget::new(u64::MAX)).unwrap();
        let mut background = Vec::new();
        for (index, urgency) in [(7, Urgency::Background), (8, Urgency::Awaited)] {
            cell.apply(entry(index)).unwrap();
            let mark = cell.checkpoint(urgency).await.unwrap();
            assert_eq!(mark.applied.map(|id| id.index()), Some(index));
            background.push(executor.background.load(Ordering::Relaxed));
        }
        assert_eq!(background, [1, 1]);
    }

    #[tokio::test]
    async fn an_entry_whose_prefetch_did_not_help_is_applied_on_another_thread() {
        let (stores, executor) = (Stores::new(), Arc::new(Counting::default()));
        let env = Env {
            executor: executor.clone(),
            ..test_env()
        };
        // This machine prefetches nothing.
        let shard = stores.shard();
        let cell = Cell::open(shard.clone(), FlushGate::Open, env, UnsavedBudget::new(u64::MAX)).unwrap();
        let entry_of = |index, operation| {
            let mutation = Mutation {
                session: 1,
                sequence: index - 1,
                operation: Some(operation),
                ..Mutation::default()
            };
            let mut item = entry(index);
            item.0.payload.command = Some(Command(encode_batch(
                index,
                [Bytes::from(mutation.encode_to_vec())],
            )));
            item
        };
        let put = Put {
            key: "k".into(),
            value: "old".into(),
            ..Put::default()
        };
        cell.apply(entry_of(1, Operation::OpenSession(OpenSession {})))
            .unwrap();
        cell.apply(entry_of(2, Operation::Put(put))).unwrap();
        shard.0.keep_written_rows(false);
        cell.checkpoint(Urgency::Awaited).await.unwrap();
        let swap = CompareAndSet {
            key: "k".into(),
            expect: Some(Expectation::Value("old".into())),
            ..CompareAndSet::default()
        };
        let (revision, jobs) = (shard.0.revision(), executor.awaited.load(Ordering::Relaxed));
        cell.apply_prepared(entry_of(3, Operation::CompareAndSet(swap)))
            .await
            .unwrap();
        assert_eq!(executor.awaited.load(Ordering::Relaxed), jobs + 2);
        assert!(shard.0.revision() > revision);
    }

    /// Remembers what it applied; the command `b"after"` needs a preparation once the entry before it is applied.
    #[derive(Default)]
    struct Fussy {
        applied: Mutex<Vec<u64>>,
        prepared: Arc<AtomicUsize>,
    }

    struct Nothing;

    impl Captured for Nothing {
        fn write(self: Box<Self>) -> Result<(), MachineFault> {
            Ok(())
        }
    }

    struct Unprepared(Arc<Fussy>, Position);

    impl Deferred for Unprepared {
        fn preparation(&self) -> Option<Preparation> {
            let prepared = self.0.prepared.clone();
            Some(Box::pin(async move {
                prepared.fetch_add(1, Ordering::Relaxed);
                Ok(())
            }))
        }

        fn way(self: Box<Self>) -> Way {
            Way::Whole(self)
        }

        fn apply(&self) -> Result<Response, MachineFault> {
            self.0.apply(self.1, None, false)
        }
    }

    impl Machine for Fussy {
        fn try_apply(
            self: Arc<Self>,
            at: Position,
            command: &Bytes,
            _: bool,
        ) -> Result<Response, NotApplied> {
            if command == "after" && self.applied.lock().unwrap().last() == Some(&3) {
                return Err(NotApplied::Deferred(Box::new(Unprepared(self, at))));
            }
            Ok(self.apply(at, None, false)?)
        }

        fn apply(&self, at: Position, _: Option<&Bytes>, _: bool) -> Result<Response, MachineFault> {
            self.applied.lock().unwrap().push(at.index);
            Ok(Response::default())
        }

        fn mark(&self) -> Option<Bytes> {
            None
        }

        fn capture(&self, _: Bytes) -> Result<Box<dyn Captured>, MachineFault> {
            Ok(Box::new(Nothing))
        }

        fn dirty_bytes(&self) -> u64 {
            0
        }

        fn export(&self) -> Result<Box<dyn crate::machine::SnapshotSource>, MachineFault> {
            Err(MachineFault::Busy)
        }

        fn begin_import(&self) -> Result<Box<dyn crate::machine::SnapshotSink>, MachineFault> {
            Err(MachineFault::Busy)
        }

        fn install(&self, _: Imported, _: Bytes) -> Result<(), MachineFault> {
            Err(MachineFault::Busy)
        }
    }

    #[tokio::test]
    async fn who_has_no_vote_applies_in_the_background_and_in_order() {
        let members = openraft::Membership::new(
            vec![[1].into()],
            BTreeMap::from([1, 2].map(|replica| (replica, crate::types::Member { host: replica }))),
        );
        for (replica, is_background) in [(1, false), (2, true)] {
            let (fussy, executor) = (Arc::new(Fussy::default()), Arc::new(Counting::default()));
            let env = Env {
                executor: executor.clone(),
                ..test_env()
            };
            let cell = Cell::open(fussy.clone(), FlushGate::Open, env, UnsavedBudget::new(u64::MAX)).unwrap();
            let mut first = entry(1);
            first.0.payload.membership = Some(members.clone().unwrap());
            cell.apply(first).unwrap();
            let stores = Stores::new();
            let mut machine = StateMachine {
                cell,
                replica,
                log: stores.log(),
                put_off: None,
            };
            let last = 1 + *BACKGROUND_ENTRIES.start() as u64;
            let mut entries: Vec<_> = (2..=last).map(entry).collect();
            entries[2].0.payload.command = Some(Command("after".into()));
            let entries = futures_util::stream::iter(entries.into_iter().map(Ok));
            machine.apply(entries).await.unwrap();
            assert_eq!(*fussy.applied.lock().unwrap(), (1..=last).collect::<Vec<_>>());
            assert_eq!(fussy.prepared.load(Ordering::Relaxed), 1);
            assert_eq!(executor.background.load(Ordering::Relaxed) > 0, is_background);
        }
    }

    /// The next one is due for its policy alone, and would purge what the replica that is brought up to date still needs.
    #[tokio::test(start_paused = true)]
    async fn who_asks_while_a_snapshot_is_taken_hurries_no_other() {
        let (stores, transfers) = (Stores::new(), test_transfers());
        let transfer = Arc::new(transfers.announce(7, 9, true));
        let _sending = transfer.begin().await;
        let put_off = Arc::new(PutOff::new(7, LogGroup(1), transfers, stores.hub()));
        let (flush, flushed) = watch::channel(None);
        let cell = Cell::open(
            stores.shard(),
            closed_gate(flushed, &stores),
            test_env(),
            UnsavedBudget::new(u64::MAX),
        )
        .unwrap();
        cell.apply(entry(7)).unwrap();
        let mut machine = StateMachine {
            cell,
            replica: 1,
            log: stores.log(),
            put_off: Some(put_off.clone()),
        };

        put_off.ask();
        let mut builder = machine.get_snapshot_builder().await;
        let asked_for = tokio::spawn(async move { builder.build_snapshot().await.map(|taken| taken.meta) });
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(!asked_for.is_finished(), "it waits for the log to be flushed");
        put_off.ask();
        flush.send_replace(Some(7));
        let taken = asked_for.await.unwrap().unwrap();
        assert_eq!(taken.last_log_id.map(|id| id.index()), Some(7));

        let mut builder = machine.get_snapshot_builder().await;
        let next = tokio::time::timeout(Duration::from_secs(60), builder.build_snapshot()).await;
        assert!(next.is_err(), "nobody asked for it");
    }

    #[tokio::test(start_paused = true)]
    async fn a_closed_replica_is_left_alone() {
        let stores = Stores::new();
        let (_flush, flushed) = watch::channel(None);
        let cell = Cell::open(
            stores.shard(),
            closed_gate(flushed, &stores),
            test_env(),
            UnsavedBudget::new(u64::MAX),
        )
        .unwrap();
        cell.apply(entry(7)).unwrap();
        let waiting = tokio::spawn({
            let cell = cell.clone();
            async move { cell.checkpoint(Urgency::Awaited).await }
        });
        tokio::task::yield_now().await;
        cell.close().await;
        let waited = waiting.await.unwrap();
        // Hosts end of faults that are not harmless, and this replica was only moved away.
        assert!(waited.is_err_and(|fault| fault.is_harmless()));
        let applied = cell.apply(entry(8));
        assert!(matches!(applied, Err(MachineFault::Closed)), "{applied:?}");
        assert_eq!(cell.position().0.map(|id| id.index()), Some(7));
    }
}
