//! Opens a WAL of arbitrary segments and guard slots, reads all of it and writes to it.

#![no_main]

use std::path::Path;
use std::sync::Arc;

use godwit_fuzz::{Target, fuzz};
use prost::Message;
use storage::clock::ManualClock;
use storage::disk::Disk;
use storage::log::{Done, GroupLog, LogGroup, LogHub, LogOptions, LogRecord, LogWriter, Step};
use storage::sim_disk::SimDisk;

const DIR: &str = "/log";
const GUARD: &str = "/log/log.guard";
const SLOT_BYTES: usize = 256 << 10;

#[derive(Message)]
struct Input {
    #[prost(bytes = "vec", repeated, tag = "1")]
    guard_slots: Vec<Vec<u8>>,
    /// Each is named after the first sequence in its header.
    #[prost(bytes = "vec", repeated, tag = "2")]
    segments: Vec<Vec<u8>>,
}

fuzz!(Input);

impl Target for Input {
    const HEAP_BYTES_MAX: usize = 16 << 20;

    fn seeds() -> Vec<Self> {
        // The longest has recycled segments.
        [1, 3, 12].map(written).into()
    }

    fn run(self) -> Option<()> {
        let disk = SimDisk::new(0);
        disk.create_dir_all(Path::new(DIR)).unwrap();
        let mut guard = Vec::new();
        for (at, slot) in [0, SLOT_BYTES].into_iter().zip(&self.guard_slots) {
            guard = [&guard[..], &vec![0; at.saturating_sub(guard.len())], slot].concat();
        }
        disk.replace(Path::new(GUARD), &guard).unwrap();
        for segment in &self.segments {
            let first = segment
                .get(12..20)
                .map_or(1, |first| u64::from_be_bytes(first.try_into().unwrap()));
            disk.replace(&Path::new(DIR).join(format!("segment-{first:016x}.log")), segment)
                .unwrap();
        }
        let (hub, mut writer) = open(&disk)?;
        for group in hub.groups() {
            let log = hub.group(group);
            if !hub.quarantined().contains(&group) {
                log.read(0..u64::MAX, usize::MAX).unwrap();
                log.last().unwrap();
            }
            write(&log);
        }
        commit(&mut writer);
        for group in hub.groups() {
            hub.group(group).destroy(ignore());
        }
        commit(&mut writer);
        assert_eq!(hub.stats().live_bytes, 0);
        Some(())
    }
}

fn open(disk: &SimDisk) -> Option<(LogHub, LogWriter)> {
    let options = LogOptions {
        segment_bytes: 512,
        tail_bytes: 0,
        live_bytes_max: 1024,
        ..LogOptions::new(Arc::new(ManualClock::at(0)))
    };
    LogHub::open(Arc::new(disk.clone()), Path::new(DIR), options).ok()
}

fn write(log: &GroupLog) {
    let last = log
        .last_index()
        .or(log.purged().map(|(upto, _)| upto))
        .unwrap_or(0);
    let entry = |index| LogRecord {
        index,
        payload: "an entry".into(),
    };
    log.append((last + 1..last + 4).map(entry).collect(), ignore());
    log.truncate_after(Some(last + 2), ignore());
    log.save_vote("vote".into(), ignore());
    log.save_committed("mark".into());
    log.purge(last, "mark".into(), ignore());
}

fn commit(writer: &mut LogWriter) {
    while let Step::Committed { .. } = writer.step() {}
}

fn ignore() -> Done {
    Box::new(drop)
}

fn written(commits: u64) -> Input {
    let disk = SimDisk::new(0);
    let (hub, mut writer) = open(&disk).unwrap();
    hub.group(LogGroup(9)).destroy(ignore());
    for number in 0..commits {
        write(&hub.group(LogGroup(number % 3)));
        commit(&mut writer);
    }
    let guard = disk.read(Path::new(GUARD)).unwrap();
    let mut paths = disk.list(Path::new(DIR)).unwrap();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    Input {
        guard_slots: guard
            .chunks(SLOT_BYTES)
            .map(|slot| slot[..slot.len().min(128)].to_vec())
            .collect(),
        segments: paths.iter().map(|path| disk.read(path).unwrap()).collect(),
    }
}
