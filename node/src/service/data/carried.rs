//! The guard that lets only stored data pass a lowered limit in a move.
//!
//! Any client can mark a write as `carries`, or stage keys. So while a limit is lowered, the pairs that need
//! the former one are compared with the entity that the commit names as its source. That is locked by then,
//! and is read at its shard's revision, past the lock.
//!
//! A commit that fails the comparison is not refused here, since it may be the retry of one whose source is
//! gone. It enters the log with a marker that cannot exist: its session then replays the earlier outcome, or
//! else it conflicts.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::{Buf, Bytes, BytesMut};
use client::entity::layout::{self, KeyKind};
use client::proto::Code;
use client::{Client, KeyRange, ReadError};
use godwit_budget::{Account, Reservation, Stage};
use prost::Message;
use ring::digest::{Digest, SHA256, digest};
use storage::shard::command::{Act, Action, Operation, Put};
use storage::shard::intents::{Commit, ReadSpan, StepKind};
use storage::shard::{Limits, StagedKeys};
use storage::slice::Slice;
use tokio::time::timeout_at;

use super::decoded::Decoded;
use super::spread::{Part, deadline_of, give_up_at};
use super::{admission, closure, entity_limits, reply};
use crate::host::{Host, LocalShard};

/// What an encoded put has beside its key and its value, at most.
const PUT_OVERHEAD_BYTES: u64 = 128;
/// The memory of a claim beside its key.
const CLAIM_BYTES: usize = 160;

/// The digests of the values that the source must have, by their keys within the entity.
type Claims = BTreeMap<Bytes, Digest>;

/// A commit that cannot be compared now. Nothing is proposed, and the client tries again.
enum Postponed {
    NoMemory,
    Source(String),
}

/// Reads the staged keys of a commit, a chunk at a time.
struct Unpacking {
    local: LocalShard,
    staged: StagedKeys,
    lowered: Limits,
    /// What the entity adds to each key.
    marker_bytes: usize,
    action_bytes_max: usize,
    chunks_read: u32,
    unread: BytesMut,
    claims: Claims,
    account: Account,
    room: Vec<Reservation>,
}

/// `None`: a chunk is missing, or holds no actions.
type Unpacked = Result<Option<(Claims, Vec<Reservation>)>, Postponed>;

/// Takes the mark off what is no move, and takes out the moves that must be compared. They are submitted
/// again afterwards.
pub(super) fn check(host: &Host, local: &LocalShard, part: &mut Part) {
    if !part.requests.iter().any(is_unchecked) {
        return;
    }
    let own = local.store.limits();
    let (former, lowered) = (host.limits_wanted(own), host.limits_in_force(own));
    let are_pairs_limited =
        lowered.key_bytes_max < former.key_bytes_max || lowered.value_bytes_max < former.value_bytes_max;
    if !are_pairs_limited && lowered.transaction_actions_max >= former.transaction_actions_max {
        return;
    }
    for mut request in std::mem::take(&mut part.requests) {
        if !is_unchecked(&request) {
            part.requests.push(request);
            continue;
        }
        let staged = request
            .mutation()
            .and_then(|it| it.entity.as_ref()?.staged.clone());
        let staged = staged.filter(|_| are_pairs_limited && commit_of(&request).is_some());
        let claims = inline_claims(host, &request, &lowered).unwrap_or_else(|| {
            request.change(|mutation| mutation.entity.get_or_insert_default().carries = false);
            Claims::new()
        });
        if claims.is_empty() && staged.is_none() {
            part.requests.push(request);
        } else {
            let alone = part.of(vec![request]);
            host.spawn(compare(host.clone(), local.clone(), alone, claims, staged));
        }
    }
}

fn is_unchecked(request: &Decoded) -> bool {
    let mark = request.mutation().and_then(|it| it.entity.as_ref());
    mark.is_some_and(|it| it.carries || it.staged.is_some())
        && !request.is_carry_checked
        && closure::restore_id(request).is_none()
}

fn commit_of(request: &Decoded) -> Option<&Commit> {
    match &request.step()?.kind {
        Some(StepKind::Commit(commit)) => Some(commit),
        _ => None,
    }
}

fn owner_of(request: &Decoded) -> Bytes {
    let mark = request.mutation().and_then(|it| it.entity.as_ref());
    mark.map(|it| it.owner.clone()).unwrap_or_default()
}

fn exceeds(lowered: &Limits, key_bytes: usize, value: &[u8]) -> bool {
    key_bytes as u64 > lowered.key_bytes_max || value.len() as u64 > lowered.value_bytes_max
}

/// The puts that need a former limit. `None` unless they are plain values for the entity that a commit
/// brings.
fn inline_claims(host: &Host, request: &Decoded, lowered: &Limits) -> Option<Claims> {
    let map = host.map();
    let (part, prefix) = (request.step()?.part()?, [&owner_of(request)[..], &[0]].concat());
    let are_many = part.writes.len() as u64 > lowered.transaction_actions_max;
    let puts = request
        .operation()?
        .puts()
        .filter(|put| !entity_limits::is_marker_or_locator(put, &map.collections));
    let claim = |put: &Put| {
        let is_copy = commit_of(request).is_some() && put.add.is_none() && put.append.is_none();
        (is_copy && put.key.starts_with(&prefix))
            .then(|| (put.key.slice(prefix.len()..), digest(&SHA256, &put.value)))
    };
    puts.filter(|put| are_many || exceeds(lowered, put.key.len(), &put.value))
        .map(claim)
        .collect()
}

async fn compare(host: Host, local: LocalShard, mut part: Part, claims: Claims, staged: Option<StagedKeys>) {
    // Read before the chunks, which the commit then requires to be unchanged.
    let chunks = staged.as_ref().map(|staged| {
        let KeyRange { start, end } = KeyRange::prefix(staged.prefix.clone());
        let revision = local.store.revision();
        ReadSpan { start, end, revision }
    });
    let comparing = Box::pin(is_stored(&host, &local, &part, claims, staged));
    let compared = timeout_at(give_up_at(&part), comparing).await;
    let is_stored = match compared.unwrap_or_else(|_| Err(Postponed::Source("it took too long".to_owned()))) {
        Ok(is_stored) => is_stored,
        Err(Postponed::NoMemory) => {
            let cause = "there is no memory to compare the moved keys with their source";
            return part.answer(|request| reply::error(request.id, Code::Overloaded, cause));
        }
        Err(Postponed::Source(cause)) => {
            let cause = format!("keys above a lowered limit were not compared with their source: {cause}");
            return part.answer(|request| reply::error(request.id, Code::Unavailable, cause.clone()));
        }
    };
    part.requests[0].is_carry_checked = true;
    part.requests[0].change(|mutation| {
        if !is_stored {
            mutation.entity.get_or_insert_default().markers = vec![Bytes::new()];
        } else if let Some(Operation::Step(step)) = &mut mutation.operation
            && let (Some(StepKind::Commit(commit)), Some(chunks)) = (&mut step.kind, chunks)
        {
            let reads = &mut commit.part.reads;
            reads.insert(reads.partition_point(|read| read.start < chunks.start), chunks);
        }
    });
    admission::submit(&host, part);
}

async fn is_stored(
    host: &Host,
    local: &LocalShard,
    part: &Part,
    mut claims: Claims,
    staged: Option<StagedKeys>,
) -> Result<bool, Postponed> {
    let (request, account) = (&part.requests[0], part.replies.account());
    let mut _room = Vec::new();
    if let Some(staged) = staged {
        let mut unpacking = Unpacking::new(host, local, staged, owner_of(request).len(), account);
        let Some((unpacked, room)) = host.sliced(account, move |slice| unpacking.step(slice)).await? else {
            return Ok(false);
        };
        claims.extend(unpacked);
        _room = room;
    }
    if claims.is_empty() {
        return Ok(true);
    }
    let connected = host.connect_client(deadline_of(request)).await;
    let client = connected.map_err(|error| Postponed::Source(error.to_string()))?;
    for source in sources(request) {
        let compared = holds(&client, &source, &claims).await;
        if compared.map_err(|error| Postponed::Source(error.to_string()))? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The markers at which the transaction's deletions and other parts begin, if they are of the same entity. A
/// repair gives a surplus copy a longer id.
fn sources(request: &Decoded) -> BTreeSet<Bytes> {
    let owner = owner_of(request);
    let (Some(commit), Some(target)) = (commit_of(request), layout::parse(&owner)) else {
        return BTreeSet::new();
    };
    let deleted = commit.part.writes.iter().filter_map(|action| match &action.act {
        Some(Act::DeleteRange(range)) => Some(&range.start),
        _ => None,
    });
    let kept = target.id.rsplit_once(layout::ASIDE).map(|(kept, _)| kept);
    let is_source = |start: &&Bytes| {
        layout::parse(start).is_some_and(|key| {
            matches!(key.kind, KeyKind::Marker { .. })
                && key.collection == target.collection
                && (key.id == target.id || Some(key.id) == kept)
        })
    };
    let starts = deleted.chain(commit.others.iter().map(|run| &run.start));
    starts.filter(is_source).cloned().collect()
}

/// Each scan begins at a claim, and reads no more pairs than claims are left.
async fn holds(client: &Client, source: &Bytes, claims: &Claims) -> Result<bool, ReadError> {
    let revision = client.shard_counters(source.clone()).await?.revision.max(1);
    let (mut claims, prefix) = (claims.iter(), [&source[..], &[0]].concat());
    let (end, mut claim) = (Bytes::from([&source[..], &[1]].concat()), claims.next());
    while let Some((first, _)) = claim {
        let (start, end) = ([&prefix[..], &first[..]].concat().into(), end.clone());
        let mut scan = client.scan_at(KeyRange { start, end }, claims.len() + 1, revision)?;
        while let Some((key, value)) = claim
            && let Some(pair) = scan.next().await?
        {
            match pair.key[prefix.len()..].cmp(&key[..]) {
                Ordering::Less => {}
                Ordering::Equal if digest(&SHA256, &pair.value).as_ref() == value.as_ref() => {
                    claim = claims.next();
                }
                _ => return Ok(false),
            }
        }
        if claim.is_some_and(|(key, _)| key == first) {
            return Ok(false);
        }
    }
    Ok(true)
}

impl Unpacking {
    fn new(
        host: &Host,
        local: &LocalShard,
        staged: StagedKeys,
        marker_bytes: usize,
        account: &Account,
    ) -> Self {
        let own = local.store.limits();
        let former = host.limits_wanted(own);
        Self {
            local: local.clone(),
            staged,
            lowered: host.limits_in_force(own),
            marker_bytes: marker_bytes + 1,
            action_bytes_max: (former.key_bytes_max + former.value_bytes_max + PUT_OVERHEAD_BYTES) as usize,
            chunks_read: 0,
            unread: BytesMut::new(),
            claims: Claims::new(),
            account: account.clone(),
            room: Vec::new(),
        }
    }

    fn step(&mut self, slice: &mut Slice) -> ControlFlow<Unpacked> {
        let is_last = self.chunks_read == self.staged.chunks;
        let chunk = match is_last {
            true => Some(self.staged.tail.clone()),
            false => {
                let found = self.local.store.get(&self.staged.key(self.chunks_read));
                found.ok().flatten().map(|pair| pair.value)
            }
        };
        let Some(chunk) = chunk else {
            return ControlFlow::Break(Ok(None));
        };
        slice.visit(chunk.len());
        self.unread.extend_from_slice(&chunk);
        let Some(bytes) = self.take_actions() else {
            return ControlFlow::Break(Ok(None));
        };
        if bytes > 0 {
            match self.account.try_reserve(Stage::Request, bytes) {
                Ok(room) => self.room.push(room),
                Err(_) => return ControlFlow::Break(Err(Postponed::NoMemory)),
            }
        }
        if is_last {
            let unpacked = (std::mem::take(&mut self.claims), std::mem::take(&mut self.room));
            return ControlFlow::Break(Ok(self.unread.is_empty().then_some(unpacked)));
        }
        self.chunks_read += 1;
        ControlFlow::Continue(())
    }

    /// Applies the actions that are complete, and returns the memory of their claims. `None` if one is
    /// malformed.
    fn take_actions(&mut self) -> Option<usize> {
        let mut bytes = 0;
        loop {
            let mut rest = &self.unread[..];
            let Some(length) = prost::decode_length_delimiter(&mut rest)
                .ok()
                .filter(|it| *it <= rest.len())
            else {
                return (self.unread.len() <= self.action_bytes_max).then_some(bytes);
            };
            let (action, taken) = (
                Action::decode(&rest[..length]).ok()?,
                self.unread.len() - rest.len() + length,
            );
            self.unread.advance(taken);
            match action.act? {
                Act::Put(put) if exceeds(&self.lowered, self.marker_bytes + put.key.len(), &put.value) => {
                    bytes += put.key.len() + CLAIM_BYTES;
                    self.claims.insert(put.key, digest(&SHA256, &put.value))
                }
                Act::Put(put) => self.claims.remove(&put.key),
                Act::Delete(delete) => self.claims.remove(&delete.key),
                Act::Get(_) | Act::Scan(_) | Act::DeleteRange(_) => return None,
            };
        }
    }
}
