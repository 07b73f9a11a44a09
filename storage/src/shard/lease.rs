//! Leases: keys that go when nobody renews what they hang on.
//!
//! A lease has a length, and a count of its renewals. Nothing here measures time: the shard's leader does, on its own
//! clock and from the moment at which it saw the count change, and proposes that a lease ends *at that count*. A renewal
//! that comes before the end in the log has raised the count, and the end has no effect. So a lease never ends early
//! because leaders' clocks differ. Ages that a leader logs (see `upkeep`) carry over to later leaders.
//!
//! What must hold on every replica alike: a key hangs on one lease at most, the one that its newest version names; which
//! keys hang on a lease is known from the rows, so only length, count and extent are written down with a checkpoint. When two
//! shards are merged, a lease of one of them lives on from there, on that one's keys only (`extent`).

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::bounds;
use super::command::{GrantLease, KeepLease};
use super::extent::{Extent, Span};
use super::fingerprint::Fingerprint;
use super::lease_limits::{RANGE_BYTES, bytes as extent_bytes};
use super::limits::Limits;
use super::machine::{Refusal, ShardRange};
use super::mvcc::key::Key;
use super::record::LeaseBody;
use super::upkeep::{LeaseAge, LeaseTimer};
use crate::seeded_bug;
use crate::slice::guard::Counted;

/// The longest that a lease may last without being renewed: a year, in milliseconds.
const TTL_MS_MAX: u64 = 366 * 24 * 60 * 60 * 1_000;

/// The first floor of renewal counts: above any count of a lease that ended earlier.
const FIRST_COUNT_FLOOR: u64 = 1 << 32;

/// The memory of a lease, with its timer and its copy in a checkpoint.
const LEASE_BYTES: usize = 1 << 10;
/// What a key takes for hanging on a lease.
const ATTACHED_KEY_BYTES: usize = 96;
/// The leases at each end of the table by which a user's part of it is estimated.
const SAMPLED_LEASES: usize = 512;

/// A lease as its shard knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseState {
    /// Its id, which its client chose.
    pub id: u64,
    /// How long it lasts without being renewed, in milliseconds.
    pub ttl_ms: u64,
    /// How often it was granted or renewed.
    pub renewals: u64,
    /// How many keys hang on it.
    pub keys: u64,
}

#[derive(Debug, Clone)]
struct Lease {
    ttl_ms: u64,
    renewals: u64,
    keys: BTreeSet<Key>,
    extent: Extent,
    /// The logged time since the last renewal.
    age_ms: u64,
    /// The user who granted it; empty if unknown.
    owner: Vec<u8>,
}

/// The leases of a shard.
#[derive(Debug, Clone, Default)]
pub(crate) struct Leases {
    by_id: BTreeMap<u64, Lease>,
    of_key: BTreeMap<Key, u64>,
    /// The keys of a lease that has ended, until each is detached. Empty between two entries.
    orphans: BTreeSet<Key>,
    /// The highest renewal count of any ended lease, from which new leases count; 0 while they count from 0.
    count_floor: u64,
    /// The size of all extents.
    range_bytes: usize,
}

impl Leases {
    pub(crate) fn counting_from(count_floor: u64) -> Leases {
        Leases {
            count_floor,
            ..Leases::default()
        }
    }

    /// About how much memory they take. No replicated outcome may depend on it.
    pub(crate) fn memory_bytes(&self) -> u64 {
        (self.by_id.len() * LEASE_BYTES + self.of_key.len() * ATTACHED_KEY_BYTES + self.range_bytes) as u64
    }

    pub(crate) fn count_floor(&self) -> u64 {
        self.count_floor
    }

    /// From now on a lease that reuses an id cannot be mistaken for its predecessor, and inherit its age.
    pub(crate) fn make_counts_unique(&mut self) {
        self.count_floor = self.count_floor.max(FIRST_COUNT_FLOOR);
    }

    fn retire_count(&mut self, renewals: u64) {
        if self.count_floor > 0 {
            self.count_floor = self.count_floor.max(renewals);
        }
    }

    pub(crate) fn record_age(&mut self, age: &LeaseAge) {
        if let Some(lease) = self
            .by_id
            .get_mut(&age.id)
            .filter(|lease| lease.renewals == age.renewals)
        {
            lease.age_ms = lease.age_ms.max(age.age_ms);
        }
    }

    pub(crate) fn timers(&self) -> impl Iterator<Item = LeaseTimer> {
        self.by_id.iter().map(|(id, lease)| LeaseTimer {
            ttl_ms: lease.ttl_ms,
            logged: LeaseAge {
                id: *id,
                renewals: lease.renewals,
                age_ms: lease.age_ms,
            },
        })
    }

    /// Makes a lease in a shard of this range, or on a run of its keys; false: one of this id lives there. One that lives
    /// elsewhere in the shard begins anew, and lives there too.
    pub(crate) fn grant(&mut self, grant: &GrantLease, owner: &[u8], range: &ShardRange) -> bool {
        let id = grant.lease;
        let (lives, extent) = match &grant.on {
            None => (self.lives_at(id, &grant.key), Extent::Whole),
            Some(run) => {
                let run = Span::in_range(&run.start, &run.end, range);
                (self.lives_on(id, &run), Extent::Parts(vec![run]))
            }
        };
        if !lives {
            let lease = self.by_id.entry(id).or_insert_with(|| Lease {
                owner: owner.to_vec(),
                ..Lease::nowhere()
            });
            lease.ttl_ms = lease.ttl_ms.max(grant.ttl_ms);
            lease.renewals = lease.renewals.max(self.count_floor);
            lease.renew();
            self.range_bytes -= extent_bytes(&lease.extent);
            lease.extent = std::mem::take(&mut lease.extent).with(extent).simplified(range);
            self.range_bytes += extent_bytes(&lease.extent);
        }
        !lives
    }

    /// Creates a lease on the whole shard, or restarts it with another TTL.
    pub(crate) fn set(&mut self, id: u64, ttl_ms: u64) {
        self.make_counts_unique();
        let lease = self.by_id.entry(id).or_insert_with(Lease::nowhere);
        (lease.ttl_ms, lease.extent) = (ttl_ms, Extent::Whole);
        lease.renewals = lease.renewals.max(self.count_floor);
        lease.renew();
    }

    /// Whether a grant makes sense, and has room.
    pub(crate) fn check_grant(
        &self,
        grant: &GrantLease,
        owner: &[u8],
        limits: &Limits,
    ) -> Result<(), Refusal> {
        if grant.lease == 0 || grant.ttl_ms == 0 || grant.ttl_ms > TTL_MS_MAX {
            return Err(Refusal::Invalid);
        }
        if let Some(run) = &grant.on
            && !bounds::contains(&run.start, bounds::end(&run.end), &grant.key)
        {
            return Err(Refusal::Invalid);
        }
        match self.by_id.contains_key(&grant.lease) || self.has_room_for(owner, limits) {
            true => Ok(()),
            false => Err(Refusal::TooManyLeases),
        }
    }

    /// A full shard has a reserve for users who hold few leases, so that no user can lock out the others.
    fn has_room_for(&self, owner: &[u8], limits: &Limits) -> bool {
        let Some(excess) = self.count().checked_sub(limits.leases_max) else {
            return true;
        };
        let own = self.by_id.values().filter(|lease| lease.owner == owner);
        !owner.is_empty() && excess < limits.leases_max / 10 && (own.count() as u64) < limits.leases_max / 100
    }

    /// Whether a user holds under about 1% of the leases. No replicated outcome may depend on it.
    pub(crate) fn has_few_of(&self, owner: &[u8]) -> bool {
        let all = self.by_id.values();
        let sample = all
            .clone()
            .take(SAMPLED_LEASES)
            .chain(all.rev().take(SAMPLED_LEASES));
        !owner.is_empty() && sample.filter(|lease| lease.owner == owner).count() < 2 * SAMPLED_LEASES / 100
    }

    pub(crate) fn owner(&self, id: u64) -> Option<&[u8]> {
        Some(&self.by_id.get(&id)?.owner[..]).filter(|owner| !owner.is_empty())
    }

    /// Whether what is to be kept makes sense, and lives. A shard can tell of its own keys only.
    pub(crate) fn check_keep(&self, keep: &KeepLease, range: &ShardRange) -> Result<(), Refusal> {
        let lives = match &keep.until {
            None => self.lives_at(keep.lease, &keep.key),
            Some(until) if !until.is_empty() && *until <= keep.key => return Err(Refusal::Invalid),
            Some(until) => self.lives_on(keep.lease, &Span::in_range(&keep.key, until, range)),
        };
        if lives { Ok(()) } else { Err(Refusal::NoLease) }
    }

    /// Begins a lease's length anew; false: there is none of this id.
    pub(crate) fn renew(&mut self, id: u64) -> bool {
        let lease = self.by_id.get_mut(&id);
        lease.map(Lease::renew).is_some()
    }

    /// Ends a lease, and names the keys that hung on it. With `renewals`, only if it was renewed so often and no more.
    pub(crate) fn end(&mut self, id: u64, renewals: Option<u64>) -> Option<BTreeSet<Key>> {
        let keys = self.take(id, renewals)?;
        for key in &keys {
            self.of_key.remove(key);
        }
        Some(keys)
    }

    /// The same in constant time; false if it goes on. The caller detaches each of its keys before the next lease ends.
    pub(crate) fn end_listed(&mut self, id: u64, renewals: Option<u64>) -> bool {
        self.take(id, renewals).map(|keys| self.orphans = keys).is_some()
    }

    fn take(&mut self, id: u64, renewals: Option<u64>) -> Option<BTreeSet<Key>> {
        let lease = self.by_id.get(&id)?;
        if renewals.is_some_and(|renewals| renewals != lease.renewals) {
            return None;
        }
        let lease = self.by_id.remove(&id)?;
        self.retire_count(lease.renewals);
        self.range_bytes -= extent_bytes(&lease.extent);
        Some(lease.keys)
    }

    /// Hangs a key on a lease, or on none if that is 0, instead of what it hung on.
    pub(crate) fn attach(&mut self, key: &Key, id: u64) {
        if self.of_key.is_empty() && id == 0 {
            return;
        }
        if let Some(former) = self.of_key.remove(key) {
            let lease = self.by_id.get_mut(&former);
            lease
                .map_or(&mut self.orphans, |lease| &mut lease.keys)
                .remove(key);
        }
        // A row of the past may name a lease that has ended.
        if let Some(lease) = self.by_id.get_mut(&id) {
            lease.keys.insert(key.clone());
            self.of_key.insert(key.clone(), id);
        }
    }

    /// Whether a key may hang on a lease; 0: on none.
    pub(crate) fn check(&self, id: u64, key: &[u8], limits: &Limits) -> Result<(), Refusal> {
        if id == 0 {
            return Ok(());
        }
        let lease = self.at(id, key).ok_or(Refusal::NoLease)?;
        let is_full = lease.keys.len() as u64 >= limits.lease_keys_max && !lease.keys.contains(key);
        if is_full { Err(Refusal::TooLarge) } else { Ok(()) }
    }

    /// Whether a key of `[start, end)` is attached to a lease. An empty end is unbounded.
    pub(crate) fn holds_any(&self, id: u64, start: &[u8], end: &[u8]) -> bool {
        let from = (std::ops::Bound::Included(start), std::ops::Bound::Unbounded);
        let first = self
            .by_id
            .get(&id)
            .and_then(|lease| lease.keys.range::<[u8], _>(from).next());
        first.is_some_and(|key| bounds::contains(start, bounds::end(end), key))
    }

    /// Whether a lease lives at a key.
    pub(crate) fn lives_at(&self, id: u64, key: &[u8]) -> bool {
        self.at(id, key).is_some()
    }

    fn lives_on(&self, id: u64, run: &Span) -> bool {
        let lease = self.by_id.get(&id);
        lease.is_some_and(|lease| lease.extent.covers(run))
    }

    /// The lease that a key hangs on; 0: on none.
    pub(crate) fn of(&self, key: &[u8]) -> u64 {
        self.of_key.get(key).copied().unwrap_or(0)
    }

    pub(crate) fn keys_of(&self, id: u64) -> impl Iterator<Item = &Key> {
        Counted(self.by_id.get(&id).into_iter().flat_map(|lease| &lease.keys))
    }

    pub(crate) fn key_count(&self, id: u64) -> u64 {
        self.by_id.get(&id).map_or(0, |lease| lease.keys.len() as u64)
    }

    /// A lease's keys below `end`, descending.
    pub(crate) fn keys_below<'a>(&'a self, id: u64, end: Option<&'a [u8]>) -> impl Iterator<Item = &'a Key> {
        let below = (
            std::ops::Bound::Unbounded,
            end.map_or(std::ops::Bound::Unbounded, std::ops::Bound::Excluded),
        );
        let lease = self.by_id.get(&id).into_iter();
        lease.flat_map(move |lease| lease.keys.range::<[u8], _>(below).rev())
    }

    pub(crate) fn extent(&self, id: u64) -> Option<&Extent> {
        self.by_id.get(&id).map(|lease| &lease.extent)
    }

    pub(crate) fn range_bytes(&self) -> usize {
        self.range_bytes
    }

    pub(crate) fn renewals(&self, id: u64) -> Option<u64> {
        self.by_id.get(&id).map(|lease| lease.renewals)
    }

    pub(crate) fn count(&self) -> u64 {
        self.by_id.len() as u64
    }

    /// About how many leases, attached keys and ranges there are.
    pub(crate) fn items(&self) -> usize {
        self.by_id.len() + self.of_key.len() + self.range_bytes / RANGE_BYTES
    }

    pub(crate) fn states(&self) -> impl Iterator<Item = LeaseState> {
        self.by_id.iter().map(|(id, lease)| lease.state(*id))
    }

    pub(crate) fn states_from(&self, first: u64) -> impl Iterator<Item = LeaseState> {
        self.by_id.range(first..).map(|(id, lease)| lease.state(*id))
    }

    /// A lease that lives at a key, and the keys that hang on it.
    pub(crate) fn find(&self, id: u64, key: &[u8]) -> Option<(LeaseState, impl Iterator<Item = &Key>)> {
        let lease = self.at(id, key)?;
        Some((lease.state(id), Counted(lease.keys.iter())))
    }

    fn at(&self, id: u64, key: &[u8]) -> Option<&Lease> {
        self.by_id.get(&id).filter(|lease| lease.extent.contains(key))
    }

    pub(crate) fn restore(&mut self, body: &LeaseBody) {
        let lease = Lease {
            ttl_ms: body.ttl_ms,
            renewals: body.renewals,
            age_ms: body.age_ms,
            owner: body.owner.clone(),
            keys: BTreeSet::new(),
            extent: Extent::restore(&body.extent),
        };
        self.range_bytes += extent_bytes(&lease.extent);
        self.by_id.insert(body.id, lease);
    }

    /// Takes out the keys from `key` on. Each side has all leases that live there, with their lengths and counts, and its
    /// own keys on them.
    pub(crate) fn split_off(&mut self, key: &[u8]) -> Leases {
        self.retire_count(self.by_id.values().map(|lease| lease.renewals).max().unwrap_or(0));
        let split = |(id, lease): (&u64, &mut Lease)| {
            let upper = Lease {
                ttl_ms: lease.ttl_ms,
                renewals: lease.renewals,
                age_ms: lease.age_ms,
                owner: lease.owner.clone(),
                extent: lease.extent.split_off(key)?,
                keys: lease.keys.split_off(key),
            };
            Some((*id, upper))
        };
        let by_id = self.by_id.iter_mut().filter_map(split).collect();
        self.by_id.retain(|_, lease| !lease.extent.is_empty());
        self.range_bytes = range_bytes(&self.by_id);
        Leases {
            range_bytes: range_bytes(&by_id),
            // Seeded bug B33: the new shard of a split gets no leases, so their keys never expire.
            by_id: if seeded_bug::is_on("B33") {
                BTreeMap::new()
            } else {
                by_id
            },
            count_floor: self.count_floor,
            of_key: self.of_key.split_off(key),
            orphans: BTreeSet::new(),
        }
    }

    /// Takes in the leases of the next shard; the ranges are those before. A lease that is on both sides is one from here
    /// on, with the lower age: an end that a leader has seen coming on either side has no effect. One that is on
    /// one side lives on that side's keys only.
    pub(crate) fn absorb(&mut self, range: &ShardRange, other: Leases, other_range: &ShardRange) {
        let whole = ShardRange {
            end: other_range.end.clone(),
            ..range.clone()
        };
        for lease in self.by_id.values_mut() {
            lease.extent = std::mem::take(&mut lease.extent).within(range);
        }
        self.count_floor = self.count_floor.max(other.count_floor);
        for (id, mut theirs) in other.by_id {
            theirs.extent = theirs.extent.within(other_range);
            match self.by_id.entry(id) {
                Entry::Vacant(free) => {
                    if self.count_floor > 0 {
                        theirs.renewals = theirs.renewals.max(self.count_floor) + 1;
                    }
                    free.insert(theirs);
                }
                Entry::Occupied(mut ours) => {
                    let ours = ours.get_mut();
                    ours.ttl_ms = ours.ttl_ms.max(theirs.ttl_ms);
                    ours.renewals = ours.renewals.max(theirs.renewals) + 1;
                    ours.age_ms = ours.age_ms.min(theirs.age_ms);
                    // Neither of two users may lose a lease to the other.
                    if ours.owner != theirs.owner {
                        ours.owner.clear();
                    }
                    ours.keys.extend(theirs.keys);
                    let joined = std::mem::take(&mut ours.extent).with(theirs.extent);
                    ours.extent = joined.simplified(&whole);
                }
            }
        }
        self.of_key.extend(other.of_key);
        self.range_bytes = range_bytes(&self.by_id);
    }

    pub(crate) fn bodies(&self) -> Vec<LeaseBody> {
        let body = |(id, lease): (&u64, &Lease)| LeaseBody {
            id: *id,
            ttl_ms: lease.ttl_ms,
            renewals: lease.renewals,
            age_ms: lease.age_ms,
            owner: lease.owner.clone(),
            extent: lease.extent.parts().to_vec(),
        };
        self.by_id.iter().map(body).collect()
    }

    pub(crate) fn fingerprint(&self, print: Fingerprint) -> Fingerprint {
        // Until the first upkeep entry the result must equal that of older builds.
        let print = match self.count_floor {
            0 => print,
            floor => self
                .by_id
                .values()
                .fold(print.number(floor), |print, lease| print.number(lease.age_ms)),
        };
        self.by_id
            .iter()
            .fold(print.number(self.count()), |print, (id, lease)| {
                let print = print.number(*id).number(lease.ttl_ms).number(lease.renewals);
                let print = lease.extent.fingerprint(print);
                let print = self.owner(*id).map_or(print, |owner| print.bytes(owner));
                let keys = lease.keys.iter();
                keys.fold(print.number(lease.keys.len() as u64), |print, key| {
                    print.bytes(key)
                })
            })
    }
}

fn range_bytes(leases: &BTreeMap<u64, Lease>) -> usize {
    leases.values().map(|lease| extent_bytes(&lease.extent)).sum()
}

impl Lease {
    fn renew(&mut self) {
        self.renewals += 1;
        // Seeded bug B36: the logged age survives a renewal.
        if !seeded_bug::is_on("B36") {
            self.age_ms = 0;
        }
    }

    fn nowhere() -> Lease {
        Lease {
            ttl_ms: 0,
            renewals: 0,
            age_ms: 0,
            owner: Vec::new(),
            keys: BTreeSet::new(),
            extent: Extent::Parts(Vec::new()),
        }
    }

    fn state(&self, id: u64) -> LeaseState {
        LeaseState {
            id,
            ttl_ms: self.ttl_ms,
            renewals: self.renewals,
            keys: self.keys.len() as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn key(name: &str) -> Key {
        Key::from(name.as_bytes())
    }

    fn grant(leases: &mut Leases, lease: u64, ttl_ms: u64) -> bool {
        let key = Bytes::from_static(b"a");
        let grant = GrantLease {
            key,
            lease,
            ttl_ms,
            on: None,
        };
        leases.grant(&grant, b"ann", &range())
    }

    fn range() -> ShardRange {
        ShardRange {
            start: Bytes::new(),
            end: None,
            r#gen: 1,
        }
    }

    fn names(keys: Option<BTreeSet<Key>>) -> Option<Vec<String>> {
        let name = |key: Key| String::from_utf8_lossy(&key).into_owned();
        keys.map(|keys| keys.into_iter().map(name).collect())
    }

    #[test]
    fn a_lease_ends_with_the_keys_that_hang_on_it() {
        let mut leases = Leases::default();
        assert!(grant(&mut leases, 1, 10) && grant(&mut leases, 2, 10));
        assert!(!grant(&mut leases, 1, 99));
        for (name, id) in [
            ("a", 1),
            ("b", 1),
            ("c", 2),
            ("d", 1),
            ("b", 2),
            ("d", 0),
            ("e", 9),
        ] {
            leases.attach(&key(name), id);
        }
        assert_eq!(names(leases.end(1, None)).unwrap(), ["a"]);
        assert_eq!(names(leases.end(1, None)), None);
        assert_eq!(names(leases.end(2, None)).unwrap(), ["b", "c"]);
        assert!(leases.of_key.is_empty());
    }

    #[test]
    fn a_renewal_undoes_an_end_that_did_not_know_of_it() {
        let mut leases = Leases::default();
        grant(&mut leases, 1, 10);
        assert!(leases.renew(1) && !leases.renew(2));
        assert_eq!(leases.end(1, Some(1)), None);
        assert_eq!(leases.states().next().unwrap().renewals, 2);
        assert_eq!(names(leases.end(1, Some(2))).unwrap().len(), 0);
    }

    #[test]
    fn the_owner_outlasts_splits_merges_and_checkpoints() {
        let (mut lower, mut restored) = (Leases::default(), Leases::default());
        grant(&mut lower, 1, 10);
        let upper = lower.split_off(b"m");
        let below = ShardRange {
            end: Some("m".into()),
            ..range()
        };
        lower.absorb(
            &below,
            upper,
            &ShardRange {
                start: "m".into(),
                ..range()
            },
        );
        restored.restore(&lower.bodies()[0]);
        assert_eq!(restored.owner(1), Some(&b"ann"[..]));
    }

    #[test]
    fn one_user_cannot_take_all_leases() {
        let (mut leases, limits) = (
            Leases::default(),
            Limits {
                leases_max: 100,
                ..Limits::default()
            },
        );
        assert!((1..=100).all(|id| grant(&mut leases, id, 10)));
        let has_room = ["ann", "", "zoe"].map(|user| leases.has_room_for(user.as_bytes(), &limits));
        assert_eq!(has_room, [false, false, true]);
        let has_few = ["ann", "", "zoe"].map(|user| leases.has_few_of(user.as_bytes()));
        assert_eq!(has_few, [false, false, true]);
    }

    #[test]
    fn a_full_lease_takes_its_own_keys_only() {
        let limits = Limits {
            lease_keys_max: 1,
            ..Limits::default()
        };
        let mut leases = Leases::default();
        assert_eq!(leases.check(1, b"a", &limits), Err(Refusal::NoLease));
        grant(&mut leases, 1, 10);
        leases.attach(&key("a"), 1);
        assert_eq!(leases.check(1, b"a", &limits), Ok(()));
        assert_eq!(leases.check(1, b"b", &limits), Err(Refusal::TooLarge));
        assert_eq!(leases.check(0, b"b", &limits), Ok(()));
    }
}
