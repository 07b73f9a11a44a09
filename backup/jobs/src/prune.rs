//! Deleting the oldest of a series of full backups, as the Helm chart's job makes them.
//!
//! A series is the directories `NAME.YYYYMMDDTHHMMSSZ` beside each other. The file `.NAME.keep-last` records
//! its [retention](crate::retention). Only full backups of the newest one's cluster are counted and deleted,
//! so an empty successor never displaces those of a cluster that was lost.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use godwit_backup::{self as backup, Backup, Manifest, Progress};
use jiff::civil::DateTime;

use crate::BackupError;
use crate::missing::missing;
use crate::retention::{Asked, Found, Shorter};

const KEEP_DEFAULT: usize = 7;

/// Deletes the oldest backups of a series.
#[derive(Debug, Clone)]
pub struct PruneJob {
    /// The newest backup, which is verified first.
    pub newest: PathBuf,
    /// How many backups stay; `None` keeps the series' own number.
    pub keep_last: Option<NonZeroUsize>,
    /// Confirms a `keep_last` that is lower than the series' own number, by repeating it.
    pub shorten_to: Option<NonZeroUsize>,
}

/// The result of a [`PruneJob`].
#[derive(Debug)]
pub struct Pruned {
    /// The number of backups that were deleted.
    pub deleted: usize,
    /// The number that the series still has.
    pub left: usize,
    /// The retention that the series records, if any.
    pub keep_last: Option<usize>,
}

impl PruneJob {
    /// Needs no cluster.
    pub fn run(&self, progress: Progress<'_>) -> Result<Pruned, BackupError> {
        prune(self, progress)
    }
}

fn prune(job: &PruneJob, tell: Progress<'_>) -> Result<Pruned, BackupError> {
    let series = Series::of(&job.newest).ok_or_else(|| BackupError::NoSeries(job.newest.clone()))?;
    let chain = backup::verify_files(std::slice::from_ref(&job.newest))?;
    let newest = &chain.latest().manifest;
    if !missing(newest).is_empty() {
        return Err(BackupError::NoSeries(job.newest.clone()));
    }
    let others = series.others().map_err(BackupError::in_file(&series.directory))?;
    let (mut replaceable, record) = (replaceable(&others, newest), series.record());
    // A script may have named the wrong one, or the clock may have gone back.
    replaceable.retain(|path| path.file_name() < job.newest.file_name());
    let found = match read_count(&record).map_err(BackupError::in_file(&record))? {
        Some(count) => Found::Recorded(count),
        None if others.is_empty() => Found::Empty {
            default: KEEP_DEFAULT,
        },
        None => Found::Unrecorded {
            at_least: replaceable.len(),
        },
    };
    let asked = Asked {
        keep: job.keep_last.map(NonZeroUsize::get),
        shorten_to: job.shorten_to.map(NonZeroUsize::get),
    };
    let keep = asked
        .settle(found)
        .map_err(|Shorter { asked, recorded }| BackupError::FewerKept { asked, recorded })?;
    let expired = match keep {
        Some(count) => {
            write_count(&record, count).map_err(BackupError::in_file(&record))?;
            &replaceable[..replaceable.len().saturating_sub(count - 1)]
        }
        None => {
            tell(format!("warning: {}", BackupError::NoCount));
            &[]
        }
    };
    for path in expired {
        fs::remove_dir_all(path).map_err(BackupError::in_file(path))?;
    }
    Ok(Pruned {
        deleted: expired.len(),
        left: others.len() + 1 - expired.len(),
        keep_last: keep,
    })
}

struct Series<'a> {
    directory: PathBuf,
    name: &'a str,
    /// The file name of its newest backup.
    newest: &'a str,
}

impl<'a> Series<'a> {
    fn of(newest: &'a Path) -> Option<Self> {
        let file_name = newest.file_name()?.to_str()?;
        Some(Self {
            directory: Path::new(".").join(newest.parent()?),
            name: series_name(file_name)?,
            newest: file_name,
        })
    }

    fn record(&self) -> PathBuf {
        self.directory.join(format!(".{}.keep-last", self.name))
    }

    /// All but the newest, oldest first.
    fn others(&self) -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            let is_other = |name: &str| name != self.newest && series_name(name) == Some(self.name);
            if entry.file_type()?.is_dir() && entry.file_name().to_str().is_some_and(is_other) {
                paths.push(entry.path());
            }
        }
        paths.sort();
        Ok(paths)
    }
}

fn series_name(file_name: &str) -> Option<&str> {
    let (name, time) = file_name.rsplit_once('.')?;
    DateTime::strptime("%Y%m%dT%H%M%SZ", time).is_ok().then_some(name)
}

/// The full backups of the newest one's cluster that no other builds on. An unreadable one may be anybody's.
fn replaceable(others: &[PathBuf], newest: &Manifest) -> Vec<PathBuf> {
    let backups = Vec::from_iter(others.iter().filter_map(|path| Backup::open(path).ok()));
    let bases = Vec::from_iter(
        backups
            .iter()
            .filter_map(|it| Some(&it.manifest.base.as_ref()?.id)),
    );
    let is_replaceable =
        |it: &Manifest| it.cluster_id == newest.cluster_id && it.base.is_none() && !bases.contains(&&it.id);
    let found = backups.iter().filter(|it| is_replaceable(&it.manifest));
    found.map(|it| it.folder.clone()).collect()
}

fn read_count(path: &Path) -> io::Result<Option<usize>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => Ok(Some(
            text?
                .trim()
                .parse::<NonZeroUsize>()
                .map_err(io::Error::other)?
                .get(),
        )),
    }
}

fn write_count(path: &Path, count: usize) -> io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    writeln!(file, "{count}")?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    fs::File::open(directory)?.sync_all()
}
