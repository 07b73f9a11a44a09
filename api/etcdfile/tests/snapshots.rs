//! The revision at which a written snapshot continues.
#![allow(clippy::unwrap_used, reason = "a test fails where it stands")]

use std::io::Cursor;

use godwit_etcdfile::{Contents, Database, Outline, write};
use godwit_etcdpb::KeyValue;

/// Writes and reads revision 5, with one pair.
fn revision_read(mod_revision: i64, settings: Option<Vec<u8>>) -> i64 {
    let contents = Contents {
        revision: 5,
        settings,
        ..Contents::default()
    };
    let pair = KeyValue {
        key: "a".into(),
        create_revision: 2,
        mod_revision,
        version: 1,
        ..KeyValue::default()
    };
    let outline = Outline {
        mod_revision,
        bytes: 1,
    };
    let (_, pieces) = write(contents, vec![outline], [Ok::<_, ()>(pair)].into_iter());
    let file = Vec::from_iter(pieces.flatten()).concat();
    Database::read(Cursor::new(file)).unwrap().contents.revision
}

#[test]
fn the_last_revision_is_compacted_for_etcd_and_current_for_a_keyspace() {
    for mod_revision in [4, 5] {
        // Without settings, the file is read as etcd reads it.
        assert_eq!(revision_read(mod_revision, None), 6);
        assert_eq!(revision_read(mod_revision, Some(vec![7])), 5);
    }
}
