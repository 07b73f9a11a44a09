//! Streams this host's replica as a snapshot in etcd's format.
//!
//! A snapshot holds a copy of the keys and pins a view of the file. So it waits for room in the memory budget, only
//! a few run at once, and one that its client does not read is given up.

use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use godwit_budget::{Reservation, Stage};
use godwit_etcdfile::{Contents, Outline};
use storage::shard::keyspace::{self, PinnedPair, SlicedRead};
use storage::slice::Slice;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::copy::auth_of;
use crate::error::Error;
use crate::pb;
use crate::proto::ReplicaSnapshotRequest;
use crate::store::Store;

/// For each keyspace and host. Further ones wait.
pub(crate) const SNAPSHOTS_MAX: usize = 2;
/// Well below the message limit of gRPC clients.
const BLOB_BYTES: usize = 256 << 10;
const UNREAD_TIMEOUT: Duration = Duration::from_secs(60);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) type Blobs = BoxStream<'static, Result<pb::SnapshotResponse, Status>>;
/// `None` follows the last blob.
type Sender = mpsc::Sender<Result<Option<pb::SnapshotResponse>, Status>>;

struct Pieces {
    rest: Box<dyn Iterator<Item = Result<Vec<u8>, keyspace::Error>> + Send>,
    _room: Arc<Reservation>,
}

pub(crate) async fn snapshot(store: Arc<Store>, request: ReplicaSnapshotRequest) -> Result<Blobs, Error> {
    timeout(CATCH_UP_TIMEOUT, catch_up(&store, request.revision_min))
        .await
        .map_err(|_| Error::NoLeader)?;
    let contents = Contents {
        auth: auth_of(&serde_json::from_str(&request.realm)?),
        settings: Some(store.in_map(|keyspace| serde_json::to_vec(&keyspace.settings))??),
        ..Contents::default()
    };
    let (sender, blobs) = mpsc::channel(1);
    store.front.host.clone().spawn(async move {
        let sent = tokio::select! {
            biased;
            () = sender.closed() => return,
            sent = send(&store, contents, &sender) => sent,
        };
        drop(sender.send(sent.map(|()| None).map_err(Status::from)).await);
    });
    // A host that stops must not end the stream as if it were complete.
    let blobs = stream::try_unfold(blobs, |mut blobs| async move {
        let blob = blobs.recv().await.ok_or(Error::TimedOut)??;
        Ok::<_, Status>(blob.map(|blob| (blob, blobs)))
    });
    Ok(blobs.boxed())
}

async fn catch_up(store: &Store, revision_min: u64) {
    let host = &store.front.host;
    while host
        .shard(store.shard)
        .is_none_or(|local| local.store.revision() < revision_min)
    {
        sleep(CATCH_UP_INTERVAL).await;
    }
}

async fn send(store: &Store, contents: Contents, sender: &Sender) -> Result<(), Error> {
    let _permit = store.snapshots.acquire().await;
    let replica = || store.front.host.shard(store.shard).ok_or(Error::NoLeader);
    let (host, account) = (&store.front.host, store.account.current());
    let bytes = replica()?.store.image_bytes();
    let room = Arc::new(account.wait_for(Stage::Snapshot, bytes).await);
    let (shard, mut imaging) = (replica()?.store, None::<keyspace::Imaging>);
    let list = move |slice: &mut Slice| match imaging.get_or_insert_with(|| shard.begin_image()).step(slice) {
        Ok(None) => Continue(()),
        Ok(Some(image)) => Break(Ok((image, room.clone()))),
        Err(error) => Break(Err(error)),
    };
    let (image, room) = host.sliced(account, list).await?;
    let outline = move |_: &mut Slice| begin(image, contents, room);
    let (mut remaining_bytes, mut pieces) = host.in_turn(account, outline).await;
    while remaining_bytes > 0 {
        let step = move |slice: &mut Slice| (read_on(&mut pieces, slice), pieces);
        let read;
        (read, pieces) = host.in_turn(account, step).await;
        for blob in read?.chunks(BLOB_BYTES) {
            remaining_bytes -= blob.len() as u64;
            let response = pb::SnapshotResponse {
                remaining_bytes,
                blob: Bytes::copy_from_slice(blob),
                header: None,
            };
            sender
                .send_timeout(Ok(Some(response)), UNREAD_TIMEOUT)
                .await
                .map_err(|_| Error::TimedOut)?;
        }
    }
    Ok(())
}

/// The pieces own `room`, since a read goes on when its call is canceled.
fn begin(image: keyspace::Image, contents: Contents, room: Arc<Reservation>) -> (u64, Pieces) {
    let keyspace::Image {
        revision,
        leases,
        pairs,
    } = image;
    let outlines = Vec::from_iter(pairs.iter().map(|pair| Outline {
        mod_revision: pair.mod_revision(),
        bytes: pair.bytes(),
    }));
    let contents = Contents {
        revision,
        leases,
        ..contents
    };
    let (bytes, pieces) = godwit_etcdfile::write(contents, outlines, PinnedPair::read_all(pairs));
    (
        bytes,
        Pieces {
            rest: Box::new(pieces),
            _room: room,
        },
    )
}

fn read_on(pieces: &mut Pieces, slice: &mut Slice) -> Result<Vec<u8>, keyspace::Error> {
    let mut bytes = Vec::new();
    while bytes.len() < 4 * BLOB_BYTES
        && let Some(piece) = pieces.rest.next()
    {
        bytes.extend_from_slice(&piece?);
    }
    slice.visit(bytes.len());
    Ok(bytes)
}
