//! No other client sees a restore before it has finished, or been abandoned.

use std::time::Duration;

use client::proto::BeginRestoreRequest;
use client::{Action, Client, KeyRange, ReadMode, Transaction, WatchOptions};
use godwit_backup::{self as backup, Fence, NewerKeys, Part, Selection};
use godwit_etcd::{Endpoint, pb};

use crate::command_line::{Shell, one_host};
use crate::harness::{Cluster, eventually, free_address};
use crate::http::fetch;

const CLOSED: &str = "godwit backup abandon";
const SOON: Duration = Duration::from_secs(1);

/// `interrupt CONDITION FLAGS` runs a restore in short steps, and kills it once the condition holds.
const FUNCTIONS: &str = r#"
interrupt() {
    TMPDIR=$PWD "$G" backup restore "${@:2}" & local pid=$!
    while kill -STOP $pid && ! eval "$1" >/dev/null 2>&1; do kill -CONT $pid; sleep 0.02; done
    kill -KILL $pid; ! wait $pid
}
is_begun() { [[ $(g admin alarms) == *RESTORING* ]]; }
abandon() { g backup abandon "$({ g admin alarms || true; } | grep -oPm1 'restore \K\d+')"; }
rows() { seq -f "{\"key\":\"$1%05g\",\"value\":\"$2\"}" 4000 | g kv import --deadline-ms 60000; }
"#;

fn script(lines: &str) -> String {
    format!("{FUNCTIONS}{lines}")
}

/// A call may run out of time before its host answers, but none may succeed.
async fn assert_closed<T, E: ToString, F: Future<Output = Result<T, E>>>(call: impl Fn() -> F) {
    eventually("the refusal names the restore", || async {
        let refusal = call().await.err().map(|error| error.to_string());
        let refusal = refusal.expect("the call is refused");
        refusal.contains(CLOSED).then_some(()).ok_or(refusal)
    })
    .await;
}

/// The same for a command.
#[track_caller]
fn assert_command_closed(sh: &Shell, command: &str) {
    sh.run(&format!(
        r#"until [[ $said == *'{CLOSED}'* ]]; do
            if said=$(g {command} --deadline-ms 1500 2>&1); then exit 9; fi
            echo "$said" >&2
        done"#
    ));
}

async fn close_prefix(cluster: &Cluster, client: &Client, prefix: &'static str) -> (Fence, Client) {
    let KeyRange { start, end } = KeyRange::prefix(prefix);
    let request = BeginRestoreRequest {
        ranges: vec![client::proto::KeyRun { start, end }],
        ..BeginRestoreRequest::default()
    };
    let fence = Fence::begin(&cluster.admin(), client, request).await.unwrap();
    let id = cluster.admin().restores().await.unwrap()[0].id;
    (fence, client.of_restore(id))
}

async fn etcd_count(address: &str) -> Result<i64, godwit_etcd::Status> {
    let request = pb::RangeRequest {
        key: "k".into(),
        ..pb::RangeRequest::default()
    };
    Ok(godwit_etcd::Client::new(address)
        .unwrap()
        .call(request)
        .await?
        .count)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_restore_closes_every_api_until_it_is_repeated() {
    let etcd = free_address();
    let setting = format!("etcd.listen={etcd}");
    let settings = [setting.as_str()];
    let ((_source, sh), mut target) = tokio::join!(one_host(), Cluster::start_with(1, 1, &settings));
    sh.run(&script("g kv put a 1; g backup create other; rows user/ v; retry g keyspace create shop; g backup create full"));
    let (address, data) = (
        target.hosts[0].address.clone(),
        target.hosts[0].folder.join("data"),
    );
    let there = |lines: &str| script(&format!("export GODWIT_CONNECT={address}; {lines}"));
    sh.run(&there(&format!(
        "interrupt 'grep -rqaF user/00001 {}/log' full",
        data.display()
    )));

    target.hosts[0].kill();
    sh.expect(
        1,
        "an unfinished restore",
        &format!("g backup create half --from-data-dir {}", data.display()),
    );
    target.hosts[0].start("");
    target.wait_until_settled(2).await;
    let client = target.client().await.with_deadline(SOON);
    let stale = client.with_read_mode(ReadMode::Stale(SOON));
    let transaction = || {
        Transaction::new()
            .then(Action::get("a"))
            .then(Action::delete("user/1"))
    };
    assert_closed(|| client.get("user/04000")).await;
    assert_closed(|| stale.get("user/00001")).await;
    assert_closed(|| client.count(KeyRange::all())).await;
    assert_closed(|| client.history("a", 1, None)).await;
    assert_closed(|| client.put("new", "1")).await;
    assert_closed(|| client.transact(transaction())).await;
    assert_closed(|| client.watch(KeyRange::all(), WatchOptions::default())).await;
    assert_closed(|| etcd_count(&etcd)).await;
    let headers = [("content-type", "application/json")];
    let (status, body) = fetch(&address, "POST /v1/Get", &headers, r#"{"key":"YQ=="}"#).await;
    assert!(status >= 500 && body.contains(CLOSED), "{status}: {body}");
    assert!(sh.expect(1, "", &there("g admin health")).contains("RESTORING"));
    sh.expect(124, "", &there("timeout 3 $G backup create meanwhile"));
    sh.expect(1, CLOSED, &there("g backup restore other"));
    sh.expect(1, CLOSED, &there("g backup restore other --into-non-empty"));

    sh.expect(
        0,
        "other clients are now refused",
        &there("g backup restore full; ! is_begun"),
    );
    assert_eq!(target.client().await.count(KeyRange::all()).await.unwrap(), 4001);
    eventually("etcd's API serves", || async {
        etcd_count(&etcd).await.map_err(|it| it.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_in_use_is_closed_only_where_the_restore_writes() {
    let (_cluster, sh) = one_host().await;
    sh.run(&script(
        "rows acme/ good; g kv put zeta 1; g backup create full; rows acme/ bad; g kv put alpha 1",
    ));
    let others = "g kv get alpha; g kv put middle 1; g kv scan --prefix m";
    sh.expect(1, "--into-non-empty", "g backup restore full");
    sh.run(&script(&format!(
        "interrupt is_begun full --prefix acme/; g kv get zeta; {others}"
    )));
    for command in ["kv get acme/00001", "kv put acme/new 1", "kv count"] {
        assert_command_closed(&sh, command);
    }
    sh.expect(1, CLOSED, "g backup restore full --prefix acme/0001");
    assert_eq!(
        sh.run("g backup restore full --prefix acme/ >&2; g kv get acme/04000"),
        "good\n"
    );

    sh.run(&script(&format!(
        "interrupt is_begun full --into-non-empty; {others}"
    )));
    assert_command_closed(&sh, "kv get zeta");
    sh.expect(1, "no unfinished restore", "g backup abandon 1");
    sh.run(&script("abandon; g kv get zeta; retry g admin health"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entity_and_a_keyspace_are_closed_alone() {
    let etcd = free_address();
    let cluster = Cluster::start_with(1, 1, &[&format!("etcd.listen={etcd}")]).await;
    let (sh, client) = (Shell::new(&cluster.addresses()), cluster.client().await);
    eventually("etcd's API serves", || async {
        etcd_count(&etcd).await.map_err(|it| it.to_string())
    })
    .await;
    let folder = cluster.hosts[0].folder.join("full");
    let full = folder.display().to_string();
    sh.run(&format!(
        "g collection create users; for id in ann anna; do retry g kv --entity users/$id put k v; done
         g backup create {full}"
    ));
    sh.run(&script(&format!(
        "interrupt is_begun {full} --keyspace default; g kv --entity users/ann get k"
    )));
    assert_closed(|| etcd_count(&etcd)).await;
    let keyspace = godwit_etcd::Client::new(&etcd).unwrap();
    assert_closed(|| keyspace.call(pb::LeaseRevokeRequest { id: 1 })).await;
    sh.expect(1, CLOSED, "g backup create meanwhile");
    sh.run(&format!("g backup restore {full} --keyspace default"));

    let chain = backup::verify(&[folder]).unwrap().chain;
    let selection = Selection {
        part: Part::Entity("users/ann".to_owned()),
        newer: NewerKeys::Refuse,
        skip_leased: false,
    };
    let request = BeginRestoreRequest {
        backup_id: chain.latest().manifest.id.clone(),
        ranges: backup::written_ranges(&chain, &selection).unwrap(),
        ..BeginRestoreRequest::default()
    };
    let begin = async || {
        Fence::begin(&cluster.admin(), &client, request.clone())
            .await
            .unwrap()
    };
    begin().await;
    assert_command_closed(&sh, "kv --entity users/ann get k");
    etcd_count(&etcd).await.unwrap();
    sh.run(&format!(
        "g kv --entity users/anna put k w; g backup restore {full} --entity users/ann; g kv --entity users/ann get k"
    ));

    // A key that arrives just before the entity is closed.
    sh.run("g kv --entity users/ann put newer 1");
    begin().await;
    let restore = format!("g backup restore {full} --entity users/ann");
    sh.expect(1, "--keep-newer", &restore);
    assert_command_closed(&sh, "kv --entity users/ann get k");
    sh.run(&format!(
        "{restore} --keep-newer; g kv --entity users/ann get newer"
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_watch_waits_for_the_end_and_a_former_restore_is_refused() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    let mut watch = client
        .watch(KeyRange::prefix("p/"), WatchOptions::default())
        .await
        .unwrap();
    let (fence, restorer) = close_prefix(&cluster, &client, "p/").await;
    restorer.put("p/1", "restored").await.unwrap();
    assert!(tokio::time::timeout(SOON, watch.next()).await.is_err());
    fence.finish().await.unwrap();
    watch.next().await.unwrap();
    let late = restorer.put("p/2", "restored").await.unwrap_err().to_string();
    assert!(late.contains("abandoned"), "{late}");
    let unannounced = client
        .with_user(Client::RESTORE_USER)
        .put("p/2", "restored")
        .await;
    assert!(unannounced.unwrap_err().to_string().contains("release 0.6"));
}

/// The host has a shard's newest entries, an outdated shard map, and no placement replica in reach.
#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_missed_the_beginning_does_not_serve_what_was_restored() {
    let mut cluster = Cluster::start_with(1, 1, &["balancer.enabled=false"]).await;
    let second = cluster.add_host();
    cluster.hosts[second].start("");
    let sh = Shell::new(&cluster.addresses()[..1]);
    sh.run("retry g admin move 1 --from 1 --to 2 --wait");
    let peers = cluster.hosts[second].folder.join("data/peers");
    let knows_route = format!("retry g kv put a 1 --connect {}", cluster.hosts[second].address);
    // A new collection makes the host store its map.
    sh.run(&format!("{knows_route}; g collection create users"));
    let outdated = std::fs::read(&peers).unwrap();
    let (_closure, restorer) = close_prefix(&cluster, &cluster.client().await, "p/").await;
    restorer.put("p/1", "restored").await.unwrap();
    cluster.hosts.iter_mut().for_each(|host| host.kill());
    std::fs::write(&peers, outdated).unwrap();
    cluster.hosts[second].start("");
    let get = format!(
        "g kv get p/2 --deadline-ms 1000 --connect {} 2>&1",
        cluster.hosts[second].address
    );
    sh.run(&format!(
        "until [[ $said == *'does not know of yet'* ]]; do said=$({get}) || test $? != 2; done"
    ));
    cluster.hosts[0].start("");
    sh.run(&format!(
        "is_told() {{ [[ $({get}) == *'{CLOSED}'* ]]; }}; retry is_told"
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_takes_over_creates_the_missing_collections() {
    let ((_source, sh), target) = tokio::join!(one_host(), Cluster::start(1, 1));
    sh.run("g collection create users; retry g kv --entity users/ann put k v; g backup create full");
    let (_closure, restorer) = close_prefix(&target, &target.client().await, "").await;
    restorer.put("partial", "1").await.unwrap();
    let read = sh.run(&format!(
        "export GODWIT_CONNECT={}; g backup restore full --into-non-empty --exact --allow-other-cluster >&2
         g kv --entity users/ann get k",
        target.hosts[0].address
    ));
    assert_eq!(read, "v\n");
    let left = target.client().await.count(KeyRange::prefix("partial")).await;
    assert_eq!(left.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_cluster_is_closed_while_the_backup_is_read() {
    let ((_source, sh), target) = tokio::join!(one_host(), Cluster::start(1, 1));
    sh.run("g kv put a 1; g backup create - >full; mkfifo pipe");
    let there = format!("export GODWIT_CONNECT={}", target.hosts[0].address);
    let while_reading = |lines: &str| {
        sh.run(&script(&format!(
            r#"{there}; TMPDIR=$PWD "$G" backup restore - <pipe >&2 & pid=$!
            exec 3>pipe; retry is_begun
            is_refused() {{ [[ $(g kv get a --deadline-ms 1000 2>&1) == *'{CLOSED}'* ]]; }}; retry is_refused
            if g admin health >&2; then exit 9; fi
            {lines}"#
        )))
    };
    for end in ["echo junk >&3; exec 3>&-", "kill -INT $pid"] {
        while_reading(&format!("{end}; if wait $pid; then exit 9; fi"));
        assert_eq!(target.admin().restores().await.unwrap(), []);
    }
    while_reading("kill -KILL $pid; wait $pid || is_begun");
    assert_eq!(
        while_reading("cat full >&3; exec 3>&-; wait $pid; g kv get a"),
        "1\n"
    );
    assert_eq!(target.admin().restores().await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_names_the_restore_that_has_closed_its_keys() {
    let (cluster, sh) = one_host().await;
    sh.run("g kv put p/1 1; g kv put q/1 1; g backup create full");
    let _closed = close_prefix(&cluster, &cluster.client().await, "p/").await;
    for part in ["", "--prefix p", "--prefix p/1"] {
        sh.expect(
            1,
            CLOSED,
            &format!("timeout 20 $G backup restore full --dry-run {part}"),
        );
    }
    sh.run("g backup restore full --dry-run --prefix q/");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_restore_does_not_claim_that_its_keys_stay_closed() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    let _interrupted = close_prefix(&cluster, &client, "p/").await;
    let said = std::sync::Mutex::new(Vec::new());
    let note = |line: String| said.lock().unwrap().push(line);
    close_prefix(&cluster, &client, "p/").await.0.fail(&note).await;
    let (fence, _) = close_prefix(&cluster, &client, "p/").await;
    Shell::new(&cluster.addresses()).run(&script("abandon"));
    fence.fail(&note).await;
    let said = said.lock().unwrap();
    assert!(
        said[0].contains("stays closed") && said[1].contains("was abandoned"),
        "{said:?}"
    );
}
