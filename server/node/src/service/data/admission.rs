//! Admission of requests to a shard's queues, from which `writes` and `reads` execute them.
//!
//! A shard's requests are executed in turns, whoever sent them: the mutations of a turn as one log entry, its reads
//! behind one ReadIndex. Nothing is executed whose deadline has passed, and a mutation that was proposed without an
//! answer is reported as unknown, never as failed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::proto::request::Op;
use client::proto::{Code, ReadMode, Request};
use placement::{HostId, ReplicaId, ShardId};

use super::contention::{self, Contention};
use super::decoded::Decoded;
use super::fresh::Freshness;
use super::lane::Lane;
use super::reads::{is_in_applied_snapshot, read_in_turn};
use super::spread::Part;
use super::writes::mutate_in_turn;
use super::{commit, entry_limits, holder_reads, reply, stale, steps};
use crate::host::{Extended, Host, LocalShard, adds_data};

/// What waits for one shard.
#[derive(Default)]
pub(crate) struct Lanes {
    mutations: Arc<Lane<Part>>,
    pub(super) reads_by_index: Arc<Lane<Part>>,
    reads_by_lease: Arc<Lane<Part>>,
    reads_by_rule: Arc<Lane<Part>>,
    reads_anywhere: Arc<Lane<Part>>,
    pub(super) freshness: Freshness,
    pub(super) contention: Contention,
    /// A version of the map, and how many turns each lane has by it.
    turns: Mutex<Option<(u64, usize)>>,
}

impl Extended for LocalShard {
    type Extension = Lanes;
}

impl Lanes {
    pub(super) fn of(local: &LocalShard) -> &Self {
        local.queues.get_or_init(Box::default)
    }

    pub(super) fn turns_max(&self, host: &Host, shard: ShardId) -> usize {
        let (mut turns, version) = (crate::sync::lock(&self.turns), host.map().version);
        turns.take_if(|(known, _)| *known != version);
        let compute = || (version, commit::turns_max(host, shard));
        turns.get_or_insert_with(compute).1
    }
}

/// Has a part executed; the answers go where the part says.
pub(crate) fn submit(host: &Host, mut part: Part) {
    let Some(local) = host.native_shard(part.shard) else {
        let home = home_in_map(host, part.shard);
        if home.is_none() && host.successions().is_pending(part.shard) {
            return super::stale::await_successor(host, part);
        }
        part.answer(|request| reply::not_home(request.id, home.clone()));
        return;
    };
    let (generation, is_frozen) = (local.store.generation(), local.store.is_frozen());
    if let Some(outdated) = part.split_off(|request| request.r#gen != generation || is_frozen) {
        stale::refuse(host, &local, outdated);
    }
    if !local.store.accepts_steps() {
        part.refuse(|request| steps::is_premature(host, request).then(|| steps::premature(host, request)));
    }
    if let Some(past) = part.split_off(|request| is_in_applied_snapshot(&local, request)) {
        let (owner, local) = (host.clone(), local.clone());
        host.spawn(async move { contention::serve_reads(&owner, &local, &past) });
    }
    submit_reads(host, &local, &mut part);
    if !part.requests.is_empty() {
        submit_mutations(host, &local, part);
    }
}

/// Leaves only the mutations in `part`.
fn submit_reads(host: &Host, local: &LocalShard, part: &mut Part) {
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

fn submit_mutations(host: &Host, local: &LocalShard, mut part: Part) {
    entry_limits::reject_oversized(host, local, &mut part);
    super::preconditions::check(host, local, &mut part);
    super::markers::group_request_ids(&mut part);
    let adds = |request: &Decoded| request.operation().is_some_and(adds_data);
    if let Some(full) = host.short_of_space(part.shard) {
        part.refuse(|request| adds(request).then(|| reply::no_space(request.id, full)));
    }
    if let Some(HostId(full)) = host.charge_memory(part.shard, part.bytes() as usize) {
        let message = format!("host {full} is near its memory limit (limits.memory_bytes_max)");
        part.refuse(|request| adds(request).then(|| reply::error(request.id, Code::Overloaded, &message)));
    }
    Contention::admit(host, local, part);
}

/// Queues mutations for the log.
pub(super) fn queue_mutations(host: &Host, local: &LocalShard, part: Part) {
    if !part.requests.is_empty()
        && let Some(turn) = Lanes::of(local).mutations.push(part, turns_at_home(host, local))
    {
        host.spawn(mutate_in_turn(host.clone(), local.clone(), turn));
    }
}

/// A replica that does not lead refuses at once: there is nothing to wait for.
fn turns_at_home(host: &Host, local: &LocalShard) -> usize {
    match local.group.is_leader() {
        true => Lanes::of(local).turns_max(host, local.group.id()),
        false => usize::MAX,
    }
}

/// Answers and drops what is too late, and says how long the rest may take at most.
pub(super) fn in_time(mut parts: Vec<Part>) -> (Vec<Part>, Duration) {
    let longest = parts.iter_mut().map(Part::drop_late).max().unwrap_or_default();
    parts.retain(|part| !part.requests.is_empty());
    (parts, longest)
}

/// Whether a read that may be stale can be served as things stand.
fn is_fresh_enough(host: &Host, local: &LocalShard, request: &Request) -> bool {
    let most = Duration::from_millis(u64::from(request.staleness_ms));
    let awake = host.env().context.awake_for();
    Lanes::of(local)
        .freshness
        .is_within(most.min(awake), host.uptime())
}

/// Where a shard is led, as far as its group knows. While that elects somebody, the map would name whoever was lost.
pub(super) fn home(host: &Host, leader: Option<(ReplicaId, HostId)>) -> Option<client::proto::HostAddress> {
    leader.and_then(|(_, leader)| host.map().address(leader))
}

pub(crate) fn home_in_map(host: &Host, shard: ShardId) -> Option<client::proto::HostAddress> {
    let map = host.map();
    let home = HostId(map.route(shard)?.home);
    (home != host.id()).then(|| map.address(home)).flatten()
}
