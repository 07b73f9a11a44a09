//! Requests whose cost would be the product of the lengths of two lists.

use godwit_plain::proto::store_client::StoreClient;
use godwit_plain::proto::{
    DeleteRequest, GetRequest, Operation, PutRequest, Read, ReadRequest, ScanRequest, TxnRequest, Write,
    operation, read, write,
};

use super::support::{MIB, Small};

fn delete(number: usize) -> DeleteRequest {
    DeleteRequest {
        key: format!("w/{number}").into(),
        ..Default::default()
    }
}

fn put(number: usize) -> PutRequest {
    PutRequest {
        key: format!("w/{number}").into(),
        value: number.to_string().into(),
        ..Default::default()
    }
}

fn reading(
    reads: impl Iterator<Item = read::Kind>,
    writes: impl Iterator<Item = write::Kind>,
) -> ReadRequest {
    let read = |kind| Read {
        entity: String::new(),
        kind: Some(kind),
    };
    let write = |kind| Write {
        entity: String::new(),
        kind: Some(kind),
    };
    ReadRequest {
        reads: reads.map(read).collect(),
        writes: writes.map(write).collect(),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_share_their_buffered_writes_and_what_they_pass_is_limited() {
    let host = Small::start().await;
    let address = format!("http://{}", host.address_of(""));
    let mut store = StoreClient::connect(address).await.unwrap();
    let before = host.peak_bytes();

    let gets = (0..128).map(|number| {
        read::Kind::Get(GetRequest {
            key: format!("w/{}", 7_990 + number).into(),
            ..Default::default()
        })
    });
    let request = reading(gets, (0..8_000).map(put).map(write::Kind::Put));
    let results = store.read(request).await.unwrap().into_inner().results;
    let values = results
        .iter()
        .flat_map(|result| &result.pairs)
        .map(|pair| &pair.value);
    assert!(values.cloned().eq((7_990..8_000).map(|number| put(number).value)));
    assert_eq!(results.len(), 128);

    let scan = ScanRequest {
        prefix: "w/".into(),
        ..Default::default()
    };
    let scans = std::iter::repeat_n(read::Kind::Scan(scan.clone()), 128);
    let request = reading(scans, (0..8_000).map(delete).map(write::Kind::Delete));
    let results = store.read(request).await.unwrap().into_inner().results;
    assert!((1..=3).contains(&results.len()), "{}", results.len());
    let grown = host.peak_bytes() - before;
    assert!(grown < 96 * MIB, "{grown}");

    let count = operation::Kind::Scan(ScanRequest {
        count_only: true,
        ..scan
    });
    let deletions = (0..300).map(delete).map(operation::Kind::Delete);
    let operations = deletions.chain(std::iter::repeat_n(count, 1_000));
    let request = TxnRequest {
        success: operations.map(|kind| Operation { kind: Some(kind) }).collect(),
        ..Default::default()
    };
    let refusal = store.txn(request).await.unwrap_err();
    assert!(refusal.message().contains("limit of 262144"), "{refusal}");
    host.wait_until_released().await;
}
