//! Reads etcd's WAL and database, writes what it found as a snapshot, and reads that.

#![no_main]

use std::io::Cursor;

use godwit_etcdfile::{Database, Outline, wal, write};
use godwit_fuzz::{Target, fuzz, xor};
use prost::Message;

/// Larger than an input may be, so inputs are changes to it.
const DATABASE: &[u8] = include_bytes!("../../../api/etcdfile/testdata/member.db");
const PAGE_BYTES: usize = 4_096;

#[derive(Message)]
struct Input {
    #[prost(bytes = "vec", repeated, tag = "1")]
    page_masks: Vec<Vec<u8>>,
    #[prost(bytes = "vec", tag = "2")]
    wal: Vec<u8>,
}

fuzz!(Input);

impl Target for Input {
    const HEAP_BYTES_MAX: usize = 16 << 20;

    fn seeds() -> Vec<Self> {
        // One record, with the empty entry 1.
        let wal = [6, 0, 0, 0, 0, 0, 0, 0x82, 0x08, 2, 0x1A, 2, 0x18, 1, 0, 0];
        [64, 1_024]
            .map(|bytes| Input {
                page_masks: vec![vec![0; bytes]; DATABASE.len() / PAGE_BYTES],
                wal: wal.into(),
            })
            .into()
    }

    fn run(self) -> Option<()> {
        let checked = wal::check([Ok(&self.wal[..])], 1);
        let mut file = DATABASE.to_vec();
        file.chunks_mut(PAGE_BYTES)
            .zip(&self.page_masks)
            .for_each(|(page, mask)| xor(page, mask));
        file.chunks_mut(PAGE_BYTES).take(2).for_each(seal_meta);
        let database = Database::read(Cursor::new(file)).ok()?;
        let mut contents = database.contents.clone();
        // A keyspace has no empty names, and bbolt no empty keys.
        contents.auth.users.retain(|user| !user.name.is_empty());
        contents.auth.roles.retain(|role| !role.name.is_empty());
        let pairs = Vec::from_iter(database.map(Result::unwrap).filter(|pair| pair.mod_revision > 0));

        let mut rows = pairs.clone();
        rows.sort_by_key(|pair| pair.mod_revision);
        let outlines = Vec::from_iter(rows.iter().map(|pair| Outline {
            mod_revision: pair.mod_revision,
            bytes: pair.key.len() + pair.value.len(),
        }));
        let (_, pieces) = write(contents, outlines, rows.into_iter().map(Ok::<_, ()>));
        let copy = Database::read(Cursor::new(Vec::from_iter(pieces.flatten()).concat())).unwrap();
        assert!(copy.map(Result::unwrap).eq(pairs));
        checked.ok()
    }
}

/// Lets a changed meta page pass its FNV-1a checksum.
fn seal_meta(page: &mut [u8]) {
    let hash = page[16..72].iter().fold(0xCBF2_9CE4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01B3)
    });
    page[72..80].copy_from_slice(&hash.to_le_bytes());
}
