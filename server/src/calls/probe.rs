//! Liveness probes, so that no command waits long for a host that hangs or is not there.

use std::sync::OnceLock;
use std::time::Duration;

use client::grpc::stall_timeout;
use client::proto::{HostStatus, ShardsRequest, StatusReply};
use client::{AdminClient, AdminError, StaleAnswers};
use futures_util::future::{join_all, select_ok};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::{connect, stale};
use crate::VerbError;
use crate::cli::{Cli, Command, ConnectArgs};
use crate::commands::admin::flags::AdminVerb;
use crate::commands::admin::listing::SilentHost;
use crate::output::notice;

/// A host answers a status call from memory; one that is silent for this long hangs.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a call may take before a probe starts beside it.
const HEAD_START: Duration = Duration::from_millis(100);
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a host that has just started may take to join its cluster.
const JOIN_GRACE: Duration = Duration::from_secs(3);
/// How long a command that has failed may look for the cause.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(1);

/// The status of exactly this host. The endpoints of `calls` relay if it is out of reach.
pub(crate) async fn status_of(calls: &AdminClient, address: &str) -> Result<StatusReply, AdminError> {
    // A probe of a host without a quorum does not make the command's answer stale.
    let calls = calls.clone().on_stale(|_| {});
    stall_timeout(STATUS_TIMEOUT, Box::pin(calls.status_of(address)))
        .await
        .map_err(|_| AdminError::Unreachable {
            cause: format!("{address}: no answer within {} s", STATUS_TIMEOUT.as_secs()),
        })?
}

/// The same without a relay, for an address of `--connect`.
async fn direct_status_of(address: &str) -> Result<StatusReply, AdminError> {
    let calls = connect::operator_from(crate::commands::security::client_config(&[address.to_owned()]))?;
    status_of(&calls, address).await
}

/// The addresses of `--connect`, starting with the first that answers. A change that is sent to a hanging
/// host could not be retried elsewhere, since its outcome is unknown.
pub(crate) async fn responsive_first(connect: &ConnectArgs) -> Result<Vec<String>, AdminError> {
    let mut addresses = connect.connect.clone();
    if addresses.len() > 1 {
        // A host that has joined no cluster answers too, but is the last choice.
        let unjoined = &OnceLock::new();
        let probes = (0..).zip(&connect.connect).map(|(position, address): (u32, _)| {
            Box::pin(async move {
                sleep(PROBE_INTERVAL * position.min(2)).await;
                if direct_status_of(address).await?.cluster_id.is_empty() {
                    unjoined.get_or_init(|| position as usize);
                    let cause = format!("{address} has joined no cluster");
                    return Err(AdminError::Unreachable { cause });
                }
                Ok(position as usize)
            })
        });
        let member = select_ok(probes).await.map(|(position, _)| position);
        addresses.rotate_left(member.or_else(|error| unjoined.get().copied().ok_or(error))?);
    }
    Ok(addresses)
}

/// Waits for a call, which may be slow, for as long as its host answers probes.
pub(crate) async fn unless_hung<T>(
    calls: &AdminClient,
    address: &str,
    call: impl Future<Output = Result<T, AdminError>>,
) -> Result<T, AdminError> {
    // Boxed, since nested call futures are large.
    let call = Box::pin(call);
    let probing = async {
        loop {
            sleep(PROBE_INTERVAL).await;
            if let Err(error) = status_of(calls, address).await {
                return error;
            }
        }
    };
    tokio::select! {
        reply = call => reply,
        error = probing => Err(error),
    }
}

/// Calls all hosts at once. Returns the replies by host id, and the hosts that gave none.
pub(crate) async fn call_each<'a, T, F>(
    calls: &AdminClient,
    hosts: impl IntoIterator<Item = &'a HostStatus>,
    call: impl Fn(&'a str) -> F,
) -> (Vec<(u64, T)>, Vec<SilentHost>)
where
    F: Future<Output = Result<T, AdminError>>,
{
    let hosts: Vec<_> = hosts.into_iter().collect();
    let asked = hosts
        .iter()
        .map(|&host| unless_hung(calls, &host.address, call(&host.address)));
    let (mut replies, mut silent) = (Vec::new(), Vec::new());
    for (host, reply) in hosts.iter().zip(join_all(asked).await) {
        match reply {
            Ok(reply) => replies.push((host.host_id, reply)),
            Err(error) => silent.push(SilentHost {
                host_id: host.host_id,
                cause: cause(error),
            }),
        }
    }
    (replies, silent)
}

/// Why a call to one host failed.
pub(crate) fn cause(error: AdminError) -> String {
    match error {
        AdminError::Unreachable { cause } => cause,
        AdminError::Incompatible { .. } => "the host runs an older release without this call".to_owned(),
        other => other.to_string(),
    }
}

/// Completes only if retrying to connect is pointless: nothing listens, or no host belongs to a cluster.
pub(crate) async fn no_cluster(connect: &ConnectArgs) -> VerbError {
    let addresses = connect::addresses(connect);
    sleep(HEAD_START).await;
    if !connect.connect.is_empty() {
        let dials = connect
            .connect
            .iter()
            .map(|address| Box::pin(TcpStream::connect(address.as_str())));
        if let Err(error) = select_ok(dials).await {
            return VerbError::Unreachable {
                addresses,
                cause: error.to_string(),
            };
        }
    }
    sleep(JOIN_GRACE).await;
    if uninitialized_hosts(connect).await == connect.connect.len() {
        return VerbError::NotInitialized { addresses };
    }
    notice(format!("still waiting for a shard map from {addresses}"));
    std::future::pending().await
}

/// How many of the hosts answer that they belong to no cluster; 0 if another belongs to one.
async fn uninitialized_hosts(connect: &ConnectArgs) -> usize {
    let statuses = join_all(connect.connect.iter().map(|address| direct_status_of(address))).await;
    let answers = Vec::from_iter(statuses.into_iter().flatten());
    match answers.iter().all(|status| status.cluster_id.is_empty()) {
        true => answers.len(),
        false => 0,
    }
}

/// Whether the hosts that are running wait for `godwit init`.
pub(crate) async fn lacks_cluster(connect: &ConnectArgs) -> bool {
    let counted = timeout(DIAGNOSIS_TIMEOUT, Box::pin(uninitialized_hosts(connect))).await;
    matches!(counted, Ok(1..))
}

/// Whether the controller has created no shards yet. The SDK reports only the address that it tried last,
/// which may be a host that is still to be started.
pub(crate) async fn lacks_shards(connect: &ConnectArgs) -> bool {
    let asked = async {
        let calls = connect::operator_of(&connect.connect).ok()?;
        calls.shards(ShardsRequest::default()).await.ok()
    };
    matches!(timeout(DIAGNOSIS_TIMEOUT, Box::pin(asked)).await, Ok(Some(reply)) if reply.shards.is_empty())
}

/// Looks up the ids of the hosts that advertise these addresses, or that answer at them.
pub(crate) async fn host_ids(cli: &Cli, addresses: Vec<String>) -> Result<Vec<(String, u64)>, VerbError> {
    // An address may have passed to another host.
    let stale_answers = match &cli.command {
        // It says no while answers are stale, and looks the address up again before it says yes.
        Command::Admin(args) if matches!(args.verb, AdminVerb::CanStop(_)) => StaleAnswers::Accept,
        Command::Admin(args) => stale::answers_of(&args.verb),
        _ => StaleAnswers::Refuse,
    };
    let connect = &cli.connect;
    let calls = connect::responsive_operator(connect)
        .await?
        .with_stale_answers(stale_answers);
    let mut ids = Vec::new();
    for address in addresses {
        let id = host_id_at(&calls, connect, &address).await?;
        ids.push((address, id));
    }
    Ok(ids)
}

pub(crate) async fn host_id_at(
    calls: &AdminClient,
    connect: &ConnectArgs,
    address: &str,
) -> Result<u64, VerbError> {
    let (cluster, members) = tokio::try_join!(calls.status(), calls.hosts())
        .map_err(connect::failed(connect, "godwit admin hosts"))?;
    let mut matching = members.hosts.iter().filter(|host| host.address == address);
    match (matching.next(), matching.next()) {
        (Some(host), None) => Ok(host.host_id),
        (Some(_), Some(_)) => Err(VerbError::AmbiguousHost(address.to_owned())),
        (None, _) => match status_of(calls, address).await {
            Ok(status) if status.cluster_id == cluster.cluster_id => Ok(status.host_id),
            _ => Err(VerbError::NoHostAt(address.to_owned())),
        },
    }
}
