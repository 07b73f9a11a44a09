//! Watch streams: ids, filters, progress, compaction, fragments and slow readers.

use godwit_etcd::Endpoint;
use godwit_etcd::pb::watch_create_request::FilterType;
use godwit_etcd::pb::watch_request::RequestUnion::{CancelRequest, CreateRequest, ProgressRequest};
use godwit_etcd::pb::{self, WatchCreateRequest};

use super::support::{Served, Watch, all_events, revisions, write};

fn delete_all() -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        prev_kv: false,
    }
}

#[tokio::test]
async fn a_stream_carries_many_watches() {
    let served = Served::start(1, &["etcd.progress_interval_ms=100"]).await;
    let client = served.client(0);
    let mut watch = Watch::open(
        &client,
        WatchCreateRequest {
            filters: vec![FilterType::Noput.into()],
            ..all_events()
        },
    )
    .await;
    for (watch_id, range_end, assigned) in [(1, "", 1), (0, "", 2), (1, "", -1), (0, "a", -1)] {
        watch.send(CreateRequest(WatchCreateRequest {
            key: "z".into(),
            range_end: range_end.into(),
            watch_id,
            ..all_events()
        }));
        let response = watch.next().await.unwrap();
        assert_eq!(
            (response.watch_id, response.created, response.canceled),
            (assigned, true, assigned < 0)
        );
    }
    watch.send(CancelRequest(pb::WatchCancelRequest { watch_id: 1 }));
    assert!(watch.next().await.unwrap().canceled);
    write(&client, "z", "1").await;
    assert_eq!(watch.next().await.unwrap().watch_id, 2);

    let unseen = write(&client, "a", "1").await;
    watch.send(ProgressRequest(Default::default()));
    let progress = watch.next().await.unwrap();
    assert_eq!(
        (progress.watch_id, progress.header.unwrap().revision),
        (-1, unseen)
    );
    let mut idle = Watch::open(
        &client,
        WatchCreateRequest {
            progress_notify: true,
            ..all_events()
        },
    )
    .await;
    assert_eq!(idle.next().await.unwrap().header.unwrap().revision, unseen);

    let revision = client.call(delete_all()).await.unwrap().header.unwrap().revision;
    client
        .call(pb::CompactionRequest {
            revision,
            physical: true,
        })
        .await
        .unwrap();
    let from = |start_revision| {
        Watch::open(
            &client,
            WatchCreateRequest {
                start_revision,
                ..all_events()
            },
        )
    };
    assert_eq!(from(revision).await.events_through(revision).await.len(), 2);
    assert_eq!(
        from(revision - 1).await.next().await.unwrap().compact_revision,
        revision
    );
}

#[tokio::test]
async fn a_slow_reader_misses_nothing_and_progress_follows_its_events() {
    let served = Served::start(1, &[]).await;
    let (client, value) = (served.client(0), "v".repeat(200_000));
    let mut watch = Watch::open(
        &served.client(0),
        WatchCreateRequest {
            fragment: true,
            ..all_events()
        },
    )
    .await;
    let mut written = Vec::new();
    for number in 0..90 {
        written.push(write(&client, &format!("key{}", number % 15), &value).await);
    }
    watch.send(ProgressRequest(Default::default()));
    assert_eq!(revisions(&watch.events_through(91).await), written);
    assert_eq!(watch.next().await.unwrap().header.unwrap().revision, 91);

    client.call(delete_all()).await.unwrap();
    for expected in [(10, true), (5, false)] {
        let response = watch.next().await.unwrap();
        assert_eq!((response.events.len(), response.fragment), expected);
    }
}
