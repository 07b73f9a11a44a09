//! A bounded reorder buffer: sorts a log that is nearly in order of time. Equal times keep their order.

use std::collections::{BTreeMap, VecDeque};

use crate::{AccessLogEntry, Error, Problem};

/// How many rows late a row may be, as a rule.
pub const REORDER_ROWS: usize = 100_000;
/// Bounds the buffer when rows are long.
const MEAN_ROW_BYTES_MAX: usize = 512;

/// Time and line.
type Order = (u64, u64);

/// Holds back rows until no earlier one is expected.
pub struct Reorder {
    /// Rows that arrived in order, which cost no search.
    punctual: VecDeque<(Order, AccessLogEntry)>,
    late: BTreeMap<Order, AccessLogEntry>,
    bytes: usize,
    rows_max: usize,
    released: Order,
}

impl Reorder {
    /// Accepts rows that are up to `rows_max` rows late.
    pub fn new(rows_max: usize) -> Self {
        Self {
            punctual: VecDeque::new(),
            late: BTreeMap::new(),
            bytes: 0,
            rows_max,
            released: (0, 0),
        }
    }

    /// Fills the buffer from `rows`, and takes out the earliest entry with its line.
    pub fn pull(
        &mut self,
        rows: &mut impl Iterator<Item = Result<(u64, AccessLogEntry), Error>>,
    ) -> Result<Option<(u64, AccessLogEntry)>, Error> {
        while self.rows() <= self.rows_max && self.bytes <= self.rows_max * MEAN_ROW_BYTES_MAX {
            let Some((line, entry)) = rows.next().transpose()? else {
                break;
            };
            self.push(line, entry)?;
        }
        let earliest = match (self.punctual.front(), self.late.first_key_value()) {
            (Some((punctual, _)), Some((late, _))) if late < punctual => self.late.pop_first(),
            _ => self.punctual.pop_front(),
        };
        Ok(earliest.map(|(order, entry)| {
            self.bytes -= text_bytes(&entry);
            self.released = order;
            (order.1, entry)
        }))
    }

    fn push(&mut self, line: u64, entry: AccessLogEntry) -> Result<(), Error> {
        let (at_ms, (later_ms, later_line)) = (entry.timestamp_ms, self.released);
        if at_ms < later_ms {
            return Err(Problem::Unsorted {
                at_ms,
                later_ms,
                later_line,
                rows: self.rows(),
            }
            .at(line));
        }
        self.bytes += text_bytes(&entry);
        match self.punctual.back() {
            Some(((last_ms, _), _)) if at_ms < *last_ms => drop(self.late.insert((at_ms, line), entry)),
            _ => self.punctual.push_back(((at_ms, line), entry)),
        }
        Ok(())
    }

    fn rows(&self) -> usize {
        self.punctual.len() + self.late.len()
    }
}

fn text_bytes(entry: &AccessLogEntry) -> usize {
    entry.user_id.len() + entry.data_id.len() + entry.origin.len() + entry.op.len()
}
