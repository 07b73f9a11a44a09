//! Reads at the holder of a read lease.
//!
//! While its lease is valid, a holder has every committed entry in its log. Once it has applied those that touch a
//! read's keys, the read is confirmed as by ReadIndex, and continues on the same path: it waits for locks, and fails
//! if the range has changed. Any later state is as good, so the lease is checked only when the read arrives.

use client::proto::request::Op;
use client::proto::{ReadMode, Request};
use raft::HeldRead;
use storage::shard::command::KeyRun;
use storage::shard::intents::may_change;

use super::decoded::Decoded;
use super::spread::Part;
use super::{contention, reply};
use crate::host::{Host, LocalRead, LocalShard};

/// Takes out of `by_rule` the reads that this replica serves as a holder, and moves those that may use no lease to
/// `by_index`. The rest is for the home.
pub(super) fn divert(
    host: &Host,
    local: &LocalShard,
    part: &Part,
    by_rule: &mut Vec<Decoded>,
    by_index: &mut Vec<Decoded>,
) {
    let (allows_leases, is_home) = (host.map().allows_leases(part.shard), local.group.is_leader());
    let mut ready = Vec::new();
    for mut request in std::mem::take(by_rule) {
        if !allows_leases || !may_use_lease(&request) {
            request.request.set_read_mode(ReadMode::Index);
            by_index.push(request);
        } else if is_home {
            host.count_local_read(LocalRead::Home);
            by_rule.push(request);
        } else {
            match begin(local, &request) {
                Some(read) if read.is_ready() => ready.push(request),
                Some(read) => host.spawn(serve_later(
                    host.clone(),
                    local.clone(),
                    part.of(vec![request]),
                    read,
                )),
                // It may be cut off, and must not make its region wait for an election.
                None if host.map().holder_near(part.shard, host.id()) == Some(host.id()) => {
                    refuse(host, &part.of(vec![request]))
                }
                None => {
                    host.count_local_read(LocalRead::Refused);
                    by_rule.push(request);
                }
            }
        }
    }
    if !ready.is_empty() {
        serve(host, local, &part.of(ready));
    }
}

fn may_use_lease(request: &Request) -> bool {
    match &request.op {
        Some(Op::Get(_) | Op::Scan(_) | Op::History(_)) => true,
        Some(Op::Validate(validate)) => validate.is_plain(),
        _ => false,
    }
}

fn begin(local: &LocalShard, request: &Request) -> Option<HeldRead> {
    let keys = match &request.op {
        Some(Op::Get(get)) if get.revision == 0 => KeyRun::single(&get.key),
        Some(Op::Scan(scan)) if scan.revision == 0 => KeyRun::new(&scan.start, &scan.end),
        // Any entry may make a revision readable, compact it, or outdate a validation.
        _ => return local.group.read_at_holder(|_| true),
    };
    local.group.read_at_holder(|entry| may_change(entry, &keys))
}

async fn serve_later(host: Host, local: LocalShard, part: Part, read: HeldRead) {
    match read.wait().await {
        Ok(()) => serve(&host, &local, &part),
        Err(_) => refuse(&host, &part),
    }
}

fn refuse(host: &Host, part: &Part) {
    host.count_local_read(LocalRead::Refused);
    part.answer(|request| reply::not_home(request.id, reply::home_in_map(host, part.shard)));
}

fn serve(host: &Host, local: &LocalShard, part: &Part) {
    for _ in &part.requests {
        host.count_local_read(LocalRead::Holder);
    }
    contention::serve_reads(host, local, part);
}
