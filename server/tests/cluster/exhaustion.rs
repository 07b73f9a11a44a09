//! Running out of descriptors, connections, sessions, watches, memory or disk ends no host, and heals by itself.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use client::proto::{
    ClientFrame, Hello, Mutation, OpenSession, Request, ServerFrame, mutation, reply, request,
};
use client::{Client, KeyRange, WatchOptions};
use godwit_etcd::Endpoint;
use godwit_localcluster::need;
use prost::Message;

use super::harness::{Cluster, PATIENCE, admin, eventually, free_address, until, wait_for_no_alarms};
use super::monitoring::{get, samples};

const SHORT_DEADLINE: Duration = Duration::from_secs(2);

/// A client's framed stream, without the SDK.
struct Stream(TcpStream);

impl Stream {
    /// `Err` is the host's refusal.
    fn open(address: &str) -> Result<Self, String> {
        let mut stream = Self(TcpStream::connect(address).unwrap());
        stream.0.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.0.set_nodelay(true).unwrap();
        stream.0.write_all(&[2]).unwrap();
        stream.send(
            Some(Hello {
                sign_of_life_ms: 60_000,
                ..Hello::default()
            }),
            Vec::new(),
        );
        match stream.receive().refused {
            refused if refused.is_empty() => Ok(stream),
            refused => Err(refused),
        }
    }

    fn send(&mut self, hello: Option<Hello>, requests: Vec<Request>) {
        let frame = ClientFrame {
            hello,
            requests,
            ..Default::default()
        }
        .encode_to_vec();
        self.0
            .write_all(&[&(frame.len() as u32).to_be_bytes()[..], &frame].concat())
            .unwrap();
    }

    fn receive(&mut self) -> ServerFrame {
        let mut length = [0; 4];
        self.0.read_exact(&mut length).unwrap();
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut frame).unwrap();
        ServerFrame::decode(&frame[..]).unwrap()
    }
}

fn leak_until_refused(address: &str, leaked: &mut Vec<Stream>) -> String {
    loop {
        match Stream::open(address) {
            Ok(stream) => leaked.push(stream),
            Err(refusal) => return refusal,
        }
    }
}

fn silent_connections(address: &str, count: usize) -> Vec<TcpStream> {
    (0..count).map(|_| TcpStream::connect(address).unwrap()).collect()
}

async fn writes_again(client: &Client) {
    eventually("a write is accepted", || async {
        client.put("k", "v").await.map_err(|e| e.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leaked_connections_keep_out_neither_storage_nor_peers_nor_operators() {
    let mut cluster = Cluster::processes(3);
    cluster.hosts[0].wrap("ulimit -Sn 64; ulimit -Hn 320; exec");
    cluster.hosts[0]
        .settings
        .push("log.segment_bytes=1048576".to_owned());
    let (monitor, address) = (cluster.hosts[0].monitor(), cluster.hosts[0].address.clone());
    cluster.launch().await;
    let client = cluster.client().await;
    writes_again(&client).await;

    cluster.hosts[1].kill();
    let mut leaked: Vec<Stream> = (0..320).filter_map(|_| Stream::open(&address).ok()).collect();
    let silent = [
        silent_connections(&address, 260),
        silent_connections(&monitor, 80),
    ];
    // The killed host's connections may have ended since, and left room.
    let refusal = leak_until_refused(&address, &mut leaked);
    assert!(leaked.len() < 320, "{}", leaked.len());
    assert!(refusal.contains("too many connections"), "{refusal}");
    cluster.admin_of(&[0]).hosts().await.unwrap();
    let seen = samples(&monitor);
    assert_eq!(seen["process_max_fds"], 320.0);
    assert!(seen["godwit_connections_over_limit_total"] > 260.0);

    // The full host and a restarted one are the only quorum.
    cluster.hosts[1].start("");
    cluster.hosts[2].kill();
    for _ in 0..12 {
        client.put("k", vec![7; 256 << 10]).await.unwrap();
    }
    cluster
        .admin_of(&[1])
        .on_stale(|_| panic!("no quorum"))
        .hosts()
        .await
        .unwrap();
    drop((leaked, silent));
    until("clients get in again", || Stream::open(&address).is_ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_that_leaks_connections_is_named_and_keeps_out_no_other() {
    let etcd = free_address();
    let listen = format!("etcd.listen={etcd}");
    let cluster = Cluster::start_with(1, 1, &["limits.connections_max=80", &listen]).await;
    let address = &cluster.hosts[0].address;
    let mut leaked = Vec::new();
    let refusal = leak_until_refused(address, &mut leaked);
    assert!(refusal.contains("keeps the rest for other users"), "{refusal}");
    assert!((50..=70).contains(&leaked.len()), "{}", leaked.len());
    eventually("a keyspace's client gets in", || async {
        let put = godwit_etcd::pb::PutRequest {
            key: "k".into(),
            ..Default::default()
        };
        let client = godwit_etcd::Client::new(&etcd).unwrap();
        client.call(put).await.map(drop).map_err(|e| e.to_string())
    })
    .await;
    let leaked = std::sync::Mutex::new(leaked);
    until("the alarm names the tenant", || {
        // Connections of the setup may have ended since, and left room.
        leaked.lock().unwrap().extend(Stream::open(address));
        let alarms = admin(&cluster, &["alarms"]).to_string();
        alarms.contains("SHARE") && alarms.contains("anonymous: ")
    })
    .await;
    drop(leaked);
    wait_for_no_alarms(address).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_without_a_request_keep_no_client_out() {
    let cluster = Cluster::start_with(1, 1, &["limits.connections_max=40"]).await;
    let address = &cluster.hosts[0].address;
    let mut earlier = Stream::open(address).unwrap();
    let mut silent = silent_connections(address, 100);
    for connection in &mut silent {
        // The start of HTTP/2's preface, after which no timeout applies. The host may have closed the connection.
        drop(connection.write_all(b"PRI"));
    }
    let later = Vec::from_iter((0..20).map(|_| Stream::open(address).unwrap()));
    earlier.send(None, vec![Request::default()]);
    while earlier.receive().replies.is_empty() {}
    drop((silent, later));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn a_host_serves_ten_thousand_idle_connections() {
    godwit_node::process::raise_open_files_limit().unwrap();
    let mut cluster = Cluster::processes(1);
    cluster.hosts[0].wrap("ulimit -Sn 1024; exec");
    let monitor = cluster.hosts[0].monitor();
    cluster.launch().await;
    let hard_limit = Command::new("sh")
        .args(["-c", "ulimit -Hn"])
        .output()
        .unwrap()
        .stdout;
    let count = String::from_utf8_lossy(&hard_limit)
        .trim()
        .parse()
        .map_or(10_000, |limit: usize| (limit / 2).min(10_000));
    let idle: Vec<Stream> = (0..count)
        .map(|_| Stream::open(&cluster.hosts[0].address).unwrap())
        .collect();
    cluster.client().await.put("k", "v").await.unwrap();
    assert!(samples(&monitor)["godwit_connections"] > idle.len() as f64);
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_sessions_lock_nobody_out() {
    const SESSIONS: u64 = 5_000;
    let cluster = Cluster::start(1, 1).await;
    let earlier = cluster.client().await;
    writes_again(&earlier).await;
    let requests = (1..=SESSIONS).map(|session| {
        let open = Mutation {
            session,
            op: Some(mutation::Op::OpenSession(OpenSession {})),
            ..Mutation::default()
        };
        Request {
            id: session,
            shard_id: 1,
            r#gen: 1,
            op: Some(request::Op::Mutation(open.encode_to_vec().into())),
            ..Request::default()
        }
    });
    until("every session is opened", || {
        let mut stream = Stream::open(&cluster.hosts[0].address).unwrap();
        stream.send(None, requests.clone().collect());
        let replies = std::iter::repeat_with(|| stream.receive().replies).flatten();
        replies
            .take(SESSIONS as usize)
            .all(|reply| !matches!(reply.result, Some(reply::Result::Error(_))))
    })
    .await;
    cluster.client().await.put("k", "new").await.unwrap();
    earlier.put("k", "evicted").await.unwrap();
    assert_eq!(earlier.get("k").await.unwrap().pair.unwrap().version, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_are_limited_over_all_clients() {
    let cluster = Cluster::start_with(1, 1, &["watch.host_watches_max=1"]).await;
    let watch = async |client: &Client| client.watch(KeyRange::all(), WatchOptions::default()).await;
    let first = watch(&cluster.client().await).await.unwrap();
    let other = cluster.client().await;
    // A watch may run out of time before its host answers, but none may begin.
    eventually("the refusal names the limit", || async {
        let refusal = watch(&other.with_deadline(SHORT_DEADLINE))
            .await
            .err()
            .unwrap()
            .to_string();
        refusal
            .contains("allows 1 (watch.host_watches_max)")
            .then_some(())
            .ok_or(refusal)
    })
    .await;
    drop(first);
    watch(&other).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_near_its_memory_limit_holds_back_writes_but_not_deletes() {
    let mut cluster = Cluster::start(3, 1).await;
    let client = cluster.client().await;
    let follower = (cluster.index_of(cluster.shards().await[0].home).await + 1) % 3;
    let restart = |cluster: &mut Cluster, bytes: u64| {
        let host = &mut cluster.hosts[follower];
        host.kill();
        host.settings = vec![format!("limits.memory_bytes_max={bytes}")];
        host.start("");
    };
    restart(&mut cluster, 1 << 20);
    eventually("writes are refused", || async {
        let outcome = format!(
            "{:?}",
            client.clone().with_deadline(SHORT_DEADLINE).put("k", "v").await
        );
        let is_refused = outcome.starts_with("Err(NoMemory") && outcome.contains("near its memory limit");
        is_refused.then_some(()).ok_or(outcome)
    })
    .await;
    assert_eq!(cluster.hosts[follower].log().matches("alarm NOMEMORY").count(), 1);
    client.delete("k").await.unwrap();
    restart(&mut cluster, 1 << 30);
    writes_again(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_is_split_before_its_keys_fill_the_memory() {
    let cluster = Cluster::start_with(1, 1, &["limits.memory_bytes_max=256MiB"]).await;
    let client = cluster.client().await;
    for batch in 0..70 {
        let keys = Vec::from_iter((0..100).map(|key| format!("{batch}/{key:x<4000}")));
        super::harness::write_all(&client, &keys, "v").await;
    }
    eventually("it is split", || async {
        let mut migrations = cluster.migrations().await.into_iter();
        migrations
            .find(|known| known.reason.contains("bytes of memory"))
            .ok_or_else(String::new)
    })
    .await;
}

/// One host, not started yet, with its WAL on a private volume of 16 MiB; and the mount point.
fn with_small_wal_volume() -> Option<(Cluster, PathBuf)> {
    if need::lacks(&[need::MOUNT_NAMESPACES]) {
        return None;
    }
    let mut cluster = Cluster::processes(1);
    let wal = cluster.hosts[0].folder.join("data/log");
    std::fs::create_dir_all(&wal).unwrap();
    let mounted = format!(
        "unshare -rm sh -c 'mount -t tmpfs -o size=16m none {} && exec \"$@\"' sh",
        wal.display()
    );
    cluster.hosts[0].wrap(&format!("exec {mounted}"));
    // A hibernating replica would trim its whole log.
    let settings = [
        "log.segment_bytes=1048576",
        "storage.free_bytes_min=8000000",
        "raft.hibernate_after_ms=0",
    ];
    cluster.hosts[0].settings = settings.map(str::to_owned).into();
    Some((cluster, wal))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wal_gives_its_space_back_when_the_volume_runs_short() {
    let Some((mut cluster, _)) = with_small_wal_volume() else {
        return;
    };
    cluster.launch().await;
    let client = cluster.client().await;
    for _ in 0..80 {
        eventually("there is space", || async {
            client
                .put("k", vec![7; 256 << 10])
                .await
                .map_err(|e| e.to_string())
        })
        .await;
        // Free space is sampled once a second.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    writes_again(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_outlives_a_wal_volume_that_another_program_fills() {
    let Some((mut cluster, wal)) = with_small_wal_volume() else {
        return;
    };
    let monitor = cluster.hosts[0].monitor();
    cluster.launch().await;
    let client = cluster.client().await;
    let ballast = format!("/proc/{}/root{}/ballast", cluster.hosts[0].pid(), wal.display());
    std::fs::write(&ballast, vec![1; 16 << 20]).unwrap_err();
    until("the alarm is raised", || {
        samples(&monitor)["godwit_alarms{kind=\"no_space\"}"] == 1.0
    })
    .await;

    // Deletes are still accepted, and fill the last segment.
    let deleting = async {
        loop {
            futures_util::future::join_all((0..64).map(|_| client.delete(vec![b'k'; 4_000]))).await;
        }
    };
    tokio::select! {
        () = until("the WAL waits", || cluster.hosts[0].log().contains("waiting for space")) => {}
        () = deleting => {}
    }
    assert_eq!(get(&monitor, "/healthz").0, 200);
    std::fs::remove_file(ballast).unwrap();
    writes_again(&client).await;
    assert_eq!(admin(&cluster, &["status"])["host_id"], 1);
}
