//! Incremental backups by comparison, for shards whose history does not reach back to the base.

use client::{KeyRange, KeyValue};

use crate::chain::Chain;
use crate::merge::{Merged, ReadRunError};

/// A merge join of a scan with the base's pairs. Without a base, every pair differs.
pub(crate) struct Comparison {
    base: Option<Merged>,
    head: Option<KeyValue>,
}

impl Comparison {
    pub(crate) fn open(base: Option<&Chain>, range: &KeyRange) -> Result<Self, ReadRunError> {
        let base = base.map(|chain| Merged::of_range(chain, range)).transpose()?;
        let mut comparison = Self { base, head: None };
        comparison.advance()?;
        Ok(comparison)
    }

    /// Takes the scan's next pair, or its end, and passes the differences up to there to `write`.
    pub(crate) fn push<E: From<ReadRunError>>(
        &mut self,
        pair: Option<KeyValue>,
        mut write: impl FnMut(KeyValue) -> Result<(), E>,
    ) -> Result<(), E> {
        while let Some(gone) = self
            .head
            .take_if(|old| pair.as_ref().is_none_or(|new| old.key < new.key))
        {
            write(KeyValue {
                key: gone.key,
                ..KeyValue::default()
            })?;
            self.advance()?;
        }
        let Some(pair) = pair else { return Ok(()) };
        if let Some(old) = self.head.take_if(|old| old.key == pair.key) {
            self.advance()?;
            if old == pair {
                return Ok(());
            }
        }
        write(pair)
    }

    fn advance(&mut self) -> Result<(), ReadRunError> {
        self.head = self.base.as_mut().and_then(Iterator::next).transpose()?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::error::Error;
    use std::path::Path;

    use bytes::Bytes;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::format::FrameWriter;
    use crate::manifest::{Content, Manifest, Shard, file_name};

    type Pairs = BTreeMap<Bytes, KeyValue>;

    fn key(rng: &mut StdRng) -> Bytes {
        vec![rng.random_range(1..60u8)].into()
    }

    /// A backup with random shard boundaries and frames of three pairs, which omits unchanged shards.
    fn back_up(rng: &mut StdRng, pairs: &Pairs, base: Option<&Chain>, folder: &Path) {
        std::fs::create_dir(folder).unwrap();
        let named = base.map(|chain| chain.latest().manifest.as_base());
        let mut manifest = Manifest::new(folder.display().to_string(), "c".to_owned(), 0, named);
        let mut cuts = BTreeSet::from_iter((0..rng.random_range(0..4)).map(|_| key(rng)));
        if let Some(base) = base.filter(|_| rng.random()) {
            cuts = BTreeSet::from_iter(base.shards()[1..].iter().map(|shard| shard.start.clone()));
        }
        let mut start = Bytes::new();
        for (id, end) in (1..).zip(cuts.into_iter().chain([Bytes::new()])) {
            let range = KeyRange {
                start: std::mem::replace(&mut start, end.clone()),
                end,
            };
            let is_in_range = |pair: &&KeyValue| range.contains(&pair.key);
            if let Some(base) = base
                && base.shards().iter().any(|shard| shard.range() == range)
                && (Merged::of_range(base, &range).unwrap().map(Result::unwrap))
                    .eq(pairs.values().filter(is_in_range).cloned())
            {
                manifest.sparse = true;
                continue;
            }
            let base = base.filter(|_| rng.random_range(0..4) > 0);
            let mut comparison = Comparison::open(base, &range).unwrap();
            let mut writer = FrameWriter::with_frames_of(80, &folder.join(file_name(id))).unwrap();
            writer.begin_run().unwrap();
            let scan = pairs.values().filter(is_in_range);
            for pair in scan.cloned().map(Some).chain([None]) {
                comparison
                    .push::<Box<dyn Error>>(pair, |version| Ok(writer.push(version)?))
                    .unwrap();
            }
            manifest.shards.push(Shard {
                content: base.map_or(Content::Whole, |_| Content::Differences),
                ..Shard::new(id, &range, (0, 9), writer.finish(9).unwrap())
            });
        }
        manifest.write(folder).unwrap();
    }

    #[test]
    fn a_chain_leads_to_the_newest_pairs_whatever_the_boundaries() {
        for seed in 0..24 {
            let (rng, temp) = (&mut StdRng::seed_from_u64(seed), tempfile::tempdir().unwrap());
            let (mut pairs, mut folders, mut base) = (Pairs::new(), Vec::new(), None);
            for mod_revision in 1..8 {
                for _ in 0..[25, 25, 1, 0][rng.random_range(0..4)] {
                    pairs.remove(&key(rng));
                    let key = key(rng);
                    pairs.insert(
                        key.clone(),
                        KeyValue {
                            key,
                            mod_revision,
                            version: 1,
                            ..KeyValue::default()
                        },
                    );
                }
                folders.push(temp.path().join(mod_revision.to_string()));
                back_up(rng, &pairs, base.as_ref(), folders.last().unwrap());
                let chain = crate::verify(&folders).unwrap().chain;
                let found = (0..chain.shards().len()).flat_map(|shard| Merged::open(&chain, shard).unwrap());
                assert!(
                    found.map(Result::unwrap).eq(pairs.values().cloned()),
                    "seed {seed}"
                );
                let (mut merged, scratch) = (chain.clone(), tempfile::tempdir().unwrap());
                merged.merge_with_fan_in(2, scratch.path()).unwrap();
                let found = Merged::of_range(&merged, &KeyRange::all()).unwrap();
                assert!(merged.layers().len() <= 3);
                assert!(
                    found.map(Result::unwrap).eq(pairs.values().cloned()),
                    "seed {seed}, merged in passes"
                );
                base = Some(Chain::ending_with(chain.latest()).unwrap());
            }
        }
    }
}
