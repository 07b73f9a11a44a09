//! Why a job failed.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use godwit_backup::{ChainError, CreateError, Faults, ManifestError, MergeError, RestoreError, StreamError};
use godwit_bucket::RepositoryError;
use godwit_node::host::offline::OfflineError;

use crate::{ClusterError, KeyspaceError, Obstacle};

/// Why a backup was not made, read or restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum BackupError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("permission denied: this needs the role {0}")]
    NeedsRole(&'static str),
    #[error("no backup was made: {0}")]
    Create(#[from] CreateError),
    #[error("cannot use that backup as the base: {0}")]
    Base(#[from] ManifestError),
    #[error(transparent)]
    Faults(#[from] Faults),
    #[error("{0}. Name the full backup first, then each of its incremental backups in order")]
    Order(ChainError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(transparent)]
    Keyspace(#[from] KeyspaceError),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("cannot supervise the process: {0}")]
    Process(io::Error),
    #[error("no backup was made: {0}")]
    Offline(#[from] OfflineError),
    #[error(
        "no backup was made: these data directories lack {}. Name those of more hosts, or save the rest with \
         --allow-partial", listed(.0)
    )]
    Missing(Vec<String>),
    #[error("nothing was restored: the backup lacks {}. Restore the rest with --allow-partial", listed(.0))]
    Partial(Vec<String>),
    #[error(
        "nothing was restored: {point} lacks {}. Restore the rest with --allow-partial. {whole}", listed(.missing)
    )]
    PartialPoint {
        point: String,
        missing: Vec<String>,
        whole: String,
    },
    #[error("nothing was restored: --exact needs a backup of stopped hosts that lacks nothing")]
    ExactFromRescue,
    #[error("no shard and no keyspace is available")]
    NothingAvailable,
    #[error(
        "nothing was restored: the backup is of a cluster that required TLS and logins, and this cluster does not. \
         Start its hosts with --certs-dir, or accept that with --allow-insecure"
    )]
    Insecure,
    #[error("the settings are in a format that this program does not know: {0}")]
    Settings(#[from] serde_json::Error),
    #[error("{0}: {1}")]
    Stream(PathBuf, StreamError),
    #[error(
        "{0}:// URLs are not supported: name s3://BUCKET/PREFIX, a directory, or `-` to pipe the backup through another tool"
    )]
    Url(String),
    #[error("`-` needs a pipe or a file, not a terminal")]
    Terminal,
    #[error("the backup was not written to standard output completely: {0}")]
    Output(io::Error),
    #[error("cannot make a temporary directory (see --scratch-dir and TMPDIR): {0}")]
    Scratch(io::Error),
    #[error(transparent)]
    Repository(RepositoryError),
    #[error(transparent)]
    Merge(#[from] MergeError),
    #[error("the backup was interrupted by signal {0}")]
    Interrupted(i32),
    #[error(
        "--encrypt-to needs a bucket or a directory; pipe a stream through `age --recipient KEY` instead"
    )]
    EncryptedStream,
    #[error(
        "{0} is not a regular file, which --identity needs because it is read for each backup of a chain"
    )]
    Identity(PathBuf),
    #[error("{0} already holds a backup: name a new prefix or directory")]
    Occupied(PathBuf),
    #[error(
        "the destination holds backups of cluster {saved}, and this is cluster {found}: name a new prefix or directory"
    )]
    AnotherCluster { saved: String, found: String },
    #[error(
        "no record in {0} can be read, so its points may be of another cluster: name a new prefix or \
         directory"
    )]
    UnknownCluster(PathBuf),
    #[error(
        "the destination keeps its points for {}, and --keep would delete all that are older than {}. \
         Leave it out, or give them up by adding --shorten-to {}",
        in_words(*.recorded), in_words(*.asked), as_flag(*.asked)
    )]
    ShorterKeep { asked: Duration, recorded: Duration },
    #[error(
        "the destination records no retention, and its points may be meant to last longer. Set one with \
         --keep TIME --shorten-to TIME, which deletes the older points"
    )]
    NoRetention,
    #[error(
        "nothing was deleted: the series keeps {recorded} backups, and --keep-last asks for {asked}. \
         Leave it out, or give up the others by adding --shorten-to {asked} (in the Helm chart, \
         backup.keep and backup.shortenTo)"
    )]
    FewerKept { asked: usize, recorded: usize },
    #[error(
        "nothing was deleted: the series does not record how many backups it keeps. Set that with \
         --keep-last N --shorten-to N (in the Helm chart, backup.keep and backup.shortenTo)"
    )]
    NoCount,
    #[error(
        "nothing was deleted: {0} must be a backup that lacks nothing, and be named NAME.YYYYMMDDTHHMMSSZ"
    )]
    NoSeries(PathBuf),
    #[error(
        "the follower was stopped after the destination had failed, so the points that waited for it are lost"
    )]
    PointsDropped,
    #[error("no backup was made: {0}. Save the rest with --allow-partial")]
    SettingsGap(&'static str),
    #[error(
        "the keys are restored, but the entities of these collections are plain keys until `godwit \
         collection create`: {}",
        listed(.0)
    )]
    PlainEntities(Vec<String>),
    #[error(
        "the keys are restored, but checks or repairs of collections have failed ({0}): run `godwit \
         collection check NAME --repair` for each collection that a warning names"
    )]
    FailedRepairs(u64),
    #[error("the points in {0} are encrypted: pass --encrypt-to, or name a new prefix or directory")]
    WasEncrypted(PathBuf),
    #[error("a continuous backup needs a bucket or a directory, and cannot go to standard output")]
    FollowedStream,
    #[error("{0} is a continuous backup, whose points expire: name a backup from `create` as the base")]
    FollowedBase(PathBuf),
    #[error("cannot serve metrics at {0}: {1}")]
    Listen(String, io::Error),
    #[error("{0} holds no restore points")]
    Empty(PathBuf),
    #[error("--at needs one bucket or directory with restore points, as `godwit backup follow` writes them")]
    NoPoints,
    #[error("there is no restore point at or before {asked}; the oldest is of {oldest}")]
    TooEarly { asked: String, oldest: String },
    #[error(
        "the point for {asked} may be lost: the one after {before} is missing. To use that earlier point, pass its time \
         to --at"
    )]
    Gap { asked: String, before: String },
    #[error(
        "the point for {asked} is not known, because a follower's clock was wrong. The candidates are {}, and those \
         between them. To use one, pass its exact time from `godwit backup list` to --at", listed(.candidates)
    )]
    Disordered { asked: String, candidates: Vec<String> },
    #[error(
        "the point for that time is not known: {newest} lies in the future, so the follower's clock or this machine's is \
         wrong. The candidates are {first} and the later ones. To use one, pass its exact time from `godwit backup list` \
         to --at"
    )]
    FuturePoint { first: String, newest: String },
    #[error("--all needs one bucket or directory with restore points, as `godwit backup follow` writes them")]
    NoChains,
    #[error("not all points can be restored: {}", listed(.0))]
    DamagedPoints(Vec<String>),
    #[error(
        "all points were pruned before they could be read; try again, or give the follower a longer --keep"
    )]
    AllPruned,
    #[error(
        "nothing was restored: the backup is of cluster {saved}, and this is cluster {found}, from which --exact would \
         delete what the backup lacks. If it is the right backup, pass --allow-other-cluster"
    )]
    ExactFromAnother { saved: String, found: String },
    #[error(
        "{0} no longer has the history of the last point, as after a return to a disk image or a forced recovery"
    )]
    Diverged(String),
    #[error("cannot read the last changes of {what}: {cause}")]
    History { what: String, cause: String },
    #[error("nothing was restored: the backup has no keyspace {name:?}; it has [{}]", listed(.saved))]
    NoKeyspace { name: String, saved: Vec<String> },
    #[error(
        "nothing was restored: the prefix lies within the collection {0}. Restore one entity with --entity {0}/ID, \
         or all with --prefix {0}/"
    )]
    WithinCollection(String),
    #[error(
        "nothing was restored: the cluster has no collection {0}; run `godwit collection create {0}` first"
    )]
    NoCollection(String),
    #[error(
        "nothing was restored: restore {id} of backup {backup} is unfinished. Run that again, replace its data with \
         --into-non-empty --exact, or end it with `godwit backup abandon {id}`"
    )]
    Unfinished { id: u64, backup: String },
    #[error(
        "nothing was compared: restore {0} is unfinished, and has closed these keys. Wait for it, run it again, or end \
         it with `godwit backup abandon {0}`"
    )]
    Closed(u64),
    #[error("there is no unfinished restore {0}; `godwit admin alarms` lists them")]
    NoRestore(u64),
    #[error(
        "nothing was restored: {what} must stay in {regions}, but {obstacle}. Change the hosts or the cluster's rule, \
         or let the values leave those regions with --widen"
    )]
    Jurisdiction {
        what: String,
        regions: String,
        obstacle: Obstacle,
    },
    #[error("no data was restored: the rule for the prefix \"{prefix}\" cannot be set: {refused}")]
    RuleRefused { prefix: String, refused: String },
    #[error(
        "nothing was restored: the backup holds no rules, so its values may be confined to regions. Set the former \
         rules with `godwit admin rules`, and pass --widen"
    )]
    NoRules,
    #[error(
        "nothing was restored: the cluster's rules cannot be read, since no replica of the placement group answers"
    )]
    NoPlacement,
}

impl BackupError {
    pub(crate) fn in_file(path: &Path) -> impl FnOnce(io::Error) -> Self {
        |source| Self::File {
            path: path.to_owned(),
            source,
        }
    }
}

impl From<RepositoryError> for BackupError {
    fn from(error: RepositoryError) -> Self {
        match error {
            RepositoryError::Scheme(scheme) => Self::Url(scheme),
            error => Self::Repository(error),
        }
    }
}

/// `1 point`, `2 points`.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Spells the unit out, since `6m` is easily meant as months.
pub(crate) fn in_words(length: Duration) -> String {
    let (count, _, unit) = in_largest_unit(length);
    counted(count, unit)
}

fn as_flag(length: Duration) -> String {
    let (count, suffix, _) = in_largest_unit(length);
    format!("{count}{suffix}")
}

/// The count, the suffix and the name of the largest unit that divides a length.
fn in_largest_unit(length: Duration) -> (u64, &'static str, &'static str) {
    let ms = u64::try_from(length.as_millis()).unwrap_or(u64::MAX);
    let units = [
        (86_400_000, "d", "day"),
        (3_600_000, "h", "hour"),
        (60_000, "m", "minute"),
        (1_000, "s", "second"),
    ];
    let unit = units
        .into_iter()
        .find(|(unit_ms, ..)| ms.is_multiple_of(*unit_ms));
    let (unit_ms, suffix, name) = unit.unwrap_or((1, "ms", "millisecond"));
    (ms / unit_ms, suffix, name)
}

/// The first few of a list that may have thousands.
pub fn listed(items: &[String]) -> String {
    match items.split_at_checked(10) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => items.join(", "),
    }
}
