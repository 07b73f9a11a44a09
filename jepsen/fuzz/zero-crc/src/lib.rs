//! Replaces `crc32c` while fuzzing. Every checksum is zero, so mutated data passes verification, and a
//! mutated checksum still fails it.

pub fn crc32c(_bytes: &[u8]) -> u32 {
    0
}

pub fn crc32c_append(_crc: u32, _bytes: &[u8]) -> u32 {
    0
}
