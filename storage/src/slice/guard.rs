//! The check that no step visits more than two slices. Only a simulation with debug assertions makes it.
//!
//! A step is one hold of a shard's lock, or all of one [`from_memory`](crate::shard::from_memory). The collections count
//! what is taken from them, so work that knows nothing of slices is checked too: the keys of the index, of its folded
//! base, of a lease and of the TTL table, the rows of the memtable after a revision, and each deletion that is recorded.
//! A split or merge counts the tables that it copies.
//!
//! Puts and lookups are not counted, since a request names them. Nor is the sweep, which has its own batches. Other work
//! with a bound of its own says so with `allow`.

use std::cell::Cell;

use super::SIMULATED_KEYS_MAX;

/// Any step may visit this many. Tiny slices do not shrink what a request names, nor the first try of a short read.
pub const FLOOR_KEYS: usize = 256;

thread_local! {
    static VISITED: Cell<usize> = const { Cell::new(0) };
    static ALLOWED: Cell<usize> = const { Cell::new(0) };
}

#[inline]
pub(crate) fn begin_step() {
    if cfg!(debug_assertions) {
        VISITED.set(0);
        ALLOWED.set(0);
    }
}

/// Lets the present step visit so many more keys.
#[inline]
pub(crate) fn allow(keys: usize) {
    if cfg!(debug_assertions) {
        ALLOWED.set(ALLOWED.get().saturating_add(keys));
    }
}

/// Exempts what follows until the next lock is taken. The caller holds none, and is on no runtime's thread.
#[inline]
pub(crate) fn end_step() {
    allow(usize::MAX);
}

/// Counts a key, and panics if it is one too many, so that the backtrace names the work.
#[inline]
pub(crate) fn visit() {
    visit_many(1);
}

/// The same for a pass over a whole table.
#[inline]
pub(crate) fn visit_many(keys: usize) {
    if cfg!(debug_assertions)
        && let Some(keys_max) = SIMULATED_KEYS_MAX.get()
    {
        VISITED.set(VISITED.get() + keys);
        let visited = VISITED.get().saturating_sub(ALLOWED.get());
        assert!(
            visited <= FLOOR_KEYS || visited <= 2 * keys_max(),
            "one step has visited {visited} keys, where a slice has {}; RUST_BACKTRACE=1 shows which",
            keys_max()
        );
    }
}

/// Counts each key of an ordered set. Unlike with [`Iterator::inspect`], the last is found without passing the others.
pub(crate) struct Counted<I>(pub(crate) I);

impl<I: DoubleEndedIterator> Iterator for Counted<I> {
    type Item = I::Item;

    fn next(&mut self) -> Option<I::Item> {
        self.0.next().inspect(|_| visit())
    }

    fn last(mut self) -> Option<I::Item> {
        self.next_back()
    }
}

impl<I: DoubleEndedIterator> DoubleEndedIterator for Counted<I> {
    fn next_back(&mut self) -> Option<I::Item> {
        self.0.next_back().inspect(|_| visit())
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use std::panic::catch_unwind;

    use super::*;
    use crate::slice::simulate;

    fn passes(allowed: usize, visits: usize) -> bool {
        begin_step();
        allow(allowed);
        catch_unwind(|| (0..visits).for_each(|_| visit())).is_ok()
    }

    #[test]
    fn a_step_may_visit_two_slices_or_the_floor_and_what_it_is_allowed() {
        assert!(passes(0, 100_000), "only simulations are checked");
        simulate(|| 2);
        assert!(passes(0, FLOOR_KEYS) && !passes(0, FLOOR_KEYS + 1));
        assert!(passes(9, FLOOR_KEYS + 9) && !passes(9, FLOOR_KEYS + 10));
        simulate(|| 500);
        assert!(passes(0, 1_000) && !passes(0, 1_001));
        SIMULATED_KEYS_MAX.set(None);
    }
}
