//! The life of a host, from its configuration to its end.
//!
//! Order matters at both ends. At the start the folder is locked before anything is read, the log is open before any
//! group, and the placement replica before any other. At the stop homes are handed over while the groups still
//! run, then the groups stop, then the log, whose writer ends by syncing what is queued.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryFutureExt};
use godwit_net::{Listener, Shortcut, incoming};
use placement::auth::Mode;
use storage::log::{LogFault, LogHub, LogOptions, OpenLogError};
use storage::seeded_bug;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::config::HostConfig;
use crate::controlling::{self, ControllerSlot};
use crate::host::{
    DataFolder, FORMAT, FolderError, Host, HostEnv, HostFailure, Identity, Machinery, REMEDY, Start,
    StoredAuth, once_served, outdated_reason,
};
use crate::keyspace::FrontEnd;
use crate::membership::{CloneError, InitError, Membership, OtherCluster};
use crate::metrics::{MeasuredDisk, Metrics};
use crate::node::Node;
use crate::replicas::ReplicaError;
use crate::security::{self, Certificates, Security};
use crate::service::{self, KvService};
use crate::upkeep::{
    anchor, degraded, descriptors, expiry, folds, frozen, homes, maintenance, map, memory, mover, probes,
    quorums, retention, space, stall, transactions, wal,
};

type Accepted = BoxStream<'static, (std::net::SocketAddr, Box<dyn client::ByteStream>)>;

/// The running WAL writer. Dropping this ends its thread, which the runtime's shutdown would wait for forever.
struct WalWriter {
    log: LogHub,
    outcome: oneshot::Receiver<Result<(), LogFault>>,
}

impl Drop for WalWriter {
    fn drop(&mut self) {
        self.log.close();
    }
}

/// Why a host does not run, or no longer.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The data folder.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The Raft log.
    #[error("the log: {0}{remedy}", remedy = remedy_for(.0))]
    Log(#[from] OpenLogError),
    /// The log failed while the host ran: what is acknowledged is safe, and nothing more can be.
    #[error(transparent)]
    LogFailed(#[from] LogFault),
    /// A replica.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// The host stopped by itself: what is acknowledged is safe in the logs of a quorum.
    #[error(transparent)]
    Failed(#[from] HostFailure),
    /// The folder of one cluster, told to join another.
    #[error(transparent)]
    OtherCluster(#[from] OtherCluster),
    /// The folder is a copy of another member's.
    #[error(transparent)]
    Clone(#[from] CloneError),
    /// The interrupted creation of a cluster.
    #[error(transparent)]
    Init(#[from] InitError),
    /// A certificate or key.
    #[error(transparent)]
    Certificate(#[from] godwit_tls::Error),
    /// A member of a cluster that uses TLS was started without certificates.
    #[error("this host's cluster uses TLS (security mode {}); start it with --certs-dir", .0.name())]
    NoCertificates(Mode),
    /// The listener.
    #[error("serving: {0}")]
    Serve(#[from] tonic::transport::Error),
}

fn remedy_for(error: &OpenLogError) -> String {
    match error {
        OpenLogError::Io(_) | OpenLogError::NewerFormat { .. } | OpenLogError::FormerFormat => String::new(),
        OpenLogError::Foreign { .. }
        | OpenLogError::ForeignCheckpoints
        | OpenLogError::Unnamed
        | OpenLogError::BehindCheckpoints { .. } => {
            format!(". Put this host's present log/ and replicas/ back if they still exist. If not: {REMEDY}")
        }
        _ => format!(". {REMEDY}"),
    }
}

/// Runs a host until `shutdown` is cancelled. `address` is what others are told; `ready` is called once it serves.
pub async fn run<L: Listener>(
    config: HostConfig,
    address: String,
    listener: L,
    env: HostEnv,
    shutdown: CancellationToken,
    ready: impl FnOnce(&Host),
) -> Result<(), RunError> {
    let start = |node: &Node| {
        ready(&node.host);
        FrontEnd::default()
    };
    run_with(config, address, listener, env, shutdown, start).await
}

/// Like [`run`], with the front ends that `ready` starts.
pub async fn run_with<L: Listener>(
    config: HostConfig,
    address: String,
    listener: L,
    env: HostEnv,
    shutdown: CancellationToken,
    ready: impl FnOnce(&Node) -> FrontEnd,
) -> Result<(), RunError> {
    let context = env.raft.context.clone();
    let running = async move {
        let (shortcut, listener) = Shortcut::to(address.clone(), listener, env.connector.clone());
        let (node, wal_writer) = open(config, address, env, shortcut)?;
        let host = &node.host;
        // Asked before anyone is served: `init` makes a member, too, and starts what it needs by itself.
        let past = match host.cluster_id() {
            Some(_) => Past::Member,
            None => Past::New,
        };
        // Before front ends listen: the limit is 0 until then.
        host.limit_connections();
        let front_end = ready(&node);
        let accepted = incoming(host.connections().apply(listener));
        let accepted = accepted.map(|(stream, remote)| (remote, Box::new(stream) as _));
        run_to_end(node, past, accepted.boxed(), front_end, wal_writer, shutdown).await
    };
    context.scope(running).await
}

/// Generic and async functions are compiled in each crate that uses them. This keeps the host in this one.
#[inline(never)]
fn run_to_end(
    node: Node,
    past: Past,
    accepted: Accepted,
    front_end: FrontEnd,
    mut wal_writer: WalWriter,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), RunError>> {
    let controller = ControllerSlot::default();
    let serving = serve(&node, &controller, accepted, front_end);
    Box::pin(async move {
        let host = &node.host;
        let outcome = tokio::select! {
            started = Box::pin(live(&node, controller, past)) => started,
            Ok(Err(fault)) = &mut wal_writer.outcome => Err(fault.into()),
            () = shutdown.cancelled() => Ok(()),
            () = host.stop().clone().cancelled_owned() => match host.failure() {
                Some(failure) => Err(failure.clone().into()),
                None => Ok(()),
            },
        };
        if outcome.is_ok() {
            homes::hand_over(host).await;
        }
        host.stop().cancel();
        if let Some(raft) = host.raft() {
            raft.shutdown().await;
        }
        drop(wal_writer);
        drop(serving.await);
        outcome
    })
}

/// Opens the data folder and the log.
fn open(
    config: HostConfig,
    address: String,
    mut env: HostEnv,
    shortcut: Shortcut,
) -> Result<(Node, WalWriter), RunError> {
    let certificates = Certificates::open(&config.security, &address)?;
    let metrics = Metrics::new();
    let log = DataFolder::log_in(&config.data_dir);
    let measured = MeasuredDisk::new(env.disk, log, env.raft.context.clone(), &metrics);
    env.disk = Arc::new(measured);
    let folder = DataFolder::open(env.disk.clone(), &config.data_dir)?;
    let identity = match folder.checked_identity()? {
        Some(identity) => identity,
        None => new_identity(&folder, &address, &env)?,
    };
    folder.check_log(&identity)?;
    let identity = folder.upgrade(identity)?;
    let start = Start {
        has_certificates: certificates.is_some(),
        lease_ms: config.raft.election_max_ms,
    };
    let (identity, auth) = folder.check_files(identity, start)?;
    if let StoredAuth::Found(auth) = &auth
        && auth.mode > Mode::Off
        && certificates.is_none()
    {
        return Err(RunError::NoCertificates(auth.mode));
    }
    let security = Security::new(
        config.security.clone(),
        certificates,
        auth,
        env.connector.clone(),
        Arc::new(shortcut),
        env.raft.context.clone(),
    );
    if identity.cluster_id.is_some() {
        security.close_gate();
    }
    security.wrap_connectors(&mut env);
    env.raft.connector = metrics
        .peer_traffic
        .count_dialed(env.raft.connector.clone(), &metrics.region_traffic);
    let options = LogOptions {
        segment_bytes: config.log.segment_bytes,
        spare_segments_max: config.log.spare_segments_max,
        live_bytes_max: config.log.live_bytes_max,
        tail_bytes: usize::try_from(config.log.tail_bytes).unwrap_or(usize::MAX),
        page_cache_bytes: config.log.page_cache_bytes,
        failpoints: env.failpoints.clone(),
        ..LogOptions::new(env.clock.clone())
    };
    let (log, writer) = LogHub::open(env.disk.clone(), &folder.log(), options)?;
    folder.check_binding(&identity, &log)?;
    let (log_ended, outcome) = oneshot::channel();
    let ended = Box::new(move |outcome| drop(log_ended.send(outcome)));
    env.raft.executor.write_log(writer, ended);
    let wal_writer = WalWriter {
        log: log.clone(),
        outcome,
    };
    let machinery = Machinery {
        env,
        folder,
        log,
        metrics,
        auth: security,
    };
    let host = Host::new(config, address, identity, machinery)?;
    Ok((Node::open(host)?, wal_writer))
}

fn new_identity(folder: &DataFolder, address: &str, env: &HostEnv) -> Result<Identity, FolderError> {
    let context = &env.raft.context;
    let token = match seeded_bug::is_on("B20") {
        // Seeded bug B20: a host whose folder was lost passes for the one that was at this address.
        true => format!("at {address}"),
        false => format!("{:016x}{:016x}", context.next_u64(), context.next_u64()),
    };
    let identity = Identity {
        format: FORMAT,
        token,
        cluster_id: None,
        host_id: 0,
        bootstrap: None,
        record: None,
    };
    folder.write_identity(&identity)?;
    Ok(identity)
}

fn serve(
    node: &Node,
    controller: &ControllerSlot,
    accepted: Accepted,
    FrontEnd {
        routes,
        schemas,
        accept,
        ..
    }: FrontEnd,
) -> tokio::task::JoinHandle<()> {
    let host = &node.host;
    host.spawn(descriptors::budget_descriptors(host.clone()));
    host.spawn(memory::evict_stalled_clients(host.clone()));
    let kv = KvService::new(host.clone());
    let router = service::router(node, controller, kv.clone(), routes, schemas.into());
    let dispatcher = Arc::new(super::listen::Dispatcher {
        host: host.clone(),
        membership: node.membership.clone(),
        kv,
        keyspaces: accept,
        http: router,
    });
    let accepting = accepted.for_each(move |(remote, stream)| {
        dispatcher.take(stream, remote);
        std::future::ready(())
    });
    if host.security().certificates.is_some() {
        host.spawn(security::watch_certificates(host.clone()));
    }
    let stop = host.stop().clone().cancelled_owned();
    // Streams of clients never end by themselves: the server is stopped with the host, not drained.
    host.env().spawn(async move {
        tokio::select! {
            biased;
            () = stop => {}
            () = accepting => {}
        }
    })
}

/// What a host's folder says of it at the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Past {
    /// It belongs to a cluster.
    Member,
    /// It belongs to none yet.
    New,
}

/// Becomes and stays a member of a cluster.
async fn live(node: &Node, controller: ControllerSlot, past: Past) -> Result<(), RunError> {
    let Node {
        host,
        replicas,
        membership,
        ..
    } = node;
    if past == Past::Member {
        // The borrow must end before the identity is replaced.
        let identity = host.identities().borrow().clone();
        tokio::try_join!(
            membership.check_seeds().err_into::<RunError>(),
            membership.refuse_clone().err_into()
        )?;
        membership.keep_promised_lease().await?;
        membership.adopt(identity);
        if let Some(reason) = outdated_reason(host) {
            tracing::warn!("{reason}");
        }
        host.set_map((*host.map()).clone());
        let opening = replicas.begin_opening().await?;
        membership.finish_init().await?;
        start_upkeep(node);
        membership.await_region().await;
        opening.finish().await?;
    } else {
        membership.keep_promised_lease().await?;
        if host.config().join.is_empty() {
            tracing::info!("waiting for `godwit init` or a restart with --join");
        } else {
            membership.join().await?;
            #[cfg(feature = "seeded-bugs")]
            replicas.recreate_lost_replicas().await;
        }
        let mut identity = host.identities();
        let made = |identity: &Identity| identity.cluster_id.is_some() && identity.bootstrap.is_none();
        drop(identity.wait_for(made).await);
        start_upkeep(node);
    }
    host.set_member(true);
    tracing::info!(host = %host.id(), cluster = host.cluster_id(), "member of a cluster");
    host.spawn(security::record_rights(host.clone(), membership.clone()));
    host.spawn(replicas.clone().make_successors());
    host.spawn(maintenance::keep_files_dense(host.clone(), replicas.clone()));
    host.spawn(folds::verify_bases(host.clone()));
    host.spawn(node.eraser.clone().erase_periodically());
    host.spawn(node.scrubber.clone().scrub_by_the_clock());
    host.spawn(probes::ping_while_cut_off(host.clone()));
    host.spawn(node.alarms.clone().log_alarms());
    host.spawn(membership.clone().discover_members());
    host.spawn(membership.clone().watch_for_removal());
    host.spawn(membership.clone().fence_unlisted());
    host.spawn(once_served(host, mover::move_entities(host.clone())));
    host.spawn(controlling::run(
        host.clone(),
        node.windows.clone(),
        membership.clone(),
        controller,
    ));
    std::future::pending().await
}

/// Starts what an open replica needs. These tasks run while other replicas are still opening, so none of them may take
/// a replica that it does not find for lost.
fn start_upkeep(node: &Node) {
    let Node {
        host,
        replicas,
        service,
        ..
    } = node;
    host.spawn(map::follow_map(host.clone()));
    host.spawn(map::follow_read_leases(host.clone()));
    host.spawn(security::follow_auth(host.clone()));
    host.security().close_gate();
    host.spawn(security::keep_gate(host.clone()));
    host.spawn(frozen::keep_frozen(host.clone(), replicas.clone()));
    host.spawn(maintenance::keep_checkpoints(host.clone(), replicas.clone()));
    host.spawn(once_served(
        host,
        folds::keep_indexes_small(host.clone(), replicas.clone()),
    ));
    host.spawn(maintenance::keep_caches_in_use(host.clone(), replicas.clone()));
    host.spawn(maintenance::keep_log_short(host.clone()));
    host.spawn(wal::trim_wal(host.clone()));
    host.spawn(once_served(host, anchor::keep_wal_bound(host.clone())));
    host.spawn(once_served(host, retention::expire_versions(host.clone())));
    host.spawn(space::watch_space(host.clone()));
    host.spawn(stall::watch_disk(host.clone(), service.clone()));
    host.spawn(degraded::resign_while_degraded(host.clone(), service.clone()));
    host.spawn(replicas.clone().watch_for_corruption());
    host.spawn(node.scrubber.clone().run_scrubs());
    host.spawn(homes::announce_homes(host.clone()));
    host.spawn(once_served(host, expiry::end_leases(host.clone())));
    host.spawn(once_served(host, expiry::expire_keys(host.clone())));
    host.spawn(once_served(
        host,
        transactions::recover_transactions(host.clone()),
    ));
    host.spawn(homes::resign_where_unfit(host.clone()));
    host.spawn(memory::watch_memory(host.clone()));
    host.spawn(crate::upkeep::shares::watch_shares(host.clone()));
    host.spawn(quorums::watch_quorums(host.clone()));
    host.spawn(quorums::watch_placement_replay(host.clone()));
    host.spawn(probes::measure_round_trips(host.clone()));
    host.spawn(crate::upkeep::tenants::sample_tenants(host.clone()));
    host.start_access_log();
    host.spawn(node.windows.clone().follow_jurisdictions());
    if host.keeps_windows() {
        host.spawn(node.windows.clone().follow_windows());
    }
    host.spawn(stay_announced(node.membership.clone()));
}

/// Until a host has announced a new address, the controller counts it as down.
async fn stay_announced(membership: Membership) {
    loop {
        membership.announce().await;
        membership.called_back().notified().await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use storage::sim_disk::SimDisk;

    use super::*;
    use crate::serve::testing::{ONE_SHARD, PATIENCE, Served};

    #[test]
    fn a_host_that_was_not_stopped_lets_its_runtime_shut_down() {
        let (done, shut_down) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Runtime::new().unwrap();
            let served = runtime.block_on(Served::start(&Arc::new(SimDisk::new(1)), |_, _| {}));
            runtime.block_on(served.init());
            drop(runtime);
            done.send(()).unwrap();
        });
        shut_down.recv_timeout(PATIENCE).unwrap();
    }

    /// The placement group would be opened twice, on one log.
    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn a_host_may_be_made_the_first_before_it_has_looked_around() {
        let (made, init) = oneshot::channel();
        let ready = move |node: &Node, _: &str| {
            let host = &node.host;
            assert!(
                host.connections().counts().limit > 0,
                "front ends may accept from now on"
            );
            // The host does not serve before `ready` returns, so no call could reach it.
            let founder = node.membership.clone();
            host.spawn(async move { drop(made.send(founder.init(ONE_SHARD).await.map(drop))) });
            // `init` is under way on another thread before this host does anything else.
            let begun = std::time::Instant::now();
            tokio::task::block_in_place(|| {
                while host.cluster_id().is_none() && begun.elapsed() < PATIENCE {
                    std::thread::sleep(Duration::from_millis(1));
                }
            });
        };
        let served = Served::start(&Arc::new(SimDisk::new(1)), ready).await;
        let made = tokio::time::timeout(PATIENCE, init).await;
        assert!(matches!(made, Ok(Ok(Ok(())))), "{made:?}");
        served.stop().await;
    }
}
