//! An export that follows its shard from checkpoint to checkpoint brings its receiver to exactly the last of them.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use storage::seed::SplitMix64;
use storage::shard::command::{GrantLease, Operation, Put, RevokeLease};
use storage::shard::import::Import;
use storage::shard::{Export, ShardStore, Split, encode_split};
use storage::sim_disk::SimDisk;

use super::support::*;

const RECEIVER: &str = "/receiver";
const COPY: &str = "/copy";

/// A shard on its way to a new replica.
struct Journey {
    disk: Arc<SimDisk>,
    sender: ShardStore,
    receiver: ShardStore,
    export: Export,
    import: Import,
}

impl Journey {
    /// Of a shard at revision 2, whose rows are all sent.
    fn begin() -> Journey {
        let disk = Arc::new(SimDisk::new(1));
        let sender = create(disk.clone(), Path::new("/sender"));
        let receiver = create(disk.clone(), Path::new(RECEIVER));
        apply(
            &sender,
            1,
            &[
                open_session(1),
                put(1, 1, "k0", &[7; 10_000]),
                put(1, 2, "k1", b"one"),
            ],
        );
        checkpoint(&sender);
        let (export, import) = (sender.export().unwrap(), receiver.begin_import().unwrap());
        let mut journey = Journey {
            disk,
            sender,
            receiver,
            export,
            import,
        };
        journey.send_round();
        journey
    }

    /// The frame that names a checkpoint, and one with its rows.
    fn send_round(&mut self) {
        for frame in self.export.by_ref().take(2) {
            self.import.push(frame.unwrap()).unwrap();
        }
    }

    /// Writes a checkpoint, and sends its rows if the export goes on to it.
    fn follow(&mut self) -> bool {
        checkpoint(&self.sender);
        let has_followed = self.export.follow().unwrap();
        if has_followed {
            self.send_round();
        }
        has_followed
    }

    /// Sends the rest. The receiver then holds what is expected, in memory and in its file.
    fn end(mut self, expected: &Held) {
        for frame in self.export {
            self.import.push(frame.unwrap()).unwrap();
        }
        self.receiver.install(self.import.finish().unwrap()).unwrap();
        let image = self.disk.image(Path::new(RECEIVER)).unwrap();
        drop(create(self.disk.clone(), Path::new(COPY)));
        self.disk.put_image(Path::new(COPY), image).unwrap();
        for store in [self.receiver, reopen(self.disk, Path::new(COPY))] {
            assert_eq!(store.state_hash(), expected.hash);
            // What was forgotten on the way leaves with it.
            checkpoint(&store);
            assert_eq!(&Held::by(&store), expected);
        }
    }
}

/// All that a replica holds at a checkpoint.
#[derive(Debug, PartialEq)]
struct Held {
    hash: u64,
    versions: u64,
    live_bytes: u64,
    frames: Vec<Bytes>,
}

impl Held {
    fn by(store: &ShardStore) -> Held {
        Held {
            hash: store.state_hash(),
            versions: store.stats().versions,
            live_bytes: store.file_size().unwrap().live_bytes,
            frames: store.export().unwrap().map(Result::unwrap).collect(),
        }
    }
}

fn any_operation(chance: &mut SplitMix64) -> Operation {
    let name = format!("k{}", chance.below(6));
    let (key, lease) = (Bytes::from(name.clone()), chance.below(3));
    match chance.below(8) {
        0 => Operation::GrantLease(GrantLease {
            key,
            lease,
            ttl_ms: 60_000,
            on: None,
        }),
        1 => Operation::RevokeLease(RevokeLease { key, lease }),
        2 | 3 => delete(0, 0, &name).operation.unwrap(),
        _ => Operation::Put(Put {
            key,
            lease,
            value: chance.next_u64().to_string().into(),
            return_previous: false,
            ..Default::default()
        }),
    }
}

#[test]
fn whatever_is_written_and_forgotten_meanwhile_the_receiver_has_the_last_checkpoint() {
    let mut rounds = 0;
    for seed in 0..100 {
        println!("seed {seed}");
        let (mut chance, mut journey) = (SplitMix64::new(seed), Journey::begin());
        let (mut expected, mut clock_ms) = (Held::by(&journey.sender), 1);
        for sequence in 3..100 {
            clock_ms += chance.below(60);
            apply(
                &journey.sender,
                clock_ms,
                &[mutation(1, sequence, any_operation(&mut chance))],
            );
            if chance.one_in(8) && journey.follow() {
                expected = Held::by(&journey.sender);
                rounds += 1;
            }
        }
        journey.end(&expected);
    }
    assert!(rounds > 300, "{rounds} rounds");
}

/// The key would live on at the receiver.
#[test]
fn a_checkpoint_that_has_forgotten_an_unsent_deletion_is_not_followed() {
    let mut journey = Journey::begin();
    let expected = Held::by(&journey.sender);
    apply(
        &journey.sender,
        2,
        &[
            delete(1, 3, "k1"),
            put(1, 4, "k2", b"two"),
            compact(1, 5, "k1", 3),
        ],
    );
    assert!(!journey.follow());
    journey.end(&expected);
}

#[test]
fn a_shard_that_was_split_is_not_followed() {
    let mut journey = Journey::begin();
    let expected = Held::by(&journey.sender);
    apply(&journey.sender, 2, &[put(1, 3, "b", b"two")]);
    let split = Split {
        r#gen: 3,
        key: "k1".into(),
        shard: 8,
        successors: Vec::new(),
        mark: Bytes::new(),
    };
    journey
        .sender
        .apply(at(3), Some(&encode_split(2, split)))
        .unwrap();
    assert!(!journey.follow());
    journey.end(&expected);
}

#[test]
fn nothing_is_followed_while_rows_are_left() {
    let journey = Journey::begin();
    let mut export = journey.sender.export().unwrap();
    apply(&journey.sender, 2, &[put(1, 3, "k2", b"two")]);
    checkpoint(&journey.sender);
    for _begin_and_rows in 0..2 {
        assert!(!export.follow().unwrap());
        export.next().unwrap().unwrap();
    }
    assert!(export.can_follow().unwrap());
    // Asking settles nothing: it goes on to what is the newest when it does.
    apply(&journey.sender, 2, &[]);
    checkpoint(&journey.sender);
    assert!(export.follow().unwrap());
    assert_eq!(export.applied(), Some(at(3)));
}

#[test]
fn an_export_ends_however_much_is_written() {
    for (value_bytes, later_rounds) in [(1, 15), (9_000, 4), (20_000, 1)] {
        let mut journey = Journey::begin();
        let followed = (3..100).take_while(|sequence| {
            apply(
                &journey.sender,
                2,
                &[put(1, *sequence, "k2", &vec![7; value_bytes])],
            );
            journey.follow()
        });
        assert_eq!(followed.count(), later_rounds, "rounds of {value_bytes} bytes");
    }
}
