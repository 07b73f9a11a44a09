//! Files with valid checksums and impossible counters are refused, and cause no overflow.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use storage::clock::ManualClock;
use storage::disk::Disk;
use storage::log::{LogGroup, OpenLogError};
use storage::sim_disk::SimDisk;

use super::support::{DIR, guard_file, ignore, open, open_small, segments, shut, small_options};

/// Behind the heads of the segment and of its first frame.
const RECORD_AT: usize = 64 + 48;

/// A log of one record without a payload, and the image of its segment.
fn written() -> (SimDisk, Vec<u8>) {
    let disk = SimDisk::new(1);
    let (hub, writer) = open_small(&disk);
    hub.group(LogGroup(1)).purge(1, Bytes::new(), ignore());
    shut(hub, writer);
    let image = disk.image(&segments(&disk)[0]).unwrap();
    (disk, image)
}

/// Sets a field, and the checksum that follows the `covered` bytes.
fn forge(image: &mut [u8], at: usize, value: u64, covered: Range<usize>) {
    image[at..at + 8].copy_from_slice(&value.to_be_bytes());
    let crc = crc32c::crc32c(&image[covered.clone()]);
    image[covered.end..][..4].copy_from_slice(&crc.to_be_bytes());
}

fn refusal(disk: &SimDisk) -> Option<OpenLogError> {
    open(disk, small_options(&Arc::new(ManualClock::at(0)))).err()
}

#[test]
fn a_record_with_the_highest_index_is_corrupt() {
    let (entry, vote, purged) = (1, 2, 4);
    for kind in [entry, vote, purged] {
        for index in [7, u64::MAX] {
            let (disk, mut image) = written();
            let record = &mut image[RECORD_AT..];
            record[1] = kind;
            forge(record, 16, index, 0..32);
            record.copy_within(32..36, 36);
            disk.put_image(&segments(&disk)[0], image).unwrap();
            match (index, refusal(&disk)) {
                (7, None) | (u64::MAX, Some(OpenLogError::Corrupt { .. })) => {}
                other => panic!("kind {kind}: {other:?}"),
            }
        }
    }
}

#[test]
fn a_segment_with_an_impossible_first_sequence_is_refused() {
    for first in [0, u64::MAX] {
        let (disk, mut image) = written();
        forge(&mut image, 12, first, 0..20);
        forge(&mut image[64..], 16, first, 0..40);
        disk.remove(&segments(&disk)[0]).unwrap();
        let path = Path::new(DIR).join(format!("segment-{first:016x}.log"));
        disk.replace(&path, &image).unwrap();
        assert!(matches!(refusal(&disk), Some(OpenLogError::NotALog)), "{first}");
    }
}

#[test]
fn a_guard_with_the_highest_counter_is_lost() {
    for counter in [8, u64::MAX] {
        let (disk, _) = written();
        let mut slot = disk.image(&guard_file()).unwrap()[..36].to_vec();
        forge(&mut slot, 16, counter, 0..32);
        disk.put_image(&guard_file(), slot).unwrap();
        match (counter, refusal(&disk)) {
            (8, None) | (u64::MAX, Some(OpenLogError::GuardLost)) => {}
            other => panic!("{other:?}"),
        }
    }
}
