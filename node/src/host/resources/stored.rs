//! Shares of stored memory: which writes a home admits.
//!
//! A holder is one keyspace, or all native shards together, since native keys have no owner. It holds its indexes, leases
//! and memtables as last measured, and the writes that were admitted since the process's memory was last sampled. What is
//! free is the distance to NOMEMORY. [`Resource::Memory`] compares the two, for this host and for each voter that has
//! reported little room.
//!
//! Nothing here is replicated, and no lock is taken unless a voter has little room.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use godwit_budget::Resource;
use godwit_control::proto::Headroom;
use placement::{HostId, ShardId};

use super::space::NOTICE_LIFE;
use crate::sync;

/// A written byte is held several times over: in the request, the WAL's tail, the memtable and a checkpoint.
const COPIES: u64 = 5;
/// Too small for a burst of them to overshoot, so another client's burst does not refuse them.
const TINY_WRITE_BYTES: u64 = 4 << 10;
/// Smaller native writes pass at the share, or one application would stop all others.
pub(crate) const SMALL_GROWTH_BYTES: u64 = 32 << 10;
/// For those, only this part of the native keys counts. They thus end before NOMEMORY, which would stop the keyspaces too.
const SMALL_GROWTH_PART: u64 = 8;
/// For an import, this part counts. It thus ends before small writes do, on a voter of any size.
const IMPORT_GROWTH_PART: u64 = 2;
/// An import leaves this part of the threshold of NOMEMORY free. A split reads an index of an eighth into
/// memory.
const IMPORT_RESERVE_PART: u64 = 5;
/// While a holder is at its share, this part of the free memory does not count. Its alarm would come and go otherwise.
const MARGIN_PART: u64 = 10;
/// A dip of the free memory that lasts fewer samples makes a deletion wait, and not fail.
const DIP_SAMPLES: u64 = 30;

/// What a write adds to its holder, in bytes.
#[derive(Debug, Clone, Copy)]
pub enum Growth {
    /// An ordinary write of this size.
    Write(u64),
    /// Part of a restore, which may exceed the share: its data fitted once.
    Restore(u64),
    /// Part of a large import of native keys. However small its batches are, it leaves room for splits and
    /// for other clients.
    Import(u64),
    /// Grants of native leases, for which only the holder's leases count.
    Leases(u64),
    /// The memory that a deletion of folded keys takes.
    Deletion(u64),
}

/// Why there is no memory for a write. Each names the host that lacks it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Shortage {
    /// The host has raised NOMEMORY.
    #[error("host {0} is near its memory limit (limits.memory_bytes_max)")]
    Host(u64),
    /// It lasts until the holder shrinks, or the host has more free memory.
    #[error(
        "the stored keys take their share of host {0}'s memory limit (limits.memory_bytes_max); compact, or \
         wait for the retention to pass, or add memory or a host"
    )]
    Share(u64),
    /// Only imports are refused, whatever holds the memory.
    #[error(
        "host {0} keeps the rest of its memory limit (limits.memory_bytes_max) for splits and other clients"
    )]
    Reserve(u64),
    /// It ends with the next sample or checkpoint.
    #[error("writes arrive too fast for host {0}'s memory limit (limits.memory_bytes_max)")]
    Burst(u64),
}

/// What a holder was measured to keep.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Kept {
    /// Indexes, TTLs and leases.
    pub(crate) lasting_bytes: u64,
    pub(crate) unsaved_bytes: u64,
}

/// One holder's memory on this host.
#[derive(Debug, Default)]
pub(crate) struct Holding {
    lasting_bytes: AtomicU64,
    unsaved_bytes: AtomicU64,
    admitted_bytes: AtomicU64,
    /// The number of the sample from which `admitted_bytes` counts.
    sample: AtomicU64,
}

/// The state of all holders together.
#[derive(Debug, Default)]
pub(crate) struct Stored {
    pub(crate) native: Holding,
    /// Whether a fold would free much. Otherwise no deletion waits, since its turn might never come.
    pub(crate) is_native_index_large: AtomicBool,
    pub(crate) native_lease_bytes: AtomicU64,
    /// What the largest holder keeps beyond a checkpoint; 0 if that is negligible.
    pub(crate) largest_bytes: AtomicU64,
    /// How many samples were taken. Without any, this host has no limit.
    samples: AtomicU64,
    free_bytes: AtomicU64,
    /// The same with the row cache, which gives way in time, but not to a burst.
    claimable_bytes: AtomicU64,
    /// What imports leave of that.
    import_reserve_bytes: AtomicU64,
    /// The most that was claimable in the present period of [`DIP_SAMPLES`], and in the one before, in either order.
    peak_bytes: [AtomicU64; 2],
    admitted_bytes: AtomicU64,
    /// The holders at their share and their bytes, the largest first.
    full: Mutex<Vec<(String, u64)>>,
    has_full: AtomicBool,
    /// Each with the time until which it counts, on this host's clock.
    others: Mutex<BTreeMap<HostId, (Headroom, Duration)>>,
    has_others: AtomicBool,
    /// The large deletions that no sample shows yet: the number of each one's reservation, and its bytes.
    deletions: Mutex<BTreeMap<DeletionName, (u64, u64)>>,
    reservations: AtomicU64,
}

/// A deletion's shard, and one of its keys. A retry has the same name.
pub(super) type DeletionName = (ShardId, Bytes);

impl std::ops::AddAssign for Kept {
    fn add_assign(&mut self, other: Self) {
        self.lasting_bytes += other.lasting_bytes;
        self.unsaved_bytes += other.unsaved_bytes;
    }
}

impl Holding {
    pub(crate) fn note(&self, kept: Kept) {
        self.lasting_bytes.store(kept.lasting_bytes, Relaxed);
        self.unsaved_bytes.store(kept.unsaved_bytes, Relaxed);
    }

    fn kept(&self) -> Kept {
        Kept {
            lasting_bytes: self.lasting_bytes.load(Relaxed),
            unsaved_bytes: self.unsaved_bytes.load(Relaxed),
        }
    }

    fn admitted_since(&self, sample: u64) -> u64 {
        if self.sample.load(Relaxed) != sample {
            self.sample.store(sample, Relaxed);
            self.admitted_bytes.store(0, Relaxed);
        }
        self.admitted_bytes.load(Relaxed)
    }
}

impl Stored {
    /// Takes a sample of the process's memory, which includes the writes that were admitted so far.
    pub(crate) fn note_sample(&self, alarm_bytes: u64, used_bytes: u64, cache_bytes: u64) {
        let claimable = alarm_bytes.saturating_sub(used_bytes.saturating_sub(cache_bytes));
        self.free_bytes
            .store(alarm_bytes.saturating_sub(used_bytes), Relaxed);
        self.claimable_bytes.store(claimable, Relaxed);
        self.import_reserve_bytes
            .store(alarm_bytes / IMPORT_RESERVE_PART, Relaxed);
        self.admitted_bytes.store(0, Relaxed);
        let sample = self.samples.fetch_add(1, Relaxed);
        let peak = &self.peak_bytes[(sample / DIP_SAMPLES % 2) as usize];
        if sample.is_multiple_of(DIP_SAMPLES) {
            peak.store(0, Relaxed);
        }
        peak.fetch_max(self.claimable_bytes().unwrap_or(0), Relaxed);
    }

    /// The free memory by which holders are judged; `None` without a limit.
    pub(crate) fn claimable_bytes(&self) -> Option<u64> {
        let bytes = self.claimable_bytes.load(Relaxed);
        let margin = bytes / MARGIN_PART * u64::from(self.has_full.load(Relaxed));
        (self.samples.load(Relaxed) > 0).then_some(bytes - margin)
    }

    /// The size below which a holder that is at its share with `held` bytes gets more again. What it gives up is free then.
    pub(crate) fn target_bytes(&self, held: u64) -> u64 {
        let both = held + self.claimable_bytes.load(Relaxed);
        Resource::Memory.room(0, both - both / MARGIN_PART)
    }

    /// What the neighbours must know, from when a holder is well on its way to its share. That leaves time for the notice.
    pub(crate) fn headroom(&self) -> Option<Headroom> {
        let (free_bytes, largest) = (self.claimable_bytes()?, self.largest_bytes.load(Relaxed));
        (largest > 0 && !Resource::Memory.allows(largest, free_bytes / 2)).then(|| Headroom {
            free_bytes,
            native_bytes: self.native.kept().lasting_bytes,
            is_native_index_large: self.is_native_index_large.load(Relaxed),
        })
    }

    pub(crate) fn note_full(&self, holders: Vec<(String, u64)>) {
        self.has_full.store(!holders.is_empty(), Relaxed);
        *sync::lock(&self.full) = holders;
    }

    /// The holders at their share and their bytes, the largest first.
    pub(crate) fn full(&self) -> Vec<(String, u64)> {
        sync::lock(&self.full).clone()
    }

    /// Takes another host's notice, at `now` on this host's clock. One without a headroom has plenty, or runs 0.5.
    pub(crate) fn note_other(&self, host: HostId, headroom: Option<Headroom>, now: Duration) {
        let mut others = sync::lock(&self.others);
        others.remove(&host);
        others.extend(headroom.map(|headroom| (host, (headroom, now + NOTICE_LIFE))));
        self.has_others.store(!others.is_empty(), Relaxed);
    }

    pub(crate) fn forget_old(&self, now: Duration) {
        let mut others = sync::lock(&self.others);
        others.retain(|_, (_, until)| *until > now);
        self.has_others.store(!others.is_empty(), Relaxed);
    }

    /// Whether any other host has reported little room.
    pub(crate) fn has_others(&self) -> bool {
        self.has_others.load(Relaxed)
    }

    /// Those of `voters` that have reported little room.
    pub(super) fn tight_among(&self, voters: &[u64]) -> Vec<(HostId, Headroom)> {
        let others = sync::lock(&self.others);
        let tight = others.iter().filter(|(host, _)| voters.contains(&host.0));
        tight.map(|(host, (headroom, _))| (*host, *headroom)).collect()
    }

    /// A share of what is free once the native memtables are saved, or was free of late. Waiting would not help a larger
    /// deletion.
    pub(super) fn deletion_bytes_max(&self) -> u64 {
        let unsaved_bytes = self.native.kept().unsaved_bytes;
        let free = self.claimable_bytes();
        let peaks = self.peak_bytes.iter().map(|peak| peak.load(Relaxed));
        free.map_or(u64::MAX, |free| {
            Resource::Memory.room(0, peaks.fold(free + unsaved_bytes, u64::max))
        })
    }

    /// Sets memory aside for a deletion of native keys, if it and the others together fit into a share of what is free.
    /// Returns the number of the reservation, if it needs one. An earlier one of this name ends in any case.
    pub(super) fn reserve_deletion(
        &self,
        here: HostId,
        name: &DeletionName,
        bytes: u64,
    ) -> Result<Option<u64>, Shortage> {
        let mut deletions = sync::lock(&self.deletions);
        deletions.remove(name);
        let Some(free) = self.claimable_bytes().filter(|_| bytes > 0) else {
            return Ok(None);
        };
        self.admit(here, &[], None, Growth::Deletion(0))?;
        let reserved: u64 = deletions.values().map(|(_, bytes)| bytes).sum();
        let free = free.saturating_sub(self.admitted_bytes.load(Relaxed));
        if reserved.saturating_add(bytes) > Resource::Memory.room(0, free) {
            return Err(Shortage::Share(here.0));
        }
        let number = self.reservations.fetch_add(1, Relaxed);
        deletions.insert(name.clone(), (number, bytes));
        Ok(Some(number))
    }

    pub(super) fn release_deletion(&self, name: &DeletionName, number: u64) {
        sync::lock(&self.deletions).retain(|own, (reservation, _)| (own, *reservation) != (name, number));
    }

    /// Admits and charges the growth of a keyspace, or without one that of the native keys.
    pub(super) fn admit(
        &self,
        here: HostId,
        voters: &[(HostId, Headroom)],
        keyspace: Option<&Holding>,
        growth: Growth,
    ) -> Result<(), Shortage> {
        let holding = keyspace.unwrap_or(&self.native);
        let own = holding.admitted_since(self.samples.load(Relaxed));
        let admitted = (own, self.admitted_bytes.load(Relaxed));
        let (bytes, admitted) = match growth {
            Growth::Deletion(bytes) => (bytes, admitted),
            Growth::Write(bytes) | Growth::Restore(bytes) | Growth::Import(bytes) | Growth::Leases(bytes) => {
                (
                    bytes * COPIES,
                    if bytes > TINY_WRITE_BYTES {
                        admitted
                    } else {
                        (0, 0)
                    },
                )
            }
        };
        let counted = |kept: Kept| match growth {
            Growth::Restore(_) => Kept::default(),
            Growth::Write(bytes) if keyspace.is_none() && bytes < SMALL_GROWTH_BYTES => Kept {
                lasting_bytes: kept.lasting_bytes / SMALL_GROWTH_PART,
                unsaved_bytes: 0,
            },
            Growth::Import(_) => Kept {
                lasting_bytes: kept.lasting_bytes / IMPORT_GROWTH_PART,
                ..kept
            },
            Growth::Leases(_) => Kept {
                lasting_bytes: self.native_lease_bytes.load(Relaxed),
                unsaved_bytes: 0,
            },
            Growth::Write(_) | Growth::Deletion(_) => kept,
        };
        // A write counts only up to its holder's share, so that even a huge one leaves room for the others.
        let mut charge = bytes;
        let judges = |is_index_large: bool| is_index_large || !matches!(growth, Growth::Deletion(_));
        for (host, headroom) in voters.iter().filter(|(_, it)| judges(it.is_native_index_large)) {
            // A keyspace takes the same on each voter, but the voters have different native shards.
            let native = Kept {
                lasting_bytes: headroom.native_bytes,
                unsaved_bytes: 0,
            };
            let kept = counted(keyspace.map_or(native, Holding::kept));
            charge = charge.min(room(*host, kept, admitted, headroom.free_bytes)?);
        }
        if let Some(claimable) = self.claimable_bytes()
            && judges(self.is_native_index_large.load(Relaxed))
        {
            if matches!(growth, Growth::Import(_)) && claimable <= self.import_reserve_bytes.load(Relaxed) {
                return Err(Shortage::Reserve(here.0));
            }
            charge = charge
                .min(room(here, counted(holding.kept()), admitted, claimable)?)
                .min(room(
                    here,
                    Kept::default(),
                    admitted,
                    self.free_bytes.load(Relaxed),
                )?);
            holding.admitted_bytes.fetch_add(charge, Relaxed);
            self.admitted_bytes.fetch_add(charge, Relaxed);
        }
        Ok(())
    }
}

/// What a holder may still take on `host`, after it was admitted `own` bytes and all holders `all`.
fn room(host: HostId, kept: Kept, (own, all): (u64, u64), free: u64) -> Result<u64, Shortage> {
    if kept.lasting_bytes > 0 && !Resource::Memory.allows(kept.lasting_bytes, free) {
        return Err(Shortage::Share(host.0));
    }
    let held = kept.lasting_bytes + kept.unsaved_bytes + own;
    match Resource::Memory.room(held, free.saturating_sub(all)) {
        0 => Err(Shortage::Burst(host.0)),
        bytes => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: HostId = HostId(1);
    const MIB: u64 = 1 << 20;

    fn lasting(mebibytes: u64) -> Kept {
        Kept {
            lasting_bytes: mebibytes * MIB,
            unsaved_bytes: 0,
        }
    }

    fn keyspace(mebibytes: u64) -> Holding {
        let holding = Holding::default();
        holding.note(lasting(mebibytes));
        holding
    }

    /// With 50 MiB free.
    fn stored() -> Stored {
        let stored = Stored::default();
        stored.note_sample(200 * MIB, 150 * MIB, 0);
        stored
    }

    #[test]
    fn the_largest_keyspace_is_refused_unless_it_is_being_restored() {
        let (stored, large, smaller) = (stored(), keyspace(100), keyspace(99));
        let admit = |holding: &Holding, growth| stored.admit(HERE, &[], Some(holding), growth);
        assert_eq!(admit(&large, Growth::Write(1)), Err(Shortage::Share(1)));
        assert_eq!(admit(&smaller, Growth::Write(1)), Ok(()));
        assert_eq!(admit(&large, Growth::Restore(MIB)), Ok(()));
    }

    #[test]
    fn a_burst_ends_at_its_share_and_holds_up_nobody_else() {
        for (bytes, count) in [(MIB, 7), (64 * MIB, 1)] {
            let (stored, noisy, quiet) = (stored(), keyspace(0), keyspace(0));
            let write =
                |holding: &Holding, bytes| stored.admit(HERE, &[], Some(holding), Growth::Write(bytes));
            assert_eq!((0..99).filter(|_| write(&noisy, bytes).is_ok()).count(), count);
            assert_eq!(write(&noisy, 8_000), Err(Shortage::Burst(1)));
            assert_eq!((write(&noisy, 100), write(&quiet, 8_000)), (Ok(()), Ok(())));
            stored.note_sample(200 * MIB, 150 * MIB, 0);
            assert_eq!(write(&noisy, bytes), Ok(()));
        }
    }

    #[test]
    fn native_keys_at_their_share_still_take_small_writes_and_leases() {
        let stored = stored();
        let admit = |growth| stored.admit(HERE, &[], None, growth).is_ok();
        stored.native.note(lasting(100));
        assert!(admit(Growth::Deletion(MIB)), "no fold would end the wait");
        stored.is_native_index_large.store(true, Relaxed);
        assert!(admit(Growth::Write(SMALL_GROWTH_BYTES - 1)) && admit(Growth::Leases(30)));
        assert!(!admit(Growth::Write(SMALL_GROWTH_BYTES)) && !admit(Growth::Deletion(512)));
        stored.native_lease_bytes.store(100 * MIB, Relaxed);
        assert!(!admit(Growth::Leases(30)));
    }

    #[test]
    fn an_import_in_small_batches_leaves_room_for_a_split_and_for_other_writes() {
        let (alarm, split) = (768, 768 / 8);
        // What the process takes beside the index.
        for other in [50, 200, 500] {
            let admit = |index: u64, growth| {
                let stored = Stored::default();
                stored.native.note(lasting(index));
                stored.note_sample(alarm * MIB, (other + index) * MIB, 0);
                stored.admit(HERE, &[], None, growth)
            };
            let filled = (0..)
                .find(|index| admit(*index, Growth::Import(100)).is_err())
                .unwrap();
            assert!(
                other + filled > alarm / 3 * 2,
                "the import must reach the pressure that starts folds"
            );
            assert_eq!(admit(filled + split, Growth::Write(100)), Ok(()), "{other}");
        }
    }

    #[test]
    fn the_reserve_does_not_blame_the_native_keys() {
        let stored = stored();
        stored.note_sample(200 * MIB, 170 * MIB, 0);
        let admit = |growth| stored.admit(HERE, &[], None, growth);
        assert_eq!(admit(Growth::Import(100)), Err(Shortage::Reserve(1)));
        assert_eq!(admit(Growth::Write(100)), Ok(()));
    }

    #[test]
    fn an_import_ends_before_small_writes_on_a_tight_voter_too() {
        let headroom = Headroom {
            free_bytes: 10 * MIB,
            native_bytes: 50 * MIB,
            is_native_index_large: true,
        };
        let admit = |growth| stored().admit(HERE, &[(HostId(2), headroom)], None, growth);
        assert_eq!(admit(Growth::Import(100)), Err(Shortage::Share(2)));
        assert_eq!(admit(Growth::Write(100)), Ok(()));
    }

    #[test]
    fn only_a_lasting_lack_of_memory_makes_a_deletion_too_large() {
        let stored = stored();
        let dip = || (0..DIP_SAMPLES).for_each(|_| stored.note_sample(200 * MIB, 197 * MIB, 0));
        dip();
        assert_eq!(stored.deletion_bytes_max() / MIB, 33);
        let name = (ShardId(1), Bytes::from_static(b"k"));
        assert!(stored.reserve_deletion(HERE, &name, 30 * MIB).is_err());
        dip();
        assert!(stored.deletion_bytes_max() < 3 * MIB);
    }

    #[test]
    fn large_deletions_must_fit_together_until_they_are_released() {
        assert_eq!(Stored::default().deletion_bytes_max(), u64::MAX);
        let stored = stored();
        let name = |shard: u64| (ShardId(shard), Bytes::from_static(b"k"));
        let delete = |shard, mebibytes: u64| stored.reserve_deletion(HERE, &name(shard), mebibytes * MIB);
        assert_eq!(stored.deletion_bytes_max() / MIB, 33);
        stored.native.note(Kept {
            lasting_bytes: 0,
            unsaved_bytes: 10 * MIB,
        });
        assert_eq!(stored.deletion_bytes_max() / MIB, 40);
        assert_eq!(delete(1, 40), Err(Shortage::Share(1)));
        let first = delete(1, 30).unwrap().unwrap();
        let retry = delete(1, 30).unwrap().unwrap();
        stored.note_sample(200 * MIB, 150 * MIB, 0);
        stored.release_deletion(&name(1), first);
        assert_eq!(delete(2, 10), Err(Shortage::Share(1)));
        stored.release_deletion(&name(1), retry);
        assert!(delete(2, 30).is_ok() && delete(3, 30).is_err());
        assert_eq!(delete(2, 0), Ok(None));
        assert!(delete(3, 30).is_ok());
    }

    #[test]
    fn small_native_writes_leave_the_last_memory_to_keyspaces() {
        let (stored, quiet) = (stored(), keyspace(1));
        stored.native.note(lasting(160));
        stored.note_sample(200 * MIB, 190 * MIB, 0);
        let write = |holder: Option<&Holding>| stored.admit(HERE, &[], holder, Growth::Write(100));
        assert_eq!(
            (write(None), write(Some(&quiet))),
            (Err(Shortage::Share(1)), Ok(()))
        );
    }

    #[test]
    fn the_row_cache_counts_as_free_and_a_full_holder_must_fall_below_a_margin() {
        let (stored, holding) = (stored(), keyspace(95));
        stored.note_sample(200 * MIB, 180 * MIB, 30 * MIB);
        let write = || stored.admit(HERE, &[], Some(&holding), Growth::Write(1));
        assert_eq!(write(), Ok(()));
        stored.note_full(vec![("keyspace k".to_owned(), 100 * MIB)]);
        assert_eq!(write(), Err(Shortage::Share(1)));
        let target = stored.target_bytes(95 * MIB) / MIB;
        holding.note(lasting(target));
        stored.note_sample(200 * MIB, (180 - 95 + target) * MIB, 30 * MIB);
        assert_eq!((target, write()), (87, Ok(())));
    }

    #[test]
    fn the_tightest_voter_decides_while_it_repeats_its_notice() {
        let (stored, holding) = (stored(), keyspace(20));
        let headroom = Headroom {
            free_bytes: 10 * MIB,
            native_bytes: 30 * MIB,
            is_native_index_large: true,
        };
        let write = |voters: &[u64], keyspace: Option<&Holding>| {
            stored.admit(HERE, &stored.tight_among(voters), keyspace, Growth::Write(MIB))
        };
        stored.note_other(HostId(2), Some(headroom), Duration::ZERO);
        for holder in [Some(&holding), None] {
            assert_eq!(write(&[1, 2, 3], holder), Err(Shortage::Share(2)));
            assert_eq!(write(&[1, 3, 4], holder), Ok(()));
        }
        stored.forget_old(NOTICE_LIFE);
        assert!(!stored.has_others() && write(&[1, 2, 3], None).is_ok());
    }
}
