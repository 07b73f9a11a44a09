//! A trace as windows of accesses by shard and origin, with how many bytes each shard holds.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use ml::partition::equal_load;
use ml::table::{Options, REORDER_ROWS, Span, SpanError, excerpt, rereadable_bytes, utc};
use ml::{
    AccessLogEntry, AccessLogError, AccessLogReader, KeyLoads, KeyRanges, WindowAggregator, WindowCounts,
    WindowError, WindowLength, ZoneMap, each_window,
};
use placement::planner::quorum::REACTION_INTERVAL_MS;
use placement::{ShardId, WindowId, Zone};

/// Keys whose accesses are told apart while the key space is cut; beyond it neighbours are counted together.
const KEYS_MAX: usize = 1 << 20;
/// The size of each key is held in memory.
const DISTINCT_KEYS_MAX: usize = 20_000_000;
/// Keeps the planner's sums of bytes far from overflow.
const STORED_BYTES_MAX: u64 = 1 << 50;
const UNKNOWN_PERCENT_MAX: u64 = 1;

/// The accesses of one window in the intervals of the reactive rule, by the time in ms at which each ends. Intervals
/// without accesses are absent.
pub type Intervals = BTreeMap<u64, WindowCounts>;

/// The entries of several logs in order of time. An error names its file.
pub type MergedEntries = Box<dyn Iterator<Item = Result<AccessLogEntry, String>>>;

/// A trace, counted.
pub struct Played {
    /// Where shards part.
    pub ranges: KeyRanges,
    /// All windows, without gaps between accesses.
    pub windows: Vec<WindowCounts>,
    /// The place of the first window that is scored.
    pub from: usize,
    /// How long a window is.
    pub length: WindowLength,
    /// Bytes of each shard: of each key, what its last access carried.
    pub bytes: BTreeMap<ShardId, u64>,
    /// Accesses of origins that lie in no zone.
    pub unplaced: u64,
}

/// What is wrong with a trace.
#[derive(Debug, thiserror::Error)]
pub enum TraceError {
    #[error("{}", source.in_file(path))]
    Log { path: PathBuf, source: AccessLogError },
    #[error("{0}")]
    Merged(String),
    #[error(transparent)]
    Window(#[from] WindowError),
    #[error(transparent)]
    Span(#[from] SpanError),
    #[error("{}: {unknown}. Map origins to zones with --zones, or use --skip-unknown-origins", path.display())]
    Origins { path: PathBuf, unknown: String },
    #[error("{}: the log has no accesses to simulate", .0.display())]
    Empty(PathBuf),
    #[error(
        "{}: the log is from {} to {}, too short to train and to score in windows of {} minutes. \
         Use a longer log, or check --window-min, --history and --time-unit",
        path.display(), utc(*first_ms), utc(*last_ms), window_ms / 60_000
    )]
    Short {
        path: PathBuf,
        first_ms: u64,
        last_ms: u64,
        window_ms: u64,
    },
    #[error("{}: line {line}: the log exceeds the limit of {DISTINCT_KEYS_MAX} keys or 1 PiB of values", path.display())]
    Large { path: PathBuf, line: u64 },
    #[error("{}: line {line}: --entities replays at most {rows_max} rows; pass a part of the log", path.display())]
    Long {
        path: PathBuf,
        line: u64,
        rows_max: usize,
    },
    #[error("{}: the log must span some time, with accesses in its middle and in its last third", .0.display())]
    NoThirds(PathBuf),
}

/// What to do with accesses whose origin has no zone. Any that are skipped are reported.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum UnknownOrigins {
    /// Skip up to 1% of all accesses, and refuse a trace with more.
    SkipFew,
    SkipAll,
}

/// A trace on disk. It is read once for each purpose, so memory does not grow with its length.
pub struct TraceFile<'a> {
    pub path: &'a Path,
    /// Reads several logs as one, whose rows count as its lines. `path` then only names them in messages.
    pub merged: Option<&'a dyn Fn() -> MergedEntries>,
    pub options: &'a Options,
    pub zones: &'a ZoneMap,
    pub length: WindowLength,
    pub unknown_origins: UnknownOrigins,
}

/// What must be known of a trace before its windows can be simulated.
pub struct Trace {
    pub ranges: KeyRanges,
    /// Bytes of each shard: of each key, what its last access carried.
    pub bytes: BTreeMap<ShardId, u64>,
    /// The zones that accesses come from.
    pub origins: BTreeSet<Zone>,
    pub windows: usize,
    /// The index of the first window that is scored.
    pub from: usize,
    pub length: WindowLength,
    /// Accesses of origins that lie in no zone.
    pub unplaced: u64,
}

#[derive(Default)]
struct Survey<'a> {
    span: Span<'a>,
    origins: BTreeSet<&'a Zone>,
    rows: u64,
    unplaced: u64,
}

type Row = Result<(u64, AccessLogEntry), TraceError>;

impl TraceFile<'_> {
    /// Checks the trace, and cuts the key space by the accesses in the first `history_percent` of its time.
    pub fn read(&self, shards: usize, history_percent: u64) -> Result<Trace, TraceError> {
        self.read_bounded(shards, &[], history_percent)
    }

    /// Like [`Self::read`], with further shards that begin at `bounds`.
    pub fn read_bounded(
        &self,
        shards: usize,
        bounds: &[Vec<u8>],
        history_percent: u64,
    ) -> Result<Trace, TraceError> {
        self.read_with(history_percent, |until_ms| {
            Ok(KeyRanges::new(
                [self.cut(until_ms, shards)?.splits(), bounds].concat(),
            ))
        })
    }

    /// Like [`Self::read`], with the given shards.
    pub fn read_split(&self, ranges: KeyRanges, history_percent: u64) -> Result<Trace, TraceError> {
        self.read_with(history_percent, |_| Ok(ranges))
    }

    fn read_with(
        &self,
        history_percent: u64,
        cut: impl FnOnce(u64) -> Result<KeyRanges, TraceError>,
    ) -> Result<Trace, TraceError> {
        let (survey, window_ms, path) = (self.survey()?, self.length.as_ms(), self.path.to_owned());
        let Some([first_ms, last_ms]) = survey.span.ends_ms() else {
            return Err(TraceError::Empty(path));
        };
        survey.span.check(window_ms)?;
        let until_ms = first_ms + (last_ms - first_ms) / 100 * history_percent;
        let [from, windows] =
            [until_ms, last_ms].map(|ms| (ms / window_ms - first_ms / window_ms + 1) as usize);
        if from >= windows {
            return Err(TraceError::Short {
                path,
                first_ms,
                last_ms,
                window_ms,
            });
        }
        let ranges = cut(until_ms)?;
        Ok(Trace {
            bytes: self.shard_bytes(&ranges)?,
            ranges,
            origins: survey.origins.into_iter().cloned().collect(),
            windows,
            from,
            length: self.length,
            unplaced: survey.unplaced,
        })
    }

    /// Counts the accesses into consecutive windows.
    pub fn each_window(
        &self,
        ranges: &KeyRanges,
        mut visit: impl FnMut(WindowCounts),
    ) -> Result<(), TraceError> {
        self.each_window_in_intervals(ranges, |window, _| visit(window))
    }

    /// Like [`Self::each_window`], with each window's intervals.
    pub fn each_window_in_intervals(
        &self,
        ranges: &KeyRanges,
        mut visit: impl FnMut(WindowCounts, Intervals),
    ) -> Result<(), TraceError> {
        let window_ms = self.length.as_ms();
        let aggregator = WindowAggregator::new(window_ms, ranges.clone(), self.zones.clone());
        // A window is closed by the first row of a later one, which has been counted by then.
        let open = RefCell::new(BTreeMap::<WindowId, Intervals>::new());
        let rows = self.placed_rows("simulating")?.map(|row| {
            let (_, entry) = row?;
            let end_of = |length_ms: u64| (entry.timestamp_ms / length_ms + 1).saturating_mul(length_ms);
            let (window, (reads, writes)) = (WindowId(entry.timestamp_ms / window_ms), entry.accesses());
            if let Some(origin) = self.zones.zone_of(&entry.origin) {
                open.borrow_mut()
                    .entry(window)
                    .or_default()
                    .entry(end_of(REACTION_INTERVAL_MS).min(end_of(window_ms)))
                    .or_insert_with(|| WindowCounts::empty(window))
                    .count(ranges.shard_of(entry.data_id.as_bytes()), origin, reads, writes);
            }
            Ok(entry)
        });
        each_window(rows, aggregator, |window| {
            let intervals = open.borrow_mut().remove(&window.window);
            visit(window, intervals.unwrap_or_default());
        })
    }

    /// Checks the trace, and returns the zones that its accesses come from.
    pub fn origins(&self) -> Result<BTreeSet<Zone>, TraceError> {
        Ok(self.survey()?.origins.into_iter().cloned().collect())
    }

    fn survey(&self) -> Result<Survey<'_>, TraceError> {
        let (mut survey, mut example) = (Survey::default(), None);
        for row in self.rows("checking the log")? {
            let (line, entry) = row?;
            survey.rows += 1;
            if let Some(zone) = self.zones.zone_of(&entry.origin) {
                survey.span.add(self.path, line, entry.timestamp_ms)?;
                survey.origins.insert(zone);
            } else {
                survey.unplaced += 1;
                example.get_or_insert((line, entry.origin));
            }
        }
        if let Some((line, origin)) = example {
            let (origin, unplaced, rows) = (excerpt(&origin), survey.unplaced, survey.rows);
            let unknown =
                format!("line {line}: unknown origin {origin}; {unplaced} of {rows} rows have no zone");
            if self.unknown_origins == UnknownOrigins::SkipFew && 100 * unplaced > UNKNOWN_PERCENT_MAX * rows
            {
                return Err(TraceError::Origins {
                    path: self.path.to_owned(),
                    unknown,
                });
            }
            self.options
                .reporter
                .warn(self.path, format_args!("{unknown} and are skipped"));
        }
        Ok(survey)
    }

    /// Ranges with equal numbers of the history's accesses.
    fn cut(&self, until_ms: u64, shards: usize) -> Result<KeyRanges, TraceError> {
        let mut loads = KeyLoads::new(KEYS_MAX);
        for row in self.rows("choosing shard boundaries")? {
            let (_, entry) = row?;
            if entry.timestamp_ms >= until_ms {
                break;
            }
            let (reads, writes) = entry.accesses();
            loads
                .add(entry.data_id.as_bytes(), "", reads + writes)
                .expect("one origin is not too many");
        }
        Ok(equal_load(loads.by_key(), shards))
    }

    fn shard_bytes(&self, ranges: &KeyRanges) -> Result<BTreeMap<ShardId, u64>, TraceError> {
        let (mut keys, mut shards, mut total) = (BTreeMap::new(), BTreeMap::new(), 0);
        for row in self.placed_rows("measuring shard sizes")? {
            let (line, entry) = row?;
            let key = entry.data_id.as_bytes();
            let before = keys.insert(ml::digest(key), entry.size).unwrap_or(0);
            let shard: &mut u64 = shards.entry(ranges.shard_of(key)).or_default();
            // Keys of different shards may share a digest.
            *shard = shard.saturating_sub(before) + entry.size;
            total = total - before + entry.size;
            if keys.len() > DISTINCT_KEYS_MAX || total > STORED_BYTES_MAX {
                return Err(TraceError::Large {
                    path: self.path.to_owned(),
                    line,
                });
            }
        }
        Ok(shards)
    }

    pub(crate) fn placed_rows(&self, stage: &'static str) -> Result<impl Iterator<Item = Row>, TraceError> {
        Ok(self
            .rows(stage)?
            .filter(|row| !matches!(row, Ok((_, entry)) if self.zones.zone_of(&entry.origin).is_none())))
    }

    /// The rows in order of time. Progress is shown until the iterator is dropped.
    fn rows(&self, stage: &'static str) -> Result<Box<dyn Iterator<Item = Row> + '_>, TraceError> {
        if let Some(merged) = self.merged {
            let stage = self.options.reporter.stage(stage, 0);
            return Ok(Box::new((1..).zip(merged()).map(move |(line, entry)| {
                let _alive = &stage;
                Ok((line, entry.map_err(TraceError::Merged)?))
            })));
        }
        let failed = |source| TraceError::Log {
            path: self.path.to_owned(),
            source,
        };
        let bytes = rereadable_bytes(self.path).map_err(|source| {
            failed(AccessLogError::Open {
                path: self.path.to_owned(),
                source,
            })
        })?;
        let stage = self.options.reporter.stage(stage, bytes);
        let reader = AccessLogReader::open_with(self.path, self.options).map_err(failed)?;
        Ok(Box::new(reader.sorted(REORDER_ROWS).numbered().map(move |row| {
            let _alive = &stage;
            row.map_err(failed)
        })))
    }
}
