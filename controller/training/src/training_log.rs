//! What a model is trained on and judged by: access logs, or the windows that a controller has collected. It is read from
//! its files again for each purpose, a window at a time, so that a log of any length is fine.
//!
//! Must hold: each reading shows the same consecutive windows, also while a controller keeps adding to its own.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use godwit_control::profiler::{AccessLogFileError, archived_windows};
use ml::table::{Options, Span, SpanError, excerpt, rereadable_bytes};
use ml::{
    AccessLogError, DistanceError, KeyRanges, WindowAggregator, WindowCounts, WindowError, WindowLength,
    ZoneFileError, ZoneMap, each_window, read_rtt_matrix_for,
};
use placement::planner::RttMatrix;
use placement::{WindowId, Zone};
use storage::disk::RealDisk;

use crate::merged_logs::{MergedLogs, open_log};

/// The most zones that a model is trained for.
const ZONES_MAX: usize = 256;

/// What was collected before a longer gap, in windows, is of another time.
const GAP_MAX: u64 = 4_032;

/// Why a log cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TrainingLogError {
    /// A log cannot be read.
    #[error("{}", source.in_file(path))]
    Log {
        /// The file.
        path: PathBuf,
        /// Where and how.
        source: AccessLogError,
    },
    /// A host's log cannot be read.
    #[error(transparent)]
    HostLog(#[from] AccessLogFileError),
    /// A log cannot be counted into windows.
    #[error("the logs cannot be counted into windows: {0}")]
    Window(#[from] WindowError),
    /// The folder of collected windows cannot be listed.
    #[error("{}: cannot be read: {source}", path.display())]
    Archive {
        /// The folder.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// The zone file cannot be used.
    #[error(transparent)]
    Zones(#[from] ZoneFileError),
    /// Round trips make no sense.
    #[error(transparent)]
    Distance(#[from] DistanceError),
    /// A timestamp lies far from the others.
    #[error(transparent)]
    Span(#[from] SpanError),
    /// Every sample takes memory for each zone.
    #[error("{}: {zones} zones exceed the limit of {ZONES_MAX}", path.display())]
    TooManyZones {
        /// The zone file.
        path: PathBuf,
        /// Zones in it.
        zones: usize,
    },
}

impl TrainingLogError {
    /// Names the file in the error of a log.
    pub fn in_log(path: &Path) -> impl Fn(AccessLogError) -> Self {
        |source| Self::Log {
            path: path.to_owned(),
            source,
        }
    }
}

/// Consecutive windows, in files.
pub struct TrainingLog {
    pub(crate) options: Options,
    /// The size of the logs, for progress.
    pub(crate) bytes: u64,
    source: Source,
    pub(crate) zones: Vec<Zone>,
    /// Microseconds, in the order of the zones.
    pub(crate) rtt: Vec<Vec<u64>>,
    pub(crate) length: WindowLength,
    /// Ranges to recount a cluster's windows over.
    pub(crate) regroup_by: Option<KeyRanges>,
    /// Numbers of the windows.
    windows: std::ops::Range<u64>,
    held: u64,
}

impl TrainingLog {
    /// The windows of access logs, counted over `ranges`. Reads them once, to know their length.
    pub fn logged(
        paths: &[PathBuf],
        zones: ZoneMap,
        ranges: KeyRanges,
        length: WindowLength,
        options: Options,
    ) -> Result<Self, TrainingLogError> {
        let mut bytes = 0;
        for path in paths {
            let size = rereadable_bytes(path).map_err(|source| AccessLogError::Open {
                path: path.clone(),
                source,
            });
            bytes += size.map_err(TrainingLogError::in_log(path))?;
        }
        let _stage = options.reporter.stage("checking the logs", bytes);
        let (mut span, mut files, window_ms) = (Span::default(), Vec::new(), length.as_ms());
        for path in paths {
            files.push((path.clone(), survey(path, &zones, &options, &mut span)?));
        }
        span.check(window_ms)?;
        let windows = span
            .ends_ms()
            .map_or(0..0, |[first, last]| first / window_ms..last / window_ms + 1);
        Ok(Self {
            options,
            bytes,
            zones: zones.zones(),
            rtt: zones.rtt_matrix_micros(),
            source: Source::Logs { files, ranges, zones },
            length,
            windows,
            held: 0,
            regroup_by: None,
        })
    }

    /// The windows of a controller's archive after the last long gap.
    pub fn collected(
        dir: &Path,
        rtt_file: &Path,
        length: WindowLength,
        options: Options,
    ) -> Result<Self, TrainingLogError> {
        let source = Source::Archive { dir: dir.to_owned() };
        let mut zones: BTreeSet<Zone> = BTreeSet::new();
        let mut windows = 0..0;
        source.each(length, &options, |counts| {
            let window = counts.window.0;
            if windows.is_empty() || window > windows.end + GAP_MAX {
                windows.start = window;
            }
            windows.end = window + 1;
            zones.extend(counts.shards.values().flat_map(BTreeMap::keys).cloned());
        })?;
        let (rtt, missing) = read_rtt_matrix_for(rtt_file, &Vec::from_iter(zones.clone()), &options)?;
        // Clients name their own origins, so a cluster's windows may have some that no file can foresee.
        for zone in missing {
            let message = format!(
                "no round-trip times for {}; assuming the longest in the file",
                excerpt(&zone.0)
            );
            options.reporter.warn(rtt_file, message);
        }
        zones.extend(rtt.zones().cloned());
        let zones: Vec<Zone> = zones.into_iter().collect();
        Ok(Self {
            options,
            bytes: 0,
            rtt: rtt_rows(&rtt, &zones),
            source,
            zones,
            length,
            windows,
            held: 0,
            regroup_by: None,
        })
    }

    /// The consecutive windows of a simulated cluster.
    pub fn in_memory(
        archive: Rc<VecDeque<WindowCounts>>,
        zones: Vec<Zone>,
        rtt: &RttMatrix,
        length: WindowLength,
    ) -> Self {
        let (first, count) = (
            archive.front().map_or(0, |counts| counts.window.0),
            archive.len() as u64,
        );
        Self {
            options: Options::default(),
            bytes: 0,
            source: Source::Memory(archive),
            rtt: rtt_rows(rtt, &zones),
            zones,
            length,
            regroup_by: None,
            windows: first..first + count,
            held: 0,
        }
    }

    /// Holds out the latest windows to judge by: one in `part`.
    pub fn holding_out(mut self, part: u64) -> Self {
        self.held = (self.windows.end - self.windows.start) / part;
        self
    }

    /// The first of the windows that are held to judge by.
    pub(crate) fn held_from(&self) -> WindowId {
        WindowId(self.windows.end - self.held)
    }

    /// How many windows there are before those.
    pub(crate) fn history_windows(&self) -> usize {
        (self.windows.end - self.windows.start - self.held) as usize
    }

    /// Shows each window in its order.
    pub(crate) fn each(&self, mut visit: impl FnMut(&WindowCounts)) -> Result<(), TrainingLogError> {
        let mut next = self.windows.start;
        self.source.each(self.length, &self.options, |counts| {
            let window = counts.window.0;
            if window < next || window >= self.windows.end {
                return;
            }
            (next..window).for_each(|missing| visit(&WindowCounts::empty(WindowId(missing))));
            next = window + 1;
            match &self.regroup_by {
                Some(ranges) => visit(&counts.regrouped(ranges)),
                None => visit(counts),
            }
        })
    }
}

/// Where windows come from. One that is missing is one in which nothing was seen.
enum Source {
    Logs {
        /// Each with the time of its earliest entry.
        files: Vec<(PathBuf, u64)>,
        ranges: KeyRanges,
        zones: ZoneMap,
    },
    Archive {
        dir: PathBuf,
    },
    Memory(Rc<VecDeque<WindowCounts>>),
}

impl Source {
    fn each(
        &self,
        length: WindowLength,
        options: &Options,
        mut visit: impl FnMut(&WindowCounts),
    ) -> Result<(), TrainingLogError> {
        match self {
            Self::Logs { files, ranges, zones } => {
                let aggregator = WindowAggregator::new(length.as_ms(), ranges.clone(), zones.clone());
                each_window(MergedLogs::new(files, options), aggregator, |counts| {
                    visit(&counts)
                })
            }
            Self::Archive { dir } => {
                let windows =
                    archived_windows(&RealDisk, dir).map_err(|source| TrainingLogError::Archive {
                        path: dir.clone(),
                        source,
                    })?;
                windows.for_each(|counts| visit(&counts));
                Ok(())
            }
            Self::Memory(windows) => {
                windows.iter().for_each(visit);
                Ok(())
            }
        }
    }
}

/// Reads the zones that the origins of logs lie in.
pub fn read_zones(path: &Path, options: &Options) -> Result<ZoneMap, TrainingLogError> {
    let zones = ZoneMap::open_with(path, options)?;
    if zones.zones().len() > ZONES_MAX {
        return Err(TrainingLogError::TooManyZones {
            path: path.to_owned(),
            zones: zones.zones().len(),
        });
    }
    Ok(zones)
}

/// Checks every row of a log, adds it to `span`, and returns the earliest time.
fn survey<'a>(
    path: &'a Path,
    zones: &ZoneMap,
    options: &Options,
    span: &mut Span<'a>,
) -> Result<u64, TrainingLogError> {
    let (failed, mut first_ms) = (TrainingLogError::in_log(path), u64::MAX);
    for row in open_log(path, options)?.numbered() {
        let (line, entry) = row.map_err(&failed)?;
        zones.zone_at(line, &entry.origin).map_err(&failed)?;
        span.add(path, line, entry.timestamp_ms)?;
        first_ms = first_ms.min(entry.timestamp_ms);
    }
    Ok(first_ms)
}

fn rtt_rows(rtt: &RttMatrix, zones: &[Zone]) -> Vec<Vec<u64>> {
    let row = |from: &Zone| zones.iter().map(|to| u64::from(rtt.micros(from, to))).collect();
    zones.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use godwit_control::profiler::WindowArchive;
    use placement::ShardId;

    use super::*;

    fn keep(dir: &Path, windows: impl IntoIterator<Item = u64>) {
        let mut archive = WindowArchive::open(Arc::new(RealDisk), dir, u64::MAX).unwrap();
        for window in windows {
            let mut counts = WindowCounts::empty(WindowId(window));
            counts.count(ShardId(1), &Zone::from("east"), 1, 0);
            archive.keep(&counts).unwrap();
        }
    }

    fn shown(log: &TrainingLog) -> Vec<u64> {
        let mut windows = Vec::new();
        log.each(|counts| windows.push(counts.window.0)).unwrap();
        windows
    }

    #[test]
    fn what_a_controller_collects_meanwhile_is_not_shown() {
        let folder = tempfile::tempdir().unwrap();
        let (dir, rtt) = (folder.path().join("windows"), folder.path().join("rtt.csv"));
        keep(&dir, [1, 10_000, 10_001, 10_004]);
        std::fs::write(&rtt, "east,west,100\n").unwrap();
        let log = TrainingLog::collected(&dir, &rtt, WindowLength::HOUR, Options::default()).unwrap();
        assert_eq!(log.zones, ["east", "west"].map(Zone::from));
        assert_eq!(shown(&log), (10_000..=10_004).collect::<Vec<_>>());
        keep(&dir, [10_005]);
        std::fs::remove_file(dir.join("window-00000000000000010000.json.zst")).unwrap();
        assert_eq!(shown(&log), (10_000..=10_004).collect::<Vec<_>>());
    }
}
