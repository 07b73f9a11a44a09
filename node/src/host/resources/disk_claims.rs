//! Whether a split, a merge, a rewrite or a fold has the disk space that it needs.
//!
//! Each claims its bytes before it begins, so that two do not count on the same space. One that is refused asks again
//! later, and raises the alarm POSTPONED meanwhile. A claim counts in full until its end, which errs towards waiting.
//!
//! Left out: copies from other hosts, which [`placement::Room`] admits.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytesize::ByteSize;
use placement::ShardId;

use super::space::Look;
use crate::config::HostConfig;
use crate::host::Host;
use crate::sync;

/// How long a refused job counts as waiting. The controller asks for a split at least every 64 s.
const WAIT_LIFE: Duration = Duration::from_secs(90);
/// How long a split that has begun waits for other jobs to give space back, before it may raise NOSPACE.
const BEGUN_SPLIT_PATIENCE: Duration = Duration::from_secs(120);
/// Pages are partly filled, which adds up to one part in this many.
const SLACK_PART: u64 = 3;

/// Work that writes much at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DiskJob {
    Split,
    /// It cannot be aborted, and until its end its shard is neither repaired nor moved off a full host.
    BegunSplit,
    Merge,
    Rewrite,
    Fold,
}

/// Why a job cannot begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a {} needs {} of disk space, and may take {}", job.name(), ByteSize(*needed_bytes), ByteSize(*room_bytes))]
pub(crate) struct NoRoom {
    job: DiskJob,
    needed_bytes: u64,
    /// Including what other jobs have claimed.
    room_bytes: u64,
}

/// Keeps its bytes from other jobs until it is dropped.
#[derive(Debug)]
#[must_use]
pub(crate) struct DiskClaim {
    _bytes: Arc<u64>,
}

#[derive(Debug, Default)]
pub(super) struct DiskClaims {
    held: BTreeMap<(ShardId, DiskJob), Weak<u64>>,
    refused: BTreeMap<(ShardId, DiskJob), Waiting>,
}

/// A job that was refused. Times are uptimes.
#[derive(Debug)]
struct Waiting {
    bytes: u64,
    first_asked: Duration,
    last_asked: Duration,
}

/// A host's disk at one moment.
#[derive(Clone, Copy)]
struct DiskState<'a> {
    look: Look,
    config: &'a HostConfig,
    now: Duration,
}

impl DiskJob {
    fn name(self) -> &'static str {
        match self {
            Self::Split | Self::BegunSplit => "split",
            Self::Merge => "merge",
            Self::Rewrite => "rewrite",
            Self::Fold => "fold",
        }
    }
}

impl NoRoom {
    /// Whether only the claims of other jobs are in the way.
    pub(crate) fn is_brief(self) -> bool {
        self.needed_bytes <= self.room_bytes
    }
}

impl DiskState<'_> {
    /// Splits and merges must not raise NOSPACE. The others may be what ends it, so they only leave the WAL its next
    /// segment, or half of the last two: a file whose keys were all deleted would otherwise keep a full disk full.
    fn room_bytes(self, job: DiskJob) -> u64 {
        let Some(before_alarm) = self.look.room_bytes(&self.config.storage) else {
            return u64::MAX;
        };
        let beside_wal = self.look.free_bytes.saturating_sub(self.config.log.segment_bytes);
        match job {
            DiskJob::Split | DiskJob::BegunSplit | DiskJob::Merge => beside_wal.min(before_alarm),
            DiskJob::Rewrite | DiskJob::Fold => beside_wal.max(self.look.free_bytes / 2),
        }
    }

    fn check(self, job: DiskJob, bytes: u64, claimed_bytes: u64) -> Result<u64, NoRoom> {
        let (needed_bytes, room_bytes) = (bytes.saturating_add(bytes / SLACK_PART), self.room_bytes(job));
        match needed_bytes <= room_bytes.saturating_sub(claimed_bytes) {
            true => Ok(needed_bytes),
            false => Err(NoRoom {
                job,
                needed_bytes,
                room_bytes,
            }),
        }
    }
}

impl DiskClaims {
    fn claim(
        &mut self,
        disk: DiskState,
        shard: ShardId,
        job: DiskJob,
        bytes: u64,
    ) -> Result<DiskClaim, NoRoom> {
        self.held.retain(|_, claim| claim.strong_count() > 0);
        // Orders are repeated while their job runs.
        if let Some(running) = self.held.get(&(shard, job)).and_then(Weak::upgrade) {
            return Ok(DiskClaim { _bytes: running });
        }
        let claimed = self.held.values().filter_map(Weak::upgrade).map(|bytes| *bytes);
        let claimed_bytes = claimed.sum();
        self.forget_silent(disk.now);
        let first_asked = self
            .refused
            .remove(&(shard, job))
            .map_or(disk.now, |it| it.first_asked);
        let is_overdue = job == DiskJob::BegunSplit && disk.now >= first_asked + BEGUN_SPLIT_PATIENCE;
        let checked = disk.check(
            if is_overdue { DiskJob::Rewrite } else { job },
            bytes,
            claimed_bytes,
        );
        let checked = checked.map_err(|shortage| NoRoom { job, ..shortage });
        if checked.is_err() {
            let waiting = Waiting {
                bytes,
                first_asked,
                last_asked: disk.now,
            };
            self.refused.insert((shard, job), waiting);
        }
        let needed = Arc::new(checked?);
        self.held.insert((shard, job), Arc::downgrade(&needed));
        Ok(DiskClaim { _bytes: needed })
    }

    /// Judged anew, so that the alarm ends as soon as there is room.
    fn postponed(&mut self, disk: DiskState) -> Vec<(ShardId, NoRoom)> {
        self.forget_silent(disk.now);
        let refused = self.refused.iter();
        let lacking =
            refused.filter_map(|(&(shard, job), it)| Some((shard, disk.check(job, it.bytes, 0).err()?)));
        lacking.collect()
    }

    fn forget_silent(&mut self, now: Duration) {
        self.refused.retain(|_, it| now < it.last_asked + WAIT_LIFE);
    }
}

impl Host {
    /// Claims the space for a job that writes `bytes`. Hold the claim until the job has ended.
    pub(crate) fn claim_disk(&self, shard: ShardId, job: DiskJob, bytes: u64) -> Result<DiskClaim, NoRoom> {
        let disk = self.disk_state();
        sync::lock(self.disk_claims()).claim(disk, shard, job, bytes)
    }

    /// Whether a job of this kind holds a claim for the shard.
    pub(crate) fn is_running(&self, shard: ShardId, job: DiskJob) -> bool {
        let claims = sync::lock(self.disk_claims());
        let claim = claims.held.get(&(shard, job));
        claim.is_some_and(|claim| claim.strong_count() > 0)
    }

    /// The jobs that wait until somebody makes room.
    pub(crate) fn postponed_jobs(&self) -> Vec<(ShardId, NoRoom)> {
        let disk = self.disk_state();
        sync::lock(self.disk_claims()).postponed(disk)
    }

    /// Whether the WAL can begin a segment early, and still has room for its next.
    pub(crate) fn has_room_for_segment(&self) -> bool {
        self.disk_state().room_bytes(DiskJob::Rewrite) >= self.config().log.segment_bytes
    }

    fn disk_state(&self) -> DiskState<'_> {
        DiskState {
            look: self.space().own().0,
            config: self.config(),
            now: self.uptime(),
        }
    }

    fn disk_claims(&self) -> &Mutex<DiskClaims> {
        &self.shared.resources.disk_claims
    }
}

#[cfg(test)]
mod tests {
    use super::DiskJob::{BegunSplit, Fold, Rewrite, Split};
    use super::*;

    const MIB: u64 = 1 << 20;
    const ONE: ShardId = ShardId(1);
    const OTHER: ShardId = ShardId(2);

    fn disk(config: &HostConfig, free_mib: u64) -> DiskState<'_> {
        let look = Look {
            used_bytes: 2_000 * MIB,
            free_bytes: free_mib * MIB,
        };
        let now = Duration::ZERO;
        DiskState { look, config, now }
    }

    #[test]
    fn only_jobs_that_free_space_may_take_the_reserve_or_exceed_the_quota() {
        let fits = |config: &HostConfig, free_mib| {
            [Split, Rewrite, Fold].map(|job| disk(config, free_mib).check(job, 300 * MIB, 0).is_ok())
        };
        let mut config = HostConfig::default();
        assert_eq!(fits(&config, 400 + 256), [true; 3]);
        assert_eq!(fits(&config, 400 + 255), [false, true, true]);
        assert_eq!(fits(&config, 400 + 31), [false; 3]);
        assert_eq!(fits(&config, 0), [false; 3]);
        config.storage.quota_bytes = 2_399 * MIB;
        assert_eq!(fits(&config, 9_000), [false, true, true]);
    }

    #[test]
    fn a_small_job_frees_a_disk_that_has_less_than_a_segment_left() {
        let config = HostConfig::default();
        let fits = |mib| [Split, Rewrite, Fold].map(|job| disk(&config, 16).check(job, mib * MIB, 0).is_ok());
        assert_eq!(fits(6), [false, true, true]);
        assert_eq!(fits(7), [false; 3]);
    }

    #[test]
    fn two_jobs_do_not_count_on_the_same_space() {
        let (config, mut claims) = (HostConfig::default(), DiskClaims::default());
        let disk = disk(&config, 700);
        let first = claims.claim(disk, ONE, Split, 300 * MIB).unwrap();
        let repeated = claims.claim(disk, ONE, Split, 300 * MIB).unwrap();
        assert!(
            claims
                .claim(disk, OTHER, Rewrite, 300 * MIB)
                .unwrap_err()
                .is_brief()
        );
        assert!(claims.postponed(disk).is_empty(), "no operator is needed");
        drop((first, repeated));
        assert!(claims.claim(disk, OTHER, Rewrite, 300 * MIB).is_ok());
    }

    #[test]
    fn only_a_split_that_has_begun_takes_the_reserve_in_the_end() {
        let config = HostConfig::default();
        let granted_at_s = |job, free_mib| {
            let (mut claims, mut disk) = (DiskClaims::default(), disk(&config, free_mib));
            (0..600).find(|second| {
                disk.now = Duration::from_secs(*second);
                claims.claim(disk, ONE, job, 300 * MIB).is_ok()
            })
        };
        assert_eq!(granted_at_s(BegunSplit, 400 + 256), Some(0));
        assert_eq!(granted_at_s(BegunSplit, 400 + 32), Some(120));
        assert_eq!(granted_at_s(BegunSplit, 400 + 31), None);
        assert_eq!(granted_at_s(Split, 400 + 32), None);
    }

    #[test]
    fn a_job_is_postponed_until_there_is_room_or_it_no_longer_asks() {
        let (config, mut claims) = (HostConfig::default(), DiskClaims::default());
        let mut tight = disk(&config, 132);
        let refusal = claims.claim(tight, ONE, Fold, 300 * MIB).unwrap_err();
        assert_eq!(
            refusal.to_string(),
            "a fold needs 400.0 MiB of disk space, and may take 100.0 MiB"
        );
        assert!(!refusal.is_brief());
        assert!(claims.postponed(disk(&config, 432)).is_empty());
        assert_eq!(claims.postponed(tight), [(ONE, refusal)]);
        tight.now = WAIT_LIFE;
        assert!(claims.postponed(tight).is_empty());
    }
}
