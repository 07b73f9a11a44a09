//! Access logs: a time, a key and an origin in each row, and optionally a user, an operation and a size.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::columns::Column;
use crate::input::Context;
use crate::number::{BYTES, NANOSECONDS, Quantity, is_missing};
use crate::row::Cell;
use crate::table::{Kind, Table};
use crate::time::TimeParser;
use crate::{Error, Input};

/// The origin is last, so that it can be left out when the user gives it.
pub(crate) const COLUMNS: [Column; 6] = [
    Column::new(
        "timestamp_ms",
        "timestamp ts datetime epoch unixtime unixtimestamp eventtime timestamputc timeutc timeiso8601",
        "time date t at when createdat timelocal",
    )
    .with_parts("day timeofday eventdate logdate logtime dateutc")
    .with_units(NANOSECONDS),
    Column::new("user_id", "userid user uid username", "client clientid cip")
        .optional("all rows have one user")
        .shared(),
    Column::new(
        "data_id",
        "dataid key objectkey objectid",
        "object item itemid resource path url uri csuristem csuri",
    ),
    Column::new(
        "op",
        "op operation",
        "method httpmethod requestmethod verb command cmd action csmethod",
    )
    .optional("every row is a read"),
    Column::new(
        "size",
        "size valuesize",
        "bytes length contentlength bytessent scbytes",
    )
    .with_units(BYTES)
    .optional("sizes are 0"),
    Column::new(
        "origin",
        "origin clientzone clientregion",
        "zone az region location site dc datacenter source xedgelocation",
    ),
];

const SIZE: Quantity = Quantity {
    units: BYTES,
    base: 1,
    max: 1 << 40,
    expected: "a size from 0 to 1 TiB, such as 512 or 4 KiB",
};

/// One access as it is logged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessLogEntry {
    /// When it happened, in milliseconds of workload time since the Unix epoch.
    pub timestamp_ms: u64,
    /// Who made it.
    pub user_id: String,
    /// The key that was accessed.
    pub data_id: String,
    /// The host, zone or region nearest to the client.
    pub origin: String,
    /// What was done; see [`AccessLogEntry::accesses`].
    pub op: String,
    /// Bytes read or written.
    pub size: u64,
}

impl AccessLogEntry {
    /// How many reads and writes this entry stands for.
    ///
    /// The usual operations of key-value stores, HTTP and SQL are one or the other, in any letter case. Any
    /// other is taken for a session on a record: one read and one write.
    pub fn accesses(&self) -> (u64, u64) {
        reads_and_writes(&self.op).unwrap_or((1, 1))
    }
}

/// The entries of a log with their lines, in the file's order. It ends after the first error.
pub struct Accesses {
    table: Table,
    times: TimeParser,
    origin: Option<String>,
    ended: bool,
}

impl Accesses {
    /// Reads up to the header.
    pub fn open(input: Input) -> Result<Self, Error> {
        let origin = given_origin(&input.context);
        let columns = &COLUMNS[..COLUMNS.len() - usize::from(origin.is_some())];
        let table = Table::open(input, columns, Kind::Log)?;
        Ok(Self {
            table,
            times: TimeParser::default(),
            origin,
            ended: false,
        })
    }

    fn read(&mut self) -> Result<Option<(u64, AccessLogEntry)>, Error> {
        let Some(row) = self.table.next_row()? else {
            return Ok(None);
        };
        let [time, user, key, op, size, origin] = row.fields();
        let entry = AccessLogEntry {
            timestamp_ms: self.times.parse(time, &row.table.context.options)?,
            user_id: user.text()?.to_owned(),
            data_id: key.text()?.to_owned(),
            origin: self
                .origin
                .as_deref()
                .unwrap_or(origin.name_or_empty()?)
                .to_owned(),
            op: operation(op)?.to_owned(),
            size: bytes(size)?,
        };
        if entry.data_id.is_empty() {
            key.warn("an empty key counts towards the first shard");
        }
        if entry.origin.is_empty() {
            origin.warn("the origin is empty");
        }
        Ok(Some((row.line, entry)))
    }
}

impl Iterator for Accesses {
    type Item = Result<(u64, AccessLogEntry), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = if self.ended { None } else { self.read().transpose() };
        self.ended = !matches!(next, Some(Ok(_)));
        next
    }
}

fn given_origin(context: &Context) -> Option<String> {
    let real = context.path.canonicalize().ok();
    let applies =
        |file: &PathBuf| context.path.ends_with(file) || real.is_some() && file.canonicalize().ok() == real;
    let given = context.options.origins.iter().filter(|(file, _)| applies(file));
    given
        .max_by_key(|(file, _)| file.as_os_str().len())
        .map(|(_, origin)| origin.clone())
}

fn operation(cell: Cell<'_>) -> Result<&str, Error> {
    let op = cell.name_or_empty()?;
    if reads_and_writes(op).is_none() {
        if is_missing(op) {
            cell.warn("a missing operation counts as a read");
            return Ok("get");
        }
        cell.warn("an unknown operation counts as one read and one write");
    }
    Ok(op)
}

fn bytes(cell: Cell<'_>) -> Result<u64, Error> {
    cell.parse(|text| match SIZE.parse(text, cell.unit()) {
        Err(_) if is_missing(text) => {
            cell.warn("a missing size counts as 0");
            Ok(0)
        }
        size => size,
    })
}

fn reads_and_writes(op: &str) -> Option<(u64, u64)> {
    let mut folded = op.to_ascii_lowercase();
    folded.retain(|c| !c.is_ascii_punctuation());
    match folded.as_str() {
        "get" | "scan" | "read" | "watch" | "r" | "range" | "list" | "head" | "options" | "select"
        | "query" | "find" | "fetch" | "lookup" | "load" | "exists" | "gets" | "mget" | "hget" | "hmget"
        | "hgetall" | "lrange" | "zrange" | "smembers" | "getitem" | "getobject" | "headobject" => {
            Some((1, 0))
        }
        "put" | "delete" | "cas" | "txn" | "write" | "w" | "set" | "del" | "post" | "patch" | "insert"
        | "update" | "upsert" | "create" | "remove" | "replace" | "store" | "add" | "append" | "prepend"
        | "incr" | "decr" | "incrby" | "expire" | "mset" | "hset" | "hdel" | "setex" | "setnx" | "lpush"
        | "rpush" | "sadd" | "zadd" | "deleterange" | "putitem" | "updateitem" | "deleteitem"
        | "putobject" | "deleteobject" => Some((0, 1)),
        "session" | "rw" | "rmw" | "readmodifywrite" => Some((1, 1)),
        _ => None,
    }
}
