//! Walks every field of the replicated messages, and makes each too large in turn.
//!
//! Protobuf fields come from the descriptors, so a new one is covered without a change here.

use godwit_etcd::pb;
use placement::auth::{AuthChange, RealmChange, Secret};
use placement::{COMMAND_BYTES_MAX, Command, KeyRange, check_sizes};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use storage::shard::Limits;
use storage::shard::admission::{Rejection, WRITE_BYTES_MAX, check_command};
use storage::shard::keyspace::Error;

type Path = Vec<FieldDescriptor>;

/// The paths to all fields. A message that contains itself is entered once.
fn paths(message: &MessageDescriptor, above: &Path) -> Vec<Path> {
    let mut found = Vec::new();
    for field in message.fields().filter(|field| !above.contains(field)) {
        let path = [&above[..], std::slice::from_ref(&field)].concat();
        found.extend(
            field
                .kind()
                .as_message()
                .into_iter()
                .flat_map(|inner| paths(inner, &path)),
        );
        found.push(path);
    }
    found
}

fn delimited(number: u32, content: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    prost::encode_length_delimiter((number as usize) << 3 | 2, &mut encoded).unwrap();
    prost::encode_length_delimiter(content.len(), &mut encoded).unwrap();
    encoded.extend_from_slice(content);
    encoded
}

/// Small random values in a message's plain fields.
fn filler(rng: &mut StdRng, descriptor: &MessageDescriptor) -> Vec<u8> {
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields().filter(|field| !field.is_list()) {
        match field.kind() {
            Kind::Bytes => {
                message.set_field(&field, Value::Bytes(vec![b'k'; rng.random_range(1..40)].into()))
            }
            Kind::Uint64 => message.set_field(&field, Value::U64(rng.random())),
            _ => {}
        }
    }
    message.encode_to_vec()
}

/// A message with `count` times `content` at the end of the path.
fn encode(rng: &mut StdRng, path: &[FieldDescriptor], content: &[u8], count: usize) -> Vec<u8> {
    let field = match &path[1..] {
        [] => delimited(path[0].number(), content).repeat(count),
        rest => delimited(path[0].number(), &encode(rng, rest, content, count)),
    };
    [filler(rng, path[0].parent_message()), field].concat()
}

/// Tries each field small, and then above `limits`: its bytes and its elements. Returns the number of large ones.
fn walk(
    descriptors: &[u8],
    root: &str,
    limits: impl Fn(&str) -> (usize, usize),
    is_too_large: impl Fn(Vec<u8>) -> bool,
) -> usize {
    let root = DescriptorPool::decode(descriptors)
        .unwrap()
        .get_message_by_name(root)
        .unwrap();
    let mut tried = 0;
    for (seed, path) in paths(&root, &Path::new()).into_iter().enumerate() {
        let (rng, field) = (&mut StdRng::seed_from_u64(seed as u64), path.last().unwrap());
        let name = Vec::from_iter(path.iter().map(FieldDescriptor::name)).join(".");
        let (bytes, elements) = limits(&name);
        let small = if field.kind().as_message().is_some() {
            &[][..]
        } else {
            &[1]
        };
        let long = matches!(field.kind(), Kind::Bytes | Kind::String)
            .then(|| (vec![1; bytes + rng.random_range(1..99)], 1));
        let many = field
            .is_list()
            .then(|| (small.to_vec(), elements + rng.random_range(1..99)));
        for (content, count) in long.into_iter().chain(many) {
            assert!(
                !is_too_large(encode(rng, &path, small, 1)),
                "a small {name} is refused; seed {seed}"
            );
            assert!(
                is_too_large(encode(rng, &path, &content, count)),
                "{name} has no limit; seed {seed}"
            );
            tried += 1;
        }
    }
    tried
}

#[test]
fn every_field_of_a_mutation_has_a_limit() {
    let is_too_large = |encoded: Vec<u8>| {
        matches!(
            Limits::default().check(&encoded.into()),
            Err(Rejection::TooLarge(..))
        )
    };
    let limits = |name: &str| match name {
        "entity.request_ids" => (640 << 10, 1_024),
        _ if name.ends_with("value") => (9 << 17, 1_024),
        _ => (1 << 17, 1_024),
    };
    assert!(
        walk(
            client::proto::FILE_DESCRIPTOR_SET,
            "godwit.v1.Mutation",
            limits,
            is_too_large
        ) > 60
    );
    // An unknown field, a put that a later operation overwrites, and the list that hosts add.
    let overwritten = [delimited(5, &delimited(2, &[0; 1 << 17])), delimited(8, &[])].concat();
    for encoded in [
        delimited(999, &[0; 1 << 17]),
        overwritten,
        delimited(70, &[]).repeat(70_000),
    ] {
        assert!(is_too_large(encoded));
    }
}

#[test]
fn every_field_of_a_keyspace_command_has_a_limit() {
    let is_too_large = |encoded: Vec<u8>| {
        let mut command = pb::Command::decode(bytes::Bytes::from(encoded)).unwrap();
        command
            .write
            .get_or_insert(pb::command::Write::Renew(Default::default()));
        matches!(
            check_command(&command, WRITE_BYTES_MAX),
            Err(Error::RequestTooLarge | Error::TooManyOperations)
        )
    };
    let limits = |name: &str| {
        if name.starts_with("load") || name.starts_with("replay") {
            (16 << 20, 1 << 18)
        } else {
            (3 << 19, 1 << 16)
        }
    };
    assert!(walk(pb::DESCRIPTORS, "keyspacepb.Command", limits, is_too_large) > 30);
}

/// The check knows no command, so this tries arbitrary shapes behind a real one's header.
#[test]
fn every_field_of_a_placement_command_has_a_limit() {
    let keys = KeyRange {
        start: vec![1; 64 << 10],
        end: None,
    };
    let change = AuthChange::Realm(
        None,
        RealmChange::RevokeKeys {
            role: "r".into(),
            keys,
        },
    );
    let real = placement::encode(&Command::ChangeAuth {
        change,
        fresh_key: Secret(String::new()),
        now_ms: 1,
    })
    .unwrap();
    assert_eq!(check_sizes(&real, COMMAND_BYTES_MAX), Ok(()));
    for seed in 0..40 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut small_and_large = [0, 1].map(|excess| match seed % 5 {
            0 => json!("t".repeat(4_096 + excess)),
            1 => json!({ "t".repeat(4_096 + excess): 0 }),
            2 => json!(vec![0; 65_537 + excess]),
            3 => json!({ "end": "00".repeat(65_537 + excess) }),
            _ => json!(vec!["t".repeat(4_096); 255 + excess]),
        });
        for _ in 0..rng.random_range(0..6) {
            let is_list = rng.random();
            small_and_large = small_and_large.map(|inner| {
                if is_list {
                    json!([1, inner])
                } else {
                    json!({ "a": 1, "b": inner })
                }
            });
        }
        let passes = |body: serde_json::Value| {
            check_sizes(
                &[&real[..6], body.to_string().as_bytes()].concat(),
                COMMAND_BYTES_MAX,
            )
            .is_ok()
        };
        assert_eq!(small_and_large.map(passes), [true, false], "seed {seed}");
    }
}
