//! A new file in which blocks of zeros stay holes.
//!
//! redb's pages are powers of two, so a value of 64 KiB leaves half of its page as zeros. Skipping them saves that space
//! without a change of format. A block that was ever written is always written again.

use std::io;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use crate::disk::BlockFile;

const BLOCK_BYTES: usize = 4096;

/// Wraps a file that is still empty.
#[derive(Debug)]
pub(crate) struct SparseFile {
    file: Box<dyn BlockFile>,
    /// A bit for each block that may hold anything but zeros.
    written: Mutex<Vec<u8>>,
}

impl SparseFile {
    pub(crate) fn new(file: Box<dyn BlockFile>) -> Self {
        Self {
            file,
            written: Mutex::default(),
        }
    }

    /// The parts of `bytes` that must be written. Marks their blocks.
    fn runs(&self, offset: usize, bytes: &[u8]) -> Vec<Range<usize>> {
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        let blocks = offset / BLOCK_BYTES..(offset + bytes.len()).div_ceil(BLOCK_BYTES);
        if written.len() * 8 < blocks.end {
            written.resize(blocks.end.div_ceil(8), 0);
        }
        let mut runs: Vec<Range<usize>> = Vec::new();
        for block in blocks {
            let [start, end] =
                [block, block + 1].map(|at| (at * BLOCK_BYTES).saturating_sub(offset).min(bytes.len()));
            let (marks, mark) = (&mut written[block / 8], 1 << (block % 8));
            if *marks & mark != 0 || bytes[start..end] != [0; BLOCK_BYTES] {
                *marks |= mark;
                match runs.last_mut() {
                    Some(run) if run.end == start => run.end = end,
                    _ => runs.push(start..end),
                }
            }
        }
        runs
    }
}

impl BlockFile for SparseFile {
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut end = 0;
        for run in self.runs(usize::try_from(offset).map_err(io::Error::other)?, bytes) {
            end = run.end;
            self.file.write(offset + run.start as u64, &bytes[run])?;
        }
        // Zeros beyond the end still have to grow the file.
        if end < bytes.len() && self.len()? < offset + bytes.len() as u64 {
            self.file.write(offset + end as u64, &bytes[end..])?;
        }
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn taken_bytes(&self) -> io::Result<u64> {
        self.file.taken_bytes()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_in_turn(&self) -> io::Result<()> {
        self.file.sync_in_turn()
    }

    fn uncache(&self, offsets: Range<u64>) {
        self.file.uncache(offsets);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, OpenMode};
    use crate::seed::SplitMix64;
    use crate::sim_disk::SimDisk;

    fn create(disk: &SimDisk) -> SparseFile {
        SparseFile::new(disk.open("/file".as_ref(), OpenMode::CreateNew).unwrap())
    }

    #[test]
    fn the_unused_half_of_a_page_is_not_written() {
        let (disk, mut page) = (SimDisk::new(1), vec![7; 65_600]);
        let file = create(&disk);
        page.resize(128 << 10, 0);
        file.set_len(1 << 20).unwrap();
        file.write(0, &page).unwrap();
        assert_eq!(disk.stats().bytes_written, 68 << 10);
    }

    #[test]
    fn reads_return_what_was_written() {
        for seed in 0..50 {
            let (disk, mut chance) = (SimDisk::new(seed), SplitMix64::new(seed));
            let (file, mut model) = (create(&disk), Vec::new());
            for _ in 0..20 {
                let offset = chance.below(40) as usize * BLOCK_BYTES / 2;
                let mut bytes = vec![0; 1 + chance.below(20_000) as usize];
                let at = chance.below(bytes.len() as u64) as usize;
                bytes[at] = chance.below(3) as u8;
                file.write(offset as u64, &bytes).unwrap();
                model.resize(model.len().max(offset + bytes.len()), 0);
                model[offset..][..bytes.len()].copy_from_slice(&bytes);
                let mut read = vec![1; file.len().unwrap() as usize];
                file.read(0, &mut read).unwrap();
                assert!(read == model, "seed {seed}");
            }
        }
    }
}
