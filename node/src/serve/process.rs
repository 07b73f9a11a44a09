//! `godwit serve`: one host as a process, from its configuration to SIGTERM.
//!
//! The composition root: the real disk, clock, network and operating-system entropy are chosen here and nowhere else.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use client::{Connector, TcpConnector};
use godwit_net::DelayedConnector;
use ml::{AddressZones, DistanceError, WindowLength, read_rtt_matrix};
use placement::Zone;
use raft::{ClockSkew, HostContext, TokioExecutor};
use rand::TryRng;
use storage::clock::Clock;
use storage::disk::{Disk, RealDisk};
use storage::failpoint::{Action, Failpoints, Firing, HostFailpoints};
use storage::seeded_bug;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::Layer;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use super::ownership::ForeignFile;
use crate::background::HostExecutor;
use crate::config::{self, ConfigError, HostConfig, Setting, TracingFormat};
use crate::host::{self, HostEnv, PeerConnector, RunError};
use crate::log_filter;
use crate::log_writer;
use crate::memory;
use crate::monitor;
use crate::patient_disk::PatientDisk;
use crate::process;
use crate::steps::StepLayer;
use crate::trace;
use crate::upkeep::memory_limit::follow_memory_limit;

const ABORT_AT: &str = "GODWIT_ABORT_AT";
const NOT_CONFIGURATION: [&str; 9] = [
    ABORT_AT,
    "GODWIT_CERTS_DIR",
    "GODWIT_LOGIN",
    "GODWIT_PASSWORD",
    "GODWIT_PASSWORD_FILE",
    "GODWIT_CONFIG",
    "GODWIT_CONNECT",
    "GODWIT_LOCK_KEY",
    "GODWIT_LOCK_REVISION",
];
/// Names a bug to turn on. A build that holds none refuses the variable, as it does any that it does not know.
const BUG: Option<&str> = if cfg!(feature = "seeded-bugs") {
    Some(seeded_bug::VARIABLE)
} else {
    None
};

/// Why a host did not start, or ended with an error.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The configuration.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The listen address.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address.
        address: String,
        /// Why.
        source: io::Error,
    },
    /// A listener would be open to a network.
    #[error(transparent)]
    Exposed(#[from] crate::security::Exposed),
    /// The emulated distances.
    #[error(transparent)]
    Distance(#[from] DistanceError),
    /// The trained model.
    #[error(transparent)]
    Model(#[from] ml::ModelFileError),
    /// The operating system.
    #[error("{what}: {source}")]
    System {
        /// What was asked of it.
        what: &'static str,
        /// Why it refused.
        source: io::Error,
    },
    /// The host.
    #[error(transparent)]
    Run(#[from] RunError),
    /// The host, whose data directory has a file that only another user may change.
    #[error("{source}. {remedy}")]
    Foreign {
        /// What failed.
        source: Box<RunError>,
        /// The file, its owner, and what to do.
        remedy: String,
    },
}

/// What [`load`] has read.
#[derive(Debug)]
pub struct Loaded {
    /// The configuration.
    pub config: HostConfig,
    /// The numeric settings that are not defaults, and so do not follow the machine's memory.
    given: BTreeSet<String>,
}

/// Runs a host until SIGTERM or SIGINT.
pub async fn run(
    Loaded { config, given }: Loaded,
    front_end: impl FnOnce(&crate::node::Node) -> crate::keyspace::FrontEnd,
) -> Result<(), ServeError> {
    let exposed = crate::security::check_exposure(&config).await?;
    let _flush = start_tracing(&config)?;
    for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if config::is_foreign_variable(&name) && !NOT_CONFIGURATION.contains(&name.as_str()) {
            tracing::warn!(name, "ignoring an environment variable that names no setting");
        }
    }
    if let Err(error) = process::raise_open_files_limit() {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
    process::fit_allocator_to(config.limits.memory_bytes_max);
    if !config.huge_pages
        // What replicas reserve and do not use would be in memory with each huge page that it lies in.
        && let Err(error) = process::do_without_huge_pages()
    {
        tracing::warn!(%error, "memory comes in huge pages");
    }
    if let Some(bug) = seeded_bug::chosen() {
        tracing::warn!(
            bug,
            "a seeded bug is turned on: this host will lose data or serve wrong answers"
        );
    }

    if let Some(path) = &config.balancer.model_file {
        match ml::TrainedModel::load_for(WindowLength::from_ms(config.profiler.window_ms), path) {
            // The cluster may keep a model of its own by now.
            Err(error @ ml::ModelFileError::OtherWindows { .. }) => {
                tracing::error!(%error, "balancer.model_file is not used");
            }
            loaded => drop(loaded?),
        }
    }
    check_balancer_files(&config)?;
    let listener = listen(&config.listen).await?;
    let monitored = match &config.monitoring.listen {
        Some(address) => Some(listen(address).await?),
        None => None,
    };
    let bound = listener.local_addr().map_err(|source| ServeError::System {
        what: "listen address",
        source,
    })?;
    let address = config.advertise.clone().unwrap_or_else(|| bound.to_string());
    trace::start("godwit", &address).map_err(|reason| ServeError::System {
        what: "exporter of spans",
        source: io::Error::other(reason),
    })?;
    let shutdown = CancellationToken::new();
    let env = real_env(&config, &shutdown)?;
    stop_on_signals(shutdown.clone())?;
    let foreign = ForeignFile::find(&config.data_dir).inspect(|file| tracing::warn!("{file}"));
    let ran = host::run_with(config, address.clone(), listener, env, shutdown, |node| {
        let host = &node.host;
        print_address(&address);
        start_security(host, bound, exposed);
        host.spawn(follow_memory_limit(host.clone(), given, memory::available_bytes));
        if let Some(warning) = host.version_hold_warning() {
            tracing::warn!("{warning}");
        }
        let front_end = front_end(node);
        if let Some(listener) = monitored {
            host.spawn(monitor::serve(
                host.clone(),
                node.alarms.clone(),
                front_end.monitored.clone(),
                listener,
            ));
        }
        front_end
    })
    .await;
    trace::stop().await;
    ran.map_err(|source| match foreign {
        Some(file) => ServeError::Foreign {
            source: Box::new(source),
            remedy: file.to_string(),
        },
        None => source.into(),
    })
}

fn start_security(host: &host::Host, bound: SocketAddr, exposed: Option<String>) {
    host.security().note_bound_address(bound);
    if let Some(address) = exposed {
        host.spawn(crate::security::watch_exposure(host.clone(), address));
    }
    let directory = &host.config().data_dir;
    host.security().audit.start(&directory.join("audit"));
    if let Some(warning) = crate::security::exposure_warning(host) {
        tracing::warn!("{warning}");
    }
    // It holds the data, password hashes and the token key.
    if host.security().certificates.is_some()
        && let Err(error) = std::fs::set_permissions(directory, PermissionsExt::from_mode(0o700))
    {
        tracing::warn!(%error, "cannot make the data directory private");
    }
}

/// Prints from another thread, since standard output may be a pipe that is full or closed.
fn print_address(address: &str) {
    let line = format!("godwit serves at {address}\n");
    std::thread::spawn(move || io::Write::write_all(&mut io::stdout(), line.as_bytes()));
}

/// Only the controller reads these files, so a mistake would otherwise show long after the start.
fn check_balancer_files(config: &HostConfig) -> Result<(), ServeError> {
    let balancer = &config.balancer;
    if let Some(path) = &balancer.rtt_matrix {
        read_rtt_matrix(path)?;
    }

    for (what, path) in [
        ("balancer.history", &balancer.history),
        ("balancer.history_zones", &balancer.history_zones),
    ] {
        if let Some(path) = path
            && let Err(error) = std::fs::metadata(path)
        {
            // It may be delivered later; the balancer waits for it.
            tracing::warn!(path = %path.display(), %error, "cannot read {what}");
        }
    }
    Ok(())
}

/// Binds a listener.
pub async fn listen(address: &str) -> Result<TcpListener, ServeError> {
    let bound = TcpListener::bind(address).await;
    bound.map_err(|source| ServeError::Listen {
        address: address.to_owned(),
        source,
    })
}

/// Reads the configuration: the defaults, then the file, the environment and `settings`.
pub fn load(file: Option<&Path>, settings: &[Setting]) -> Result<Loaded, ServeError> {
    // Variables that are not configuration: clap reads the file's name, tests name fail points.
    let configuration = |(name, _): &(String, String)| {
        !NOT_CONFIGURATION.contains(&name.as_str()) && BUG != Some(name.as_str())
    };
    // Others' variables may be no text.
    let environment = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.to_string_lossy().into_owned())))
        .filter(configuration);
    let environment: Vec<_> = environment.collect();
    let load = |memory_bytes| {
        config::load_given(
            memory::defaults_for(memory_bytes),
            file,
            environment.iter().cloned(),
            settings,
        )
    };
    let available = memory::available_bytes();
    let first = load(available)?;
    // Other defaults follow a configured limit too.
    let (config, given) = match first.0.limits.memory_bytes_max {
        limit if limit == 0 || limit == available => first,
        limit => load(limit)?,
    };
    Ok(Loaded { config, given })
}

/// Sends events to standard error, in the configured form, and steps to their file if they are asked for.
fn start_tracing(config: &HostConfig) -> Result<log_writer::FlushGuard, ServeError> {
    let (writer, flush) = log_writer::start(io::stderr()).map_err(|source| ServeError::System {
        what: "the log thread",
        source,
    })?;
    let directives = log_filter::without_openraft(&config.tracing.filter);
    let filter = || tracing_subscriber::EnvFilter::new(&directives);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(move || writer.clone())
        .with_ansi(false);
    let lines = match config.tracing.format {
        TracingFormat::Text => lines.with_filter(filter()).boxed(),
        TracingFormat::Json => lines.json().with_filter(filter()).boxed(),
    };
    let steps = config.tracing.steps.then(|| StepLayer::create(&config.data_dir));
    let steps = steps.transpose().map_err(|source| ServeError::System {
        what: "the file of steps",
        source,
    })?;
    let subscriber = tracing_subscriber::registry()
        .with(lines)
        .with(super::bad_authority::layer());
    // Tests that start a host in their own process have a subscriber already. An absent layer has no filter, and
    // would keep disabled call sites from being cached as such.
    drop(match steps {
        Some(steps) => subscriber.with(steps).try_init(),
        None => subscriber.try_init(),
    });
    Ok(flush)
}

fn real_env(config: &HostConfig, shutdown: &CancellationToken) -> Result<HostEnv, ServeError> {
    let connector = real_connector(config)?;
    let seed = rand::rngs::SysRng
        .try_next_u64()
        .map_err(|e| ServeError::System {
            what: "random seed",
            source: io::Error::other(e.to_string()),
        })?;
    let executor = HostExecutor::new(config.background_nice).map_err(|source| ServeError::System {
        what: "background threads",
        source,
    })?;
    let disk = PatientDisk {
        disk: Arc::new(RealDisk),
        directories: ["log", "replicas"].map(|name| config.data_dir.join(name)).into(),
        shutdown: shutdown.clone(),
    };
    let env = env_over(connector, Arc::new(disk), seed);
    Ok(HostEnv {
        failpoints: failpoints_from_environment(seed),
        raft: raft::Env {
            executor: Arc::new(executor),
            context: env.raft.context.with_boot_clock(process::boot_clock),
            ..env.raft
        },
        ..env
    })
}

/// A host's environment with this machine's clock and threads, over a network and a disk; no fail point is armed. To be
/// called inside a tokio runtime.
pub fn env_over(connector: Arc<dyn Connector>, disk: Arc<dyn Disk>, seed: u64) -> HostEnv {
    HostEnv {
        raft: raft::Env {
            context: HostContext::new(seed, ClockSkew::default()),
            executor: Arc::new(TokioExecutor),
            connector: Arc::new(PeerConnector(connector.clone())),
        },
        connector,
        disk,
        clock: Arc::new(SystemClock),
        used_memory: Arc::new(|| Some(memory::usage()?.anonymous)),
        failpoints: HostFailpoints::disarmed(),
    }
}

/// TCP, behind the emulated distances when the configuration names some.
fn real_connector(config: &HostConfig) -> Result<Arc<dyn Connector>, ServeError> {
    let tcp: Arc<dyn Connector> = Arc::new(TcpConnector);
    let (Some(matrix), Some(addresses)) = (&config.emulation.rtt_matrix, &config.emulation.addresses) else {
        return Ok(tcp);
    };
    let (rtt, zones) = (read_rtt_matrix(matrix)?, AddressZones::read(addresses)?);
    let zone = Zone(config.zone.clone());
    Ok(Arc::new(DelayedConnector::new(
        tcp,
        zone,
        Arc::new(rtt),
        Arc::new(zones),
    )))
}

/// The wall clock: mechanism time of a real host. It stamps entries; nothing is decided by comparing two hosts' clocks.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }
}

/// Builds with debug assertions end the process at the points named in `GODWIT_ABORT_AT` (comma-separated).
fn failpoints_from_environment(seed: u64) -> HostFailpoints {
    let registry = Failpoints::new(seed);
    if cfg!(debug_assertions)
        && let Ok(points) = std::env::var(ABORT_AT)
    {
        for point in points.split(',') {
            let point: &'static str = Box::leak(point.to_owned().into_boxed_str());
            registry.arm(0, point, Action::AbortProcess, Firing::Nth(1));
        }
    }
    registry.host(0)
}

fn stop_on_signals(shutdown: CancellationToken) -> Result<(), ServeError> {
    let system = |source| ServeError::System {
        what: "signal handler",
        source,
    };
    // SIGHUP reloads certificates, and must not end a host that has none. The handler outlasts its stream.
    drop(signal(SignalKind::hangup()).map_err(system)?);
    let told = process::told_to_end().map_err(system)?;
    tokio::spawn(async move {
        told.await;
        shutdown.cancel();
    });
    Ok(())
}
