//! Measures a shard of many keys on a real disk: checkpoints, open, memory a key, reads.
//!
//! ```text
//! cargo run --release -p storage --example shard_open -- fill FILE [KEYS] [VALUE_BYTES] [VERSIONS]
//! cargo run --release -p storage --example shard_open -- open FILE
//! cargo run --release -p storage --example shard_open -- copy FILE
//! cargo run --release -p storage --example shard_open -- overwrite FILE [KEYS] [VALUE_BYTES] [DEAD_PERCENT]
//! ```
//!
//! Two processes, so that the memory reported by `open` is that of the open shard alone.

use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use storage::disk::RealDisk;
use storage::seed::SplitMix64;
use storage::shard::command::{Mutation, OpenSession, Operation, Put};
use storage::shard::{Position, ShardIdentity, ShardOptions, ShardStore, SweepLimits, encode_batch};

const BATCH: u64 = 500;
const KEYS_PER_CHECKPOINT: u64 = 100_000;
const READS: u64 = 200_000;
/// Under `overwrite`, by the entries' stamps: a key is written once a minute in the mean, for three times the retention.
const MINUTES: u64 = 15;
const CHECKPOINTS_A_MINUTE: u64 = 30;

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let number = |at: usize, default: u64| {
        args.get(at)
            .map_or(default, |text| text.parse().expect("a number"))
    };
    match (args.first().map(String::as_str), args.get(1)) {
        (Some("fill"), Some(file)) => {
            let (keys, value_bytes, versions) = (number(2, 1_000_000), number(3, 256), number(4, 1));
            fill(Path::new(file), keys, value_bytes, versions);
        }
        (Some("open"), Some(file)) => open(Path::new(file)),
        (Some("copy"), Some(file)) => copy(Path::new(file)),
        (Some("overwrite"), Some(file)) => {
            let dead_percent_max = number(4, SweepLimits::default().dead_percent_max);
            overwrite(
                Path::new(file),
                number(2, 65_536),
                number(3, 1_024),
                dead_percent_max,
            );
        }
        _ => eprintln!(
            "usage: shard_open fill FILE [KEYS] [VALUE_BYTES] [VERSIONS] | open FILE | copy FILE | overwrite FILE [KEYS] [VALUE_BYTES] [DEAD_PERCENT]"
        ),
    }
}

/// Each key is written `versions` times, one round over all keys after another; all versions are retained.
fn fill(path: &Path, keys: u64, value_bytes: u64, versions: u64) {
    let created = ShardStore::create(Arc::new(RealDisk), path, identity(), ShardOptions::default());
    let store = created.expect("create the shard");
    let (mut applying, mut checkpointing) = (Duration::ZERO, Duration::ZERO);
    let puts = keys * versions;
    for first in (0..puts).step_by(BATCH as usize) {
        // All within the retention.
        let payload = batch(
            1,
            first..(first + BATCH).min(puts),
            |number| number % keys,
            value_bytes,
        );
        let index = first / BATCH + 1;
        let started = Instant::now();
        store
            .apply(Position { term: 1, index }, Some(&payload))
            .expect("apply");
        applying += started.elapsed();
        if (first + BATCH).is_multiple_of(KEYS_PER_CHECKPOINT) || first + BATCH >= puts {
            let started = Instant::now();
            let capture = store.capture(Bytes::new()).expect("capture");
            capture.write().expect("checkpoint");
            checkpointing += started.elapsed();
        }
    }
    println!(
        "keys: {}, bytes of data: {}",
        store.stats().keys,
        store.stats().bytes
    );
    println!("apply: {:.2?} a put", applying / puts as u32);
    println!(
        "checkpoint of {KEYS_PER_CHECKPOINT} rows, synced: {:.2?} a row",
        checkpointing / puts as u32
    );
}

/// Keys are overwritten at random until versions die as fast as they come: what checkpoints cost then.
fn overwrite(path: &Path, keys: u64, value_bytes: u64, dead_percent_max: u64) {
    let sweep = SweepLimits {
        dead_percent_max,
        ..SweepLimits::default()
    };
    let options = ShardOptions {
        sweep,
        ..ShardOptions::default()
    };
    let store = ShardStore::create(Arc::new(RealDisk), path, identity(), options).expect("create the shard");
    let puts = keys.div_ceil(CHECKPOINTS_A_MINUTE);
    let any_key = |number| SplitMix64::new(number).below(keys);
    for minute in 0..MINUTES {
        let (written_before, mut checkpointing) = (own_figure("io", "write_bytes:"), Duration::ZERO);
        let mut held_max = Duration::ZERO;
        for step in minute * CHECKPOINTS_A_MINUTE..(minute + 1) * CHECKPOINTS_A_MINUTE {
            let (index, stamped_ms) = (step + 1, step * 60_000 / CHECKPOINTS_A_MINUTE);
            let payload = batch(stamped_ms, step * puts..index * puts, any_key, value_bytes);
            store
                .apply(Position { term: 1, index }, Some(&payload))
                .expect("apply");
            let started = Instant::now();
            let capture = store.capture(Bytes::new()).expect("capture");
            held_max = held_max.max(started.elapsed());
            capture.write().expect("checkpoint");
            checkpointing += started.elapsed();
        }
        println!(
            "minute {minute}: checkpoints take {:.1?} and write {} bytes a put, and hold requests up for {held_max:.1?} at most; \
             {} versions in {} MiB",
            checkpointing / keys as u32,
            (own_figure("io", "write_bytes:") - written_before) / keys,
            store.stats().versions,
            std::fs::metadata(path).expect("the shard's file").blocks() >> 11,
        );
    }
}

fn open(path: &Path) {
    let before_kib = resident_kib();
    let started = Instant::now();
    let opened = ShardStore::open(Arc::new(RealDisk), path, &identity(), ShardOptions::default());
    let (store, took) = (opened.expect("open the shard"), started.elapsed());
    let (keys, versions) = (store.stats().keys, store.stats().versions);
    let grown_bytes = (resident_kib() - before_kib) * 1024;
    let file_bytes = std::fs::metadata(path).expect("the shard's file").len();
    println!(
        "open: {took:.2?} for {keys} keys in a file of {} MiB",
        file_bytes >> 20
    );
    println!(
        "memory: {} MiB, {} bytes a key, {} versions",
        grown_bytes >> 20,
        grown_bytes / keys,
        versions
    );
    let mut chance = SplitMix64::new(1);
    let started = Instant::now();
    for _ in 0..READS {
        let pair = store.get(&key(chance.below(keys))).expect("get");
        assert!(pair.is_some());
    }
    println!("get of a random key: {:.2?}", started.elapsed() / READS as u32);
    let started = Instant::now();
    let page = store.scan(b"", None, 100_000, usize::MAX).expect("scan");
    println!("scan: {:.2?} a pair", started.elapsed() / page.pairs.len() as u32);
}

/// The shard is copied to a new replica beside it, as a move would: what that takes of a processor and of the disk.
fn copy(path: &Path) {
    let opened = ShardStore::open(Arc::new(RealDisk), path, &identity(), ShardOptions::default());
    let sender = opened.expect("open the shard");
    let target = path.with_extension("copy");
    let created = ShardStore::create(Arc::new(RealDisk), &target, identity(), ShardOptions::default());
    let receiver = created.expect("create the new replica");
    let (mut export, mut import) = (
        sender.export().expect("export"),
        receiver.begin_import().expect("import"),
    );
    let (mut sending, mut receiving, mut bytes) = (Duration::ZERO, Duration::ZERO, 0);
    let calls = || (own_figure("io", "syscr:"), own_figure("io", "syscw:"));
    let (calls_before, started) = (calls(), Instant::now());
    while let Some(frame) = on_processor(&mut sending, || export.next()) {
        let frame = frame.expect("a frame");
        bytes += frame.len() as u64;
        on_processor(&mut receiving, || import.push(frame)).expect("take a frame");
    }
    drop(on_processor(&mut receiving, || import.finish()).expect("finish"));
    let (took, mebibytes) = (started.elapsed(), (bytes >> 20).max(1));
    let each = |time: Duration| time / mebibytes as u32;
    println!("{mebibytes} MiB in {took:.2?}; for each:");
    println!(
        "processor: {:.2?} to send, {:.2?} to receive",
        each(sending),
        each(receiving)
    );
    println!(
        "system calls: {} reads, {} writes",
        (calls().0 - calls_before.0) / mebibytes,
        (calls().1 - calls_before.1) / mebibytes
    );
    std::fs::remove_file(target).expect("remove the copy");
}

/// Does `work`, and adds the processor time that it takes to `total`.
fn on_processor<T>(total: &mut Duration, work: impl FnOnce() -> T) -> T {
    let used = || Duration::from_nanos(own_figure("schedstat", ""));
    let before = used();
    let done = work();
    *total += used() - before;
    done
}

/// Keys come in no order, as those of hashed users would.
fn key(number: u64) -> Vec<u8> {
    let mixed = SplitMix64::new(number).next_u64();
    format!("{mixed:016x}").into_bytes()
}

fn batch(stamped_ms: u64, numbers: Range<u64>, key_of: impl Fn(u64) -> u64, value_bytes: u64) -> Bytes {
    let open = mutation(0, Operation::OpenSession(OpenSession {}));
    let puts = numbers.map(|number| {
        let put = Put {
            key: key(key_of(number)).into(),
            value: vec![number as u8; value_bytes as usize].into(),
            return_previous: false,
            lease: 0,
            ..Default::default()
        };
        mutation(number + 1, Operation::Put(put))
    });
    encode_batch(stamped_ms, std::iter::once(open).chain(puts))
}

fn mutation(sequence: u64, operation: Operation) -> Bytes {
    let mutation = Mutation {
        session: 1,
        sequence,
        low_water: sequence,
        request_id: Default::default(),
        is_within_share: None,
        entity: None,
        unwritable: Vec::new(),
        user: Default::default(),
        r#gen: 0,
        operation: Some(operation),
    };
    mutation.encode_to_vec().into()
}

fn identity() -> ShardIdentity {
    ShardIdentity {
        cluster_id: "measurement".into(),
        shard_id: 1,
        replica_id: 1,
        start: Bytes::new(),
        end: None,
        r#gen: 1,
    }
}

/// Memory of this process.
fn resident_kib() -> u64 {
    own_figure("status", "VmRSS:")
}

/// A figure of Linux's own account of this process.
fn own_figure(file: &str, label: &str) -> u64 {
    let account = std::fs::read_to_string(Path::new("/proc/self").join(file)).unwrap_or_default();
    let line = account.lines().find_map(|line| line.strip_prefix(label));
    let number = line.and_then(|rest| rest.split_whitespace().next()?.parse().ok());
    number.unwrap_or_default()
}
