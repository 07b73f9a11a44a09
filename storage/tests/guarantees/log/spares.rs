//! Segments that are written over older ones: which files are kept, and that their old bytes count for nothing.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use storage::clock::ManualClock;
use storage::disk::Disk;
use storage::log::{LogGroup, LogHub, LogOptions, LogWriter, OpenLogError};
use storage::sim_disk::SimDisk;

use super::support::*;

const GROUP: LogGroup = LogGroup(1);
/// More than a small segment takes, so the next commit begins another.
static FILLER: [u8; 20_000] = [b'f'; 20_000];

fn spares(disk: &SimDisk) -> usize {
    let is_spare = |path: &&PathBuf| path.extension().is_some_and(|end| end == "spare");
    disk.list(Path::new(DIR)).unwrap().iter().filter(is_spare).count()
}

/// A log of five full segments, one for each entry, of which the first four are purged.
fn purged(disk: &SimDisk, spare_segments_max: u64) -> (LogHub, LogWriter) {
    let options = LogOptions {
        spare_segments_max,
        live_bytes_max: u64::MAX,
        ..small_options(&Arc::new(ManualClock::at(0)))
    };
    let (hub, mut writer) = open(disk, options).unwrap();
    for index in 1..=5 {
        hub.group(GROUP)
            .append(vec![entry(index, FILLER.to_vec())], ignore());
        if index == 5 {
            hub.group(GROUP).purge(4, Bytes::new(), ignore());
        }
        drive(&mut writer);
    }
    assert_eq!(segments(disk).len(), 1);
    (hub, writer)
}

/// Leaves the entries 6 to 8, a frame each, in an old file, and names it. The guard knows of none.
fn recycled(disk: &SimDisk) -> PathBuf {
    let (hub, mut writer) = purged(disk, 2);
    for index in 6..9 {
        hub.group(GROUP).append(entries(index..index + 1, 1), ignore());
        drive(&mut writer);
    }
    assert_eq!(spares(disk), 1);
    segments(disk).pop().unwrap()
}

fn find(disk: &SimDisk, path: &Path, bytes: &[u8]) -> Option<u64> {
    let image = disk.image(path).unwrap();
    let at = image.windows(bytes.len()).position(|window| window == bytes)?;
    Some(at as u64)
}

#[test]
fn so_many_files_are_kept_as_allowed_until_they_are_released() {
    for (allowed, kept) in [(0, 0), (2, 2), (9, 4)] {
        let disk = SimDisk::new(1);
        let (hub, mut writer) = purged(&disk, allowed);
        assert_eq!(spares(&disk), kept);
        hub.release_spares().unwrap();
        assert_eq!(spares(&disk), 0);
        let told = Told::default();
        hub.group(GROUP).append(entries(6..7, 1), told.done());
        drive(&mut writer);
        assert!(told.is_ok());
    }
}

#[test]
fn a_restart_removes_the_spares_and_goes_on_over_the_old_bytes() {
    let disk = SimDisk::new(1);
    let path = recycled(&disk);
    let (hub, writer) = open_small(&disk);
    assert_eq!(spares(&disk), 0);
    hub.group(GROUP).append(entries(9..10, 1), ignore());
    shut(hub, writer);
    assert!(find(&disk, &path, &FILLER[..100]).is_some());
    assert_eq!(all(&open_small(&disk).0.group(GROUP))[1..], entries(6..10, 1));
}

#[test]
fn a_torn_frame_is_told_from_a_damaged_one_before_old_bytes_too() {
    for (spoiled, is_last) in [(b"entry 7", false), (b"entry 8", true)] {
        let disk = SimDisk::new(1);
        let path = recycled(&disk);
        disk.flip(&path, find(&disk, &path, spoiled).unwrap(), 0).unwrap();
        let (hub, _writer) = open_small(&disk);
        match is_last {
            true => assert_eq!(all(&hub.group(GROUP))[1..], entries(6..8, 1)),
            false => assert_eq!(hub.quarantined(), [GROUP]),
        }
    }
}

/// With another salt no frame would verify, and the segment would pass for an empty one.
#[test]
fn a_damaged_salt_is_refused() {
    for byte in 24..36 {
        let disk = SimDisk::new(1);
        disk.flip(&recycled(&disk), byte, 3).unwrap();
        let opened = open(&disk, small_options(&Arc::new(ManualClock::at(0))));
        assert!(matches!(opened, Err(OpenLogError::NotALog)), "byte {byte}");
    }
}

#[test]
fn spares_that_stay_unused_are_released() {
    let disk = SimDisk::new(1);
    let (hub, _writer) = purged(&disk, 9);
    for left in [4, 1, 1] {
        hub.release_unused_spares().unwrap();
        assert_eq!(spares(&disk), left);
    }
}

#[test]
fn no_file_keeps_a_purged_record_from_before_a_seal() {
    let disk = SimDisk::new(1);
    let (hub, mut writer) = purged(&disk, 2);
    let has_filler = || {
        images(&disk)
            .values()
            .any(|file| file.windows(64).any(|it| it == &FILLER[..64]))
    };
    hub.group(GROUP).save_vote(Bytes::from_static(b"vote"), ignore());
    drive(&mut writer);
    let first = hub.seal();
    drive(&mut writer);
    assert_eq!(hub.groups_before(first), Some(vec![GROUP]));
    assert!(has_filler());
    hub.group(GROUP).purge(5, Bytes::new(), ignore());
    hub.probe(ignore());
    drive(&mut writer);
    assert_eq!((hub.groups_before(first), spares(&disk)), (None, 0));
    assert!(!has_filler());
}

#[test]
fn a_seal_also_replaces_a_log_without_groups() {
    let disk = SimDisk::new(1);
    let (hub, mut writer) = purged(&disk, 2);
    hub.group(GROUP).destroy(ignore());
    drive(&mut writer);
    let first = hub.seal();
    drive(&mut writer);
    assert_eq!((hub.groups_before(first), spares(&disk)), (None, 0));
    let has_filler = |file: &[u8]| file.windows(64).any(|it| it == &FILLER[..64]);
    assert!(!images(&disk).values().any(|file| has_filler(file)));
    drop((hub, writer));
    open(&disk, small_options(&Arc::new(ManualClock::at(0)))).unwrap();
}
