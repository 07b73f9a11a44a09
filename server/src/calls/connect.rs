//! From `--connect` to the SDK's clients. The one place where verbs take chance from the operating system.

use std::{sync::Arc, time::Duration};

use client::{
    AdminClient, AdminError, Client, ClientConfig, Clock, ConnectError, ReadMode, StaleAnswers, TraceSource,
};

use super::{probe, stale};
use crate::VerbError;
use crate::cli::ConnectArgs;

/// The longest request of a verb, in bytes: as long as any host may be configured to take, which then says no itself.
const REQUEST_BYTES_MAX: usize = 256 << 20;
/// To a host, a placement replica, the leader and a quorum.
const UPLOAD_HOPS_MAX: u32 = 4;

/// As whom, from where and for how long keys are read and written.
pub(crate) struct Caller {
    pub(crate) user: String,
    pub(crate) origin: String,
    pub(crate) deadline: Duration,
    /// `None` follows the read rules.
    pub(crate) read_mode: Option<ReadMode>,
    /// Whether to retry while there is no cluster to connect to.
    pub(crate) wait_for_cluster: bool,
    /// The trace that mutations belong to.
    pub(crate) trace: Option<Arc<dyn TraceSource>>,
}

/// A connected client, whose next operation has what is left of the verb's deadline.
pub(crate) struct Connected {
    pub(crate) client: Client,
    clock: Arc<dyn Clock>,
    ends: Duration,
}

impl Connected {
    /// Connects; connecting counts against the deadline.
    pub(crate) async fn open(connect: &ConnectArgs, caller: &Caller) -> Result<Self, VerbError> {
        let mut config = config_of(connect);
        config.user_id = caller.user.clone();
        config.origin = caller.origin.clone();
        config.deadline = caller.deadline;
        config.trace.clone_from(&caller.trace);
        let clock = Arc::clone(&config.clock);
        let ends = clock.now() + caller.deadline;
        let open = async |config| match caller.wait_for_cluster {
            true => connect_until_deadline(connect, config).await,
            false => connect_or_fail_fast(connect, config).await,
        };
        let mut client = open(config.clone()).await?;
        if !caller.origin.is_empty() {
            // The SDK takes only zones, and only the cluster knows those of a region.
            config.origin = client
                .zone_in(&caller.origin)
                .map_err(|known| VerbError::UnknownOrigin {
                    origin: caller.origin.clone(),
                    known: known.join(", "),
                })?;
            if config.origin != caller.origin {
                config.deadline = ends.saturating_sub(clock.now());
                client = open(config).await?;
            }
        }
        let client = client.with_deadline(ends.saturating_sub(clock.now()));
        let client = match caller.read_mode {
            Some(mode) => client.with_read_mode(mode),
            None => client,
        };
        Ok(Self { client, clock, ends })
    }

    /// What is left of the deadline.
    pub(crate) fn left(&self) -> Duration {
        self.ends.saturating_sub(self.clock.now())
    }
}

/// What all verbs' clients begin with.
fn config_of(connect: &ConnectArgs) -> ClientConfig {
    let mut config = crate::commands::security::client_config(&connect.connect);
    config.limits.request_bytes_max = REQUEST_BYTES_MAX;
    config
}

/// A connected client whose every operation may take `deadline`; of `cluster_id`, where that is named.
pub(crate) async fn client_of(
    connect: &ConnectArgs,
    cluster_id: Option<String>,
    deadline: Duration,
) -> Result<Client, VerbError> {
    let mut config = config_of(connect);
    config.cluster_id = cluster_id;
    config.deadline = deadline;
    connect_or_fail_fast(connect, config).await
}

async fn connect_or_fail_fast(connect: &ConnectArgs, config: ClientConfig) -> Result<Client, VerbError> {
    tokio::select! {
        biased;
        client = connect_until_deadline(connect, config) => client,
        error = probe::no_cluster(connect) => Err(error),
    }
}

/// A client for operators' calls, to any host that answers.
pub(crate) async fn responsive_operator(connect: &ConnectArgs) -> Result<AdminClient, VerbError> {
    operator_for_upload(connect, 0).await
}

/// The same for a command that only displays what it is told.
pub(crate) async fn operator_for_display(connect: &ConnectArgs) -> Result<AdminClient, VerbError> {
    Ok(stale::for_display(&responsive_operator(connect).await?))
}

/// As [`responsive_operator`], with the time for a request of this size to cross slow links.
pub(crate) async fn operator_for_upload(
    connect: &ConnectArgs,
    bytes: usize,
) -> Result<AdminClient, VerbError> {
    let addresses = probe::responsive_first(connect).await;
    operator_with(
        &addresses.map_err(failed(connect, "godwit admin status"))?,
        client::grpc::upload_time(bytes),
    )
}

/// A client for operators' calls to the first host of the list alone.
pub(crate) fn operator_of_first(connect: &ConnectArgs) -> Result<AdminClient, VerbError> {
    operator_of(connect.connect.get(..1).unwrap_or_default())
}

/// The addresses as messages name them.
pub(crate) fn addresses(connect: &ConnectArgs) -> String {
    connect.connect.join(", ")
}

/// What an operator's call to any host failed with; `look` names the verb that shows whether it took effect.
pub(crate) fn failed(connect: &ConnectArgs, look: &'static str) -> impl FnOnce(AdminError) -> VerbError {
    let addresses = addresses(connect);
    move |error| match error {
        AdminError::Unreachable { cause } => VerbError::Unreachable { addresses, cause },
        AdminError::UnknownOutcome { cause } => VerbError::Unconfirmed { cause, look },
        AdminError::Stale { endpoint } => VerbError::Stale { endpoint },
        source => VerbError::Admin { addresses, source },
    }
}

pub(crate) fn operator_of(addresses: &[String]) -> Result<AdminClient, VerbError> {
    operator_with(addresses, Duration::ZERO)
}

fn operator_with(addresses: &[String], upload: Duration) -> Result<AdminClient, VerbError> {
    let mut config = crate::commands::security::client_config(addresses);
    config.transport.keep_alive_timeout += upload;
    config.deadline += UPLOAD_HOPS_MAX * upload;
    operator_from(config).map_err(|source| VerbError::Admin {
        addresses: addresses.join(", "),
        source,
    })
}

/// Every operator's client of a verb is made here, and so refuses [`stale`] answers.
pub(crate) fn operator_from(config: ClientConfig) -> Result<AdminClient, AdminError> {
    let calls = AdminClient::new(config)?;
    Ok(calls
        .with_stale_answers(StaleAnswers::Refuse)
        .on_stale(stale::warn))
}

async fn connect_until_deadline(connect: &ConnectArgs, config: ClientConfig) -> Result<Client, VerbError> {
    let addresses = addresses(connect);
    match Client::connect(config).await {
        Ok(client) => Ok(client),
        Err(ConnectError::Unreachable { .. }) if probe::lacks_cluster(connect).await => {
            Err(VerbError::NotInitialized { addresses })
        }
        Err(ConnectError::Unreachable { .. }) if probe::lacks_shards(connect).await => {
            Err(VerbError::NoShardsYet)
        }
        Err(ConnectError::Unreachable { cause, .. }) => Err(VerbError::Unreachable { addresses, cause }),
        Err(source) => Err(VerbError::Connect { addresses, source }),
    }
}
