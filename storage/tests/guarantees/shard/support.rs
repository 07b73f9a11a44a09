//! What the shard's tests share: mutations as a client encodes them, and a log to replay.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use storage::disk::Disk;
use storage::failpoint::HostFailpoints;
use storage::shard::command::{
    Compact, CompareAndSet, Delete, Expectation, Mutation, OpenSession, Operation, Put,
};
use storage::shard::keyspace::Applied;
use storage::shard::{
    Acted, Answers, Entry, Limits, Outcome, OutcomeKind, Position, Refusal, RewriteLimits, RowCache,
    ShardIdentity, ShardOptions, ShardStore, SlicedEntry, SweepLimits, Way, encode_batch,
};
use storage::sim_disk::SimDisk;

pub(crate) fn identity(replica_id: u64) -> ShardIdentity {
    ShardIdentity {
        cluster_id: "test".into(),
        shard_id: 7,
        replica_id,
        start: Bytes::from_static(b"a"),
        end: Some(Bytes::from_static(b"x")),
        r#gen: 3,
    }
}

/// Small limits, so that tests reach them.
pub(crate) fn options() -> ShardOptions {
    ShardOptions {
        failpoints: HostFailpoints::disarmed(),
        cache_bytes: 1 << 20,
        draft: ShardOptions::default().draft,
        // Reads go to the file, so that damage to it is noticed.
        row_cache: RowCache::default(),
        rewrite: RewriteLimits {
            file_bytes_min: 64 << 10,
            live_percent_min: 50,
        },
        sweep: SweepLimits::default(),
        limits: Limits {
            key_bytes_max: 8,
            value_bytes_max: 1 << 20,
            session_idle_ms: 1_000,
            sessions_max: 4,
            evictable_idle_ms: 400,
            outcomes_max: 8,
            retention_ms: 500,
            transaction_actions_max: 8,
            transaction_pairs_max: 3,
            transaction_bytes_max: 24,
            leases_max: 3,
            lease_keys_max: 3,
        },
    }
}

pub(crate) fn create(disk: Arc<dyn Disk>, path: &Path) -> ShardStore {
    ShardStore::create(disk, path, identity(1), options()).unwrap()
}

/// A shard on a simulated disk of its own.
pub(crate) fn simulated(path: &str) -> (Arc<SimDisk>, ShardStore) {
    let disk = Arc::new(SimDisk::new(1));
    (disk.clone(), create(disk, Path::new(path)))
}

pub(crate) fn reopen(disk: Arc<dyn Disk>, path: &Path) -> ShardStore {
    ShardStore::open(disk, path, &identity(1), options()).unwrap()
}

pub(crate) fn at(index: u64) -> Position {
    Position { term: 1, index }
}

pub(crate) fn mutation(session: u64, sequence: u64, operation: Operation) -> Mutation {
    Mutation {
        session,
        sequence,
        low_water: 0,
        request_id: Default::default(),
        is_within_share: None,
        entity: None,
        unwritable: Vec::new(),
        user: Default::default(),
        r#gen: 3,
        operation: Some(operation),
    }
}

pub(crate) fn open_session(session: u64) -> Mutation {
    mutation(session, 0, Operation::OpenSession(OpenSession {}))
}

pub(crate) fn put(session: u64, sequence: u64, key: &str, value: &[u8]) -> Mutation {
    let put = Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value),
        return_previous: true,
        lease: 0,
        ..Default::default()
    };
    mutation(session, sequence, Operation::Put(put))
}

pub(crate) fn delete(session: u64, sequence: u64, key: &str) -> Mutation {
    let delete = Delete {
        key: Bytes::copy_from_slice(key.as_bytes()),
        return_previous: true,
    };
    mutation(session, sequence, Operation::Delete(delete))
}

pub(crate) fn compact(session: u64, sequence: u64, key: &str, revision: u64) -> Mutation {
    let compact = Compact {
        append_floor: 0,
        key: Bytes::copy_from_slice(key.as_bytes()),
        revision,
    };
    mutation(session, sequence, Operation::Compact(compact))
}

pub(crate) fn compare_and_set(
    session: u64,
    sequence: u64,
    key: &str,
    expect: Expectation,
    value: &[u8],
) -> Mutation {
    let swap = CompareAndSet {
        key: Bytes::copy_from_slice(key.as_bytes()),
        expect: Some(expect),
        new_value: Bytes::copy_from_slice(value),
        lease: 0,
    };
    mutation(session, sequence, Operation::CompareAndSet(swap))
}

pub(crate) fn batch(stamped_ms: u64, mutations: &[Mutation]) -> Bytes {
    let encode = |mutation: &Mutation| Bytes::from(mutation.encode_to_vec());
    encode_batch(stamped_ms, mutations.iter().map(encode))
}

pub(crate) fn decode(payload: &Bytes) -> Entry {
    Entry::decode(payload).unwrap()
}

/// Applies an entry of any kind, as its proposer does.
pub(crate) fn apply_awaited(store: &ShardStore, at: Position, payload: &Bytes) -> Answers {
    store.apply_entry(at, Some(&decode(payload)), true).unwrap()
}

/// The same, as a follower does.
pub(crate) fn apply_unheard(store: &ShardStore, at: Position, payload: &Bytes) -> Answers {
    store.apply_entry(at, Some(&decode(payload)), false).unwrap()
}

/// The entry in slices, if it is long.
pub(crate) fn in_slices(store: &ShardStore, at: Position, payload: &Bytes) -> Option<SlicedEntry> {
    match store.way(at, decode(payload), true) {
        Way::Whole(_) => None,
        Way::Sliced(entry) => Some(entry),
    }
}

pub(crate) fn of_commands(answers: Answers) -> Vec<Applied> {
    match answers {
        Answers::Keyspace(applied) => applied,
        Answers::Native(outcomes) => panic!("not a keyspace's answers: {outcomes:?}"),
    }
}

/// Applies an entry at the next index.
pub(crate) fn apply_entry(store: &ShardStore, payload: &Bytes) -> Vec<Outcome> {
    apply_in_term(store, 1, payload)
}

pub(crate) fn apply_in_term(store: &ShardStore, term: u64, payload: &Bytes) -> Vec<Outcome> {
    let index = store.applied().map_or(0, |applied| applied.index) + 1;
    store.apply(Position { term, index }, Some(payload)).unwrap()
}

/// The same, for an entry with one outcome.
pub(crate) fn enter(store: &ShardStore, payload: Bytes) -> Outcome {
    apply_entry(store, &payload).remove(0)
}

/// Applies one batch at the next index.
pub(crate) fn apply(store: &ShardStore, stamped_ms: u64, mutations: &[Mutation]) -> Vec<Outcome> {
    apply_entry(store, &batch(stamped_ms, mutations))
}

/// Installs a snapshot of `from` in `to`.
pub(crate) fn install_snapshot(from: &ShardStore, to: &ShardStore) {
    let mut import = to.begin_import().unwrap();
    for frame in from.export().unwrap() {
        import.push(frame.unwrap()).unwrap();
    }
    to.install(import.finish().unwrap()).unwrap();
}

/// Writes a checkpoint marked with the applied index.
pub(crate) fn checkpoint(store: &ShardStore) {
    store.capture(mark(store)).unwrap().write().unwrap();
}

/// The mark that [`checkpoint`] writes.
pub(crate) fn mark(store: &ShardStore) -> Bytes {
    let index = store.applied().map_or(0, |applied| applied.index);
    Bytes::from(format!("mark {index}"))
}

/// All pairs, by pages of a few.
pub(crate) fn pairs(store: &ShardStore) -> Vec<(String, Bytes)> {
    let (mut all, mut start) = (Vec::new(), Bytes::new());
    loop {
        let page = store.scan(&start, None, 3, usize::MAX).unwrap();
        let text = |key: &[u8]| String::from_utf8_lossy(key).into_owned();
        all.extend(
            page.pairs
                .iter()
                .map(|pair| (text(&pair.key), pair.value.clone())),
        );
        match page.next {
            Some(next) => start = next,
            None => return all,
        }
    }
}

/// An outcome as a line of a story.
pub(crate) fn describe(outcome: &Outcome) -> String {
    let pair = |pair: &Option<storage::shard::KeyValue>| match pair {
        None => "-".to_owned(),
        Some(pair) => format!(
            "{}={} (created {}, changed {}, version {})",
            String::from_utf8_lossy(&pair.key),
            String::from_utf8_lossy(&pair.value),
            pair.create_revision,
            pair.mod_revision,
            pair.version
        ),
    };
    let kind = match &outcome.kind {
        OutcomeKind::Applied { existed, previous } => {
            format!("applied, existed {existed}, previous {}", pair(previous))
        }
        OutcomeKind::CasFailed { current, .. } => format!("not as expected, current {}", pair(current)),
        OutcomeKind::Transacted { succeeded, acted } => {
            let acted = acted.iter().flatten().map(|acted| match acted {
                Acted::Changed { existed, previous } => {
                    format!("\n  changed, existed {existed}, previous {}", pair(previous))
                }
                Acted::RangeDeleted { keys } => format!("\n  range deleted, {keys} keys"),
                Acted::Added(sum) => format!("\n  sum {sum}"),
                Acted::Read(found) => format!("\n  read {}", pair(found)),
                Acted::Scanned { pairs, next } => {
                    let pairs = pairs.iter().map(|found| pair(&Some(found.clone())));
                    let pairs: Vec<_> = pairs.collect();
                    {
                        let next = next.as_ref().map(|next| String::from_utf8_lossy(next));
                        format!("\n  scanned [{}], next {next:?}", pairs.join("; "))
                    }
                }
            });
            format!("comparisons held: {succeeded}{}", acted.collect::<String>())
        }
        OutcomeKind::SessionOpened => "session open".to_owned(),
        OutcomeKind::Step(step) => format!("{step:?}"),
        OutcomeKind::MergeStep => "merge step".to_owned(),
        OutcomeKind::Added(sum) => format!("sum {sum}"),
        OutcomeKind::Split => "split".to_owned(),
        OutcomeKind::Refused(refusal) => format!("refused: {}", describe_refusal(*refusal)),
    };
    let replayed = if outcome.replayed { " (remembered)" } else { "" };
    format!("revision {}: {kind}{replayed}", outcome.revision)
}

fn describe_refusal(refusal: Refusal) -> &'static str {
    match refusal {
        Refusal::SessionExpired => "no such session",
        Refusal::TooManySessions => "too many sessions",
        Refusal::StaleRange => "the range has another version",
        Refusal::SequenceForgotten => "the sequence is forgotten",
        Refusal::TooLarge => "too large",
        Refusal::OutOfRange => "out of range",
        Refusal::FutureRevision => "the revision is yet to come",
        Refusal::RequestIdReused => "the request id is reused",
        Refusal::TooManyRequestIds => "too many request ids",
        Refusal::Forbidden => "forbidden",
        Refusal::NoLease => "no such lease",
        Refusal::TooManyLeases => "too many leases",
        Refusal::NotANumber => "not a number",
        Refusal::Overflow => "overflow",
        Refusal::Locked => "locked",
        Refusal::Invalid => "makes no sense",
    }
}

/// The mutation under a request id of 24 equal bytes.
pub(crate) fn with_request_id(id: u8, mutation: Mutation) -> Mutation {
    Mutation {
        request_id: vec![id; 24].into(),
        ..mutation
    }
}

pub(crate) fn of_gen(generation: u64, mutation: Mutation) -> Mutation {
    Mutation {
        r#gen: generation,
        ..mutation
    }
}

pub(crate) fn value(store: &ShardStore, key: &str) -> Option<Bytes> {
    store.get(key.as_bytes()).unwrap().map(|pair| pair.value)
}

/// The mutation, saying that all before it were answered: a session remembers few replies.
pub(crate) fn answered(mutation: Mutation) -> Mutation {
    Mutation {
        low_water: mutation.sequence,
        ..mutation
    }
}
