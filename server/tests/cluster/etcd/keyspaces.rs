//! Keyspaces are independent, have quotas, and leave nothing behind.

use godwit_etcd::{Code, Endpoint, pb};

use super::support::{Served, Watch, all_events, contents, get, grant, put, write};
use crate::harness::{eventually, until};

#[tokio::test]
async fn a_keyspace_lives_from_create_to_drop() {
    let served = Served::start(1, &[]).await;
    let (default, other) = (served.client(0), &served.other);
    assert!(
        other
            .call(get("a"))
            .await
            .unwrap_err()
            .message()
            .contains("keyspace create other")
    );
    served.assert_refuses("keyspace create a/b", "1 to 63");
    served.assert_refuses("keyspace create other --regions moon", "regions");
    let shard = served.run("keyspace create other").unwrap()["shard_id"].clone();
    served.assert_refuses("keyspace create other", "exists");
    served.assert_refuses(&format!("admin split {shard} --at m"), "never split");

    for client in [&default, other] {
        assert_eq!(
            (write(client, "a", "1").await, grant(client, 7, 600).await),
            (2, 7)
        );
    }
    assert_eq!(served.cluster.client().await.get("a").await.unwrap().pair, None);
    assert_eq!(served.keyspaces()[1]["keys"], 1);

    let mut watch = Watch::open(other, all_events()).await;
    until("the list shows who watches", || {
        let listed = served.keyspaces();
        listed[0]["watches"] == 0 && listed[1]["watches"] == 1 && listed[1]["connections"].as_u64() > Some(0)
    })
    .await;
    served.assert_refuses("keyspace drop other", "--yes");
    served.run("keyspace drop other --yes").unwrap();
    assert_eq!(watch.next().await.unwrap_err().code(), Code::Unavailable);
    eventually("its replica is destroyed", || async {
        let states = served
            .cluster
            .admin()
            .replica_states_of(&served.cluster.hosts[0].address)
            .await
            .unwrap();
        states
            .replicas
            .iter()
            .all(|replica| shard != replica.shard_id)
            .then_some(())
            .ok_or(format!("{states:?}"))
    })
    .await;
    served.run("keyspace create other").unwrap();
    assert_eq!((contents(other).await.0, contents(&default).await.0), (1, 2));
    served.run("keyspace drop other").unwrap();
}

#[tokio::test]
async fn a_full_keyspace_refuses_puts_until_it_is_compacted_or_enlarged() {
    let served = Served::start(1, &[]).await;
    let (client, value) = (&served.other, "v".repeat(30_000));
    served.run("keyspace create other --quota-bytes 100000").unwrap();
    let fill = async |puts| {
        for _ in 0..puts {
            write(client, "a", &value).await;
        }
        let refusal = client.call(put("a", "")).await.unwrap_err();
        assert_eq!(refusal.message(), "etcdserver: mvcc: database space exceeded");
    };
    let alarms = async || {
        client
            .call(pb::AlarmRequest::default())
            .await
            .unwrap()
            .alarms
            .len()
    };
    fill(4).await;
    write(&served.client(0), "a", &value).await;
    assert_eq!(alarms().await, 1);
    let listed = || served.run("admin alarms").unwrap()["alarms"][0].clone();
    assert_eq!([&listed()["kind"], &listed()["keyspace"]], ["QUOTA", "other"]);
    client
        .call(pb::CompactionRequest {
            revision: 5,
            physical: false,
        })
        .await
        .unwrap();
    assert_eq!(alarms().await, 0);
    assert!(listed().is_null());
    fill(3).await;
    served.run("keyspace update other --quota-bytes 140000").unwrap();
    assert_eq!(listed()["kind"], "NEARQUOTA");
    fill(1).await;
    served.run("keyspace update other --quota-bytes 1000000").unwrap();
    assert!(listed().is_null());
}

#[tokio::test]
async fn a_retention_compacts_by_itself() {
    let served = Served::start(1, &[]).await;
    served.run("keyspace create other --retention 1s").unwrap();
    eventually("revision 2 is compacted", || async {
        write(&served.other, "a", "1").await;
        let past = served
            .other
            .call(pb::RangeRequest {
                revision: 2,
                ..get("a")
            })
            .await;
        past.err()
            .filter(|status| status.message().ends_with("compacted"))
            .ok_or("it is readable".to_owned())
    })
    .await;
}

#[tokio::test]
async fn history_expires_without_writes() {
    let served = Served::start(1, &[]).await;
    served.run("keyspace create other --retention 1s").unwrap();
    write(&served.other, "a", &"v".repeat(30_000)).await;
    write(&served.other, "a", "v").await;
    eventually("only the current version counts", || async {
        let status = served
            .other
            .call(pb::StatusRequest {})
            .await
            .map_err(|e| e.to_string())?;
        (status.db_size_in_use < 100)
            .then_some(())
            .ok_or(format!("{status:?}"))
    })
    .await;
}
