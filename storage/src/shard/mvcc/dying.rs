//! The versions that nobody will see any more once the floor has come so far, in the order in which that happens.
//!
//! There is one for each superseded version that is still retained, so what one takes counts. They lie in pieces: a queue that
//! doubles would hold room for as many again.

use std::collections::VecDeque;

use super::amount::Amount;
use super::key::Key;

/// Entries in one piece.
const PIECE: usize = 1_024;

/// A version that nobody sees once the floor reaches `died_at`: the revision that superseded it, or its own if it is a deletion.
#[derive(Debug, Clone)]
pub(in crate::shard) struct Dying {
    pub(in crate::shard) revision: u64,
    pub(in crate::shard) died_at: u64,
    pub(in crate::shard) key: Key,
    pub(in crate::shard) value_len: u32,
}

impl Dying {
    pub(in crate::shard) fn amount(&self) -> Amount {
        Amount::of(1, self.key.len() as u64 + u64::from(self.value_len))
    }

    pub(in crate::shard) fn is_deletion(&self) -> bool {
        self.revision == self.died_at
    }
}

/// The dying, ascending in `died_at`.
#[derive(Debug, Clone, Default)]
pub(in crate::shard) struct DyingQueue {
    /// None of them is empty.
    pieces: VecDeque<Piece>,
    /// With that of `halves`.
    amount: Amount,
    /// While a split divides it: what has left `pieces`, below its key and above. Nothing is pushed or popped meanwhile.
    halves: Vec<DyingQueue>,
}

#[derive(Debug, Clone)]
struct Piece {
    versions: VecDeque<Queued>,
    amount: Amount,
}

/// A [`Dying`] version, and the deletion that ended it, if any. The fields are repeated so that the flag fits their padding.
#[derive(Debug, Clone)]
struct Queued {
    revision: u64,
    died_at: u64,
    key: Key,
    value_len: u32,
    has_deletion: bool,
}

impl Queued {
    fn new(dying: Dying) -> Self {
        Self {
            revision: dying.revision,
            died_at: dying.died_at,
            key: dying.key,
            value_len: dying.value_len,
            has_deletion: false,
        }
    }

    fn is_deleted_by(&self, next: &Dying) -> bool {
        next.is_deletion()
            && next.value_len == 0
            && next.died_at == self.died_at
            && next.key == self.key
            && !self.has_deletion
    }

    fn amount(&self) -> Amount {
        let rows = 1 + u64::from(self.has_deletion);
        Amount::of(rows, rows * self.key.len() as u64 + u64::from(self.value_len))
    }

    fn into_versions(self) -> impl Iterator<Item = Dying> {
        let version = Dying {
            revision: self.revision,
            died_at: self.died_at,
            key: self.key,
            value_len: self.value_len,
        };
        let deletion = self.has_deletion.then(|| Dying {
            revision: version.died_at,
            value_len: 0,
            ..version.clone()
        });
        std::iter::once(version).chain(deletion)
    }
}

impl Piece {
    fn is_dead(&self, floor: u64) -> bool {
        self.versions.back().is_some_and(|last| last.died_at <= floor)
    }

    fn dead_at(&self, floor: u64) -> Amount {
        if self.is_dead(floor) {
            return self.amount;
        }
        let dead = self.versions.iter().take_while(|dying| dying.died_at <= floor);
        dead.map(Queued::amount).sum()
    }
}

impl DyingQueue {
    pub(in crate::shard) fn push(&mut self, dying: Dying) {
        let amount = dying.amount();
        self.amount += amount;
        match self.pieces.back_mut() {
            Some(piece) if piece.versions.len() < PIECE => {
                match piece.versions.back_mut() {
                    Some(last) if last.is_deleted_by(&dying) => last.has_deletion = true,
                    _ => piece.versions.push_back(Queued::new(dying)),
                }
                piece.amount += amount;
            }
            _ => self.pieces.push_back(Piece {
                versions: VecDeque::from([Queued::new(dying)]),
                amount,
            }),
        }
    }

    /// The next one that is dead at `floor`.
    pub(in crate::shard) fn pop_dead(&mut self, floor: u64) -> Option<Dying> {
        let piece = self.pieces.front_mut()?;
        let mut versions = piece
            .versions
            .pop_front_if(|dying| dying.died_at <= floor)?
            .into_versions();
        let dead = versions.next()?;
        versions.for_each(|deletion| piece.versions.push_front(Queued::new(deletion)));
        piece.amount -= dead.amount();
        self.amount -= dead.amount();
        if piece.versions.is_empty() {
            self.pieces.pop_front();
        }
        Some(dead)
    }

    /// Takes all that are dead at `floor`, except the deletions.
    pub(in crate::shard) fn pop_replaced(&mut self, floor: u64) -> Vec<Dying> {
        let dead = std::iter::from_fn(|| self.pop_dead(floor));
        let (deletions, replaced): (Vec<_>, _) = dead.partition(Dying::is_deletion);
        if !deletions.is_empty() {
            let amount = deletions.iter().map(Dying::amount).sum();
            let versions = deletions.into_iter().map(Queued::new).collect();
            self.pieces.push_front(Piece { versions, amount });
            self.amount += amount;
        }
        replaced
    }

    /// Whether [`DyingQueue::pop_dead`] would give one.
    pub(in crate::shard) fn has_dead(&self, floor: u64) -> bool {
        let first = self.pieces.front().and_then(|piece| piece.versions.front());
        first.is_some_and(|dying| dying.died_at <= floor)
            || self.halves.iter().any(|half| half.has_dead(floor))
    }

    /// How much [`DyingQueue::pop_dead`] would give.
    pub(in crate::shard) fn dead_at(&self, floor: u64) -> Amount {
        let dead = self.pieces.iter().map(|piece| piece.dead_at(floor));
        let divided = self.halves.iter().map(|half| half.dead_at(floor));
        dead.take_while(|amount| amount.rows > 0).chain(divided).sum()
    }

    pub(in crate::shard) fn amount(&self) -> Amount {
        self.amount
    }

    /// The lowest `died_at` above `floor`.
    pub(in crate::shard) fn first_death_above(&self, floor: u64) -> Option<u64> {
        let divided = self
            .halves
            .iter()
            .filter_map(|half| half.first_death_above(floor));
        if let Some(first) = divided.min() {
            return Some(first);
        }
        let piece = self.pieces.partition_point(|piece| piece.is_dead(floor));
        let versions = &self.pieces.get(piece)?.versions;
        let first = versions.get(versions.partition_point(|dying| dying.died_at <= floor))?;
        Some(first.died_at)
    }

    /// Whether `revision` has deleted a key.
    pub(in crate::shard) fn has_deletion_at(&self, revision: u64) -> bool {
        let first = self
            .pieces
            .partition_point(|piece| piece.is_dead(revision.saturating_sub(1)));
        let versions = self.pieces.range(first..).flat_map(|piece| &piece.versions);
        let mut versions = versions.take_while(|it| it.died_at <= revision);
        versions.any(|it| it.died_at == revision && (it.has_deletion || it.revision == revision))
            || self.halves.iter().any(|half| half.has_deletion_at(revision))
    }

    fn into_versions(self) -> impl Iterator<Item = Dying> {
        self.pieces
            .into_iter()
            .flat_map(|piece| piece.versions)
            .flat_map(Queued::into_versions)
    }

    /// Does the work of [`Self::split_off`] for one piece, and changes no answer. False if none was left.
    pub(in crate::shard) fn divide(&mut self, key: &[u8]) -> bool {
        let Some(piece) = self.pieces.pop_front() else {
            return false;
        };
        self.halves.resize_with(2, Self::default);
        for dying in piece.versions.into_iter().flat_map(Queued::into_versions) {
            let half = usize::from(*dying.key >= *key);
            self.halves[half].push(dying);
        }
        true
    }

    /// Those of the keys from `key` on, which are taken out.
    pub(in crate::shard) fn split_off(&mut self, key: &[u8]) -> DyingQueue {
        while self.divide(key) {}
        let mut halves = std::mem::take(&mut self.halves).into_iter();
        *self = halves.next().unwrap_or_default();
        halves.next().unwrap_or_default()
    }

    /// Takes in those of another queue, each in its place.
    pub(in crate::shard) fn absorb(&mut self, other: DyingQueue) {
        if other.pieces.is_empty() {
            return;
        }
        let own = std::mem::take(self).into_versions();
        let (mut own, mut other) = (own.peekable(), other.into_versions().peekable());
        while let (Some(one), Some(another)) = (own.peek(), other.peek()) {
            let next = match one.died_at <= another.died_at {
                true => own.next(),
                false => other.next(),
            };
            next.into_iter().for_each(|dying| self.push(dying));
        }
        own.chain(other).for_each(|dying| self.push(dying));
    }

    #[cfg(test)]
    pub(in crate::shard) fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dying(died_at: u64) -> Dying {
        let name = if died_at.is_multiple_of(3) { "b" } else { "a" };
        Dying {
            revision: 0,
            died_at,
            key: Key::from(name.as_bytes()),
            value_len: 0,
        }
    }

    fn drained(mut queue: DyingQueue) -> Vec<u64> {
        std::iter::from_fn(|| queue.pop_dead(u64::MAX))
            .map(|dying| dying.died_at)
            .collect()
    }

    #[test]
    fn the_dead_come_out_in_order_over_pieces() {
        let mut queue = DyingQueue::default();
        let count = PIECE as u64 * 3 + 7;
        (1..=count).for_each(|died_at| queue.push(dying(died_at)));
        assert!(!queue.has_dead(0) && queue.has_dead(1));
        assert!(queue.pop_dead(0).is_none());
        let early = PIECE as u64 + 5;
        assert_eq!(
            [0, early, u64::MAX].map(|floor| queue.dead_at(floor).rows),
            [0, early, count]
        );
        for died_at in 1..=early {
            assert_eq!(queue.pop_dead(early).map(|dying| dying.died_at), Some(died_at));
        }
        assert!(queue.pop_dead(early).is_none() && !queue.has_dead(early));
        queue.push(dying(count + 1));
        assert!(drained(queue).into_iter().eq(early + 1..=count + 1));
    }

    #[test]
    fn a_deletion_shares_the_entry_of_the_version_that_it_ends() {
        let mut queue = DyingQueue::default();
        for revision in [2, 5] {
            queue.push(Dying { revision, ..dying(5) });
        }
        assert_eq!((queue.pieces[0].versions.len(), size_of::<Queued>()), (1, 64));
        queue.push(dying(7));
        assert_eq!(queue.dead_at(5), Amount::of(2, 2));
        assert!(
            std::iter::from_fn(|| queue.pop_dead(5))
                .map(|dead| dead.revision)
                .eq([2, 5])
        );
    }

    #[test]
    fn a_split_parts_the_keys_and_keeps_the_order() {
        let mut queue = DyingQueue::default();
        (1..=10).for_each(|died_at| queue.push(dying(died_at)));
        let upper = queue.split_off(b"b");
        assert_eq!(drained(upper), [3, 6, 9]);
        assert_eq!(drained(queue), [1, 2, 4, 5, 7, 8, 10]);
        assert!(DyingQueue::default().is_empty());
    }

    #[test]
    fn two_queues_become_one_in_order() {
        let of = |numbers: &[u64]| {
            let mut queue = DyingQueue::default();
            numbers.iter().for_each(|died_at| queue.push(dying(*died_at)));
            queue
        };
        let mut queue = of(&[1, 5, 9]);
        queue.absorb(of(&[2, 5, 6, 11, 12]));
        assert_eq!(drained(queue), [1, 2, 5, 5, 6, 9, 11, 12]);
    }
}
