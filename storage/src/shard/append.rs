//! Appends: puts whose keys the shard chooses, in the order in which they become visible.
//!
//! An appended key is its prefix, `~` and a number of 16 hexadecimal digits. The number comes from a hybrid clock: the
//! leader's Unix time, or one more than the shard's *append floor* if that is higher. Until then the put names the last
//! key of that form, the *placeholder*. So the shard that holds the end of the prefix's appended keys takes the
//! appends, and limits and routing need no case of their own.
//!
//! A list takes one number. Its appends follow its other actions, and those of each prefix count up from that number,
//! so a session remembers all keys in eight bytes. A prepared part takes its number when it is resolved, and leaves it
//! under its appends' *receipts*, which are request ids.
//!
//! What must hold: the floor is at least the number of every key that was ever appended in the shard's range,
//! or that a restore or an import has brought there. Splits, merges, entity moves and backups carry it, and
//! deleting keys does not lower it. An ordinary put of a key of that form leaves it alone, and an append
//! never replaces such a key.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use super::command::{Action, KeyRun, Mutation, Operation, Put};
use super::machine::{Refusal, State};
use super::request_ids::without_appends;
use super::rules::Rules;
use super::session::{Effect, Remembered};
use super::store::ShardStore;
use super::ttl::Stamp;

/// What follows the prefix in the key of an append. The SDK has the same bytes.
const PLACEHOLDER: &[u8] = b"~ffffffffffffffff";
/// The numbers that one millisecond has.
const NUMBERS_PER_MS: u64 = 1 << 16;
/// Keeps a wrong clock from using up the numbers.
const CLOCK_MS_MAX: u64 = 1 << 46;
/// An imported key counts only if its number is at most a hundred years ahead, so that no client can use them
/// up either.
const KEY_AHEAD_MAX: u64 = super::ttl::TTL_MS_MAX * NUMBERS_PER_MS;
/// The same for another shard's floor. An import may have raised that to the limit above, and it must still
/// count after further appends, with the gap of a restore, and by a slower clock.
const FLOOR_AHEAD_MAX: u64 = 2 * KEY_AHEAD_MAX;
/// What a list skips if one of its keys is taken. Keys that were appended elsewhere cluster at the start of
/// each millisecond, and one such step leaves a cluster.
const TAKEN_NUMBERS: u64 = 4_099;
/// What a forced recovery skips: about a minute of the clock.
const LOST_NUMBERS: u64 = 1 << 32;

/// Makes a put an append. Wire-identical to `godwit.v1.Append`.
#[derive(Clone, PartialEq, Message)]
pub struct Append {
    /// Empty, or a request id under which the shard remembers the list's number.
    #[prost(bytes = "bytes", tag = "1")]
    pub receipt: Bytes,
    /// Set in a prepared part: the lowest number that it can get.
    #[prost(uint64, tag = "2")]
    pub number_min: u64,
}

impl Put {
    /// The prefix, if this is an append.
    pub fn appended_prefix(&self) -> Option<&[u8]> {
        self.append.as_ref()?;
        self.key.strip_suffix(PLACEHOLDER)
    }

    /// The keys that an append can get.
    pub fn appended_keys(&self) -> Option<KeyRun> {
        self.appended_keys_from(self.append.as_ref()?.number_min)
    }

    /// Whether it is an append that lacks its placeholder, or has a field that appends do not take.
    pub(super) fn is_malformed_append(&self) -> bool {
        self.append.as_ref().is_some_and(|append| {
            self.appended_prefix().is_none() || append.number_min != 0 || self.lease != 0 || self.reads()
        })
    }

    fn appended_keys_from(&self, number: u64) -> Option<KeyRun> {
        Some(KeyRun {
            start: key_of(self.appended_prefix()?, number),
            end: KeyRun::single(&self.key).end,
        })
    }
}

impl Mutation {
    /// Whether it has a field that means something only under [`Rules::V9`].
    pub fn needs_appends(&self) -> bool {
        let carries = |ids: &Bytes| without_appends(ids).len() < ids.len();
        self.entity.as_ref().is_some_and(|it| carries(&it.request_ids))
            || self.operation.as_ref().is_some_and(|operation| match operation {
                Operation::SkipRevisions(skip) => skip.append_floor != 0,
                other => other.puts().any(|put| put.append.is_some()),
            })
    }

    /// Replicas of older releases do not see those fields, so they mean nothing in an entry of earlier rules.
    pub(super) fn clear_appends(&mut self) {
        if let Some(entity) = &mut self.entity {
            entity.request_ids = without_appends(&entity.request_ids).into();
        }
        match &mut self.operation {
            Some(Operation::SkipRevisions(skip)) => skip.append_floor = 0,
            Some(operation) => operation.change_puts(|put| put.append = None),
            None => {}
        }
    }
}

impl Stamp {
    /// Makes later appends sort after a key that a restore or an import puts in this entry.
    pub fn note_imported_key(&mut self, key: &[u8]) {
        let number = plausible_number(key, number_at(self.unix_ms));
        self.append_floor = self.append_floor.max(number.unwrap_or(0));
    }
}

impl State {
    /// The keys that an append can get from now on. All others are no obstacle to it.
    pub(super) fn keys_ahead(&self, put: &Put) -> Option<KeyRun> {
        put.appended_keys_from(self.append_floor + 1)
    }

    /// Refuses an append whose key would lie below the shard, because that begins among the prefix's future keys.
    pub(super) fn check_append(&self, put: &Put) -> Result<(), Refusal> {
        let is_below = |prefix| key_of(prefix, self.next_number()) < self.range.start;
        if put.is_malformed_append() || put.appended_prefix().is_some_and(is_below) {
            return Err(Refusal::Invalid);
        }
        let receipt = put.append.as_ref().map_or(&[][..], |it| &it.receipt[..]);
        self.request_ids.admit(receipt, 0).map(drop)
    }

    /// Whether a split at `key` would leave a prepared append without a key in its shard.
    pub(super) fn divides_prepared_append(&self, key: &[u8]) -> bool {
        let parts = self.intents.parts().values();
        let mut spans = parts.flat_map(|part| appends(&part.writes).filter_map(|put| self.keys_ahead(put)));
        spans.any(|span| span.start != key && span.contains(key))
    }

    /// Narrows the locks of a part's appends to keys that do not exist yet.
    pub(super) fn prepare_appends(&mut self, writes: &mut [Action]) {
        let number_min = self.next_number();
        for append in super::put::puts_mut(writes).filter_map(|put| put.append.as_mut()) {
            append.number_min = number_min;
            self.append_floor = number_min - 1;
        }
    }

    /// Stores the appends of a list whose other actions have run, and returns its number, or 0 if it has none. `before`
    /// is the shard's revision before the list.
    pub(super) fn append(&mut self, list: &[Action], before: u64) -> u64 {
        if appends(list).next().is_none() {
            return 0;
        }
        let (mut number, revision) = (self.next_number(), self.revision.max(before + 1));
        while self.rules >= Rules::V10
            && numbered(list, number).any(|(_, _, key)| self.is_taken(&key, before))
        {
            number += TAKEN_NUMBERS;
        }
        for (put, own, key) in numbered(list, number) {
            self.append_floor = self.append_floor.max(own);
            self.keys.exempt_from_listed(&key);
            self.put_at(revision, &Put { key, ..put.clone() });
            let (succeeded, now_ms) = (true, self.request_clock_ms());
            let effect = Effect::Appended { succeeded, number };
            let receipt = put.append.as_ref().map_or(&[][..], |it| &it.receipt[..]);
            self.request_ids
                .remember(receipt, now_ms, Remembered { effect, revision });
        }
        number
    }

    /// Whether a key exists, or was deleted after `before`: a key changes once in a revision.
    fn is_taken(&mut self, key: &[u8], before: u64) -> bool {
        self.keys.exempt_from_listed(key);
        self.keys.live(key).is_some()
            || self.keys.head(key).is_some_and(|head| head.mod_revision > before)
            || self.keys.hides(key, u64::MAX) && !self.keys.hides(key, before)
    }

    /// Before [`Rules::V10`], every put of a key with a number raises the floor.
    pub(super) fn note_stored_key(&mut self, key: &[u8]) {
        if self.rules < Rules::V10
            && let Some(number) = plausible_number(key, self.clock_number())
        {
            self.raise_append_floor(number);
        }
    }

    pub(super) fn raise_append_floor(&mut self, number: u64) {
        if self.rules >= Rules::V9 && number <= self.clock_number() + FLOOR_AHEAD_MAX {
            self.append_floor = self.append_floor.max(number);
        }
    }

    /// After a forced recovery: readers may have seen keys that are lost, and would miss new ones below those.
    pub(super) fn skip_lost_appends(&mut self) {
        if self.append_floor > 0 {
            self.append_floor = self.next_number() + LOST_NUMBERS;
        }
    }

    fn next_number(&self) -> u64 {
        self.clock_number().max(self.append_floor + 1)
    }

    fn clock_number(&self) -> u64 {
        number_at(self.ttl_clock.unix_ms)
    }
}

impl ShardStore {
    /// No appended key that the shard has ever held has a higher number.
    pub fn append_floor(&self) -> u64 {
        self.shared.read().state.append_floor
    }
}

pub(super) fn appends(list: &[Action]) -> impl Iterator<Item = &Put> {
    list.iter()
        .filter_map(Action::put)
        .filter(|put| put.append.is_some())
}

/// The appends of a list that takes `number`, each with its own number and its key.
fn numbered(list: &[Action], number: u64) -> impl Iterator<Item = (&Put, u64, Bytes)> {
    let mut counts: BTreeMap<&[u8], u64> = BTreeMap::new();
    appends(list).map(move |put| {
        let prefix = put.appended_prefix().unwrap_or_default();
        let count = counts.entry(prefix).or_default();
        let own = number + *count;
        *count += 1;
        (put, own, key_of(prefix, own))
    })
}

fn number_at(unix_ms: u64) -> u64 {
    unix_ms.min(CLOCK_MS_MAX) * NUMBERS_PER_MS
}

fn plausible_number(key: &[u8], clock_number: u64) -> Option<u64> {
    number_in(key).filter(|number| *number <= clock_number + KEY_AHEAD_MAX)
}

fn key_of(prefix: &[u8], number: u64) -> Bytes {
    [prefix, format!("~{number:016x}").as_bytes()].concat().into()
}

fn number_in(key: &[u8]) -> Option<u64> {
    let suffix = key.get(key.len().checked_sub(PLACEHOLDER.len())?..)?;
    u64::from_str_radix(str::from_utf8(suffix.strip_prefix(b"~")?).ok()?, 16).ok()
}
