//! Every list of every request is filled with empty elements, the cheapest way to ask for memory.

use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::AsyncReadExt;

use super::support::{MIB, Small};

const SEED: u64 = 1;
const REQUEST_BYTES_MAX: usize = 2_000_000;
/// Words of the errors for a request that was not decoded.
const REFUSALS: [&str; 3] = ["elements", "large", "resume_token"];
/// Fields of the type `bytes` that hold a message.
const EMBEDDED: [(&str, &str); 2] = [
    ("godwit.v1.Request.mutation", "godwit.v1.Mutation"),
    (
        "godwit.store.v1.WatchRequest.resume_token",
        "godwit.v1.WatchPosition",
    ),
];

/// The ways from a message to each list of messages or strings in it. None passes a field twice.
fn lists(message: &MessageDescriptor, above: &[FieldDescriptor]) -> Vec<Vec<FieldDescriptor>> {
    let mut found = Vec::new();
    for field in message.fields().filter(|field| !above.contains(field)) {
        let path = [above, std::slice::from_ref(&field)].concat();
        let embedded = EMBEDDED.iter().find(|(name, _)| *name == field.full_name());
        let nested = match field.kind() {
            Kind::Message(nested) => Some(nested),
            Kind::Bytes | Kind::String => {
                embedded.map(|(_, name)| field.parent_pool().get_message_by_name(name).unwrap())
            }
            _ => continue,
        };
        found.extend(nested.iter().flat_map(|nested| lists(nested, &path)));
        found.extend((field.is_list() || field.is_map()).then_some(path));
    }
    found
}

fn protobuf(path: &[FieldDescriptor], bytes: usize) -> Vec<u8> {
    let wrap = |content: Vec<u8>, field: &FieldDescriptor| {
        let mut head = Vec::new();
        encode_key(field.number(), WireType::LengthDelimited, &mut head);
        encode_varint(content.len() as u64, &mut head);
        [head, content].concat()
    };
    let (list, above) = path.split_last().unwrap();
    let element = wrap(Vec::new(), list);
    above
        .iter()
        .rev()
        .fold(element.repeat(bytes / element.len()), wrap)
}

fn json(path: &[FieldDescriptor], bytes: usize) -> Vec<u8> {
    let wrap = |content: String, field: &FieldDescriptor| match field.is_list() {
        true => format!(r#"{{"{}":[{content}]}}"#, field.name()),
        false => format!(r#"{{"{}":{content}}}"#, field.name()),
    };
    path.iter()
        .rev()
        .fold("{},".repeat(bytes / 3) + "{}", wrap)
        .into_bytes()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_takes_more_than_32_mib_and_ten_times_its_size() {
    let sets = [
        client::proto::FILE_DESCRIPTOR_SET,
        godwit_plain::proto::FILE_DESCRIPTOR_SET,
        godwit_etcd::pb::DESCRIPTORS,
    ];
    let pool = DescriptorPool::decode(&sets.concat()[..]).unwrap();
    let message = |name| pool.get_message_by_name(name).unwrap();
    let mut methods = vec![
        (String::new(), message("godwit.v1.ClientFrame")),
        ("/v1/Txn".to_owned(), message("godwit.store.v1.TxnRequest")),
        ("/v3/kv/txn".to_owned(), message("etcdserverpb.TxnRequest")),
    ];
    for service in pool.services() {
        methods.extend(service.methods().map(|method| {
            (
                format!("/{}/{}", service.full_name(), method.name()),
                method.input(),
            )
        }));
    }
    let (host, mut random, mut tried) = (Small::start().await, StdRng::seed_from_u64(SEED), 0);
    for (method, input) in methods {
        for path in lists(&input, &[]) {
            // One that may be decoded, and one that must not be.
            for bytes in [
                random.random_range(1..128 << 10),
                random.random_range(MIB..REQUEST_BYTES_MAX),
            ] {
                let before = host.peak_bytes();
                let case = format!(
                    "seed {SEED}: {method} with {bytes} bytes of {:?}",
                    Vec::from_iter(path.iter().map(FieldDescriptor::name))
                );
                if method.is_empty() {
                    let mut stream = host.send_frame(&protobuf(&path, bytes)).await;
                    // The greeting and the start of a reply, or the end of the stream.
                    let greeting = stream.read_u32().await.unwrap_or(0);
                    drop(stream.read_exact(&mut vec![0; greeting as usize + 1]).await);
                } else {
                    let encode = if method.contains('.') { protobuf } else { json };
                    let (_, text) = host.connect(&method).await.call(&encode(&path, bytes), 1).await;
                    assert!(
                        bytes < MIB || REFUSALS.iter().any(|word| text.contains(word)),
                        "{case}: {text}"
                    );
                }
                let grown = host.peak_bytes().saturating_sub(before);
                assert!(grown <= 32 * MIB + 10 * bytes, "{case}: {grown}");
                tried += 1;
            }
        }
    }
    assert!(tried > 60, "{tried}");
    host.put("last", 1).await.unwrap();
    host.wait_until_released().await;
}
