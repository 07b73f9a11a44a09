//! Writes: a batch of mutations becomes one Raft entry.

use std::time::Duration;

use bytes::Bytes;
use client::Client;
use client::proto::{Code, ReadMode, Reply, Request};
use placement::ClusterVersion;
use raft::{ProposeError, ReadError};
use storage::shard::{Outcome, OutcomeKind, Refusal, Rules, Upkeep};

use super::commit::commit_batch;
use super::decoded::Decoded;
use super::lane::Turn;
use super::queues::{Lanes, turns_at_home};
use super::reads::confirm_leading;
use super::record::record_mutation;
use super::spread::{Part, in_time};
use super::{closure, contention, entry_limits, reply, stale};
use crate::host::{Host, LocalShard};

/// How long a batch waits for the deletion of keys that expired in an outage, before its clients must try
/// again.
const EXPIRY_WAIT: Duration = Duration::from_secs(1);
const EXPIRY_POLL: Duration = Duration::from_millis(20);

/// Queues mutations for the log.
pub(super) fn queue_mutations(host: &Host, local: &LocalShard, part: Part) {
    if !part.requests.is_empty()
        && let Some(turn) = Lanes::of(local).mutations.push(part, turns_at_home(host, local))
    {
        host.spawn(mutate_in_turn(host.clone(), local.clone(), turn));
    }
}

async fn mutate_in_turn(host: Host, local: LocalShard, mut turn: Turn<Part>) {
    let bytes_max = host.config().limits.batch_bytes_max;
    while let Some(parts) = turn.take(bytes_max, Part::bytes) {
        mutate(&host, &local, parts).await;
    }
}

/// The mutations of some parts as one log entry.
async fn mutate(host: &Host, local: &LocalShard, mut parts: Vec<Part>) {
    if local.lacks_limits(host) {
        Box::pin(local.log_limits(host)).await;
    }
    // A write that has waited through a split must not leave its value in the log of a shard that lacks its key.
    // That log may later go to a region from which the key is barred.
    let generation = local.store.generation();
    for part in &mut parts {
        if let Some(outdated) = part.split_off(|request| request.r#gen < generation) {
            stale::refuse(host, local, outdated);
        }
    }
    let (mut parts, timeout) = in_time(parts);
    let in_flight = entry_limits::fill_entry(local, &mut parts, |rest| queue_mutations(host, local, rest));
    if parts.is_empty() {
        // A long queue of refusals must not keep the thread.
        return tokio::task::yield_now().await;
    }
    let count: usize = parts.iter().map(|part| part.requests.len()).sum();
    tracing::trace!(target: "godwit::steps", count = count as u64, "proposed");
    // A client that gave up would send the same bytes again, behind those that are still on their way.
    let report = || parts.iter().for_each(|part| part.replies.report_progress());
    let proposed = local
        .group
        .commit_timeout(timeout, std::pin::pin!(commit(host, local, &parts)), report)
        .await;
    // The replies are charged by their real size, and must not count twice.
    drop(in_flight);
    let unknown = |_| {
        Err(ProposeError::Unknown(
            "a majority of the shard's replicas did not confirm the write in time; `godwit admin health` \
             names the hosts that do not answer"
                .to_owned(),
        ))
    };
    let mut outcomes = proposed.unwrap_or_else(unknown).map(Vec::into_iter);
    for part in parts {
        match &mut outcomes {
            Ok(outcomes) => answer(host, local, &part, outcomes),
            Err(error) => part.answer(|request| refused(host, request, error)),
        }
    }
}

/// Takes one outcome for each request.
fn answer(host: &Host, local: &LocalShard, part: &Part, mut outcomes: impl Iterator<Item = Outcome>) {
    let (mut outdated, is_open) = (Vec::new(), closure::is_open(host, local));
    part.answer_some(|request| {
        let Some(outcome) = outcomes.next() else {
            let message = "proposed, and without an outcome";
            return Some(reply::error(request.id, Code::UnknownOutcome, message));
        };
        match outcome.kind {
            OutcomeKind::Refused(Refusal::StaleRange) => outdated.push(request.clone()),
            // The session may be open, or be opened, where the key is now. Its expiry would leave the outcome unknown.
            OutcomeKind::Refused(Refusal::SessionExpired) if is_outdated(local, request) => {
                outdated.push(request.clone());
            }
            OutcomeKind::Refused(Refusal::Locked) => {
                let part = part.detached(request);
                host.spawn(contention::mutate_later(host.clone(), local.clone(), part));
            }
            _ => {
                contention::note_outcome(local, part, request, &outcome);
                record_mutation(host, local, &part.caller, request, &outcome);
                if !is_open && let Some(overtaken) = closure::after_write(host, local, request) {
                    return Some(overtaken);
                }
                return Some(super::refusal::explained(request, outcome, &local.store));
            }
        }
        None
    });
    if !outdated.is_empty() {
        stale::refuse(host, local, part.of(outdated));
    }
}

/// Whether a mutation names another version of the range. It was admitted if the change was not applied yet.
fn is_outdated(local: &LocalShard, request: &Decoded) -> bool {
    let generation = request.mutation().map_or(0, |it| it.r#gen);
    generation != 0 && generation != local.store.generation()
}

/// Commits the mutations of some parts, behind the sessions that they open, and returns their outcomes.
async fn commit(host: &Host, local: &LocalShard, parts: &[Part]) -> Result<Vec<Outcome>, ProposeError> {
    let has_id = |request: &Decoded| request.mutation().is_some_and(|it| !it.request_id.is_empty());
    if !local.store.is_upgraded() && requests(parts).any(has_id) {
        Box::pin(enable_request_ids(host, local)).await?;
    }
    if host.had_recent_outage(local.group.id()) || local.is_expiry_late(host) {
        Box::pin(await_expiry(host, local)).await?;
    }
    if !local.has_time_bound() {
        // Otherwise an outage right after this batch would not count against its TTLs.
        host.read_clocks().await;
    }
    if requests(parts).all(|request| request.open_session_ms == 0) {
        let batch = batch(host, local, local.next_timestamp_ms(host), Vec::new(), parts);
        return commit_batch(host, &local.group, batch, None).await;
    }
    let term = Box::pin(established_term(host, local)).await?;
    let stamp_ms = local.next_timestamp_ms(host);
    let opens = Vec::from_iter(requests(parts).filter_map(|it| Some((it.mutation()?, it.open_session_ms))));
    let (openings, ceilings) = local.timestamps.openings(&local.store, stamp_ms, &opens);
    let batch = batch(host, local, stamp_ms, openings, parts);
    let mut outcomes: Vec<Outcome> = commit_batch(host, &local.group, batch, Some(term)).await?;
    Ok(outcomes.split_off(ceilings.len().min(outcomes.len())))
}

/// Waits until the keys that expired in an outage are gone. Only an established leader knows of all keys.
async fn await_expiry(host: &Host, local: &LocalShard) -> Result<(), ProposeError> {
    established_term(host, local).await?;
    let until = host.uptime() + EXPIRY_WAIT;
    while local.is_expiry_late(host) {
        if !local.group.is_leader() || host.uptime() >= until {
            return Err(ProposeError::NotLeader { leader: None });
        }
        tokio::time::sleep(EXPIRY_POLL).await;
    }
    Ok(())
}

/// A shard ignores request ids before its first upkeep entry, so this proposes one.
async fn enable_request_ids(host: &Host, local: &LocalShard) -> Result<(), ProposeError> {
    let upkeep = Upkeep {
        stamped_ms: local.next_timestamp_ms(host),
        ages: Vec::new(),
    };
    local.group.propose(upkeep.payload()).await?;
    let refusal = || ProposeError::Stopped("the shard does not accept request ids yet".to_owned());
    local.store.is_upgraded().then_some(()).ok_or_else(refusal)
}

fn requests(parts: &[Part]) -> impl Iterator<Item = &Decoded> {
    parts.iter().flat_map(|part| &part.requests)
}

fn batch(host: &Host, local: &LocalShard, stamp_ms: u64, openings: Vec<Bytes>, parts: &[Part]) -> Bytes {
    let mutations = requests(parts).filter_map(Decoded::encoded).cloned();
    let mutations = openings.into_iter().chain(mutations);
    let restores = requests(parts).filter_map(|request| closure::restore_id(request));
    let mut stamp = local.stamp(host);
    stamp.map_version_min = restores.max().unwrap_or(0);
    // A host that has just started may not know yet of a version whose rules the shard follows.
    if local.store.rules() < Rules::V10 && host.cluster_version() < ClusterVersion::APPEND_FLOORS {
        return stamp.encode_under(Rules::V9, stamp_ms, mutations);
    }
    let is_importer = |user: &str| user == Client::IMPORT_USER || user == Client::YIELDING_IMPORT_USER;
    let imports = requests(parts).filter(|it| is_importer(&it.user_id) || closure::restore_id(it).is_some());
    for put in imports.filter_map(Decoded::operation).flat_map(|it| it.puts()) {
        stamp.note_imported_key(&put.key);
    }
    stamp.encode_under(Rules::V10, stamp_ms, mutations)
}

/// The term in which this replica leads; a new leader first applies what its predecessors left.
async fn established_term(host: &Host, local: &LocalShard) -> Result<u64, ProposeError> {
    if let Some(term) = local.group.established_term() {
        return Ok(term);
    }
    // The confirmation finds out who leads, but takes a new leader one round trip more.
    let confirmed = tokio::select! {
        biased;
        Some(term) = local.group.await_established_term() => return Ok(term),
        confirmed = confirm_leading(host, local, ReadMode::Index) => confirmed,
    };
    match confirmed {
        Ok(()) => local
            .group
            .established_term()
            .ok_or(ProposeError::NotLeader { leader: None }),
        Err(ReadError::NotLeader { leader }) => Err(ProposeError::NotLeader { leader }),
        Err(error) => Err(ProposeError::Stopped(error.to_string())),
    }
}

fn refused(host: &Host, request: &Request, error: &ProposeError) -> Reply {
    match error {
        ProposeError::NotLeader { leader } => reply::not_home(request.id, reply::home(host, *leader)),
        ProposeError::Unknown(reason) => reply::error(request.id, Code::UnknownOutcome, reason.clone()),
        ProposeError::Stopped(reason) => reply::error(request.id, Code::Unavailable, reason.clone()),
    }
}
