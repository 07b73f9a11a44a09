//! Every operation ends by its deadline, on the clock that the client was given, with an error that tells the truth.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use client::{
    BoxFuture, ByteStream, Client, Clock, Connector, MutationError, ReadError, TcpConnector, proto::Code,
};

use crate::fake::{FakeCluster, FakeHost, Fault, ManualClock};

const STEP: Duration = Duration::from_millis(10);
const DEADLINE: Duration = Duration::from_secs(3);
const ATTEMPT: Duration = Duration::from_secs(1);

/// TCP that can be cut off: from then on no connection comes about.
#[derive(Default)]
struct CutConnector {
    cut: AtomicBool,
}

impl Connector for CutConnector {
    fn connect(&self, address: &str) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        match self.cut.load(SeqCst) {
            true => Box::pin(std::future::ready(Err(io::ErrorKind::ConnectionRefused.into()))),
            false => TcpConnector.connect(address),
        }
    }
}

struct Setup {
    cluster: Arc<FakeCluster>,
    hosts: Vec<FakeHost>,
    clock: Arc<ManualClock>,
    connector: Arc<CutConnector>,
    client: Client,
}

/// A client on a clock of its own, with its session open.
async fn setup() -> Setup {
    setup_of(1).await
}

async fn setup_of(hosts: u64) -> Setup {
    let (cluster, hosts) = FakeCluster::start(hosts, &[]).await;
    let (clock, connector) = (
        Arc::new(ManualClock::default()),
        Arc::new(CutConnector::default()),
    );
    let mut config = cluster.config();
    config.clock = Arc::clone(&clock) as Arc<dyn Clock>;
    config.connector = Arc::clone(&connector) as Arc<dyn Connector>;
    config.retry.attempt_timeout = ATTEMPT;
    config.deadline = DEADLINE;
    let client = Client::connect(config).await.unwrap();
    client.put("k", "0").await.unwrap();
    Setup {
        cluster,
        hosts,
        clock,
        connector,
        client,
    }
}

impl Setup {
    /// Lets time pass until the operation ends; checks that this is when its deadline passes.
    async fn ends_at_the_deadline<T>(&self, operation: impl Future<Output = T>) -> T {
        let start = self.clock.now();
        let output = self.clock.drive(STEP, operation).await;
        let took = self.clock.now() - start;
        assert!(took >= DEADLINE && took <= DEADLINE + 2 * STEP, "took {took:?}");
        output
    }

    fn silence(&self, fault: &Fault) {
        for _ in 0..1000 {
            self.cluster.inject(fault.clone());
        }
    }
}

#[tokio::test]
async fn a_get_from_a_silent_host_ends_at_its_deadline() {
    let setup = setup().await;
    setup.silence(&Fault::SilentBefore);
    let error = setup
        .ends_at_the_deadline(setup.client.get("k"))
        .await
        .unwrap_err();
    assert!(matches!(error, ReadError::Deadline { .. }), "{error}");
}

#[tokio::test]
async fn an_unanswered_last_attempt_does_not_hide_why_a_host_is_unavailable() {
    let setup = setup().await;
    setup.cluster.inject(Fault::Refuse(Code::Unavailable));
    setup.silence(&Fault::SilentBefore);
    let seen = setup.cluster.seen().len();
    let mut get = std::pin::pin!(setup.client.get("k"));
    tokio::select! {
        outcome = &mut get => panic!("answered by a silent host: {outcome:?}"),
        () = setup.cluster.saw(seen + 2) => {}
    }
    let error = setup.ends_at_the_deadline(get).await.unwrap_err().to_string();
    assert!(error.contains("before that, CODE_UNAVAILABLE"), "{error}");
}

#[tokio::test]
async fn an_unanswered_last_attempt_does_not_hide_why_a_host_is_overloaded() {
    let setup = setup().await;
    setup.cluster.inject(Fault::Refuse(Code::Overloaded));
    setup.silence(&Fault::SilentBefore);
    let seen = setup.cluster.seen().len();
    let mut get = std::pin::pin!(setup.client.get("k"));
    // The second attempt follows a pause.
    let pausing = async {
        loop {
            tokio::time::sleep(Duration::from_millis(1)).await;
            setup.clock.advance(Duration::from_millis(1));
        }
    };
    tokio::select! {
        outcome = &mut get => panic!("answered by a silent host: {outcome:?}"),
        () = setup.cluster.saw(seen + 2) => {}
        () = pausing => {}
    }
    let error = setup.clock.drive(STEP, get).await.unwrap_err().to_string();
    assert!(error.contains("before that, CODE_OVERLOADED"), "{error}");
}

#[tokio::test]
async fn the_map_is_had_from_another_host_before_a_silent_one_is_given_up() {
    let setup = setup_of(2).await;
    setup.cluster.keep_map(1);
    // Each begins with a host at random.
    for _ in 0..10 {
        let given_up = setup.clock.now() + ATTEMPT;
        let time = async {
            while setup.clock.now() + STEP < given_up {
                setup.clock.advance(STEP);
                tokio::task::yield_now().await;
            }
            std::future::pending().await
        };
        tokio::select! {
            fetched = setup.client.refresh_map() => fetched.unwrap(),
            () = time => {}
            () = tokio::time::sleep(Duration::from_secs(60)) => panic!("waits for the silent host"),
        }
    }
}

#[tokio::test]
async fn a_put_to_a_silent_host_ends_with_its_outcome_unknown() {
    for fault in [Fault::SilentBefore, Fault::SilentAfter] {
        let setup = setup().await;
        setup.silence(&fault);
        // Wait for the host to have the request before time passes: what was never sent has a known outcome.
        let seen = setup.cluster.seen().len();
        let put = setup.client.put("k", "1");
        let mut put = std::pin::pin!(put);
        tokio::select! {
            outcome = &mut put => panic!("answered by a silent host: {outcome:?}"),
            () = setup.cluster.saw(seen + 1) => {}
        }
        let error = setup.ends_at_the_deadline(put).await.unwrap_err();
        assert!(
            matches!(error, MutationError::UnknownOutcome { .. }),
            "{fault:?}: {error}"
        );
    }
}

#[tokio::test]
async fn a_put_that_could_not_be_sent_certainly_had_no_effect() {
    let Setup {
        cluster,
        hosts,
        clock,
        connector,
        client,
    } = setup().await;
    connector.cut.store(true, SeqCst);
    for host in hosts {
        host.kill().await;
    }
    let start = clock.now();
    let error = clock.drive(STEP, client.put("k", "1")).await.unwrap_err();
    assert!(matches!(error, MutationError::Deadline { .. }), "{error}");
    assert!(
        clock.now() - start <= DEADLINE + 2 * STEP,
        "took {:?}",
        clock.now() - start
    );
    assert_eq!(cluster.version_of("k"), 1);
}

#[tokio::test]
async fn a_lack_of_memory_is_retried_and_then_has_an_error_of_its_own() {
    let (cluster, _hosts) = FakeCluster::start(1, &[]).await;
    let mut config = cluster.config();
    config.retry.attempts_max = 4;
    let client = Client::connect(config).await.unwrap();
    client.put("k", "1").await.unwrap();
    for _ in 0..7 {
        cluster.inject(Fault::NoMemory);
    }
    let error = client.put("k", "2").await.unwrap_err();
    assert!(matches!(error, MutationError::NoMemory { .. }), "{error}");
    assert_eq!((cluster.version_of("k"), cluster.faults_left()), (1, 3));
    client.put("k", "3").await.unwrap();
}

#[tokio::test]
async fn refusals_for_memory_are_counted_behind_an_unknown_outcome() {
    let (cluster, _hosts) = FakeCluster::start(1, &[]).await;
    let mut config = cluster.config();
    config.retry.attempts_max = 4;
    let client = Client::connect(config).await.unwrap();
    client.put("k", "1").await.unwrap();
    cluster.inject(Fault::UnknownBefore);
    for _ in 0..3 {
        cluster.inject(Fault::NoMemory);
    }
    let error = client.put("k", "2").await.unwrap_err();
    assert!(error.is_outcome_unknown(), "{error}");
    assert_eq!(client.memory_refusals(), 3);
}

#[tokio::test]
async fn attempts_have_a_limit_and_refused_ones_leave_no_doubt() {
    for code in [Code::Unavailable, Code::Overloaded, Code::Deadline] {
        let (cluster, _hosts) = FakeCluster::start(1, &[]).await;
        let mut config = cluster.config();
        config.retry.attempts_max = 4;
        let client = Client::connect(config).await.unwrap();
        for _ in 0..8 {
            cluster.inject(Fault::Refuse(code));
        }
        let error = client.get("k").await.unwrap_err();
        assert!(
            matches!(error, ReadError::Unavailable { attempts: 4, .. }),
            "{error}"
        );
        let error = client.put("k", "1").await.unwrap_err();
        assert!(
            matches!(error, MutationError::Unavailable { attempts: 4, .. }),
            "{error}"
        );
        assert!(!error.is_outcome_unknown());
        assert_eq!((cluster.version_of("k"), cluster.faults_left()), (0, 0));
    }
}

#[tokio::test]
async fn a_session_that_cannot_be_opened_leaves_no_doubt_about_the_mutation() {
    let (cluster, _hosts) = FakeCluster::start(1, &[]).await;
    let clock = Arc::new(ManualClock::default());
    let mut config = cluster.config();
    config.clock = Arc::clone(&clock) as Arc<dyn Clock>;
    config.deadline = DEADLINE;
    let client = Client::connect(config).await.unwrap();
    for _ in 0..1000 {
        cluster.inject_at_open(Fault::SilentAfter);
    }
    let puts = (0..10).map(|n| client.put(format!("k{n}"), "v"));
    for outcome in clock.drive(STEP, futures_util::future::join_all(puts)).await {
        let error = outcome.unwrap_err();
        assert!(matches!(error, MutationError::Deadline { .. }), "{error}");
    }
    assert!(clock.now() <= DEADLINE + 10 * STEP, "took {:?}", clock.now());
    assert!(cluster.mutations().is_empty());
}

#[tokio::test]
async fn who_waits_for_a_session_is_told_why_it_is_not_open() {
    let (cluster, _hosts) = FakeCluster::start(1, &[]).await;
    let clock = Arc::new(ManualClock::default());
    let mut config = cluster.config();
    config.clock = Arc::clone(&clock) as Arc<dyn Clock>;
    config.retry.attempt_timeout = 2 * DEADLINE;
    let client = Client::connect(config).await.unwrap();
    cluster.inject_at_open(Fault::Refuse(Code::Unavailable));
    cluster.inject_at_open(Fault::SilentBefore);
    let (refused, silenced) = (client.with_deadline(DEADLINE), client.with_deadline(2 * DEADLINE));
    let puts = futures_util::future::join(refused.put("a", "v"), silenced.put("b", "v"));
    let (outcome, _) = clock.drive(STEP, puts).await;
    let error = outcome.unwrap_err().to_string();
    let (_, cause) = error.split_once("not open yet: ").expect(&error);
    assert!(!cause.contains("has not answered"), "{error}");
}

/// Its peers have elected another home, and the map does not say so yet.
#[tokio::test]
async fn a_silent_home_costs_all_who_wait_for_a_session_one_attempt() {
    let (cluster, _hosts) = FakeCluster::start(3, &[]).await;
    let clock = Arc::new(ManualClock::default());
    let mut config = cluster.config();
    config.clock = Arc::clone(&clock) as Arc<dyn Clock>;
    config.retry.attempt_timeout = ATTEMPT;
    let client = Client::connect(config).await.unwrap();
    cluster.move_home_silently(1, 2);
    cluster.silence(1);
    let puts = futures_util::future::join_all((0..8).map(|n| client.put(format!("k{n}"), "v")));
    let one_attempt = async {
        cluster.saw(1).await;
        clock.advance(ATTEMPT);
        tokio::time::sleep(Duration::from_secs(60)).await;
    };
    tokio::select! {
        written = puts => written.into_iter().for_each(|put| drop(put.unwrap())),
        () = one_attempt => panic!("each waits for the silent host"),
    }
    let asked = cluster.seen().into_iter().filter(|seen| seen.host == 1);
    assert_eq!(asked.count(), 1);
}

/// Otherwise each would ask the old home first, one after another.
#[tokio::test]
async fn who_waits_for_a_session_goes_where_the_first_was_sent() {
    let (cluster, _hosts) = FakeCluster::start(3, &[]).await;
    let client = cluster.client().await;
    cluster.move_home_silently(1, 2);
    let puts = futures_util::future::join_all((0..8).map(|n| client.put(format!("k{n}"), "v")));
    puts.await.into_iter().for_each(|put| drop(put.unwrap()));
    let asked = cluster.seen().into_iter().filter(|seen| seen.host == 1);
    assert_eq!(asked.count(), 1);
}

#[tokio::test]
async fn a_deadline_may_lie_beyond_all_time() {
    let (cluster, _hosts) = FakeCluster::start(1, &[]).await;
    let clock = Arc::new(ManualClock::default());
    clock.advance(STEP);
    let mut config = cluster.config();
    config.clock = Arc::clone(&clock) as Arc<dyn Clock>;
    config.deadline = Duration::MAX;
    let client = Client::connect(config).await.unwrap();
    client.put("k", "v").await.unwrap();
}

#[tokio::test]
async fn hosts_are_told_how_much_time_is_left() {
    let setup = setup().await;
    setup
        .client
        .with_deadline(Duration::from_millis(700))
        .get("k")
        .await
        .unwrap();
    setup.client.get("k").await.unwrap();
    let told: Vec<_> = setup
        .cluster
        .seen()
        .iter()
        .rev()
        .take(2)
        .map(|seen| seen.request.deadline_ms)
        .collect();
    assert_eq!(
        told,
        [1000, 700],
        "what is left of the deadline, but no more than one attempt may take"
    );
}
