//! Reads an access log: one line an access, as a host's profiler writes it and as the traces store it.
//!
//! The file is any table that [`godwit_table`] reads. It is streamed, so a log larger than memory is fine.
//!
//! Must hold: a line that does not parse is an error that names the line, and nothing is read after it.
//! Entries come in the file's order, unless the reader is [sorted](AccessLogReader::sorted).

use std::io::Read;
use std::path::{Path, PathBuf};

pub use godwit_table::AccessLogEntry;
use godwit_table::{Accesses, Input, Options, Problem, Reorder};
use thiserror::Error;

/// The columns of an access log, in order.
pub const COLUMNS: [&str; 6] = ["timestamp_ms", "user_id", "data_id", "origin", "op", "size"];

/// Why an access log cannot be read.
#[derive(Debug, Error)]
pub enum AccessLogError {
    /// The file cannot be opened.
    #[error("cannot open the access log {path}: {source}")]
    Open {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// No line names the required columns.
    #[error("{found}. A log needs the columns {expected}, unless --origin gives the origin")]
    Header {
        /// The header wanted.
        expected: String,
        /// The line most like a header, and what it lacks.
        found: String,
    },
    /// A line that is no entry, or bytes that are no log.
    #[error("line {line} of the access log: {reason}")]
    Line {
        /// Its number, counted from 1, the header included.
        line: u64,
        /// What is wrong with it.
        reason: String,
    },
}

impl From<godwit_table::Error> for AccessLogError {
    fn from(error: godwit_table::Error) -> Self {
        match error.problem {
            Problem::MissingColumns { .. } => Self::Header {
                expected: "timestamp_ms,data_id,origin".to_owned(),
                found: error.to_string(),
            },
            _ => Self::Line {
                line: error.line,
                reason: error.reason(),
            },
        }
    }
}

impl AccessLogError {
    /// The message, naming the log's file once.
    pub fn in_file(&self, path: &Path) -> String {
        match self {
            Self::Open { .. } => self.to_string(),
            _ => format!("{}: {self}", path.display()),
        }
    }
}

/// An iterator over the entries of a log; it ends after the first error.
pub struct AccessLogReader {
    rows: Accesses,
    reorder: Option<Reorder>,
    line: u64,
    failed: bool,
}

impl AccessLogReader {
    /// Opens a file and checks its header.
    pub fn open(path: &Path) -> Result<Self, AccessLogError> {
        Self::open_with(path, &Options::default())
    }

    /// Like [`Self::open`], with the user's description of the file.
    pub fn open_with(path: &Path, options: &Options) -> Result<Self, AccessLogError> {
        let failed = |source| AccessLogError::Open {
            path: path.to_path_buf(),
            source,
        };
        Self::from_input(Input::open(path, options).map_err(failed)?)
    }

    /// Reads from anything that yields the CSV's bytes, and checks the header.
    pub fn from_reader(reader: Box<dyn Read + Send>) -> Result<Self, AccessLogError> {
        Self::from_input(Input::new(reader, "the access log".as_ref(), &Options::default()))
    }

    /// Reads an input up to its header.
    pub fn from_input(input: Input) -> Result<Self, AccessLogError> {
        Ok(Self {
            rows: Accesses::open(input)?,
            reorder: None,
            line: 0,
            failed: false,
        })
    }

    /// Yields entries in order of time. One that is more than `rows_max` rows late is an error.
    pub fn sorted(self, rows_max: usize) -> Self {
        Self {
            reorder: Some(Reorder::new(rows_max)),
            ..self
        }
    }

    /// Yields each entry with the number of its line.
    pub fn numbered(mut self) -> impl Iterator<Item = Result<(u64, AccessLogEntry), AccessLogError>> {
        std::iter::from_fn(move || Some(self.next()?.map(|entry| (self.line, entry))))
    }
}

impl Iterator for AccessLogReader {
    type Item = Result<AccessLogEntry, AccessLogError>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = match &mut self.reorder {
            _ if self.failed => return None,
            Some(reorder) => reorder.pull(&mut self.rows).transpose()?,
            None => self.rows.next()?,
        };
        self.failed = row.is_err();
        Some(row.map_err(Into::into).map(|(line, entry)| {
            self.line = line;
            entry
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "timestamp_ms,user_id,data_id,origin,op,size\n";

    fn read(text: &str) -> Vec<Result<AccessLogEntry, AccessLogError>> {
        let bytes: Vec<u8> = text.as_bytes().to_vec();
        AccessLogReader::from_reader(Box::new(std::io::Cursor::new(bytes)))
            .unwrap()
            .collect()
    }

    #[test]
    fn a_line_becomes_an_entry() {
        let entries = read(&format!("{HEADER}5,u1,ac/UA/N1,ewr,dep,1024\n"));
        let entry = entries[0].as_ref().unwrap();
        assert_eq!((entry.timestamp_ms, entry.size), (5, 1024));
        assert_eq!(
            (entry.user_id.as_str(), entry.data_id.as_str()),
            ("u1", "ac/UA/N1")
        );
        assert_eq!(entry.accesses(), (1, 1));
    }

    #[test]
    fn a_bad_line_is_named_and_ends_the_reading() {
        let entries = read(&format!("{HEADER}5,u,k,o,get,1\nx,u,k,o,get,1\n7,u,k,o,get,1\n"));
        assert_eq!(entries.len(), 2);
        let message = entries[1].as_ref().unwrap_err().to_string();
        assert!(
            message.starts_with("line 3 of the access log: timestamp_ms:"),
            "{message}"
        );
    }

    #[test]
    fn a_short_line_is_named() {
        let entries = read(&format!("{HEADER}5,u,k\n"));
        assert_eq!(
            entries[0].as_ref().unwrap_err().to_string(),
            "line 2 of the access log: 3 columns, not 6"
        );
    }

    #[test]
    fn another_header_is_refused() {
        let bytes: &[u8] = b"a,b\n1,2\n";
        let error = AccessLogReader::from_reader(Box::new(bytes)).err().unwrap();
        assert!(matches!(error, AccessLogError::Header { .. }), "{error}");
    }

    #[test]
    fn a_compressed_log_reads_like_a_plain_one() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log.csv.zst");
        let text = format!("{HEADER}5,u,k,o,put,9\n");
        std::fs::write(&path, zstd::encode_all(text.as_bytes(), 1).unwrap()).unwrap();
        let entries: Vec<_> = AccessLogReader::open(&path)
            .unwrap()
            .map(Result::unwrap)
            .collect();
        assert_eq!(entries[0].accesses(), (0, 1));
    }

    #[test]
    fn a_cut_compressed_log_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log.csv.zst");
        let lines: String = (0..2000)
            .map(|i| format!("{i},u{i},k{},o,put,9\n", i * 7919 % 1000))
            .collect();
        let bytes = zstd::encode_all(format!("{HEADER}{lines}").as_bytes(), 1).unwrap();
        std::fs::write(&path, &bytes[..bytes.len() / 2]).unwrap();
        let outcome = AccessLogReader::open(&path).and_then(|reader| reader.collect::<Result<Vec<_>, _>>());
        assert!(matches!(outcome, Err(AccessLogError::Line { .. })));
    }

    #[test]
    fn a_missing_file_is_named() {
        let error = AccessLogReader::open(Path::new("/nowhere/log.csv"))
            .err()
            .unwrap();
        assert!(error.to_string().contains("/nowhere/log.csv"));
    }
}
