//! Writes of pages, held back until they can go to the file side by side.
//!
//! redb writes a page at a time, and the last hundred of those that it has appended in no order. Given to the system as they come,
//! each is a call of its own, and what a sync finds is frayed at both ends: some twenty requests to the disk, however small it is.
//! So whole blocks wait here, and leave in the order of their offsets, neighbours in one call.
//!
//! What must hold: a read sees every write that returned before it began, held or not. So a block is let go only after the file has
//! it, and one that the file refused stays. Nothing here is durable, or even known to the system: whoever syncs writes out first.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::{fmt, io};

use bytes::Bytes;

use crate::disk::BlockFile;

/// What is held, and replaced, as one: redb's smallest page.
const BLOCK_BYTES: u64 = 4096;
/// The most blocks in one call, which are copied for it: few enough for a processor's own cache.
const RUN_BLOCKS_MAX: usize = 64;
/// Fewer neighbours than these are strays.
const RUN_BLOCKS_MIN: usize = 16;

/// A block's offset in the file, and its bytes.
type Block = (u64, Bytes);

/// A file, and the blocks that are yet to be written to it. All writes must lie within the file's length.
pub(crate) struct Gather {
    file: Arc<dyn BlockFile>,
    /// Never locked while the file is waited for: readers come by here.
    held: Mutex<BTreeMap<u64, Bytes>>,
    /// Locked by who writes out, so that a block's older bytes cannot overtake its newer ones.
    writing: Mutex<()>,
}

impl Gather {
    pub(crate) fn new(file: Arc<dyn BlockFile>) -> Self {
        Self {
            file,
            held: Mutex::default(),
            writing: Mutex::default(),
        }
    }

    /// The file without what is held.
    pub(crate) fn file(&self) -> &dyn BlockFile {
        &*self.file
    }

    /// Takes `bytes` for `offset`. What is not whole blocks is written at once.
    pub(crate) fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if !offset.is_multiple_of(BLOCK_BYTES) || !(bytes.len() as u64).is_multiple_of(BLOCK_BYTES) {
            if !self.held_within(offset, bytes.len()).is_empty() {
                self.write_out(0)?;
            }
            return self.file.write(offset, bytes);
        }
        let offsets = (offset..).step_by(BLOCK_BYTES as usize);
        for (offset, block) in offsets.zip(bytes.chunks(BLOCK_BYTES as usize)) {
            let block = Bytes::copy_from_slice(block);
            self.held().insert(offset, block);
        }
        Ok(())
    }

    /// Fills `out` from `offset`, as if all had been written.
    pub(crate) fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        // Before the file is read: a block that leaves meanwhile would be in neither.
        let held = self.held_within(offset, out.len());
        let blocks = (offset + out.len() as u64).div_ceil(BLOCK_BYTES) - offset / BLOCK_BYTES;
        // Where all is held the file has a hole, as a rule, for which the system would fill pages with zeros, and more ahead.
        if (held.len() as u64) < blocks {
            self.file.read(offset, out)?;
        }
        for (at, block) in held {
            let shared = at.max(offset)..(at + BLOCK_BYTES).min(offset + out.len() as u64);
            out[counted_from(offset, &shared)].copy_from_slice(&block[counted_from(at, &shared)]);
        }
        Ok(())
    }

    /// Cuts or grows the file.
    pub(crate) fn set_len(&self, len: u64) -> io::Result<()> {
        self.write_out(0)?;
        self.file.set_len(len)
    }

    /// Writes what is held, but for the last `kept_bytes` of it, whose neighbours may be yet to come. Answers with the bytes
    /// that it left.
    pub(crate) fn write_out(&self, kept_bytes: u64) -> io::Result<u64> {
        self.write_runs(kept_bytes, 0)
    }

    /// The same, but stray blocks stay as well while they are at most `stray_bytes_max`; the answer does not count them. Each
    /// would be a request to the disk, and most are redb's own pages, which it soon reads and writes again.
    pub(crate) fn write_runs(&self, kept_bytes: u64, stray_bytes_max: u64) -> io::Result<u64> {
        let _writing = self.writing.lock().expect("no panic under this lock");
        let (due, left) = {
            let held = self.held();
            let left = held.len().min((kept_bytes / BLOCK_BYTES) as usize);
            (cloned(held.iter().take(held.len() - left)), left)
        };
        let mut joined = Vec::new();
        let runs = due.chunk_by(|(before, _), (next, _)| before + BLOCK_BYTES == *next);
        let is_stray = |run: &&[Block]| run.len() < RUN_BLOCKS_MIN;
        let stray_bytes = runs.clone().filter(is_stray).flatten().count() as u64 * BLOCK_BYTES;
        let runs = runs.filter(|run| stray_bytes > stray_bytes_max || !is_stray(run));
        for run in runs.flat_map(|run| run.chunks(RUN_BLOCKS_MAX)) {
            joined.clear();
            joined.reserve(run.len() * BLOCK_BYTES as usize);
            run.iter().for_each(|(_, block)| joined.extend_from_slice(block));
            self.file.write(run[0].0, &joined)?;
            self.let_go(run);
        }
        Ok(left as u64 * BLOCK_BYTES)
    }

    /// Forgets blocks that the file has, but not what has taken their place since.
    fn let_go(&self, written: &[Block]) {
        let mut held = self.held();
        for (offset, block) in written {
            if held.get(offset).is_some_and(|now| now.as_ptr() == block.as_ptr()) {
                held.remove(offset);
            }
        }
    }

    /// The held blocks that have some of the `len` bytes at `offset`.
    fn held_within(&self, offset: u64, len: usize) -> Vec<Block> {
        let first = offset - offset % BLOCK_BYTES;
        cloned(self.held().range(first..offset.saturating_add(len as u64)))
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<u64, Bytes>> {
        self.held.lock().expect("no panic under this lock")
    }
}

impl fmt::Debug for Gather {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gather")
            .field("file", &self.file)
            .finish_non_exhaustive()
    }
}

fn cloned<'h>(blocks: impl Iterator<Item = (&'h u64, &'h Bytes)>) -> Vec<Block> {
    blocks.map(|(offset, block)| (*offset, block.clone())).collect()
}

/// Where `offsets` of the file lie in bytes that begin at `origin`.
fn counted_from(origin: u64, offsets: &Range<u64>) -> Range<usize> {
    (offsets.start - origin) as usize..(offsets.end - origin) as usize
}

#[cfg(test)]
mod tests {
    use std::sync::{OnceLock, Weak};

    use super::*;
    use crate::seed::SplitMix64;

    const BLOCK: usize = BLOCK_BYTES as usize;
    const BLOCKS: usize = 16;

    type Hook = Box<dyn FnOnce(&Gather) -> io::Result<()> + Send>;

    /// A file in memory that notes its writes, and lets another thread's work happen in the middle of a call.
    #[derive(Default)]
    struct Watched {
        bytes: Mutex<Vec<u8>>,
        /// The first block of each, and how many.
        writes: Mutex<Vec<(u64, usize)>>,
        above: OnceLock<Weak<Gather>>,
        /// Runs after the next read, or before the next write.
        meanwhile: Mutex<Option<Hook>>,
    }

    impl Watched {
        fn during_next_call(&self, hook: impl FnOnce(&Gather) -> io::Result<()> + Send + 'static) {
            *self.meanwhile.lock().unwrap() = Some(Box::new(hook));
        }

        fn interrupt(&self) -> io::Result<()> {
            let hook = self.meanwhile.lock().unwrap().take();
            hook.map_or(Ok(()), |hook| hook(&self.above.get().unwrap().upgrade().unwrap()))
        }
    }

    impl fmt::Debug for Watched {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("Watched")
        }
    }

    impl BlockFile for Watched {
        fn len(&self) -> io::Result<u64> {
            Ok(self.bytes.lock().unwrap().len() as u64)
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
            out.copy_from_slice(&self.bytes.lock().unwrap()[offset as usize..][..out.len()]);
            self.interrupt()
        }

        fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
            self.interrupt()?;
            self.bytes.lock().unwrap()[offset as usize..][..bytes.len()].copy_from_slice(bytes);
            let blocks = (offset / BLOCK_BYTES, bytes.len() / BLOCK);
            self.writes.lock().unwrap().push(blocks);
            Ok(())
        }

        fn set_len(&self, len: u64) -> io::Result<()> {
            self.bytes.lock().unwrap().resize(len as usize, 0);
            Ok(())
        }

        fn sync_data(&self) -> io::Result<()> {
            Ok(())
        }
    }

    fn gather() -> (Arc<Watched>, Arc<Gather>) {
        let file = Arc::new(Watched::default());
        let gather = Arc::new(Gather::new(file.clone()));
        file.above.set(Arc::downgrade(&gather)).unwrap();
        gather.set_len((BLOCKS * BLOCK) as u64).unwrap();
        (file, gather)
    }

    fn first_byte(gather: &Gather) -> u8 {
        let mut byte = [0];
        gather.read(0, &mut byte).unwrap();
        byte[0]
    }

    #[test]
    fn neighbours_leave_in_one_call_and_the_last_wait_for_theirs() {
        let (file, gather) = gather();
        let write = |block: u64| gather.write(block * BLOCK_BYTES, &[1; BLOCK]).unwrap();
        [5, 3, 9, 0, 4, 7, 3].into_iter().for_each(write);
        assert_eq!(gather.write_out(2 * BLOCK_BYTES).unwrap(), 2 * BLOCK_BYTES);
        [8, 6].into_iter().for_each(write);
        assert_eq!(gather.write_out(0).unwrap(), 0);
        assert_eq!(*file.writes.lock().unwrap(), [(0, 1), (3, 3), (6, 4)]);
    }

    #[test]
    fn it_reads_as_a_file_that_was_written_at_once() {
        (0..8).for_each(use_at_random);
    }

    fn use_at_random(seed: u64) {
        println!("seed {seed}");
        let mut chance = SplitMix64::new(seed);
        let (file, gather) = gather();
        let mut plain = vec![0; BLOCKS * BLOCK];
        for step in 0..500 {
            let unit = [1, BLOCK][chance.below(4).min(1) as usize];
            let units = (plain.len() / unit) as u64;
            let start = chance.below(units);
            let end = start + 1 + chance.below((units - start).min(units / 4));
            let (start, end) = (start as usize * unit, end as usize * unit);
            match chance.below(16) {
                0 => drop(gather.write_runs(start as u64, end as u64 / 2).unwrap()),
                1 => {
                    gather.set_len(end as u64).unwrap();
                    gather.set_len(plain.len() as u64).unwrap();
                    plain[end..].fill(0);
                }
                2..9 => {
                    (start..end).for_each(|at| plain[at] = (step + at % 251) as u8);
                    gather.write(start as u64, &plain[start..end]).unwrap();
                }
                _ => {
                    let mut out = vec![0; end - start];
                    gather.read(start as u64, &mut out).unwrap();
                    assert!(out == plain[start..end], "step {step}: {start}..{end}");
                }
            }
        }
        gather.write_out(0).unwrap();
        assert!(*file.bytes.lock().unwrap() == plain);
    }

    #[test]
    fn a_block_that_leaves_while_it_is_read_is_seen() {
        let (file, gather) = gather();
        gather.write(0, &[1; BLOCK]).unwrap();
        file.during_next_call(|gather| gather.write_out(0).map(drop));
        let mut out = [0; BLOCK + 1];
        gather.read(0, &mut out).unwrap();
        assert_eq!((out[0], file.writes.lock().unwrap().len()), (1, 1));
    }

    #[test]
    fn a_block_is_seen_while_it_leaves_and_what_replaces_it_meanwhile_stays() {
        let (file, gather) = gather();
        gather.write(0, &[1; BLOCK]).unwrap();
        file.during_next_call(|gather| {
            assert_eq!(first_byte(gather), 1);
            gather.write(0, &[2; BLOCK])
        });
        gather.write_out(0).unwrap();
        assert_eq!(first_byte(&gather), 2);
        gather.write_out(0).unwrap();
        assert_eq!(file.bytes.lock().unwrap()[0], 2);
    }

    #[test]
    fn a_block_that_the_file_refuses_stays() {
        let (file, gather) = gather();
        gather.write(0, &[1; BLOCK]).unwrap();
        file.during_next_call(|_| Err(io::ErrorKind::StorageFull.into()));
        gather.write_out(0).unwrap_err();
        assert_eq!(first_byte(&gather), 1);
        gather.write_out(0).unwrap();
        assert_eq!(file.bytes.lock().unwrap()[0], 1);
    }

    #[test]
    fn what_is_held_is_not_read_from_the_file() {
        let (file, gather) = gather();
        gather.write(0, &[1; BLOCK]).unwrap();
        file.during_next_call(|_| Err(io::Error::other("the file was read")));
        assert_eq!(first_byte(&gather), 1);
    }

    #[test]
    fn strays_stay_until_they_are_too_many() {
        let (file, gather) = gather();
        gather.set_len(100 * BLOCK_BYTES).unwrap();
        let write = |block: u64| gather.write(block * BLOCK_BYTES, &[1; BLOCK]).unwrap();
        (10..).take(RUN_BLOCKS_MIN).chain([1, 3]).for_each(write);
        gather.write_runs(0, 2 * BLOCK_BYTES).unwrap();
        assert_eq!(*file.writes.lock().unwrap(), [(10, RUN_BLOCKS_MIN)]);
        write(4);
        gather.write_runs(0, 2 * BLOCK_BYTES).unwrap();
        assert_eq!(file.writes.lock().unwrap()[1..], [(1, 1), (3, 2)]);
    }
}
