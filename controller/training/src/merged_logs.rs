//! The entries of several access logs in order of time: each host of a cluster logs what it serves, in files that follow
//! one another.
//!
//! A file is opened when its first entry is due. Those of hosts are read whole, since they may end in a line that was
//! never finished, so about one a host is in memory; others are read as streams, whatever their length.
//!
//! Must hold: files whose entries are nearly in order give entries in order.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::path::{Path, PathBuf};

use godwit_control::profiler::{is_access_log_file, open_access_log_file};
use ml::table::{Options, REORDER_ROWS};
use ml::{AccessLogEntry, AccessLogReader};
use storage::disk::RealDisk;

use crate::training_log::TrainingLogError;

/// Rows in the reorder buffers of all files together.
const BUFFERED_ROWS_MAX: usize = 20 * REORDER_ROWS;
/// A host's file is sorted whole.
const HOST_FILE_ROWS_MAX: usize = 4_000_000;

type Entries = Box<dyn Iterator<Item = Result<AccessLogEntry, TrainingLogError>>>;

/// An iterator over the entries of all files.
pub struct MergedLogs {
    options: Options,
    logs: Vec<Log>,
    /// When the next entry of a log is due, and the log's place; without those that have ended.
    due: BTreeSet<(u64, usize)>,
}

struct Log {
    path: PathBuf,
    /// `None` until they are due.
    entries: Option<Peekable<Entries>>,
}

impl MergedLogs {
    /// Takes each file with the time of its earliest entry.
    pub fn new(files: &[(PathBuf, u64)], options: &Options) -> Self {
        let log = |(path, _): &(PathBuf, u64)| Log {
            path: path.clone(),
            entries: None,
        };
        Self {
            options: options.clone(),
            logs: files.iter().map(log).collect(),
            due: files.iter().map(|(_, first_ms)| *first_ms).zip(0..).collect(),
        }
    }
}

impl Iterator for MergedLogs {
    type Item = Result<AccessLogEntry, TrainingLogError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (_, place) = self.due.pop_first()?;
            let rows_max = REORDER_ROWS.min(BUFFERED_ROWS_MAX / self.logs.len());
            let log = &mut self.logs[place];
            let entry = log.take(&self.options, rows_max);
            match log.next_ms() {
                Some(next_ms) => drop(self.due.insert((next_ms, place))),
                // Its file, and what was read of it.
                None => log.entries = None,
            }
            if entry.is_some() {
                return entry;
            }
        }
    }
}

impl Log {
    /// The next entry; none of a log that was not open yet, and is now.
    fn take(
        &mut self,
        options: &Options,
        rows_max: usize,
    ) -> Option<Result<AccessLogEntry, TrainingLogError>> {
        match &mut self.entries {
            Some(entries) => entries.next(),
            None => {
                self.entries = Some(sorted(self.path.clone(), options, rows_max).peekable());
                None
            }
        }
    }

    /// When the next entry is due. What cannot be read is due at once.
    fn next_ms(&mut self) -> Option<u64> {
        let next = self.entries.as_mut()?.peek()?;
        Some(next.as_ref().map_or(0, |entry| entry.timestamp_ms))
    }
}

/// Opens a host's file or any other log.
pub fn open_log(path: &Path, options: &Options) -> Result<AccessLogReader, TrainingLogError> {
    match is_of_host(path) {
        true => Ok(open_access_log_file(&RealDisk, path, options)?),
        false => AccessLogReader::open_with(path, options).map_err(TrainingLogError::in_log(path)),
    }
}

/// Hosts number their files with ten digits, so `access-2026.csv` is a user's.
fn is_of_host(path: &Path) -> bool {
    is_access_log_file(path)
        && path
            .file_name()
            .is_some_and(|name| name.len() == "access-0000000000.csv".len())
}

fn sorted(path: PathBuf, options: &Options, rows_max: usize) -> Entries {
    let rows_max = if is_of_host(&path) {
        HOST_FILE_ROWS_MAX
    } else {
        rows_max
    };
    match open_log(&path, options) {
        Ok(log) => Box::new(
            log.sorted(rows_max)
                .map(move |entry| entry.map_err(TrainingLogError::in_log(&path))),
        ),
        Err(error) => Box::new(std::iter::once(Err(error))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a log with an entry at each of these times, and what follows them.
    fn write(path: &Path, times_ms: &[u64], end: &str) -> (PathBuf, u64) {
        let lines: String = times_ms.iter().map(|at| format!("{at},u,k,o,get,1\n")).collect();
        let header = ml::COLUMNS.join(",");
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, format!("{header}\n{lines}{end}")).unwrap();
        (path.to_owned(), times_ms[0])
    }

    fn times_ms(files: &[(PathBuf, u64)]) -> Result<Vec<u64>, String> {
        let times =
            MergedLogs::new(files, &Options::default()).map(|entry| entry.map(|entry| entry.timestamp_ms));
        let times: Result<Vec<u64>, TrainingLogError> = times.collect();
        times.map_err(|error| error.to_string())
    }

    #[test]
    fn logs_of_several_hosts_come_in_order_and_a_torn_end_is_passed_over() {
        let folder = tempfile::tempdir().unwrap();
        let file = |host: &str, number: u64| folder.path().join(format!("{host}/access-{number:010}.csv"));
        let files = [
            write(&file("h1", 0), &[10_000, 30_000, 29_999], ""),
            write(&file("h1", 1), &[50_000], "60000,u,k"),
            write(&file("h2", 7), &[20_000, 40_000, 70_000], ""),
            write(&folder.path().join("trace.csv"), &[5_000, 45_000], ""),
        ];
        let times_ms = times_ms(&files).unwrap();
        let seconds: Vec<u64> = times_ms.iter().map(|at| at / 1_000).collect();
        assert_eq!(seconds, [5, 10, 20, 29, 30, 40, 45, 50, 70]);
    }

    #[test]
    fn what_cannot_be_read_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let good = write(&folder.path().join("a.csv"), &[1, 2], "");
        let torn = write(&folder.path().join("b.csv"), &[1], "2,u,k\n");
        let none = (folder.path().join("none.csv"), 0);
        for (bad, why) in [(torn, "b.csv: line 3"), (none, "none.csv")] {
            let error = times_ms(&[good.clone(), bad]).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}
