//! The key index: which revisions each key has, in memory, and the newest version's particulars.
//!
//! Rows lie in the file by revision, so that a checkpoint appends; this index is what finds a key.
//! It is rebuilt at open by recording every row, as `apply` did but many at a time.
//! Values stay out; see [`KEY_BYTES`] and [`VERSION_BYTES`] for what it costs. A [`folded`](super::folded) index has only
//! the versions above its base in memory.
//!
//! A version is dead when nobody can see it: superseded at or before the retention's floor, or a
//! deletion itself that old. [`KeyIndex::condemn`] finds those in the order in which they died
//! without visiting any other key, and [`KeyIndex::sweep`] takes them out in the order in which they lie.
//!
//! What must hold: a deletion leaves no sooner than the versions before it, or the last of those would be the key's again.

use super::amount::Amount;
use super::dead::Dead;
use super::dying::{Dying, DyingQueue};
use super::folded::Base;
use super::key::Key;
use super::key_map::KeyMap;
use super::listed::Lists;
use super::reach::Reach;
use super::scan::ScanOrder;
use super::tombstones::TombstoneRuns;
use super::versions::Versions;
use crate::shard::copy_on_write::CopyOnWrite;
use crate::shard::fingerprint::Fingerprint;
use crate::shard::record::Row;
use crate::slice::guard;

/// Removing a version shifts the older ones of its key. If there are more than this, they are removed with it, since they
/// are dead too. A version therefore costs constant time in whatever order the sweep finds it.
const SHIFTED_MAX: usize = 32;
/// About what a key takes in memory beside [`Key::heap_bytes`]. No replicated outcome may depend on these estimates.
const KEY_BYTES: u64 = 100;
/// The same for each further version.
const VERSION_BYTES: u64 = 80;
/// Stands for the revision of a superseded version of the base, which opening does not look up.
const UNKNOWN_REVISION: u64 = 0;

/// A key's newest version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) mod_revision: u64,
    pub(crate) create_revision: u64,
    /// 0: the newest version is a deletion.
    pub(crate) version: u64,
    pub(crate) value_len: u32,
    pub(crate) value_crc: u32,
}

impl Head {
    pub(crate) fn new(mod_revision: u64, row: &Row) -> Head {
        Head {
            mod_revision,
            create_revision: row.create_revision,
            version: row.version,
            value_len: u32::try_from(row.value.len()).unwrap_or(u32::MAX),
            value_crc: crc32c::crc32c(&row.value),
        }
    }

    pub(crate) fn is_live(&self) -> bool {
        self.version > 0
    }
}

/// All keys of a shard and their revisions.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeyIndex {
    pub(super) keys: KeyMap<Versions>,
    pub(super) base: Option<Base>,
    /// How many of `versions` are not in `keys`. Negative while a fold has yet to trim what it has collected.
    pub(super) folded_versions: i64,
    pub(super) tombstones: TombstoneRuns,
    /// The number of `keys`, deleted ones included, and their memory.
    pub(super) resident: Amount,
    /// Ascending in `died_at`.
    pub(in crate::shard) dying: CopyOnWrite<DyingQueue>,
    /// Also some that have left with a later version of their key.
    pub(super) dead: Dead,
    /// How many of `versions` are condemned.
    pub(super) condemned: u64,
    pub(super) versions: u64,
    pub(super) live_keys: u64,
    pub(super) live_bytes: u64,
    /// The sum of the live heads' fingerprints: independent of the order of changes.
    pub(super) print_sum: u64,
    pub(crate) lists: Lists,
}

/// How far [`KeyIndex::divide`] has come.
#[derive(Debug)]
pub(crate) struct DividedIndex {
    /// The first key that has yet to be counted.
    next: Option<Key>,
    /// The counts of the upper half, and its dead.
    upper: KeyIndex,
    lower_dead: Dead,
}

impl DividedIndex {
    pub(crate) fn at(key: &[u8]) -> Self {
        Self {
            next: Some(Key::from(key)),
            upper: KeyIndex::default(),
            lower_dead: Dead::default(),
        }
    }
}

impl KeyIndex {
    /// The newest version of a key in memory, a deletion included.
    pub(crate) fn head(&self, key: &[u8]) -> Option<&Head> {
        self.versions_of(key).map(Versions::head)
    }

    /// The newest version of a key that exists.
    pub(crate) fn live(&self, key: &[u8]) -> Option<Head> {
        let head = match self.head(key) {
            Some(head) => head.is_live().then_some(*head),
            None => self.base.as_ref()?.get(key),
        };
        head.filter(|head| head.mod_revision <= self.lists.published() && !self.hides(key, u64::MAX))
    }

    /// Makes each head the newest version of its key. They come in the order of their revisions, above every one recorded, and are
    /// recorded in the order of their keys: then a search of the tree finds most of its way in the processor's cache.
    pub(crate) fn record_all(&mut self, mut heads: Vec<(Key, Head)>) {
        heads.sort_by(|(one, _), (other, _)| one.cmp(other));
        let mut dying = Vec::new();
        for (key, head) in heads {
            // Only a key's first version follows no live one.
            let at_base = (self.base.is_some() && head.version != 1).then_some(Head {
                mod_revision: UNKNOWN_REVISION,
                version: 1,
                ..head
            });
            let (own, head, superseded) = self.place(key, at_base, |_| head);
            dying.extend(ended_by(&own, &head, superseded));
        }
        dying.sort_by_key(|dying| dying.died_at);
        dying.into_iter().for_each(|dying| self.dying.push(dying));
    }

    /// Records what `next` makes of the newest version that there is, a deletion included, with one search of the tree, which
    /// is what a write of one among many keys costs. Its revision must be above every one recorded. Gives the index's own copy
    /// of the key, and the version that was the newest.
    pub(crate) fn succeed(
        &mut self,
        key: &[u8],
        next: impl FnOnce(Option<&Head>) -> Head,
    ) -> (Key, Option<Head>) {
        let at_base = self.base_for(key).and_then(|base| base.get(key));
        let (own, head, superseded) = self.place(Key::from(key), at_base, next);
        if !head.is_live() {
            guard::visit();
        }
        ended_by(&own, &head, superseded).for_each(|dying| self.push_dying(dying));
        (own, superseded)
    }

    /// Puts a version into the tree and counts it. Gives the index's own key, that version and the one before it.
    /// `at_base` counts if memory has no version of the key.
    fn place(
        &mut self,
        key: Key,
        at_base: Option<Head>,
        next: impl FnOnce(Option<&Head>) -> Head,
    ) -> (Key, Head, Option<Head>) {
        let (own, head, in_memory) = self.keys.upsert(key, |own, versions| {
            let in_memory = versions.as_ref().map(|versions| *versions.head());
            let head = next(in_memory.or(at_base).as_ref());
            match versions {
                Some(versions) => versions.push(head),
                None => self.resident += resident(own),
            }
            let first = in_memory.is_none().then(|| Versions::new(head));
            (first, (own.clone(), head, in_memory))
        });
        if !in_memory.is_some_and(|head| head.is_live()) {
            self.tombstones.interrupt(&own);
        }
        let superseded = in_memory.or(at_base);
        self.versions += 1;
        self.count(&own, &head, 1);
        if let Some(superseded) = superseded {
            self.count(&own, &superseded, -1);
        }
        (own, head, superseded)
    }

    /// Whether this version of a key is in memory.
    pub(crate) fn has(&self, key: &[u8], revision: u64) -> bool {
        if self.unrecorded_at(key, revision) == Some(revision) {
            return true;
        }
        let Some(versions) = self.versions_of(key) else {
            return false;
        };
        versions.at(revision) == Some(revision)
    }

    /// Prepares [`Self::split_divided`] for about so many keys or versions; false if nothing was left. Changes no answer.
    /// Nothing may be recorded or swept from the first call until the split.
    pub(crate) fn divide(&mut self, key: &[u8], divided: &mut DividedIndex, keys_max: usize) -> bool {
        let upper = &mut divided.upper;
        if let Some(start) = divided.next.take() {
            let mut rest = self.keys.range(&start, None);
            for (own, versions) in rest.by_ref().take(keys_max) {
                upper.resident += resident(own);
                upper.versions += 1 + versions.older().len() as u64;
                upper.count(own, versions.head(), 1);
            }
            divided.next = rest.next().map(|(own, _)| own.clone());
            return true;
        }
        if self.dying.divide(key) {
            return true;
        }
        for _ in 0..keys_max {
            match self.dead.pop_for_split() {
                None => return false,
                Some(dead) if !self.has(&dead.key, dead.revision) => {}
                Some(dead) if *dead.key >= *key => upper.dead.push(dead),
                Some(dead) => divided.lower_dead.push(dead),
            }
        }
        true
    }

    /// Takes out the keys from `key` on, once [`Self::divide`] has ended. Visits none of them.
    pub(crate) fn split_divided(&mut self, key: &[u8], divided: &mut DividedIndex) -> KeyIndex {
        self.tombstones = TombstoneRuns::default();
        let mut upper = std::mem::take(&mut divided.upper);
        upper.keys = self.keys.split_off(key);
        self.resident -= upper.resident;
        self.versions -= upper.versions;
        self.live_keys -= upper.live_keys;
        self.live_bytes -= upper.live_bytes;
        self.print_sum = self.print_sum.wrapping_sub(upper.print_sum);
        upper.dying = self.dying.split_off(key).into();
        self.dead = std::mem::take(&mut divided.lower_dead);
        (self.condemned, upper.condemned) = (self.dead.amount().rows, upper.dead.amount().rows);
        upper
    }

    /// Takes in the keys of another index, which all lie above these. Visits no key, and the old versions only if `other`
    /// has any.
    pub(crate) fn absorb(&mut self, mut other: KeyIndex) {
        self.tombstones = TombstoneRuns::default();
        self.keys.append(other.keys);
        self.dying.absorb(other.dying.into_inner());
        other.dead.take().for_each(|dead| self.dead.push(dead));
        self.condemned += other.condemned;
        self.resident += other.resident;
        self.versions += other.versions;
        self.live_keys += other.live_keys;
        self.live_bytes += other.live_bytes;
        self.print_sum = self.print_sum.wrapping_add(other.print_sum);
    }

    /// The revision of the version that was the newest at `revision`.
    pub(crate) fn revision_at(&self, key: &[u8], revision: u64) -> Option<u64> {
        let recorded = || self.versions_of(key)?.at(revision);
        let in_memory = self.unrecorded_at(key, revision).or_else(recorded);
        in_memory.or_else(|| self.revision_at_base(key))
    }

    fn revision_at_base(&self, key: &[u8]) -> Option<u64> {
        Some(self.base.as_ref()?.get(key)?.mod_revision)
    }

    /// The revisions of a key's versions, the newest first, without those superseded at or before `floor`. The last may
    /// be a deletion at or before the floor, which nobody sees: only its row tells.
    pub(crate) fn revisions_above(&self, key: &[u8], floor: u64) -> Vec<u64> {
        let unrecorded = self.unrecorded_at(key, u64::MAX).into_iter();
        unrecorded.chain(self.recorded_above(key, floor)).collect()
    }

    fn recorded_above(&self, key: &[u8], floor: u64) -> Vec<u64> {
        let Some(versions) = self.versions_of(key) else {
            return Vec::from_iter(self.revision_at_base(key));
        };
        let mut superseded_at = versions.head().mod_revision;
        let mut seen = vec![superseded_at];
        for stamp in versions.older().rev() {
            if superseded_at <= floor {
                break;
            }
            superseded_at = stamp.revision();
            seen.push(superseded_at);
        }
        if superseded_at > floor {
            seen.extend(self.revision_at_base(key));
        }
        seen
    }

    /// The keys that exist in `[start, end)` and their newest versions, in key order.
    pub(crate) fn live_range<'a>(
        &'a self,
        start: &'a [u8],
        end: Option<&'a [u8]>,
    ) -> impl Iterator<Item = (Key, Head)> {
        let keys = self.scan(start, end, ScanOrder::Ascending, u64::MAX);
        keys.filter_map(|(key, _, head)| Some((key, head?)))
    }

    /// The keys of `[start, end)` that existed at `revision`, with the revision of their version then, and its head if it
    /// is still the newest.
    pub(crate) fn scan<'a>(
        &'a self,
        start: &'a [u8],
        end: Option<&'a [u8]>,
        order: ScanOrder,
        revision: u64,
    ) -> impl Iterator<Item = (Key, u64, Option<Head>)> {
        self.scan_within(start, end, order, revision, None)
    }

    /// The same, but it gives up in a long run of deleted keys if it has a `reach`.
    pub(crate) fn scan_within<'a>(
        &'a self,
        start: &'a [u8],
        end: Option<&'a [u8]>,
        order: ScanOrder,
        revision: u64,
        reach: Option<&'a Reach<'a>>,
    ) -> impl Iterator<Item = (Key, u64, Option<Head>)> {
        let revision = revision.min(self.lists.published());
        // A scan of the present passes the keys that arrive.
        guard::allow(self.lists.arrived);
        let mut rest = self.scan_recorded(start, end, order, revision, reach);
        std::iter::from_fn(move || {
            loop {
                let found = rest.next()?;
                let Some(hidden) = self.hidden_with(&found.0, revision) else {
                    return Some(found);
                };
                guard::allow(2);
                match (hidden, order) {
                    ([.., last], ScanOrder::Ascending) if found.0 < *last => {
                        rest = self.scan_recorded(&last[..], end, order, revision, reach);
                    }
                    ([first, ..], ScanOrder::Descending) if *first < found.0 => {
                        rest = self.scan_recorded(start, Some(&first[..]), order, revision, reach);
                    }
                    _ => {}
                }
            }
        })
    }

    fn scan_recorded<'a>(
        &'a self,
        start: &'a [u8],
        end: Option<&'a [u8]>,
        order: ScanOrder,
        revision: u64,
        reach: Option<&'a Reach<'a>>,
    ) -> impl Iterator<Item = (Key, u64, Option<Head>)> {
        let base_revision = self.base_revision();
        let keys = self
            .tombstones
            .skip(&self.keys, start, end, order, revision, reach);
        let in_memory = keys.map_while(move |(key, versions)| {
            let stamp = versions.stamp_at(revision).filter(|stamp| stamp.is_live());
            let found = stamp.map(|stamp| stamp.revision());
            let Some(found) = found.filter(|found| *found > base_revision) else {
                return reach.is_none_or(|reach| reach.passes_absent(key)).then_some(None);
            };
            let head = Some(*versions.head()).filter(|head| head.mod_revision == found);
            Some(Some((key.clone(), found, head)))
        });
        let mut in_memory = in_memory.flatten().peekable();
        let at_base = self
            .base
            .as_ref()
            .map(|base| self.scan_base(base, (start, end), order, revision, reach));
        let mut at_base = at_base.map(|keys| Box::new(keys.peekable()));
        std::iter::from_fn(move || {
            let is_first = |(key, ..): &(Key, _, _)| {
                let other = in_memory.peek();
                other.is_none_or(|(other, ..)| (key < other) == (order == ScanOrder::Ascending))
            };
            let first = at_base.as_mut().and_then(|keys| keys.next_if(is_first));
            first.or_else(|| in_memory.next())
        })
    }

    /// The keys in memory and their newest versions, deletions included.
    pub(crate) fn heads<'a>(
        &'a self,
        start: &'a [u8],
        end: Option<&'a [u8]>,
    ) -> impl Iterator<Item = (&'a Key, &'a Head)> {
        self.keys
            .range(start, end)
            .map(|(key, versions)| (key, versions.head()))
    }

    /// The same without the runs of deleted keys that a scan would jump over.
    pub(crate) fn scanned_heads<'a>(
        &'a self,
        start: &'a [u8],
        end: Option<&'a [u8]>,
    ) -> impl Iterator<Item = (&'a Key, &'a Head)> {
        self.tombstones
            .skip_known(&self.keys, start, end)
            .map(|(key, versions)| (key, versions.head()))
    }

    /// The keys of `[start, end)` that had a version in memory at `revision`, a deletion perhaps, and that version's revision.
    pub(crate) fn range_at<'a>(
        &'a self,
        start: &'a [u8],
        end: Option<&'a [u8]>,
        revision: u64,
    ) -> impl Iterator<Item = (&'a Key, u64)> {
        let keys = self.keys.range(start, end);
        keys.filter_map(move |(key, versions)| Some((key, versions.at(revision)?)))
    }

    /// The keys of `[start, end)` that existed at `revision`, each with the revision of its version then. Only for
    /// keyspaces, which never fold.
    pub(crate) fn live_range_at<'a>(
        &'a self,
        start: &'a [u8],
        end: Option<&'a [u8]>,
        revision: u64,
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], u64)> {
        self.keys.range(start, end).filter_map(move |(key, versions)| {
            let stamp = versions.stamp_at(revision).filter(|stamp| stamp.is_live())?;
            (!self.hides(key, revision)).then_some((&key[..], stamp.revision()))
        })
    }

    /// All keys of `[start, end)` in memory, each with the revision of its version at `revision` if it existed then, and
    /// with its newest version.
    pub(crate) fn all_at<'a>(
        &'a self,
        start: &'a [u8],
        end: Option<&'a [u8]>,
        revision: u64,
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], Option<u64>, &'a Head)> {
        self.keys.range(start, end).map(move |(key, versions)| {
            let stamp = versions
                .stamp_at(revision)
                .filter(|stamp| stamp.is_live() && !self.hides(key, revision));
            (&key[..], stamp.map(|stamp| stamp.revision()), versions.head())
        })
    }

    /// Notes which versions nobody sees at `floor` or above, the first `rows_max` to have died. They stay until they are swept.
    pub(crate) fn condemn(&mut self, floor: u64, rows_max: u64) {
        for mut dead in (0..rows_max).map_while(|_| self.dying.pop_dead(floor)) {
            if dead.revision == UNKNOWN_REVISION {
                let versions = self.keys.get(&dead.key).map(|(_, versions)| versions);
                dead.revision = versions
                    .and_then(|it| it.at(dead.died_at - 1))
                    .unwrap_or_default();
            }
            self.dead.push(dead);
            self.condemned += 1;
        }
    }

    /// Condemns the values that were replaced or deleted up to `revision`. The deletions themselves stay.
    pub(crate) fn condemn_replaced(&mut self, revision: u64) {
        for replaced in self.dying.pop_replaced(revision) {
            self.dead.push(replaced);
            self.condemned += 1;
        }
    }

    /// Drops condemned versions until at most `left_max` are left or at least `rows_max` were visited, and names them.
    pub(crate) fn sweep(&mut self, left_max: Amount, rows_max: u64) -> Vec<(u64, Key)> {
        let (mut gone, mut visited) = (Vec::new(), 0);
        while (gone.len().max(visited) as u64) < rows_max
            && let Some(swept) = self.dead.sweep(left_max)
        {
            visited += swept.len();
            swept.iter().for_each(|dead| self.remove(dead, &mut gone));
        }
        self.versions -= gone.len() as u64;
        self.condemned -= gone.len() as u64;
        gone
    }

    /// Whether there is a version that nobody sees at `floor` or above.
    pub(crate) fn has_dead(&self, floor: u64) -> bool {
        self.dead.amount().rows > 0 || self.dying.has_dead(floor)
    }

    /// How many versions nobody sees at `floor` or above, with all that are condemned.
    pub(crate) fn dead_at(&self, floor: u64) -> u64 {
        self.condemned + self.dying.dead_at(floor).rows
    }

    /// All versions that the sweep has not visited yet.
    pub(crate) fn stored(&self) -> Amount {
        Amount::of(self.live_keys, self.live_bytes) + self.dying.amount() + self.dead.amount()
    }

    /// The superseded ones that are still visible at `floor` or above.
    pub(crate) fn history(&self, floor: u64) -> Amount {
        self.dying.amount() - self.dying.dead_at(floor)
    }

    /// Those that nobody sees at `floor` or above.
    pub(crate) fn garbage(&self, floor: u64) -> Amount {
        self.dead.amount() + self.dying.dead_at(floor)
    }

    /// The floor at which the first of the old versions that are visible at `floor` becomes garbage.
    pub(crate) fn first_death_above(&self, floor: u64) -> Option<u64> {
        self.dying.first_death_above(floor)
    }

    /// Whether `revision`, which must be above the floor, has deleted a key.
    pub(crate) fn has_deletion_at(&self, revision: u64) -> bool {
        self.dying.has_deletion_at(revision)
    }

    /// How many versions are condemned and not swept yet.
    pub(crate) fn condemned(&self) -> u64 {
        self.condemned
    }

    /// How many versions are recorded: as many rows as a checkpoint's file holds.
    pub(crate) fn versions(&self) -> u64 {
        self.versions
    }

    /// About how much memory the index takes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let versions = self.versions.saturating_sub_signed(self.folded_versions);
        self.resident.bytes + versions.saturating_sub(self.resident.rows) * VERSION_BYTES
    }

    /// The part of a whole index that no compaction frees.
    pub(crate) fn live_memory_bytes(&self) -> u64 {
        self.key_memory_bytes() * self.live_keys
    }

    pub(crate) fn live_keys(&self) -> u64 {
        self.live_keys
    }

    /// Bytes of the keys that exist and their values.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// The sum over the live versions of [`head_fingerprint`].
    pub(crate) fn rows_sum(&self) -> u64 {
        self.print_sum
    }

    pub(crate) fn fingerprint(&self, print: Fingerprint) -> Fingerprint {
        print.number(self.live_keys).number(self.print_sum)
    }

    fn versions_of(&self, key: &[u8]) -> Option<&Versions> {
        self.keys.get(key).map(|(_, versions)| versions)
    }

    /// Takes out a version, if it is still there, and with a deletion all before it. See also [`SHIFTED_MAX`].
    fn remove(&mut self, dead: &Dying, gone: &mut Vec<(u64, Key)>) {
        let Some(versions) = self.keys.get_mut(&dead.key) else {
            return;
        };
        let end = versions.count_below(dead.revision + 1);
        let start = match dead.is_deletion() || end > SHIFTED_MAX {
            true => 0,
            false => versions.count_below(dead.revision),
        };
        versions.remove(start..end, |revision| gone.push((revision, dead.key.clone())));
        if versions.head().mod_revision == dead.revision {
            gone.push((dead.revision, dead.key.clone()));
            self.keys.remove(&dead.key);
            self.resident -= resident(&dead.key);
        }
    }

    pub(super) fn count(&mut self, key: &[u8], head: &Head, sign: i64) {
        if !head.is_live() {
            return;
        }
        let (bytes, print) = weight_of(key, head);
        self.live_keys = self.live_keys.wrapping_add_signed(sign);
        self.live_bytes = self.live_bytes.wrapping_add_signed(sign * bytes as i64);
        let print = print as i64;
        self.print_sum = self.print_sum.wrapping_add_signed(print.wrapping_mul(sign));
    }
}

/// The versions that nobody will see from a new one's revision on: the one before it, and itself if it is a deletion. An earlier
/// deletion has been dying since it was recorded.
fn ended_by(key: &Key, head: &Head, superseded: Option<Head>) -> impl Iterator<Item = Dying> {
    let deletion = Some(*head).filter(|head| !head.is_live());
    let ended = superseded.filter(Head::is_live).into_iter().chain(deletion);
    ended.map(|version| Dying {
        revision: version.mod_revision,
        died_at: head.mod_revision,
        key: key.clone(),
        value_len: version.value_len,
    })
}

pub(super) fn resident(key: &Key) -> Amount {
    Amount {
        rows: 1,
        bytes: KEY_BYTES + key.heap_bytes(),
    }
}

/// What a key counts for with its newest version: bytes of key and value, and its part of the fingerprint.
fn weight_of(key: &[u8], head: &Head) -> (u64, u64) {
    match head.is_live() {
        true => (
            key.len() as u64 + u64::from(head.value_len),
            head_fingerprint(key, head),
        ),
        false => (0, 0),
    }
}

/// A fingerprint of a key and its newest version.
pub(crate) fn head_fingerprint(key: &[u8], head: &Head) -> u64 {
    Fingerprint::new()
        .bytes(key)
        .number(head.mod_revision)
        .number(head.create_revision)
        .number(head.version)
        .number(u64::from(head.value_len))
        .number(u64::from(head.value_crc))
        .finish()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn head(revision: u64, version: u64) -> Head {
        let row = Row {
            create_revision: 1,
            version,
            value: bytes::Bytes::from_static(b"val"),
            lease: 0,
            ordinal: 0,
            expiry: None,
        };
        Head::new(revision, &row)
    }

    impl KeyIndex {
        fn record(&mut self, key: &[u8], head: Head) {
            self.succeed(key, |_| head);
        }

        fn split_off(&mut self, key: &[u8]) -> KeyIndex {
            let (mut divided, stored) = (DividedIndex::at(key), self.stored());
            let dead = self.dead_at(u64::MAX);
            while self.divide(key, &mut divided, 2) {
                assert_eq!((self.stored(), self.dead_at(u64::MAX)), (stored, dead));
            }
            self.split_divided(key, &mut divided)
        }
    }

    fn index(changes: &[(&str, u64)]) -> KeyIndex {
        let mut index = KeyIndex::default();
        for (at, (key, version)) in changes.iter().enumerate() {
            index.record(key.as_bytes(), head(at as u64 + 1, *version));
        }
        index
    }

    fn reclaim(index: &mut KeyIndex, floor: u64) -> Vec<(u64, Key)> {
        index.condemn(floor, u64::MAX);
        index.sweep(Amount::NONE, u64::MAX)
    }

    fn names(gone: Vec<(u64, Key)>) -> Vec<u64> {
        gone.into_iter().map(|(revision, _)| revision).collect()
    }

    #[test]
    fn many_at_a_time_are_recorded_as_one_by_one() {
        const SEED: u64 = 7;
        println!("seed {SEED}");
        let mut chance = crate::seed::SplitMix64::new(SEED);
        let mut change = |revision| {
            (
                Key::from(&[chance.below(20) as u8][..]),
                head(revision, chance.below(3)),
            )
        };
        let heads: Vec<_> = (1..=500).map(&mut change).collect();
        let (mut singly, mut together) = (KeyIndex::default(), KeyIndex::default());
        heads.iter().for_each(|(key, head)| singly.record(key, *head));
        heads
            .chunks(150)
            .for_each(|chunk| together.record_all(chunk.to_vec()));
        for floor in 0..=500 {
            assert_eq!(together.rows_sum(), singly.rows_sum());
            assert_eq!(
                reclaim(&mut together, floor),
                reclaim(&mut singly, floor),
                "floor {floor}"
            );
        }
    }

    #[test]
    fn each_revision_sees_its_version() {
        let index = index(&[("a", 1), ("a", 2), ("b", 1), ("a", 0), ("a", 1)]);
        let seen: Vec<_> = (0..=6)
            .map(|revision| index.revision_at(b"a", revision))
            .collect();
        assert_eq!(seen, [None, Some(1), Some(2), Some(2), Some(4), Some(5), Some(5)]);
        assert_eq!(index.revision_at(b"absent", 9), None);
        assert_eq!(
            (index.versions(), index.live_keys(), index.live_bytes()),
            (5, 2, 8)
        );
    }

    #[test]
    fn the_dead_leave_in_order_and_the_visible_stay() {
        let mut index = index(&[("a", 1), ("a", 2), ("b", 1), ("a", 0), ("a", 1), ("b", 0)]);
        assert_eq!(names(reclaim(&mut index, 1)), []);
        assert!(!index.has_dead(1) && index.has_dead(2));
        assert_eq!(names(reclaim(&mut index, 2)), [1]);
        assert!(!index.has_dead(2));
        assert_eq!(names(reclaim(&mut index, 5)), [2, 4]);
        assert_eq!(index.revision_at(b"a", 5), Some(5));
        let mut gone = names(reclaim(&mut index, 6));
        gone.sort();
        assert_eq!(gone, [3, 6]);
        assert_eq!(index.head(b"b"), None);
        let has_older = index.keys.range(&[], None).any(|(_, own)| own.older().len() > 0);
        assert!(!has_older && index.dying.is_empty());
        assert_eq!((index.versions(), index.live_keys()), (1, 1));
    }

    /// The sweep may come to a deletion before it comes round to what that deleted.
    #[test]
    fn a_deletion_takes_what_it_deleted_with_it() {
        let mut index = KeyIndex::default();
        index.record(b"a", head(1, 1));
        index.record(b"b", head(2, 1));
        index.record(b"b", head(3, 2));
        assert_eq!(names(reclaim(&mut index, 3)), [2]);
        index.record(b"a", head(1_000, 0));
        index.record(b"a", head(2_000, 1));
        index.condemn(1_500, u64::MAX);
        assert_eq!(names(index.sweep(Amount::of(1, 100), u64::MAX)), [1, 1_000]);
        assert_eq!((index.revision_at(b"a", 1_500), index.condemned()), (None, 0));
        let upper = index.clone().split_off(b"a");
        assert_eq!((upper.versions(), upper.condemned()), (2, 0));
        assert_eq!(names(index.sweep(Amount::NONE, u64::MAX)), []);
    }

    #[test]
    fn the_condemned_go_with_their_keys() {
        let mut lower = index(&[("a", 1), ("b", 1), ("a", 2), ("b", 2), ("b", 3)]);
        lower.condemn(5, u64::MAX);
        let upper = lower.split_off(b"b");
        assert_eq!((lower.condemned(), upper.condemned()), (1, 2));
        assert_eq!(names(upper.clone().sweep(Amount::NONE, u64::MAX)), [2, 4]);
        lower.absorb(upper);
        assert_eq!(names(lower.sweep(Amount::NONE, u64::MAX)), [1, 2, 4]);
        assert_eq!((lower.versions(), lower.condemned()), (2, 0));
    }

    /// Replicas forget at different times; none of them may show more than another.
    #[test]
    fn a_history_ends_where_reads_end() {
        let mut index = index(&[("a", 1), ("a", 2), ("b", 1), ("a", 0), ("a", 1), ("b", 0)]);
        let shown = |index: &KeyIndex, key: &str, floor| index.revisions_above(key.as_bytes(), floor);
        assert_eq!(shown(&index, "a", 0), [5, 4, 2, 1]);
        assert_eq!(shown(&index, "b", 0), [6, 3]);
        let seen = |index: &KeyIndex, key: &str, floor| {
            let deletions = [4, 6];
            let mut shown = shown(index, key, floor);
            shown.retain(|revision| *revision > floor || !deletions.contains(revision));
            shown
        };
        for floor in 0..=6 {
            let before: Vec<_> = ["a", "b", "absent"].map(|key| seen(&index, key, floor)).into();
            reclaim(&mut index, floor);
            let after: Vec<_> = ["a", "b", "absent"].map(|key| seen(&index, key, floor)).into();
            assert_eq!(before, after, "floor {floor}");
        }
        assert_eq!(seen(&index, "a", 6), [5]);
        assert_eq!(seen(&index, "b", 6), [0; 0], "deleted, and that is forgotten");
    }

    #[test]
    fn the_fingerprint_is_that_of_what_is_live() {
        let print = |index: &KeyIndex| index.fingerprint(Fingerprint::new()).finish();
        let mut deleted = index(&[("b", 1), ("a", 1), ("b", 0)]);
        let mut never = KeyIndex::default();
        never.record(b"a", head(2, 1));
        assert_eq!(print(&deleted), print(&never));
        reclaim(&mut deleted, 9);
        assert_eq!(print(&deleted), print(&never));
        never.record(b"a", head(3, 2));
        assert_ne!(print(&deleted), print(&never));
    }

    #[test]
    fn a_range_that_runs_backwards_is_empty() {
        let index = index(&[("a", 1), ("b", 1), ("c", 0), ("d", 1)]);
        let keys = |start: &str, end: Option<&str>| {
            let range = index.live_range(start.as_bytes(), end.map(str::as_bytes));
            range.map(|(key, _)| key[0] as char).collect::<String>()
        };
        assert_eq!(keys("", None), "abd");
        assert_eq!(keys("b", Some("d")), "b");
        assert_eq!(keys("d", Some("a")), "");
        assert_eq!(keys("a", Some("a")), "");
    }

    #[test]
    fn a_sweep_that_begins_amid_the_versions_of_a_hot_key_shifts_none() {
        let mut index = KeyIndex::default();
        index.record(b"a", head(5_000, 1));
        index.record(b"a", head(5_001, 2));
        reclaim(&mut index, 5_001);
        let mut hot = KeyIndex::default();
        (1..=10_000).for_each(|revision| hot.record(b"hot", head(revision, revision)));
        index.absorb(hot);
        index.condemn(9_990, u64::MAX);
        assert!(
            names(index.sweep(Amount::NONE, u64::MAX))
                .into_iter()
                .eq(1..9_990)
        );
        assert!(matches!(index.versions_of(b"hot"), Some(Versions::Long(long)) if long.1.capacity() <= 40));
    }

    #[test]
    fn what_is_visible_and_its_size_do_not_depend_on_the_sweep() {
        for seed in 0..8 {
            let mut chance = crate::seed::SplitMix64::new(seed);
            let (mut index, mut floor) = (KeyIndex::default(), 0);
            let mut model = BTreeMap::<[u8; 1], Vec<Head>>::new();
            for revision in 1..=6_000 {
                let key = [chance.below(1 << seed) as u8];
                let head = Head {
                    value_len: 1 << chance.below(20),
                    ..head(revision, chance.below(200))
                };
                index.record(&key, head);
                model.entry(key).or_default().push(head);
                if !chance.one_in(100) {
                    continue;
                }
                floor += chance.below(revision - floor) / 8;
                index.condemn(floor, chance.below(300));
                index.sweep(index.stored().percent(chance.below(40)), chance.below(300));
                let upper = index.split_off(&key);
                index.absorb(upper);
                let mut retained = Amount::NONE;
                for (key, heads) in &model {
                    let (past, later) =
                        heads.split_at(heads.partition_point(|head| head.mod_revision <= floor));
                    for head in past.last().filter(|head| head.is_live()).into_iter().chain(later) {
                        assert!(index.has(key, head.mod_revision), "seed {seed}");
                        retained += Amount::of(1, 1 + u64::from(head.value_len));
                    }
                }
                assert_eq!(index.stored() - index.garbage(floor), retained, "seed {seed}");
                assert_eq!(
                    index.versions() - index.dead_at(floor),
                    retained.rows,
                    "seed {seed}"
                );
            }
        }
    }
}
