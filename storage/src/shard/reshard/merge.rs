//! Merges: a shard takes over the range of the next one.
//!
//! Two logs cannot apply one entry, so it is two. First the shard that goes is frozen, by an entry of its own log: from
//! there on nothing in it changes, and its replicas hold the same, whatever is still logged. Then an entry in the log of
//! the shard that stays absorbs it: each replica takes the state from the replica of the frozen shard on its host. A
//! frozen shard that is not absorbed after all is thawed, and its range has another version then, so that a freeze that
//! arrives late is refused.
//!
//! Sessions and leases are united: a mutation that was sent to either shard is known here. Revisions were counted apart,
//! so the merged shard goes on after the greater of the two, and each part of the range keeps its own past (see
//! `retention`). The rows are copied into the file before the entry is applied ([`ShardStore::prepare_absorb`]), most of
//! them before the freeze (see `intake`). The entry itself changes memory only (see `union`). After a crash they are copied
//! again, so the frozen replica is needed until a checkpoint covers the entry.

use prost::Message;

use super::intake::Intake;
use super::union::Union;
use crate::failpoint;
use crate::shard::checkpoint::CaptureError;
use crate::shard::entry::{Body, Entry};
use crate::shard::file::OpenShardError;
use crate::shard::machine::{Outcome, OutcomeKind, Refusal, ShardRange, State};
use crate::shard::store::{Activity, CreateShardError, Inner, ShardStore};

/// One step of a merge, as an entry of a shard's log asks for it.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum MergeStep {
    /// The shard changes no more.
    #[prost(message, tag = "2")]
    Freeze(Freeze),
    /// The shard goes on.
    #[prost(message, tag = "3")]
    Thaw(Thaw),
    /// The shard takes over the range of the next one.
    #[prost(message, tag = "4")]
    Absorb(Absorb),
}

/// Nothing in the shard changes from here on.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Freeze {
    /// The range's version that the merge was decided on; of another version, the shard refuses it. The frozen range has
    /// the next one.
    #[prost(uint64, tag = "1")]
    pub r#gen: u64,
}

/// A shard that was to be absorbed goes on. Its range is two versions further than before the merge, whether it was
/// frozen or not.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Thaw {
    /// The range's version that the merge was decided on.
    #[prost(uint64, tag = "1")]
    pub r#gen: u64,
}

/// Takes over the state of the next shard, which is frozen.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Absorb {
    /// The range's version that the merge was decided on; of another version, the shard refuses it.
    #[prost(uint64, tag = "1")]
    pub r#gen: u64,
    /// The shard that is absorbed.
    #[prost(uint64, tag = "2")]
    pub shard: u64,
    /// The version of its range, frozen.
    #[prost(uint64, tag = "3")]
    pub shard_gen: u64,
}

/// Why a state was not made ready to be absorbed. Nothing has changed.
#[derive(Debug, thiserror::Error)]
pub enum AbsorbError {
    /// The other replica is not frozen, or another shard's, or not the next one.
    #[error("the shard to be absorbed is not as the entry has it: {0}")]
    NotReady(String),
    /// The file is in use.
    #[error(transparent)]
    Busy(#[from] CaptureError),
    /// Rows could not be copied.
    #[error(transparent)]
    Copy(#[from] CreateShardError),
    /// What was copied no longer fits the two replicas.
    #[error("a range has changed or a snapshot was installed during the copy")]
    Outdated,
    /// The copy is complete, and is not what the frozen replica holds.
    #[error("the copy differs from the shard to be absorbed: {0}")]
    Differs(String),
}

impl From<OpenShardError> for AbsorbError {
    fn from(error: OpenShardError) -> AbsorbError {
        AbsorbError::Copy(error.into())
    }
}

/// A frozen shard's state whose rows are in this replica's file.
pub(in crate::shard) struct Dowry {
    pub(super) state: State,
    live_bytes: u64,
    shard: u64,
}

impl Absorb {
    /// The version of the range after it.
    pub fn gen_after(&self) -> u64 {
        self.r#gen.max(self.shard_gen) + 1
    }
}

impl ShardStore {
    /// Whether the shard takes part in a merge in which it goes: it changes no more, and serves nobody.
    pub fn is_frozen(&self) -> bool {
        self.shared.read().state.is_frozen
    }

    /// Whether it is frozen, with a range of this version, and a restart would find it so.
    pub fn is_durably_frozen_at(&self, generation: u64) -> bool {
        let inner = self.shared.read();
        inner.state.is_frozen && inner.durable.is_frozen && inner.state.range.r#gen == generation
    }

    /// Whether it is frozen and a restart would find it as it was before.
    pub fn must_keep_frozen(&self) -> bool {
        let inner = self.shared.read();
        inner.state.is_frozen && !inner.durable.is_frozen
    }

    /// Whether requests that believe the range to have this version are served.
    pub fn serves(&self, generation: u64) -> bool {
        let inner = self.shared.read();
        !inner.state.is_frozen && inner.state.range.r#gen == generation
    }

    /// A host with an older shard map must not serve this replica: it holds writes of a restore that the host does
    /// not know of. Splits, merges and snapshots keep it.
    pub fn map_version_min(&self) -> u64 {
        self.shared.read().state.map_version_min
    }

    /// What the entry would absorb; `None`: nothing, or it will be refused.
    pub fn absorbs(&self, entry: &Entry) -> Option<Absorb> {
        let Body::Merge(MergeStep::Absorb(absorb)) = entry.body else {
            return None;
        };
        let accepted = self.shared.read().state.check_absorb(&absorb).is_ok();
        accepted.then_some(absorb)
    }

    /// Copies what the next entry absorbs into this replica's file, unless an [`Intake`] has. Until the entry is
    /// applied the file is not written by anything else.
    ///
    /// The newest checkpoint must cover all entries before this one: rows are told apart by the range that it has.
    pub fn prepare_absorb(&self, absorb: &Absorb, other: &ShardStore) -> Result<(), AbsorbError> {
        let _file = self.shared.file();
        let range = self.range();
        check_absorbs(&range, absorb, other.shard_id(), &other.shared.read().state)?;
        self.shared.write().begin(Activity::Absorb)?;
        let taken = self.take_rows(other);
        // Whichever file is damaged, it is this replica that cannot go on.
        if let Err(AbsorbError::Copy(error)) = &taken
            && let Some(cause) = error.corruption()
        {
            self.note_corruption(&format!("while absorbing shard {}: {cause}", absorb.shard));
        }
        let mut inner = self.shared.write();
        if taken.is_err() && inner.activity == Activity::Absorb {
            inner.activity = Activity::Idle;
        }
        let (state, live_bytes) = taken?;
        inner.dowry = Some(Dowry {
            state,
            live_bytes,
            shard: absorb.shard,
        });
        Ok(())
    }

    /// Puts the rows of another shard in the place of whatever the file holds outside the range.
    fn take_rows(&self, other: &ShardStore) -> Result<(State, u64), AbsorbError> {
        let points = &self.shared.failpoints;
        failpoint!(points, "shard.absorb.before_copy").map_err(OpenShardError::Io)?;
        let ahead = self.shared.read().intake.upgrade();
        let ahead = ahead.filter(|intake| intake.is_from(other));
        let mut taken = ahead.map_or(Err(AbsorbError::Outdated), |intake| intake.finish());
        // The merge cannot be given up any more, so a fresh copy is tried before the replica stops.
        if let Err(AbsorbError::Differs(why)) = &taken {
            tracing::warn!(shard = self.shard_id(), %why, "what was copied ahead differs from its source");
            debug_assert!(taken.is_ok(), "{why}");
            taken = Err(AbsorbError::Outdated);
        }
        // Even a frozen replica may be sent a snapshot.
        while matches!(taken, Err(AbsorbError::Outdated)) {
            tracing::info!(
                shard = self.shard_id(),
                "a merge copies all rows, since none were copied ahead"
            );
            taken = Intake::begin(self, other)?.finish();
        }
        failpoint!(points, "shard.absorb.after_copy").map_err(OpenShardError::Io)?;
        taken
    }
}

fn check_absorbs(range: &ShardRange, absorb: &Absorb, shard: u64, other: &State) -> Result<(), AbsorbError> {
    let is_next = range.end.as_ref() == Some(&other.range.start);
    if shard == absorb.shard && is_next && other.is_frozen && other.range.r#gen == absorb.shard_gen {
        return Ok(());
    }
    let found = format!(
        "shard {shard} with the range {:?}, {}frozen, for {absorb:?}",
        other.range,
        if other.is_frozen { "" } else { "not " }
    );
    Err(AbsorbError::NotReady(found))
}

impl Inner {
    /// Whether all is ready for an entry that absorbs, or nothing needs to be: it will be refused.
    pub(in crate::shard) fn is_prepared_for(&self, step: &MergeStep) -> bool {
        match step {
            MergeStep::Absorb(absorb) if self.state.check_absorb(absorb).is_ok() => self
                .dowry
                .as_ref()
                .is_some_and(|dowry| dowry.shard == absorb.shard),
            _ => true,
        }
    }

    /// Takes in what was made ready.
    pub(in crate::shard) fn absorb(&mut self) {
        let Some(mut dowry) = self.dowry.take() else {
            return;
        };
        let mut union = Union::of(&self.state);
        union.absorb(&mut dowry.state);
        self.absorb_united(dowry, &mut union);
    }

    /// The same, once `union` has taken the dowry's tables.
    pub(super) fn absorb_united(&mut self, dowry: Dowry, union: &mut Union) {
        union.install(&mut self.state);
        self.state.absorb(dowry.state);
        self.live_bytes += dowry.live_bytes;
        self.reclaimed = self.reclaimed.min(self.state.retention.floor());
        self.merged_floor = self.state.retention.highest_floor();
        self.has_uncounted_rows = true;
        self.activity = Activity::Idle;
    }
}

impl State {
    /// Makes a step, but for what an absorption takes in.
    pub(in crate::shard) fn merge_step(&mut self, step: &MergeStep) -> Outcome {
        let made = match step {
            MergeStep::Freeze(freeze) => self.freeze(freeze),
            MergeStep::Thaw(thaw) => self.thaw(thaw),
            MergeStep::Absorb(absorb) => self.check_absorb(absorb),
        };
        match made {
            Ok(()) => self.executed(OutcomeKind::MergeStep),
            Err(refusal) => self.refused(refusal),
        }
    }

    /// Whether an entry has an effect on a frozen shard.
    pub(in crate::shard) fn is_thawed_by(&self, entry: &Entry) -> bool {
        matches!(&entry.body, Body::Merge(MergeStep::Thaw(thaw))
            if thaw.r#gen.checked_add(1) == Some(self.range.r#gen))
    }

    /// Applies an entry to a frozen shard: nothing but the position changes, so that all replicas hold the same whatever
    /// they have applied since.
    pub(in crate::shard) fn stay_frozen(
        &mut self,
        at: crate::shard::machine::Position,
        entry: &Entry,
    ) -> Vec<Outcome> {
        self.applied = Some(at);
        let count = match &entry.body {
            Body::Mutations(batch) => batch.mutations.len(),
            Body::EndedLeases(ended) => usize::from(!ended.is_empty()),
            Body::Split(_) | Body::Merge(_) | Body::NewGroup(_) => 1,
            Body::Keyspace(_) | Body::Scrub(_) | Body::Upkeep(_) | Body::Erase(_) | Body::Limits(_) => 0,
        };
        vec![self.refused(Refusal::StaleRange); count]
    }

    fn freeze(&mut self, freeze: &Freeze) -> Result<(), Refusal> {
        if freeze.r#gen != self.range.r#gen {
            return Err(Refusal::StaleRange);
        }
        self.is_frozen = true;
        self.range.r#gen += 1;
        Ok(())
    }

    fn thaw(&mut self, thaw: &Thaw) -> Result<(), Refusal> {
        let since = self.range.r#gen.checked_sub(thaw.r#gen);
        if since != Some(u64::from(self.is_frozen)) {
            return Err(Refusal::StaleRange);
        }
        self.is_frozen = false;
        self.range.r#gen = thaw.r#gen + 2;
        Ok(())
    }

    pub(super) fn check_absorb(&self, absorb: &Absorb) -> Result<(), Refusal> {
        match absorb.r#gen == self.range.r#gen && !self.is_frozen {
            true => Ok(()),
            false => Err(Refusal::StaleRange),
        }
    }

    /// Takes in what a [`Union`] has left.
    fn absorb(&mut self, other: State) {
        self.retention
            .absorb(&self.range.start, &other.range.start, &other.retention);
        self.rules = self.rules.max(other.rules);
        self.map_version_min = self.map_version_min.max(other.map_version_min);
        self.append_floor = self.append_floor.max(other.append_floor);
        self.absorb_erasures(&other.erasures);
        self.keys.absorb(other.keys);
        self.expiries
            .absorb(other.expiries.into_inner(), &other.range.start);
        self.ttl_clock.absorb(&other.ttl_clock);
        // Seeded bug B34: the merged shard goes on from its own revision, even if the other's was higher.
        if !crate::seeded_bug::is_on("B34") {
            self.revision = self.revision.max(other.revision);
        }
        self.clock_ms = self.clock_ms.max(other.clock_ms);
        self.range.end = other.range.end;
        self.range.r#gen = self.range.r#gen.max(other.range.r#gen) + 1;
        self.retention.observe(self.clock_ms, self.revision);
    }
}

impl std::fmt::Debug for Dowry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dowry")
            .field("shard", &self.shard)
            .finish_non_exhaustive()
    }
}
