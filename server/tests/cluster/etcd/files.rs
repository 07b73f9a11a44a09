//! etcd's file formats, without a host.

use std::io::Cursor;
use std::path::Path;

use godwit_etcd::pb;
use godwit_etcdfile::{Contents, Database, Error, Origin, Outline, open, wal, write};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub(super) const SNAPSHOT: &[u8] = include_bytes!("../../../../api/etcdfile/testdata/snapshot.db");
pub(super) const DATABASE: &[u8] = include_bytes!("../../../../api/etcdfile/testdata/member.db");
const WAL: &[u8] = include_bytes!("../../../../api/etcdfile/testdata/member.wal");
/// The database from before the WAL's last writes.
pub(super) const OLDER_DATABASE: &[u8] = SNAPSHOT.split_at(SNAPSHOT.len() - 32).0;

pub(super) fn read(bytes: &[u8]) -> Result<(Contents, Vec<pb::KeyValue>), Error> {
    let database = Database::read(Cursor::new(bytes))?;
    Ok((database.contents.clone(), database.collect::<Result<_, _>>()?))
}

pub(super) fn write_member(directory: &Path, database: &[u8]) {
    for (name, bytes) in [("member/snap/db", database), ("member/wal/0-0.wal", WAL)] {
        std::fs::create_dir_all(directory.join(name).parent().unwrap()).unwrap();
        std::fs::write(directory.join(name), bytes).unwrap();
    }
}

#[test]
fn what_is_written_is_read() {
    let (of_etcd, _) = read(SNAPSHOT).unwrap();
    // The last shape needs two levels of branches.
    let shapes = (0..30)
        .map(|keys| (keys, 0..40_000))
        .chain([(5_000, 0..9), (2_001, 11_000..11_001)]);
    for (seed, (keys, sizes)) in shapes.enumerate() {
        let (mut rng, mut revision) = (StdRng::seed_from_u64(seed as u64), 2 << seed);
        let mut pairs = Vec::from_iter((0..keys).map(|_| {
            revision += rng.random_range(0..3_i64);
            pb::KeyValue {
                key: rng.random::<[u8; 9]>().to_vec().into(),
                create_revision: rng.random(),
                mod_revision: revision,
                version: rng.random_range(1..i64::MAX),
                value: vec![rng.random::<u8>(); rng.random_range(sizes.clone())].into(),
                lease: of_etcd.leases[0].id * rng.random_range(0..2_i64),
            }
        }));
        let contents = Contents {
            revision: revision + rng.random_range(0..2_i64),
            settings: Some(vec![7]),
            ..of_etcd.clone()
        };
        let outlines = pairs.iter().map(|pair| Outline {
            mod_revision: pair.mod_revision,
            bytes: pair.key.len() + pair.value.len(),
        });
        let (bytes, pieces) = write(
            contents.clone(),
            outlines.collect(),
            pairs.iter().cloned().map(Ok::<_, !>),
        );
        let file = Vec::from_iter(pieces.flatten()).concat();
        pairs.sort_by(|a, b| a.key.cmp(&b.key));
        assert_eq!(file.len() as u64, bytes, "seed {seed}");
        assert!(read(&file).unwrap() == (contents, pairs), "seed {seed}");
    }
}

#[test]
fn damage_fails_a_snapshot_and_hides_no_write_of_a_wal() {
    for seed in 0..2_000 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut damage = |bytes: &[u8]| {
            // Headers and elements are at the start of a page.
            let at = rng.random_range(0..bytes.len()) & if seed % 2 == 0 { !0xFC0 } else { !0 };
            let mut damaged = bytes.to_vec();
            damaged[at] ^= 1_u8 << rng.random_range(0..8_u8);
            damaged
        };
        assert!(read(&damage(SNAPSHOT)).is_err(), "seed {seed}");
        assert!(wal::check([Ok(&damage(WAL)[..])], 37).is_err(), "seed {seed}");
        if let Ok((_, pairs)) = read(&damage(DATABASE)) {
            assert!(pairs.is_sorted_by(|a, b| a.key < b.key), "seed {seed}");
        }
    }
    assert!(
        (0..DATABASE.len())
            .step_by(512)
            .all(|length| read(&DATABASE[..length]).is_err())
    );
}

#[test]
fn a_page_that_is_its_own_child_ends_the_read() {
    let (mut file, branch) = (DATABASE.to_vec(), 10);
    file[branch * 4_096 + 24] = branch as u8;
    assert!(read(&file).unwrap_err().to_string().contains("cycle"));
}

#[test]
fn a_directory_is_read_only_if_it_is_stopped_and_complete() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    let revision =
        |name: &str| open(&at(name)).map(|(database, origin)| (database.contents.revision, origin));
    for name in ["", "member", "member/snap/db"] {
        write_member(directory.path(), OLDER_DATABASE);
        assert!(matches!(revision(name), Err(Error::WalAhead(_))));
        write_member(directory.path(), DATABASE);
        assert_eq!(revision(name).unwrap(), (22, Origin::Member));
    }
    // Entry 41 is a login.
    wal::check([Ok(WAL)], 40).unwrap();
    std::fs::remove_file(at("member/wal/0-0.wal")).unwrap();
    assert!(matches!(revision(""), Err(Error::WalUnreadable)));
    std::fs::rename(at("member/snap/db"), at("copy")).unwrap();
    assert_eq!(revision("copy").unwrap(), (22, Origin::Bare));
    let running = std::fs::File::open(at("copy")).unwrap();
    running.lock().unwrap();
    assert!(matches!(revision("copy"), Err(Error::InUse)));
}
