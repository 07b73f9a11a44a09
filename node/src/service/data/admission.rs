//! Admission of requests to a shard's queues, from which `writes` and `reads` execute them.
//!
//! A shard's requests are executed in turns, whoever sent them: the mutations of a turn as one log entry, its reads
//! behind one ReadIndex. Nothing is executed whose deadline has passed, and a mutation that was proposed without an
//! answer is reported as unknown, never as failed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::Client;
use client::proto::request::Op;
use client::proto::{ReadMode, Request};
use storage::shard::command::Operation;

use super::bookkeeping::{self, adds_data};
use super::contention::{self, Contention};
use super::decoded::Decoded;
use super::lane::Lane;
use super::map_view::is_misrouted;
use super::queues::{Lanes, turns_at_home};
use super::reads::{applied_snapshot, read_in_turn};
use super::spread::Part;
use super::{
    appends, carried, claims, closure, confinement, deletions, entry_limits, holder_reads, markers, reply,
    stale,
};
use crate::host::{Growth, Host, LocalShard};

/// Runs a part's guards in their order and queues what passes; the answers go where the part says.
///
/// Every part comes from [`spread`](super::spread::spread), which has checked each request's size and form, then its
/// caller's rights (`authorize`), then its frame's memory. All other guards are here. Each answers and takes out what
/// it refuses, so the first refusal is the one that the client sees.
pub(crate) fn submit(host: &Host, mut part: Part) {
    let Some(local) = &host.native_shard(part.shard) else {
        return redirect(host, part);
    };
    refuse_outdated(host, local, &mut part);
    closure::admit(host, local, &mut part);
    claims::refuse_plain(host, local, &mut part);
    submit_reads(host, local, &mut part);
    if part.requests.is_empty() {
        return;
    }
    carried::check(host, local, &mut part);
    entry_limits::reject_oversized(host, local, &mut part);
    part.refuse(|request| claims::orphan(host, request).or_else(|| claims::misstaged(host, request)));
    deletions::count_ranges(host, local, &mut part);
    bookkeeping::recognize(host, local, &mut part);
    markers::group_request_ids(&mut part);
    appends::bind_receipts(&mut part);
    confinement::withhold_names(host, local, &mut part);
    refuse_when_full(host, local, &mut part);
    Contention::admit(host, local, part);
}

/// For a shard that has no replica here.
fn redirect(host: &Host, part: Part) {
    let home = reply::home_in_map(host, part.shard);
    if home.is_none() && host.successions().is_pending(part.shard) {
        return stale::await_successor(host, part);
    }
    part.answer(|request| reply::not_home(request.id, home.clone()));
}

fn refuse_outdated(host: &Host, local: &LocalShard, part: &mut Part) {
    let (generation, is_frozen) = (local.store.generation(), local.store.is_frozen());
    let is_outdated = |request: &Decoded| {
        request.r#gen != generation || is_frozen || is_misrouted(request, || local.store.range().end)
    };
    if let Some(outdated) = part.split_off(is_outdated) {
        stale::refuse(host, local, outdated);
    }
}

/// Refuses what adds data while a voter is short of disk space or memory.
fn refuse_when_full(host: &Host, local: &LocalShard, part: &mut Part) {
    if let Some(full) = host.short_of_space(part.shard) {
        part.refuse(|request| adds_data(request).then(|| reply::no_space(request.id, full)));
    }
    admit_growth(host, local, part, Growth::Deletion, |it| {
        deletions::small_bytes(local, it)
    });
    admit_grants(host, local, part);
    for (writer, growth) in [
        (Writer::Restore, Growth::Restore as fn(u64) -> Growth),
        (Writer::YieldingImport, Growth::Import),
        (Writer::Application, Growth::Write),
    ] {
        admit_growth(host, local, part, growth, |it| match Writer::of(it) == writer {
            true => size(it, adds_data),
            false => 0,
        });
    }
}

/// Who sends a write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Writer {
    Restore,
    YieldingImport,
    Application,
}

impl Writer {
    /// `closure` has refused the requests of restores that are not running.
    fn of(request: &Request) -> Self {
        match closure::restore_id(request) {
            Some(_) => Self::Restore,
            None if request.user_id == Client::YIELDING_IMPORT_USER => Self::YieldingImport,
            None => Self::Application,
        }
    }
}

/// The size of a request if it is one that is meant, and otherwise 0.
fn size(request: &Decoded, is_meant: fn(&Decoded) -> bool) -> u64 {
    match request.encoded() {
        Some(encoded) if is_meant(request) => encoded.len() as u64,
        _ => 0,
    }
}

/// At the share, users with few leases get more as long as small writes pass, so that no user locks out the others.
fn admit_grants(host: &Host, local: &LocalShard, part: &mut Part) {
    let bytes = |request: &Decoded| {
        size(request, |it| {
            matches!(it.operation(), Some(Operation::GrantLease(_)))
        })
    };
    let mut known = BTreeMap::new();
    let has_few = |request: &Decoded| {
        request.mutation().is_some_and(|mutation| {
            let answer = known.entry(mutation.user.clone());
            *answer.or_insert_with(|| local.store.has_few_leases_of(&mutation.user))
        })
    };
    admit_growth_unless(host, local, part, Growth::Leases, bytes, has_few);
}

/// Admits or refuses together all requests for which `bytes` is not 0.
fn admit_growth(
    host: &Host,
    local: &LocalShard,
    part: &mut Part,
    growth: impl FnOnce(u64) -> Growth,
    bytes: impl Fn(&Decoded) -> u64,
) {
    admit_growth_unless(host, local, part, growth, bytes, |_| false);
}

/// The same, but an exempt request is never refused.
fn admit_growth_unless(
    host: &Host,
    local: &LocalShard,
    part: &mut Part,
    growth: impl FnOnce(u64) -> Growth,
    bytes: impl Fn(&Decoded) -> u64,
    mut is_exempt: impl FnMut(&Decoded) -> bool,
) {
    let total: u64 = part.requests.iter().map(&bytes).sum();
    if total > 0
        && let Err(shortage) = host.admit_growth(local, growth(total))
    {
        part.refuse(|request| {
            let is_refused = bytes(request) > 0 && !is_exempt(request);
            is_refused.then(|| reply::no_memory(request.id, shortage.to_string()))
        });
    }
}

/// Leaves only the mutations in `part`.
fn submit_reads(host: &Host, local: &LocalShard, part: &mut Part) {
    if let Some(past) = part.split_off(|request| applied_snapshot(local, request).is_some()) {
        for revision in past.requests.iter().filter_map(|it| applied_snapshot(local, it)) {
            host.keep_snapshot(local, revision);
        }
        let (owner, local) = (host.clone(), local.clone());
        host.spawn(async move { contention::serve_reads(&owner, &local, &past) });
    }
    part.refuse(|request| markers::wrong_guess(local, request));
    let [mut by_index, mut by_lease, mut by_rule, mut anywhere, mut fresh] = [const { Vec::new() }; 5];
    let mut requests = std::mem::take(&mut part.requests);
    for request in requests.extract_if(.., |request| request.encoded().is_none()) {
        match request.read_mode() {
            _ if matches!(request.op, Some(Op::Enqueue(_))) => {
                contention::enqueue(host, local, part.of(vec![request]))
            }
            _ if request.unconfirmed && local.group.is_established_leader() => fresh.push(request),
            ReadMode::Index => by_index.push(request),
            ReadMode::Lease => by_lease.push(request),
            ReadMode::Rule => by_rule.push(request),
            ReadMode::Stale if is_fresh_enough(host, local, &request) => fresh.push(request),
            ReadMode::Follower | ReadMode::Stale => anywhere.push(request),
        }
    }
    part.requests = requests;
    if !fresh.is_empty() {
        contention::serve_reads(host, local, &part.of(fresh));
    }
    if !by_rule.is_empty() {
        holder_reads::divert(host, local, part, &mut by_rule, &mut by_index);
    }
    let lanes = Lanes::of(local);
    let queue = |lane: &Arc<Lane<Part>>, reads: Vec<Decoded>, turns_max: &dyn Fn() -> usize| {
        if !reads.is_empty()
            && let Some(turn) = lane.push(part.of(reads), turns_max())
        {
            host.spawn(read_in_turn(host.clone(), local.clone(), turn));
        }
    };
    let at_home = || turns_at_home(host, local);
    queue(&lanes.reads_by_index, by_index, &at_home);
    queue(&lanes.reads_by_lease, by_lease, &at_home);
    queue(&lanes.reads_by_rule, by_rule, &at_home);
    queue(&lanes.reads_anywhere, anywhere, &|| {
        lanes.turns_max(host, part.shard)
    });
}

/// Whether a read that may be stale can be served as things stand.
pub(super) fn is_fresh_enough(host: &Host, local: &LocalShard, request: &Request) -> bool {
    let most = Duration::from_millis(u64::from(request.staleness_ms));
    let awake = host.env().context.awake_for();
    Lanes::of(local)
        .freshness
        .is_within(most.min(awake), host.uptime())
}
