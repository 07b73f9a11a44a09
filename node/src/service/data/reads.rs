//! Reads: a batch is served after one confirmation that the replica is current.

use client::proto::request::Op;
use client::proto::{Code, LeaseResult, LeaseStatus, ReadMode, Reply, Request};
use godwit_control::profiler;
use placement::ShardId;
use raft::ReadError;
use storage::seeded_bug;
use storage::shard::command::KeyRun;
use storage::shard::{Overflow, ScanContent, ScanOrder, ScanQuery};

use super::admission::is_fresh_enough;
use super::authorize::Guard;
use super::commit::ELECTION_WAIT;
use super::lane::Turn;
use super::queues::Lanes;
use super::record::record;
use super::spread::{Caller, Part, in_time};
use super::{closure, contention, markers, reply, steps};
use crate::host::{Host, LocalShard};

const COUNTED_KEYS_MAX: usize = client::proto::Scan::COUNTED_KEYS_MAX;
const PAGES_AHEAD_MAX: usize = 64;

/// Smaller slices, which only tests have, do not shorten a page further.
const PAGE_KEYS_MIN: usize = 128;

pub(super) async fn read_in_turn(host: Host, local: LocalShard, mut turn: Turn<Part>) {
    while let Some(parts) = turn.take(u64::MAX, |_| 0) {
        read(&host, &local, parts).await;
    }
}

/// Serves reads of one mode behind one confirmation that this replica misses nothing.
async fn read(host: &Host, local: &LocalShard, parts: Vec<Part>) {
    let (parts, timeout) = in_time(parts);
    let Some(first) = parts.first().and_then(|part| part.requests.first()) else {
        return;
    };
    let count: usize = parts.iter().map(|part| part.requests.len()).sum();
    tracing::trace!(target: "godwit::steps", count = count as u64, "leadership asked");
    let (mode, began) = (first.read_mode(), host.uptime());
    let confirmed = tokio::time::timeout(timeout, confirm_leading(host, local, mode)).await;
    // A state with keys that expired in an outage must not be served as stale later.
    if matches!(confirmed, Ok(Ok(()))) && !local.is_expiry_late(host) {
        Lanes::of(local).freshness.note(mode, began);
    }
    tracing::trace!(target: "godwit::steps", count = count as u64, "leadership confirmed");
    for part in parts {
        match &confirmed {
            Ok(Ok(())) => contention::serve_reads(host, local, &part),
            Ok(Err(ReadError::NotLeader { leader })) => {
                part.answer(|request| reply::not_home(request.id, reply::home(host, *leader)));
            }
            Ok(Err(e)) => part.answer(|request| reply::error(request.id, Code::Unavailable, e.to_string())),
            Err(_) => part.answer(|request| {
                reply::error(request.id, Code::Deadline, "leadership was not confirmed in time")
            }),
        }
    }
}

/// A read of a shard that is split or merged while it is served may have seen less than its client believes to have asked for.
/// `None`: it has to wait for a lock, or for the deletion of expired keys.
pub(super) fn serve_read(
    host: &Host,
    local: &LocalShard,
    caller: &Caller,
    request: &Request,
) -> Option<Reply> {
    let reply = answer_read(host, local, caller, request);
    match local.store.serves(request.r#gen) {
        true => closure::after_read(host, local, request).or(reply),
        false => Some(super::stale::refusal(host, local, caller, request.id)),
    }
}

fn answer_read(host: &Host, local: &LocalShard, caller: &Caller, request: &Request) -> Option<Reply> {
    if must_await_expiry(host, local, request) {
        return None;
    }
    Some(match &request.op {
        Some(Op::Get(get)) if get.revision == 0 && local.store.is_write_locked(&get.key) => return None,
        Some(Op::History(history)) if local.store.is_write_locked(&history.key) => return None,
        Some(Op::LeaseStatus(asked)) if local.store.is_lease_write_locked(asked.lease) => return None,
        Some(Op::Validate(asked)) if asked.with_request_ids => {
            markers::export_request_ids(local, request.id, asked)
        }
        Some(Op::Validate(validate)) => steps::validate(
            host,
            local,
            &Guard::new(host, &caller.actor).reader(),
            request.id,
            validate,
        ),
        Some(Op::Get(get)) => match local.store.get_in_range(&get.key, at(get.revision)) {
            Ok(Some(found))
                if found.pair.is_none()
                    && let Some(missed) = markers::missed(local, request, &get.key, found.revision) =>
            {
                missed
            }
            Ok(Some(found)) => {
                let bytes = found.pair.as_ref().map_or(0, |pair| pair.value.len()) + get.key.len();
                record(host, local, caller, request, profiler::Op::Get, &get.key, bytes);
                reply::get(request.id, found.revision, found.pair)
            }
            Ok(None) => reply::error(request.id, Code::StaleRoute, "the key lies outside the shard"),
            Err(e) => reply::read_failed(request.id, &e),
        },
        Some(Op::Scan(scan)) => serve_scan(host, local, caller, request, scan)?,
        Some(Op::History(history)) => serve_history(host, local, caller, request, history),
        Some(Op::LeaseStatus(asked)) => {
            Guard::new(host, &caller.actor).screen(serve_lease(host, local, request, asked))
        }
        _ => reply::error(request.id, Code::Unimplemented, "not a read"),
    })
}

/// Every read of the present waits, whatever its keys: its revision may become that of a snapshot.
fn must_await_expiry(host: &Host, local: &LocalShard, request: &Request) -> bool {
    let reads_present = match &request.op {
        Some(Op::Get(get)) => get.revision == 0,
        Some(Op::Scan(scan)) => scan.revision == 0,
        Some(Op::History(_) | Op::Validate(_)) => true,
        _ => false,
    };
    // Stale reads must work without a quorum, and their own bound limits what they show then.
    let is_exempt = || {
        request.read_mode() == ReadMode::Stale
            && !local.group.is_in_contact()
            && is_fresh_enough(host, local, request)
    };
    reads_present && local.is_expiry_late(host) && !is_exempt()
}

/// The revision to read at; `None`: the newest.
fn at(revision: u64) -> Option<u64> {
    (revision > 0).then_some(revision)
}

/// As many as were asked for, and no more than the host's limit or a slice.
fn pairs_max(host: &Host, asked: u32) -> usize {
    let most = host
        .config()
        .limits
        .scan_pairs_max
        .min(storage::slice::keys_max().max(PAGE_KEYS_MIN) as u64);
    let pairs = match u64::from(asked) {
        0 => most,
        asked => asked.min(most),
    };
    usize::try_from(pairs).unwrap_or(usize::MAX)
}

fn bytes_max(host: &Host) -> usize {
    usize::try_from(host.config().limits.scan_bytes_max).unwrap_or(usize::MAX)
}

fn serve_history(
    host: &Host,
    local: &LocalShard,
    caller: &Caller,
    request: &Request,
    history: &client::proto::History,
) -> Reply {
    let versions_max = pairs_max(host, history.limit);
    let before = at(history.before);
    match local
        .store
        .history(&history.key, before, versions_max, bytes_max(host))
    {
        Ok(Some(found)) => {
            let bytes = found.versions.iter().map(|version| version.value.len()).sum();
            record(
                host,
                local,
                caller,
                request,
                profiler::Op::Get,
                &history.key,
                bytes,
            );
            reply::history(request.id, found)
        }
        Ok(None) => reply::error(request.id, Code::StaleRoute, "the key lies outside the shard"),
        Err(e) => reply::read_failed(request.id, &e),
    }
}

fn serve_lease(host: &Host, local: &LocalShard, request: &Request, asked: &LeaseStatus) -> Reply {
    let start = asked.anywhere.then(|| local.store.lease_start(asked.lease));
    let key = start.flatten().unwrap_or_else(|| asked.key.clone());
    let (found, revision) = local.store.lease(asked.lease, &key, pairs_max(host, 0));
    let result = found.map_or_else(LeaseResult::default, |(state, keys)| LeaseResult {
        exists: true,
        ttl_ms: state.ttl_ms,
        left_ms: local.lease_clock.left_ms(host, &state),
        keys_total: state.keys,
        keys,
        key,
    });
    reply::lease(request.id, revision, result)
}

/// The revision of the snapshot that this reads, if the replica has reached it. The past does not change, so the read
/// needs no confirmation.
pub(super) fn applied_snapshot(local: &LocalShard, request: &Request) -> Option<u64> {
    let revision = match &request.op {
        Some(Op::Get(get)) if request.in_snapshot => get.revision,
        Some(Op::Scan(scan)) if request.in_snapshot => scan.revision,
        _ => return None,
    };
    Some(revision).filter(|revision| (1..=local.store.revision()).contains(revision))
}

/// A scan within the host's limits.
pub(super) fn scan_query(host: &Host, request: &Request, scan: &client::proto::Scan) -> ScanQuery {
    let (content, limit) = match (scan.count_only, request.keys_only) {
        (true, _) => (ScanContent::Count, COUNTED_KEYS_MAX),
        (false, true) => (ScanContent::Keys, pairs_max(host, scan.limit)),
        (false, false) => (ScanContent::Pairs, pairs_max(host, scan.limit)),
    };
    ScanQuery {
        span: KeyRun::new(&scan.start, &scan.end),
        at: at(scan.revision),
        order: if scan.reverse {
            ScanOrder::Descending
        } else {
            ScanOrder::Ascending
        },
        content,
        limit,
        bytes_max: match scan.bytes_max {
            0 => bytes_max(host),
            asked => bytes_max(host).min(asked as usize),
        },
        overflow: if scan.read_ahead {
            Overflow::Excluded
        } else {
            Overflow::Included
        },
        scan_end: scan.scan_end.clone(),
    }
}

fn serve_scan(
    host: &Host,
    local: &LocalShard,
    caller: &Caller,
    request: &Request,
    scan: &client::proto::Scan,
) -> Option<Reply> {
    let query = scan_query(host, request, scan);
    let page = local.store.scan_page(&query).transpose()?.and_then(|page| {
        let pages_max = (scan.pages_ahead as usize)
            .min(PAGES_AHEAD_MAX)
            .min(COUNTED_KEYS_MAX / query.limit.max(1));
        Ok((local.store.page_starts(&query, &page, pages_max)?, page))
    });
    Some(match page {
        Ok((_, page)) if let Some(missed) = markers::missed(local, request, &scan.start, page.revision) => {
            missed
        }
        Ok((page_starts, page)) => {
            let bytes = page
                .pairs
                .iter()
                .map(|pair| pair.key.len() + pair.value.len())
                .sum();
            record(
                host,
                local,
                caller,
                request,
                profiler::Op::Scan,
                &scan.start,
                bytes,
            );
            reply::scan(request.id, scan, page, page_starts)
        }
        Err(e) => reply::read_failed(request.id, &e),
    })
}

async fn confirm(local: &LocalShard, mode: ReadMode) -> Result<(), ReadError> {
    match mode {
        ReadMode::Lease => Box::pin(local.group.read_lease()).await,
        ReadMode::Rule => Box::pin(local.group.read_at_home()).await,
        ReadMode::Index => local.group.read_index().await,
        ReadMode::Follower | ReadMode::Stale => Box::pin(local.group.read_index_here()).await,
    }
}

/// As for a proposal: once more after an election.
pub(super) async fn confirm_leading(
    host: &Host,
    local: &LocalShard,
    mode: ReadMode,
) -> Result<(), ReadError> {
    // Seeded bug B10: the map's word that this is the home stands for the group's, also when the home has moved on.
    if seeded_bug::is_on("B10") && is_home_in_map(host, local.group.id()) {
        return Ok(());
    }
    match confirm(local, mode).await {
        Err(ReadError::NotLeader { leader: None }) => {
            Box::pin(local.group.wait_for_leader(ELECTION_WAIT)).await;
            confirm(local, mode).await
        }
        confirmed => confirmed,
    }
}

/// For seeded bug B10.
fn is_home_in_map(host: &Host, shard: ShardId) -> bool {
    let map = host.map();
    map.route(shard).is_some_and(|route| route.home == host.id().0)
}
