//! Making a backup.
//!
//! A shard forgets versions after some minutes, so a large shard cannot be read at one revision. It is read in pieces: from
//! its first key at its present revision, for as long as [`Order::piece`] says; then what has changed since in the keys
//! already read is written behind them, up to the shard's revision by then; and from there it goes on at that revision. At
//! every such step, and at the end, the file leads to what the shard held at exactly one revision. Each step looks back no
//! further than a piece lasts, so a shard of any size can be read, as long as its changes can be read faster than they are
//! made. A small shard is one piece: all of it at one revision.
//!
//! An incremental has the changes after the base's revisions, where the shard still retains them. Revisions keep their
//! meaning through splits and merges, so each of the base's ranges continues from its own. Otherwise the shard is read as for
//! a full backup, and compared with the base (see `compare`).
//!
//! A shard is begun again if it compacts what was still to be read, and as two if it is split meanwhile.
//!
//! At the end, all files are brought to one instant (see `align`). A [sparse](Form::Sparse) backup begins with that.

use std::{
    io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use bytes::Bytes;
use client::{AvailableCut, Client, KeyRange, Location, ReadError, WatchError};

use super::{
    Progress,
    align::{align, copy_all},
    chain::{Backup, Chain, parent_of},
    changes::{ChangesError, Span, write_changes},
    compare::Comparison,
    format::FrameWriter,
    manifest::{
        Base, Content, FORMAT_PARTIAL, FORMAT_SPARSE, Manifest, Shard, file_name, intersection, sync_folder,
    },
    unavailable::Unavailable,
    unfinished::Unfinished,
};

/// How often a full backup of a shard is begun, at most.
const ATTEMPTS_MAX: u32 = 3;
/// After so many pairs it is asked whether the piece is over.
const PAIRS_BETWEEN_LOOKS: u64 = 256;
/// A shard that is silent for longer than an election takes is reported, while the client goes on retrying.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The cluster to back up.
pub struct Source {
    /// Reads it.
    pub client: Client,
    /// Its id.
    pub cluster_id: String,
    /// Its shards' ids and keys, in key order.
    pub shards: Vec<(u64, KeyRange)>,
}

/// What backup to make.
pub struct Order {
    /// A folder that does not exist, is empty, or was left by a backup that was killed.
    pub folder: PathBuf,
    /// What to go on from; `None`: a full backup is made.
    pub base: Option<Backup>,
    /// A name nobody else has.
    pub id: String,
    /// The time, in milliseconds since the Unix epoch.
    pub begun_ms: u64,
    /// How long a shard is read at one revision; less than the shards keep old versions.
    pub piece: Duration,
}

/// How a backup stands in its chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Form {
    /// It lists every shard.
    Complete,
    /// An incremental one in which unchanged shards have no read, file or entry.
    Sparse,
    /// A full one; see [`Manifest::begun_after`].
    BegunAfter(Base),
}

/// Why there is no backup.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CreateError {
    /// The folder, or a file in it.
    #[error("{}: {source}", path.display())]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// The folder is not empty.
    #[error("{} is not empty: name a new directory", folder.display())]
    NotEmpty {
        /// Which.
        folder: PathBuf,
    },
    /// The directory holds a finished backup.
    #[error("{} already holds a backup: name a new directory", folder.display())]
    Exists {
        /// The directory.
        folder: PathBuf,
    },
    /// Another process is writing a backup there.
    #[error("another backup is being written to {}", folder.display())]
    InProgress {
        /// The directory.
        folder: PathBuf,
    },
    /// The base is of another cluster.
    #[error("the base is a backup of cluster {base}, and this is {cluster}")]
    AnotherCluster {
        /// The base's.
        base: String,
        /// The one that answered.
        cluster: String,
    },
    /// The base's data is damaged.
    #[error("cannot compare with the base: {0}")]
    Base(#[from] crate::ReadRunError),
    /// A shard no longer has the range that was being read.
    #[error("a shard was split during the read")]
    OtherShards,
    /// A shard has not come to the base's revision.
    #[error(
        "shard {shard_id} is at revision {revision}, and in the base it was at {base}: its history has diverged"
    )]
    Behind {
        /// Which.
        shard_id: u64,
        /// Its revision.
        revision: u64,
        /// The base's.
        base: u64,
    },
    /// The changes since the base are compacted.
    #[error(
        "shard {shard_id} has compacted changes after revision {after}, where the base ends; the oldest revision is \
         {oldest}"
    )]
    Forgotten {
        /// Which.
        shard_id: u64,
        /// The base's revision.
        after: u64,
        /// The oldest revision whose changes are all there.
        oldest: u64,
    },
    /// A shard forgot what was being read, again and again.
    #[error(
        "shard {shard_id} was compacted during the read, {ATTEMPTS_MAX} times; the last: {cause}. Shards keep old versions \
         for limits.retention_ms (5 minutes unless set), or until `kv compact`: lower --piece-ms, and do not compact \
         during a backup"
    )]
    Overtaken {
        /// Which.
        shard_id: u64,
        /// What was forgotten.
        cause: String,
    },
    /// No instant was found at which to capture all shards.
    #[error("cannot take a consistent cut of the shards: {0}")]
    Cut(#[source] ReadError),
    /// Each cut was outdated before all files had reached it.
    #[error("shards were split or compacted during each of {cuts} attempts to finish; try again later")]
    Unsettled {
        /// How many were tried.
        cuts: u32,
    },
    /// A shard cannot be read.
    #[error("cannot read shard {shard_id}: {source}")]
    Read {
        /// Which.
        shard_id: u64,
        /// Why.
        source: ReadError,
    },
    /// A shard's changes cannot be read.
    #[error("cannot read the changes of shard {shard_id}: {cause}")]
    Changes {
        /// Which.
        shard_id: u64,
        /// Why.
        cause: String,
    },
}

/// Makes a backup: when this ends without an error, all of it is durable. After an error, or if the future is
/// dropped, its files are removed.
pub async fn create(source: &Source, order: Order, progress: Progress<'_>) -> Result<Manifest, CreateError> {
    create_with(source, order, progress, std::future::ready(Ok(Vec::new()))).await
}

/// Like [`create`]. `keyspaces` runs after the shards, and writes and syncs its files in the same directory.
/// It may also [add settings](crate::write_settings).
pub async fn create_with<E: From<CreateError>>(
    source: &Source,
    order: Order,
    progress: Progress<'_>,
    keyspaces: impl Future<Output = Result<Vec<crate::KeyspaceFile>, E>>,
) -> Result<Manifest, E> {
    Ok(create_timed(
        source,
        order,
        Form::Complete,
        &Unavailable::default(),
        progress,
        keyspaces,
    )
    .await?
    .0)
}

/// Like [`create_with`], and also returns the instant of the cut. The shards hold no write that began after it.
///
/// It leaves out the shards that have `unavailable` keys. Unless that is empty, the backup must be full or sparse.
pub async fn create_timed<E: From<CreateError>>(
    source: &Source,
    order: Order,
    form: Form,
    unavailable: &Unavailable,
    progress: Progress<'_>,
    keyspaces: impl Future<Output = Result<Vec<crate::KeyspaceFile>, E>>,
) -> Result<(Manifest, Instant), E> {
    let base = order.base.as_ref().map(|base| &base.manifest);
    if let Some(base) = base {
        check_base(source, base)?;
    }
    let _unfinished = Unfinished::begin(&order.folder)?;
    let chain = order.base.as_ref().map(Chain::ending_with);
    let (earlier, scanned) = match &chain {
        None => (None, Content::Changes),
        Some(None) => (None, Content::Whole),
        Some(Some(chain)) => (Some(chain), Content::Differences),
    };
    let (lost, shards): (Vec<_>, Vec<_>) =
        (source.shards.iter()).partition(|(_, range)| unavailable.ranges.overlaps(range));
    let lost_ranges = Vec::from_iter(lost.iter().map(|(_, range)| range.clone()));
    let has_keys_of =
        |base: &Manifest, range: &KeyRange| base.overlapping(range).all(|it| it.content != Content::Missing);
    let jobs = shards.into_iter().map(|(shard_id, range)| Job {
        client: &source.client,
        shard_id: *shard_id,
        range: range.clone(),
        path: order.folder.join(file_name(*shard_id)),
        base: base.filter(|base| !base.offline && has_keys_of(base, range)),
        through: None,
        earlier,
        scanned,
        piece: order.piece,
        progress,
    });
    let (copies, unread) = match form {
        Form::Sparse => (Vec::new(), jobs.collect()),
        _ => (Box::pin(copy_all(jobs.collect(), order.piece)).await?, Vec::new()),
    };
    let (mut copies, cut, cut_at) =
        Box::pin(align(&source.client, &lost_ranges, copies, unread, order.piece)).await?;
    copies.sort_by(|a, b| a.job.range.start.cmp(&b.job.range.start));
    let base = base.map(Manifest::as_base);
    let mut manifest = Manifest::new(order.id, source.cluster_id.clone(), order.begun_ms, base);
    manifest.consistent = true;
    match form {
        Form::Complete => {}
        Form::Sparse => (manifest.format, manifest.sparse) = (FORMAT_SPARSE, true),
        Form::BegunAfter(first) => (manifest.format, manifest.begun_after) = (FORMAT_SPARSE, Some(first)),
    }
    manifest.shards = copies
        .into_iter()
        .map(ShardCopy::finish)
        .collect::<Result<_, _>>()?;
    if !unavailable.is_empty() {
        if !manifest.sparse {
            for (shard_id, range) in lost {
                manifest
                    .shards
                    .push(missing_shard(&order.folder, *shard_id, range)?);
            }
            manifest.shards.sort_by(|a, b| a.start.cmp(&b.start));
        }
        manifest.format = FORMAT_PARTIAL;
        manifest.unavailable = Some(Unavailable {
            ranges: lost_ranges.into_iter().collect(),
            // Seeded bug B173: the point does not say that it has passed the locks of transactions.
            undecided: (cut.undecided().iter().cloned())
                .filter(|_| !client::seeded_bug::is_on("B173"))
                .collect(),
            ..unavailable.clone()
        });
    }
    manifest.raise_append_floor(cut.append_floor());
    manifest.keyspaces = keyspaces.await?;
    let base_parent = order.base.as_ref().and_then(|base| parent_of(&base.folder));
    manifest.base_parent = base_parent
        .filter(|parent| Some(parent) != parent_of(&order.folder).as_ref())
        .map(|parent| parent.display().to_string());
    Ok((seal(manifest, &order.folder)?, cut_at))
}

fn missing_shard(folder: &Path, shard_id: u64, range: &KeyRange) -> Result<Shard, CreateError> {
    let path = folder.join(file_name(shard_id));
    let written = FrameWriter::create(&path).and_then(|writer| writer.finish(0));
    let written = written.map_err(|source| failed(&path, source))?;
    Ok(Shard {
        content: Content::Missing,
        ..Shard::new(shard_id, range, (0, 0), written)
    })
}

/// Makes the files in `folder` a backup, durably.
pub(super) fn seal(mut manifest: Manifest, folder: &Path) -> Result<Manifest, CreateError> {
    manifest.settings_crc32c = crate::settings::checksum(folder).map_err(|source| failed(folder, source))?;
    if manifest.settings_crc32c.is_none() {
        // Such a cluster may still return to a release that does not know the field.
        manifest.base_parent = None;
    }
    let written = manifest.write(folder).map_err(|source| failed(folder, source))?;
    let parent = folder.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    sync_folder(parent).map_err(|source| failed(parent, source))?;
    Ok(written)
}

fn check_base(source: &Source, base: &Manifest) -> Result<(), CreateError> {
    if base.cluster_id != source.cluster_id {
        return Err(CreateError::AnotherCluster {
            base: base.cluster_id.clone(),
            cluster: source.cluster_id.clone(),
        });
    }
    Ok(())
}

pub(super) fn failed(path: &Path, source: io::Error) -> CreateError {
    CreateError::File {
        path: path.to_owned(),
        source,
    }
}

/// One shard's part.
pub(super) struct Job<'a> {
    client: &'a Client,
    shard_id: u64,
    range: KeyRange,
    path: PathBuf,
    /// The base, while the shard's history may lead on from it.
    base: Option<&'a Manifest>,
    /// The revision at which the first reading of changes ends, if a cut has told it.
    through: Option<u64>,
    /// What a scan is compared with.
    earlier: Option<&'a Chain>,
    /// What the file holds after a scan.
    scanned: Content,
    piece: Duration,
    progress: Progress<'a>,
}

/// An unfinished file that leads to what its keys held at a revision.
pub(super) struct ShardCopy<'a> {
    job: Job<'a>,
    revision: u64,
    writer: FrameWriter,
}

impl ShardCopy<'_> {
    /// Adds the changes up to now.
    pub(super) async fn follow(self) -> Result<Vec<Self>, CreateError> {
        let revision = self.job.revision().await.ok();
        self.extend(revision).await
    }

    /// Adds the changes up to a cut. The result may be past it, if the copy had to be made again.
    pub(super) async fn advance(self, cut: &AvailableCut) -> Result<Vec<Self>, CreateError> {
        let revision = self.job.revision_in(cut);
        self.extend(revision).await
    }

    pub(super) fn is_at(&self, cut: &AvailableCut) -> bool {
        cut.revision_of(&self.job.range) == Some(self.revision)
    }

    async fn extend(mut self, through: Option<u64>) -> Result<Vec<Self>, CreateError> {
        if let Some(through) = through {
            match self
                .job
                .changes(self.job.range.clone(), (self.revision, through), &mut self.writer)
                .await
            {
                Ok(()) => {
                    self.job.written(self.writer.suspend())?;
                    self.revision = self.revision.max(through);
                    return Ok(vec![self]);
                }
                Err(error) => self.job.tell(format!("restarting: {error}")),
            }
        }
        Box::pin(self.job.run()).await
    }

    fn finish(self) -> Result<Shard, CreateError> {
        let Self {
            job,
            revision,
            writer,
        } = self;
        let written = job.written(writer.finish(revision))?;
        job.tell(format!(
            "done at revision {revision} (versions: {}, bytes: {})",
            written.versions, written.data_bytes
        ));
        let after = job
            .base
            .and_then(|base| base.revision_of(job.shard_id, &job.range));
        Ok(Shard {
            content: match (job.base, after) {
                (None, _) => job.scanned,
                (Some(_), Some(_)) => Content::Changes,
                (Some(_), None) => Content::Differences,
            },
            ..Shard::new(job.shard_id, &job.range, (after.unwrap_or(0), revision), written)
        })
    }
}

impl<'a> Job<'a> {
    /// Whether the base has this shard, with the same keys and at the cut's revision.
    pub(super) fn is_unchanged(&self, cut: &AvailableCut) -> bool {
        let saved = self.base.and_then(|base| match client::seeded_bug::is_on("B66") {
            // Seeded bug B66: the revision alone decides, although the range has changed.
            true => base.overlapping(&self.range).next().map(|shard| shard.revision),
            false => base.revision_of(self.shard_id, &self.range),
        });
        saved.is_some() && saved == self.revision_in(cut)
    }

    /// Makes it read the changes up to a cut.
    pub(super) fn until(self, cut: &AvailableCut) -> Self {
        let through = self.revision_in(cut);
        Self { through, ..self }
    }

    fn revision_in(&self, cut: &AvailableCut) -> Option<u64> {
        cut.revision_of(&self.range)
            .filter(|_| self.split_off().is_none())
    }

    /// The entries of these keys, in key order: one, or one for each shard that has them by now.
    pub(super) async fn run(self) -> Result<Vec<ShardCopy<'a>>, CreateError> {
        let (mut jobs, mut shards) = (vec![self], Vec::new());
        while let Some(mut job) = jobs.pop() {
            let read = Box::pin(job.read()).await;
            job.through = None;
            match (read, job.split_off()) {
                (Ok((revision, writer)), _) => shards.push(ShardCopy {
                    job,
                    revision,
                    writer,
                }),
                (Err(CreateError::Forgotten { .. } | CreateError::Behind { .. }), None) => {
                    jobs.push(Job { base: None, ..job });
                }
                (Err(error), None) => return Err(error),
                (Err(_), Some(next)) => {
                    job.tell(format!(
                        "restarting: shard {} has its upper keys now",
                        next.shard_id
                    ));
                    let [lower, upper] = job.cut(next);
                    jobs.extend([upper, lower]);
                }
            }
        }
        Ok(shards)
    }

    /// The shard that has the upper part of these keys, if they are no longer one shard's. The client knows of every split
    /// that kept it from reading them.
    fn split_off(&self) -> Option<Location> {
        let end = self.client.locate(&self.range.start).range.end;
        let is_split = !end.is_empty() && self.range.contains(&end);
        let next = is_split.then(|| self.client.locate(&end));
        // The client's map may have changed between the two looks.
        next.filter(|next| next.range.start > self.range.start)
    }

    /// The keys before the next shard, and those from its first one on. A shard keeps its first key for as long as it lives,
    /// so no two jobs come to have one file.
    fn cut(self, next: Location) -> [Self; 2] {
        let border = next.range.start;
        let upper = Self {
            shard_id: next.shard_id,
            range: KeyRange {
                start: border.clone(),
                end: self.range.end,
            },
            path: self.path.with_file_name(file_name(next.shard_id)),
            ..self
        };
        let lower = Self {
            range: KeyRange {
                start: self.range.start,
                end: border,
            },
            ..self
        };
        [lower, upper]
    }

    async fn read(&self) -> Result<(u64, FrameWriter), CreateError> {
        let (revision, mut writer) = match self.base {
            Some(base) => self.incremental(base).await?,
            None => self.full().await?,
        };
        self.written(writer.suspend())?;
        self.tell(format!("copied at revision {revision}"));
        Ok((revision, writer))
    }

    async fn incremental(&self, base: &Manifest) -> Result<(u64, FrameWriter), CreateError> {
        let mut writer = self.writer()?;
        let revision = match self.through {
            Some(through) => through,
            None => self.revision().await?,
        };
        for earlier in base.overlapping(&self.range) {
            let (keys, after) = (intersection(earlier, &self.range), earlier.revision);
            if revision < after {
                return Err(CreateError::Behind {
                    shard_id: self.shard_id,
                    revision,
                    base: after,
                });
            }
            let span = Span {
                shard: keys.clone(),
                keys,
                after,
                through: revision,
            };
            let changes = write_changes(self.client, span, &mut writer);
            changes.await.map_err(|error| match error {
                ChangesError::Watch(WatchError::Compacted { oldest, .. }) => CreateError::Forgotten {
                    shard_id: self.shard_id,
                    after,
                    oldest,
                },
                error => self.unchanged(error),
            })?;
        }
        Ok((revision, writer))
    }

    async fn full(&self) -> Result<(u64, FrameWriter), CreateError> {
        match self.scanned {
            Content::Differences => self.tell("comparing with the base".to_owned()),
            Content::Whole => {
                self.tell("saving all keys, since the earlier backups are not at hand".to_owned())
            }
            Content::Changes | Content::Missing => {}
        }
        let mut attempt = 1;
        loop {
            match self.pieces().await {
                Err(CreateError::Overtaken { cause, .. }) if attempt < ATTEMPTS_MAX => {
                    self.tell(format!("restarting: {cause}"));
                    attempt += 1;
                }
                ended => return ended,
            }
        }
    }

    /// The shard in pieces, each at its own revision, with the changes between them.
    async fn pieces(&self) -> Result<(u64, FrameWriter), CreateError> {
        let mut writer = self.writer()?;
        let mut revision = self.revision().await?;
        let mut rest = self.range.clone();
        let mut comparison = Comparison::open(self.earlier, &self.range)?;
        while let Some(next) = self.piece(rest, revision, &mut comparison, &mut writer).await? {
            let now = self.revision().await?;
            self.tell(format!(
                "{} versions so far, continuing at revision {now}",
                writer.versions()
            ));
            let read = KeyRange {
                start: self.range.start.clone(),
                end: next.clone(),
            };
            let changes = self.changes(read, (revision, now), &mut writer);
            changes.await.map_err(|error| match error {
                ChangesError::Watch(WatchError::Compacted { message, .. }) => self.overtaken(message),
                error => self.unchanged(error),
            })?;
            revision = now;
            rest = KeyRange {
                start: next,
                end: self.range.end.clone(),
            };
        }
        comparison.push(None, |version| self.written(writer.push(version)))?;
        Ok((revision, writer))
    }

    /// Writes pairs as of a revision until the piece is over, and answers with the key to go on from.
    async fn piece(
        &self,
        rest: KeyRange,
        revision: u64,
        comparison: &mut Comparison,
        writer: &mut FrameWriter,
    ) -> Result<Option<Bytes>, CreateError> {
        self.written(writer.begin_run())?;
        if revision == 0 {
            // Before its first change a shard has no keys.
            return Ok(None);
        }
        let began = Instant::now();
        let scan = self.client.scan_at(rest, usize::MAX, revision);
        let mut scan = client::SavingScan::new(self.client, scan.map_err(|error| self.unread(error))?);
        let mut pairs = 0;
        while let Some(pair) = scan.next().await.map_err(|error| self.unread(error))? {
            let key = pair.key.clone();
            comparison.push(Some(pair), |version| self.written(writer.push(version)))?;
            pairs += 1;
            if pairs % PAIRS_BETWEEN_LOOKS == 0 && began.elapsed() >= self.piece {
                return Ok(Some([&key[..], &[0]].concat().into()));
            }
        }
        Ok(None)
    }

    async fn changes(
        &self,
        keys: KeyRange,
        (after, through): (u64, u64),
        writer: &mut FrameWriter,
    ) -> Result<(), ChangesError> {
        let span = Span {
            shard: self.range.clone(),
            keys,
            after,
            through,
        };
        write_changes(self.client, span, writer).await
    }

    /// The shard's present revision. A read could wait for a lock that only a lost shard can release.
    async fn revision(&self) -> Result<u64, CreateError> {
        let mut fetching = self.client.shard_revision(self.range.clone());
        let fetched = match tokio::time::timeout(SILENCE_MAX, &mut fetching).await {
            Ok(fetched) => fetched,
            Err(_) => {
                self.tell(
                    "no answer, still trying. It may have lost its quorum; see `godwit admin health`"
                        .to_owned(),
                );
                fetching.await
            }
        };
        let fetched = fetched.map_err(|error| self.unread(error))?;
        // After a split it says nothing of the upper keys, whose shard counts its own.
        fetched
            .filter(|_| self.split_off().is_none())
            .ok_or(CreateError::OtherShards)
    }

    fn writer(&self) -> Result<FrameWriter, CreateError> {
        self.written(FrameWriter::create(&self.path))
    }

    fn written<T>(&self, outcome: io::Result<T>) -> Result<T, CreateError> {
        outcome.map_err(|source| failed(&self.path, source))
    }

    fn unread(&self, source: ReadError) -> CreateError {
        match source {
            ReadError::Compacted { message } => self.overtaken(message),
            source => CreateError::Read {
                shard_id: self.shard_id,
                source,
            },
        }
    }

    fn unchanged(&self, error: ChangesError) -> CreateError {
        match error {
            ChangesError::Write(source) => failed(&self.path, source),
            error => CreateError::Changes {
                shard_id: self.shard_id,
                cause: error.to_string(),
            },
        }
    }

    fn overtaken(&self, cause: String) -> CreateError {
        CreateError::Overtaken {
            shard_id: self.shard_id,
            cause,
        }
    }

    fn tell(&self, what: String) {
        (self.progress)(format!("shard {}: {what}", self.shard_id));
    }
}
