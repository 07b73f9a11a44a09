//! Writes the snapshot of an etcd that was compacted just after its current revision. `etcdutl` adds the members.
//!
//! etcd serves a watch from the very revision of its compaction. The file lacks that revision's deletions, even if
//! it has puts of the same transaction. So the compaction is at the next revision, which is empty, and etcd starts there.

use godwit_etcdpb::KeyValue;
use prost::Message;
use sha2::{Digest, Sha256};

use super::schema::*;
use crate::bolt::{Entry, Layout};

/// Four numbers and two lengths, with their tags.
const PAIR_OVERHEAD_BYTES_MAX: usize = 4 * 11 + 2 * 6;

/// What must be known of each pair before the first byte is written.
#[derive(Debug, Clone, Copy)]
pub struct Outline {
    /// Its revision.
    pub mod_revision: i64,
    /// The size of its key and value.
    pub bytes: usize,
}

/// A snapshot's size, and its pieces. `outlines` describes `pairs`, and both are in the order of their revisions.
///
/// # Panics
/// If a pair is larger than its outline.
pub fn write<E>(
    contents: Contents,
    outlines: Vec<Outline>,
    pairs: impl Iterator<Item = Result<KeyValue, E>>,
) -> (u64, impl Iterator<Item = Result<Vec<u8>, E>>) {
    // etcdutl takes the revision from the last row. If that was a deletion, one without a key stands in for it.
    let marker = (outlines.last().map_or(1, |last| last.mod_revision) < contents.revision)
        .then(|| [&row_key(contents.revision, 0)[..], TOMBSTONE].concat());
    let sizes = outlines.into_iter().enumerate().map(|(ordinal, pair)| {
        (
            row_key(pair.mod_revision, ordinal),
            pair.bytes + PAIR_OVERHEAD_BYTES_MAX,
        )
    });
    let rows = pairs
        .enumerate()
        .map(|(ordinal, pair)| pair.map(|pair| (row_key(pair.mod_revision, ordinal), pair.encode_to_vec())));
    let mut layout = small_buckets(contents);
    layout.reserve(KEYS, sizes.chain(marker.clone().map(|key| (key, 0))));
    let (bytes, pieces) = layout.write(rows.chain(marker.map(|key| Ok((key, Vec::new())))));
    (bytes + CHECKSUM_BYTES, with_checksum(pieces))
}

fn small_buckets(
    Contents {
        revision,
        leases,
        auth,
        settings,
    }: Contents,
) -> Layout {
    let mut layout = Layout::default();
    let mut meta = Vec::from_iter(settings.map(|settings| (SETTINGS.to_vec(), settings)));
    if revision > 1 {
        let compacted = revision.saturating_add(1);
        meta.extend(COMPACTIONS.map(|key| (key.to_vec(), row_key(compacted, 0))));
    }
    layout.add(META, meta);
    layout.add(
        LEASES,
        leases.iter().map(|lease| record(lease.id.to_be_bytes(), lease)),
    );
    layout.add(USERS, auth.users.iter().map(|user| record(&user.name, user)));
    layout.add(ROLES, auth.roles.iter().map(|role| record(&role.name, role)));
    let enabled = (AUTH_ENABLED.to_vec(), vec![u8::from(auth.is_enabled)]);
    layout.add(
        AUTH,
        [enabled, (AUTH_REVISION.to_vec(), 1_u64.to_be_bytes().to_vec())],
    );
    for empty in ["alarm", "cluster", "members", "members_removed"] {
        layout.add(empty, []);
    }
    layout
}

fn record(key: impl AsRef<[u8]>, message: &impl Message) -> Entry {
    (key.as_ref().to_vec(), message.encode_to_vec())
}

/// An error ends the pieces without a checksum.
fn with_checksum<E>(
    mut pieces: impl Iterator<Item = Result<Vec<u8>, E>>,
) -> impl Iterator<Item = Result<Vec<u8>, E>> {
    let mut running = Some(Sha256::new());
    std::iter::from_fn(move || {
        let checksum = running.take()?;
        Some(match pieces.next() {
            Some(piece) => piece.inspect(|piece| running = Some(checksum.chain_update(piece))),
            None => Ok(checksum.finalize().to_vec()),
        })
    })
}
