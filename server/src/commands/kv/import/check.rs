//! The first pass of `kv import`, which reads the whole input, so that a faulty one is refused before any write.

use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{BuildHasher, Hash, RandomState};
use std::io::{self, BufWriter, Cursor, Read, Seek, Write};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Expiry};
use ml::table::{Reporter, find_name};
use tempfile::SpooledTempFile;

use super::fields::RowError;
use super::rows::{Record, Records, Source, in_line};
use crate::VerbError;
use crate::input::{self, STDIN};
use crate::output::notice;
use crate::text::counted;

/// A shorter pipe needs no temporary directory, which a container with a read-only root lacks.
const PIPE_MEMORY_BYTES_MAX: u64 = 16 << 20;
const BUCKETS: usize = 64;
const BUCKET_MEMORY_BYTES_MAX: usize = 256 << 10;

/// Rows that leave no key of their own.
#[derive(Default)]
pub(crate) struct Counts {
    /// Those with the key of an earlier row.
    pub(crate) replaced: u64,
    pub(crate) leased: u64,
    pub(crate) expired: u64,
}

/// Returns the input from its start, and says what the import leaves out. Of a pipe it keeps a temporary copy.
pub(crate) async fn check(
    destinations: &mut Destinations<'_>,
    entity: Option<&str>,
    source: &Source,
) -> Result<(Box<dyn Read + Send>, Counts), VerbError> {
    let args = &source.args;
    let (stream, kept) = open_twice(&args.file).map_err(VerbError::in_file(&args.file))?;
    let mut records = Records::open(stream, entity, source, Reporter::stderr())?;
    let (mut counts, mut repeats) = (Counts::default(), Repeats::new());
    let temporary = std::env::temp_dir();
    while let Some(mut record) = records.next()? {
        if record.is_leased {
            counts.leased += 1;
            continue;
        }
        let resolved = destinations.resolve(&mut record).await;
        resolved.map_err(|error| in_line(args, record.line, &error))?;
        let expiry = destinations.client.restored_expiry(record.expiry);
        counts.expired += u64::from(matches!(
            expiry,
            Expiry::Restored {
                ttl: Duration::ZERO,
                ..
            }
        ));
        repeats
            .add((record.entity, record.key))
            .map_err(VerbError::in_file(&temporary))?;
    }
    counts.replaced = repeats.count().map_err(VerbError::in_file(&temporary))?;
    records.notices().into_iter().for_each(notice);
    if counts.leased > 0 {
        let keys = counted(counts.leased, "key");
        notice(format!(
            "{keys} with a lease: skipped, since nothing would end them"
        ));
    }
    if counts.expired > 0 {
        notice(format!(
            "{} with an expiry in the past",
            counted(counts.expired, "row")
        ));
    }
    Ok((kept.reopen().map_err(VerbError::in_file(&args.file))?, counts))
}

/// The cluster's collections and their regions.
pub(crate) struct Destinations<'a> {
    client: &'a Client,
    collections: Vec<String>,
    /// Of the collections that rows have named.
    regions: BTreeMap<String, Vec<String>>,
}

impl<'a> Destinations<'a> {
    pub(crate) fn new(client: &'a Client) -> Self {
        Self {
            client,
            collections: client.collection_names(),
            regions: BTreeMap::new(),
        }
    }

    /// Refuses a record that has no place in the cluster, and spells its region as the cluster does.
    pub(crate) async fn resolve(&mut self, record: &mut Record<'_>) -> Result<(), RowError> {
        let Some(name) = &record.entity else {
            let is_within = |name: &&String| {
                let rest = record
                    .key
                    .as_ref()
                    .and_then(|key| key.strip_prefix(name.as_bytes()));
                rest.is_some_and(|rest| rest.starts_with(b"/"))
            };
            let collection = self.collections.iter().find(is_within);
            return collection.map_or(Ok(()), |name| Err(RowError::InCollection(name.clone())));
        };
        let refused = |source| RowError::Entity {
            name: name.clone(),
            source: Box::new(source),
        };
        let entity = self.client.entity_named(name).map_err(refused)?;
        if !self.regions.contains_key(entity.collection()) {
            let collection = self.client.collection(entity.collection()).map_err(refused)?;
            let regions = collection.regions().await.map_err(refused)?;
            self.regions.insert(entity.collection().to_owned(), regions);
        }
        if let Some(region) = &mut record.region {
            let known = &self.regions[entity.collection()];
            let found = find_name(known.iter().map(String::as_str), region.trim());
            *region = found.map(str::to_owned).ok_or_else(|| RowError::Region {
                region: region.clone(),
                known: known.clone(),
            })?;
        }
        Ok(())
    }
}

/// All that the first pass has read.
enum Kept {
    File(File),
    Memory(Bytes),
}

impl Kept {
    fn reopen(self) -> io::Result<Box<dyn Read + Send>> {
        match self {
            Self::File(mut file) => {
                file.rewind()?;
                Ok(Box::new(file))
            }
            Self::Memory(bytes) => Ok(Box::new(Cursor::new(bytes))),
        }
    }
}

fn open_twice(path: &Path) -> io::Result<(Box<dyn Read + Send>, Kept)> {
    if path != Path::new(STDIN) && path.metadata()?.is_file() {
        let file = File::open(path)?;
        return Ok((Box::new(file.try_clone()?), Kept::File(file)));
    }
    let (mut pipe, mut head) = (input::open(path)?.take(PIPE_MEMORY_BYTES_MAX), Vec::new());
    pipe.read_to_end(&mut head)?;
    if pipe.limit() > 0 {
        let whole = Bytes::from(head);
        return Ok((Box::new(Cursor::new(whole.clone())), Kept::Memory(whole)));
    }
    let copy = tempfile::tempfile().map_err(not_copied)?;
    let stream = Tee(Cursor::new(head).chain(pipe.into_inner()), copy.try_clone()?);
    Ok((Box::new(stream), Kept::File(copy)))
}

struct Tee<R>(R, File);

impl<R: Read> Read for Tee<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        self.1.write_all(&buffer[..length]).map_err(not_copied)?;
        Ok(length)
    }
}

fn not_copied(error: io::Error) -> io::Error {
    io::Error::other(format!(
        "cannot copy the pipe to a temporary file (see TMPDIR): {error}"
    ))
}

/// Counts repeated keys by 64-bit hashes, which spill to files. Sorting one bucket takes a byte for 8 rows.
struct Repeats {
    hasher: RandomState,
    buckets: Vec<BufWriter<SpooledTempFile>>,
}

impl Repeats {
    fn new() -> Self {
        Self {
            hasher: RandomState::new(),
            buckets: Vec::from_iter(
                (0..BUCKETS).map(|_| BufWriter::new(SpooledTempFile::new(BUCKET_MEMORY_BYTES_MAX))),
            ),
        }
    }

    fn add(&mut self, key: impl Hash) -> io::Result<()> {
        let hash = self.hasher.hash_one(key);
        self.buckets[hash as usize % BUCKETS].write_all(&hash.to_le_bytes())
    }

    fn count(self) -> io::Result<u64> {
        let mut repeats = 0;
        for bucket in self.buckets {
            let (mut file, mut bytes) = (bucket.into_inner()?, Vec::new());
            file.rewind()?;
            file.read_to_end(&mut bytes)?;
            let (hashes, _) = bytes.as_chunks_mut::<8>();
            hashes.sort_unstable_by_key(|hash| u64::from_le_bytes(*hash));
            repeats += hashes.windows(2).filter(|pair| pair[0] == pair[1]).count() as u64;
        }
        Ok(repeats)
    }
}
