//! The guard that keeps other clients from what a restore writes.
//!
//! The shard map says what is closed. It may lag, so each entry with a restore's writes raises the shard's
//! `map_version_min` to the restore's id, and a host with an older map does not serve that replica at all. No host
//! has to confirm a restore for that, so one can run while hosts are down.
//!
//! Must hold: the guard runs again after data was read, and before it leaves. A request that was admitted earlier
//! could otherwise see the restore's first writes.

use client::Client;
use client::proto::request::Op;
use client::proto::{Code, Error, Reply, Request};
use placement::Restore;
use storage::seeded_bug;
use storage::shard::ShardRange;
use storage::shard::command::{Act, Action, Operation};

use super::decoded::Decoded;
use super::reply::{self, problem};
use super::spread::Part;
use crate::host::{Host, LocalShard};

const LAGGING: &str = "a restore has begun that this host does not know of yet";
const SUPERSEDED: &str = "this restore was abandoned, or another has taken it over";
const UNANNOUNCED: &str = "a restore must close what it writes: use the program of release 0.6 or later";

/// Whether nothing of a replica is closed. This is all that requests pay while no restore runs.
pub(crate) fn is_open(host: &Host, local: &LocalShard) -> bool {
    // Seeded bug B150: a restore closes nothing.
    host.is_open_at(local.store.map_version_min()) || seeded_bug::is_on("B150")
}

/// Answers and takes out the requests that a restore excludes, and those of restores that have no right to run.
pub(super) fn admit(host: &Host, local: &LocalShard, part: &mut Part) {
    let is_open = is_open(host, local);
    if is_open
        && !part
            .requests
            .iter()
            .any(|it| it.user_id.starts_with(Client::RESTORE_USER))
    {
        return;
    }
    part.refuse(|request| {
        let error = match restore_id(request) {
            Some(id) => inactive(host, id),
            None if is_unannounced(request) => Some(problem(Code::Invalid, UNANNOUNCED)),
            None if is_open => None,
            None => excluded(host, local, request, request.operation()),
        };
        Some(reply::failure(request.id, error?))
    });
}

/// What replaces the reply to a read.
pub(super) fn after_read(host: &Host, local: &LocalShard, request: &Request) -> Option<Reply> {
    if is_open(host, local) || restore_id(request).is_some() {
        return None;
    }
    Some(reply::failure(request.id, excluded(host, local, request, None)?))
}

/// What replaces the outcome of a mutation that a restore has overtaken. The restore may overwrite it.
pub(super) fn after_write(host: &Host, local: &LocalShard, request: &Decoded) -> Option<Reply> {
    if restore_id(request).is_some() {
        return None;
    }
    let error = excluded(host, local, request, request.operation())?;
    Some(reply::error(request.id, Code::UnknownOutcome, error.message))
}

/// Why a watch of these keys must not go on.
pub(crate) fn of_watch(host: &Host, local: &LocalShard, keys: &client::KeyRange) -> Option<Error> {
    if is_open(host, local) {
        return None;
    }
    refusal(host, local, |restore| restore.closes_any(&keys.start, &keys.end))
}

/// The restore that sent a request.
pub(super) fn restore_id(request: &Request) -> Option<u64> {
    request
        .user_id
        .strip_prefix(Client::RESTORE_USER)?
        .strip_prefix('/')?
        .parse()
        .ok()
}

fn inactive(host: &Host, id: u64) -> Option<Error> {
    let map = host.map();
    match map.restores.unfinished.contains_key(&id) {
        true => None,
        false if map.version < id => Some(problem(Code::Unavailable, LAGGING)),
        false => Some(problem(Code::Invalid, SUPERSEDED)),
    }
}

/// Whether this is a write of a restore by release 0.5, which closes nothing and brings no rules.
fn is_unannounced(request: &Decoded) -> bool {
    request.user_id == Client::RESTORE_USER && request.encoded().is_some()
}

fn excluded(
    host: &Host,
    local: &LocalShard,
    request: &Request,
    operation: Option<&Operation>,
) -> Option<Error> {
    if operation.is_some_and(is_upkeep) {
        return None;
    }
    let shard = local.store.range();
    refusal(host, local, |restore| {
        let closed = Closed {
            restore,
            shard: &shard,
        };
        operation.map_or_else(|| closed.read(request), |operation| closed.write(operation))
    })
}

fn refusal(host: &Host, local: &LocalShard, closes: impl Fn(&Restore) -> bool) -> Option<Error> {
    // In this order, the map is at least as new as the data.
    let (version_min, map) = (local.store.map_version_min(), host.map());
    let message = match map.version < version_min {
        true => LAGGING.to_owned(),
        false => map.restores.refusal(closes)?,
    };
    Some(problem(Code::Unavailable, message))
}

/// These show no data, and only continue or end what has begun. An unresolved transaction would block the restore.
fn is_upkeep(operation: &Operation) -> bool {
    match operation {
        Operation::OpenSession(_) | Operation::KeepLease(_) | Operation::RevokeLease(_) => true,
        Operation::Step(step) => step.part().is_none(),
        _ => false,
    }
}

/// Whether requests to one shard touch what one restore has closed.
struct Closed<'a> {
    restore: &'a Restore,
    shard: &'a ShardRange,
}

impl Closed<'_> {
    fn read(&self, request: &Request) -> bool {
        match &request.op {
            Some(Op::Get(get)) => self.key(&get.key),
            Some(Op::History(history)) => self.key(&history.key),
            Some(Op::Scan(scan)) => self.range(&scan.start, &scan.end),
            Some(Op::Validate(asked)) => asked.spans.iter().any(|span| self.range(&span.start, &span.end)),
            Some(Op::LeaseStatus(_)) => self.whole_shard(),
            // A place in a queue shows nothing, and a malformed mutation is refused later.
            Some(Op::Enqueue(_) | Op::Mutation(_)) | None => false,
        }
    }

    fn write(&self, operation: &Operation) -> bool {
        match operation {
            Operation::Put(put) => self.key(&put.key),
            Operation::Delete(delete) => self.key(&delete.key),
            Operation::CompareAndSet(swap) => self.key(&swap.key),
            Operation::Transaction(it) => {
                it.compares.iter().any(|compare| self.key(&compare.key))
                    || self.actions(&it.then)
                    || self.actions(&it.otherwise)
            }
            Operation::Step(step) => step.part().is_some_and(|part| {
                part.reads.iter().any(|span| self.range(&span.start, &span.end)) || self.actions(&part.writes)
            }),
            // Their key only picks the shard.
            Operation::GrantLease(_) | Operation::Compact(_) | Operation::SkipRevisions(_) => {
                self.whole_shard()
            }
            Operation::OpenSession(_) | Operation::KeepLease(_) | Operation::RevokeLease(_) => false,
        }
    }

    fn actions(&self, actions: &[Action]) -> bool {
        actions
            .iter()
            .filter_map(|action| action.act.as_ref())
            .any(|act| match act {
                Act::Put(put) => self.key(&put.key),
                Act::Delete(delete) => self.key(&delete.key),
                Act::Get(get) => self.key(&get.key),
                Act::Scan(scan) => self.range(&scan.start, &scan.end),
                Act::DeleteRange(range) => self.range(&range.start, &range.end),
            })
    }

    fn key(&self, key: &[u8]) -> bool {
        self.restore.closes_any(key, &[key, &[0]].concat())
    }

    /// An empty end is the shard's.
    fn range(&self, start: &[u8], end: &[u8]) -> bool {
        let end = if end.is_empty() { self.shard_end() } else { end };
        self.restore.closes_any(start.max(&self.shard.start[..]), end)
    }

    fn whole_shard(&self) -> bool {
        self.restore.closes_all(&self.shard.start, self.shard_end())
    }

    fn shard_end(&self) -> &[u8] {
        self.shard.end.as_deref().unwrap_or_default()
    }
}
