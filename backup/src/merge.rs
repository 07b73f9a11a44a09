//! A shard's runs, from a whole chain, as one: its pairs in key order.
//!
//! Of a key's versions the one of the newest run holds; where that is a deletion, the key is left out. In memory is one
//! frame of each run, whatever the shard's size. No file stays open: a long chain has more runs than a process may have files
//! open.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque},
    path::PathBuf,
};

use bytes::Bytes;
use client::{KeyRange, KeyValue};

use super::{
    chain::{Backup, Chain},
    format::{FormatError, Frame, FrameReader},
    manifest::{Content, Shard, intersection},
};

/// Why a run cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("{} {source}", path.display())]
pub struct ReadRunError {
    path: PathBuf,
    source: FormatError,
}

/// What a shard held at the newest revision of a chain: its pairs in key order, until the first error.
pub struct Merged {
    /// The older before the newer.
    runs: Vec<RunReader>,
    /// The first key of each run that has one left; of runs with the same key the newest first.
    heads: BinaryHeap<Reverse<(Bytes, Reverse<usize>)>>,
    /// Ranges that a backup holds whole, each with the number of earlier runs, which do not count there.
    replaced: Vec<(KeyRange, usize)>,
}

impl Merged {
    /// Of the shard with this place in [`Chain::shards`].
    pub fn open(chain: &Chain, shard: usize) -> Result<Self, ReadRunError> {
        Self::of_range(chain, &chain.shards()[shard].range())
    }

    pub(super) fn of_range(chain: &Chain, range: &KeyRange) -> Result<Self, ReadRunError> {
        let Some(unavailable) = chain.unavailable().filter(|it| it.ranges.overlaps(range)) else {
            return Self::of_layers(chain.layers(), range);
        };
        if unavailable.ranges.covers(range) {
            return Self::of_layers(&[], range);
        }
        let mut merged = Self::of_layers(chain.layers(), range)?;
        // What older backups have there is of another instant.
        let lost = unavailable.ranges.iter();
        merged.replaced.extend(lost.map(|lost| (lost, usize::MAX)));
        Ok(merged)
    }

    pub(super) fn of_layers(layers: &[Backup], range: &KeyRange) -> Result<Self, ReadRunError> {
        let (mut runs, mut replaced) = (Vec::new(), Vec::new());
        for backup in layers {
            for shard in backup.manifest.overlapping(range) {
                if shard.content == Content::Whole && intersection(shard, range) == *range {
                    runs.clear();
                    replaced.clear();
                } else if shard.content == Content::Whole {
                    replaced.push((shard.range(), runs.len()));
                }
                for number in 0..shard.runs.len() {
                    runs.push(RunReader::open(backup.path(shard), shard, number, range)?);
                }
            }
        }
        let mut merged = Self {
            heads: BinaryHeap::with_capacity(runs.len()),
            runs,
            replaced,
        };
        (0..merged.runs.len()).for_each(|run| merged.note_head(run));
        Ok(merged)
    }

    /// The newest version of the next key, which may be a deletion; `None`: there are no more.
    pub(super) fn next_version(&mut self) -> Result<Option<KeyValue>, ReadRunError> {
        while let Some((run, newest)) = self.pop()? {
            while self
                .heads
                .peek()
                .is_some_and(|Reverse((key, _))| *key == newest.key)
            {
                self.pop()?;
            }
            let is_replaced = self
                .replaced
                .iter()
                .any(|(range, runs)| run < *runs && range.contains(&newest.key));
            if !is_replaced {
                return Ok(Some(newest));
            }
        }
        Ok(None)
    }

    fn pop(&mut self) -> Result<Option<(usize, KeyValue)>, ReadRunError> {
        let Some(Reverse((_, Reverse(run)))) = self.heads.pop() else {
            return Ok(None);
        };
        let version = self.runs[run].pop()?;
        self.note_head(run);
        Ok(version.map(|version| (run, version)))
    }

    fn note_head(&mut self, run: usize) {
        if let Some(head) = self.runs[run].frame.front() {
            self.heads.push(Reverse((head.key.clone(), Reverse(run))));
        }
    }
}

impl Iterator for Merged {
    type Item = Result<KeyValue, ReadRunError>;

    fn next(&mut self) -> Option<Self::Item> {
        std::iter::from_fn(|| self.next_version().transpose())
            .find(|version| !version.as_ref().is_ok_and(|version| version.version == 0))
    }
}

/// A run that is being read.
struct RunReader {
    path: PathBuf,
    number: usize,
    /// Where its next frame begins.
    offset: u64,
    /// Where the next run begins, or the file ends.
    end: u64,
    /// Other keys are skipped.
    range: KeyRange,
    /// Empty only when nothing is left.
    frame: VecDeque<KeyValue>,
}

impl RunReader {
    fn open(path: PathBuf, shard: &Shard, number: usize, range: &KeyRange) -> Result<Self, ReadRunError> {
        let mut reader = Self {
            path,
            number,
            offset: shard.runs[number].offset,
            end: shard
                .runs
                .get(number + 1)
                .map_or(shard.file_bytes, |next| next.offset),
            range: range.clone(),
            frame: VecDeque::new(),
        };
        if shard.start < range.start {
            reader.seek().map_err(|source| reader.failed(source))?;
        }
        reader.fill()?;
        Ok(reader)
    }

    /// A binary search for the range's first frame. Without it, each shard that was split off since this backup
    /// would decode the run from its start.
    fn seek(&mut self) -> Result<(), FormatError> {
        let offsets = FrameReader::open_at(&self.path, self.offset)?.offsets(self.end)?;
        // A damaged frame only makes the read start earlier.
        let before = offsets.partition_point(|at| {
            self.read_frame(*at).is_ok_and(|(frame, _)| {
                frame
                    .versions
                    .first()
                    .is_some_and(|first| first.key <= self.range.start)
            })
        });
        self.offset = offsets[..before].last().copied().unwrap_or(self.offset);
        Ok(())
    }

    fn pop(&mut self) -> Result<Option<KeyValue>, ReadRunError> {
        let first = self.frame.pop_front();
        self.fill()?;
        Ok(first)
    }

    fn fill(&mut self) -> Result<(), ReadRunError> {
        while self.frame.is_empty() && self.offset < self.end {
            let (frame, next) = self
                .read_frame(self.offset)
                .map_err(|source| self.failed(source))?;
            let is_past = |last: &KeyValue| !self.range.end.is_empty() && last.key >= self.range.end;
            self.offset = if frame.versions.last().is_some_and(is_past) {
                self.end
            } else {
                next
            };
            self.frame = frame.versions.into();
            self.frame.retain(|version| self.range.contains(&version.key));
        }
        Ok(())
    }

    /// The frame at an offset, and where the next one begins.
    fn read_frame(&self, at: u64) -> Result<(Frame, u64), FormatError> {
        let mut reader = FrameReader::open_at(&self.path, at)?;
        let frame = reader
            .next()?
            .filter(|frame| frame.versions.is_empty() || frame.run as usize == self.number);
        let what = "another run than the manifest says";
        Ok((frame.ok_or(FormatError::Damaged { at, what })?, reader.at()))
    }

    fn failed(&self, source: FormatError) -> ReadRunError {
        ReadRunError {
            path: self.path.clone(),
            source,
        }
    }
}

#[cfg(test)]
mod tests {
    use client::KeyRange;

    use super::super::{
        format::FrameWriter,
        manifest::{Base, Manifest, Shard, file_name},
    };
    use super::*;

    /// Keys with their values; no value is a deletion.
    type Contents = [(&'static str, Option<&'static str>)];

    fn backup(folder: PathBuf, base: Option<Base>, revisions: (u64, u64), runs: &[&Contents]) -> Backup {
        std::fs::create_dir(&folder).unwrap();
        let mut writer = FrameWriter::create(&folder.join(file_name(1))).unwrap();
        for run in runs {
            writer.begin_run().unwrap();
            for (key, value) in *run {
                let version = KeyValue {
                    key: (*key).into(),
                    value: value.unwrap_or_default().into(),
                    version: value.is_some().into(),
                    ..KeyValue::default()
                };
                writer.push(version).unwrap();
            }
        }
        let written = writer.finish(revisions.1).unwrap();
        let mut manifest = Manifest::new("a".to_owned(), "c".to_owned(), 0, base);
        manifest.shards = vec![Shard::new(1, &KeyRange::all(), revisions, written)];
        let manifest = manifest.write(&folder).unwrap();
        Backup { folder, manifest }
    }

    #[test]
    fn the_newest_version_of_each_key_is_left() {
        let temp = tempfile::tempdir().unwrap();
        let full: [&Contents; 3] = [
            &[("a", Some("1")), ("b", Some("1")), ("c", Some("1"))],
            &[("a", Some("2")), ("b", None)],
            &[("d", Some("1")), ("e", Some("1"))],
        ];
        let full = backup(temp.path().join("full"), None, (0, 5), &full);
        let pairs = |backups: &[&Backup]| {
            let chain = Chain::new(backups.iter().map(|at| (*at).clone()).collect()).unwrap();
            let pairs = Merged::open(&chain, 0).unwrap().map(Result::unwrap);
            let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
            let pairs = pairs.map(|pair| format!("{}={}", text(pair.key), text(pair.value)));
            pairs.collect::<Vec<_>>()
        };
        assert_eq!(pairs(&[&full]), ["a=2", "c=1", "d=1", "e=1"]);
        let none = backup(
            temp.path().join("none"),
            Some(full.manifest.as_base()),
            (5, 5),
            &[],
        );
        assert_eq!(pairs(&[&full, &none]), ["a=2", "c=1", "d=1", "e=1"]);
        let next: [&Contents; 2] = [&[("b", Some("3")), ("e", None)], &[("a", None), ("z", Some(""))]];
        let next = backup(
            temp.path().join("next"),
            Some(full.manifest.as_base()),
            (5, 9),
            &next,
        );
        assert_eq!(pairs(&[&full, &next]), ["b=3", "c=1", "d=1", "z="]);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn no_file_stays_open_between_two_frames() {
        let temp = tempfile::tempdir().unwrap();
        let folder = temp.path().canonicalize().unwrap();
        let runs: [&Contents; 2] = [&[("a", Some("1"))], &[("b", Some("1"))]];
        let full = backup(folder.join("full"), None, (0, 5), &runs);
        let mut pairs = Merged::open(&Chain::new(vec![full]).unwrap(), 0).unwrap();
        pairs.next().unwrap().unwrap();
        let open = std::fs::read_dir("/proc/self/fd").unwrap();
        let open = open.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
        assert_eq!(open.filter(|file| file.starts_with(&folder)).count(), 0);
    }
}
