//! Starts the hosts, waits until they serve, and stops them on a signal or an error.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use client::proto::{InitRequest, ShardsRequest};
use client::{AdminClient, Client, ClientConfig};
use godwit_console::Console;
use godwit_localcluster::{Certificates, ClusterError, HostSpec, LocalCluster};
use tokio::signal::unix::{SignalKind, signal};

use super::error::DevError;
use super::etcd::EtcdListeners;
use super::layout;
use crate::cli::{DevArgs, ServeArgs};
use crate::process;

const RESERVED_SETTINGS: [&str; 4] = ["data_dir", "listen", "advertise", "join"];
/// By default each host would take a quarter of the machine's memory.
const ROW_CACHE: &str = "checkpoint.row_cache_bytes=268435456";
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the cluster until SIGINT, SIGTERM or SIGHUP.
pub(crate) async fn run(
    args: &DevArgs,
    certs_dir: Option<&Path>,
    out: &mut dyn Write,
) -> Result<(), DevError> {
    check_settings(args)?;
    let addresses = layout::open_or_create(args)?;
    let etcd = EtcdListeners::choose(&args.listen_etcd, &addresses)?;
    let hosts: Vec<HostSpec> = (1..)
        .zip(addresses)
        .map(|(number, address)| HostSpec {
            flags: etcd.flags(number - 1),
            ..host(args, number, address)
        })
        .collect();
    // Handlers first: a signal that arrived without them would orphan the hosts.
    let terminated = process::told_to_end()?;
    let mut hangup = signal(SignalKind::hangup())?;
    let certificates = certs_dir.map(Certificates::create).transpose()?;
    let cluster = LocalCluster::start_with(&process::own_command()?, &hosts, certificates.as_ref())?;
    let outcome = tokio::select! {
        // Ctrl-C reaches the hosts too, and their exit is then no error.
        biased;
        _ = terminated => Ok(()),
        _ = hangup.recv() => Ok(()),
        outcome = serve(&cluster, args, certs_dir, &etcd, out) => outcome,
    };
    cluster.stop().await;
    outcome
}

fn check_settings(args: &DevArgs) -> Result<(), DevError> {
    let mut fields = args.assignments.iter().map(|(field, _)| field);
    if let Some(field) = fields.find(|field| RESERVED_SETTINGS.contains(&field.as_str())) {
        return Err(DevError::ReservedSetting(field.clone()));
    }
    let flags = ServeArgs {
        assignments: args.assignments.clone(),
        listen_etcd: args.listen_etcd.clone(),
        ..ServeArgs::default()
    };
    godwit_node::serve::load(None, &flags.settings())?;
    Ok(())
}

fn host(args: &DevArgs, number: usize, address: String) -> HostSpec {
    let mut settings = vec![ROW_CACHE.to_owned(), format!("advertise={address}")];
    if number == 1 {
        // An inherited GODWIT_JOIN or GODWIT_CONFIG must not add this host to a real cluster.
        settings.push("join=".to_owned());
    }
    settings.extend(
        args.assignments
            .iter()
            .map(|(field, value)| format!("{field}={value}")),
    );
    HostSpec {
        address,
        directory: args.data_dir.join(format!("host{number}")),
        zone: format!("zone{number}"),
        region: "local".to_owned(),
        settings,
        ..HostSpec::default()
    }
}

/// Keeps going while any host runs, so that a developer can kill one to try a failover.
async fn serve(
    cluster: &LocalCluster,
    args: &DevArgs,
    certs_dir: Option<&Path>,
    etcd: &EtcdListeners,
    out: &mut dyn Write,
) -> Result<(), DevError> {
    make_ready(cluster).await?;
    // In this process, so that it outlives any one host.
    let (console_url, _console) = match certs_dir {
        None => Console::start_local(cluster.addresses()).await?,
        // It would show the cluster to anybody on this machine.
        Some(_) => ("off with --certs-dir".to_owned(), Default::default()),
    };
    let credentials = certs_dir.map(|directory| format!(" GODWIT_CERTS_DIR={}", directory.display()));
    let banner = format!(
        "Godwit is ready. Data and logs are in {}. Press Ctrl-C to stop.\n\
         Console: {console_url}\n\
         To connect from another terminal:\n  export GODWIT_CONNECT={}\n  godwit kv put greeting hello\n",
        args.data_dir.display(),
        cluster.addresses().join(",") + &credentials.unwrap_or_default()
    );
    out.write_all((banner + &etcd.banner(certs_dir)).as_bytes())?;
    let mut running: Vec<usize> = (0..cluster.addresses().len()).collect();
    while !running.is_empty() {
        tokio::time::sleep(POLL_INTERVAL).await;
        running.retain(|&host| {
            cluster
                .check_host(host)
                .inspect_err(|exit| crate::output::notice(exit))
                .is_ok()
        });
    }
    Err(DevError::AllExited)
}

async fn make_ready(cluster: &LocalCluster) -> Result<(), ClusterError> {
    let hosts = cluster.addresses().len() as u32;
    let replication_factor = if hosts < 3 { 1 } else { 3 };
    cluster
        .init(&InitRequest {
            shards: 1,
            split_at: Vec::new(),
            replication_factor,
            hosts,
        })
        .await?;
    cluster.wait_until_served(1).await?;

    let admin = AdminClient::new(cluster.config(cluster.addresses()))?;
    let is_replicated = || async {
        let groups = admin
            .shards(ShardsRequest {
                shard_id: 0,
                placement_group: true,
            })
            .await?
            .shards;
        let replicas = groups.iter().flat_map(|group| &group.replicas);
        let voters = replicas.filter(|replica| replica.role == "voter").count();
        Ok((voters >= replication_factor as usize).then_some(()))
    };
    cluster
        .wait_until("the placement group is replicated", is_replicated)
        .await?;

    // After a restart the shard map names homes before they have been elected again.
    for address in cluster.addresses() {
        let serves = || async { Ok(read_through(cluster.config(std::slice::from_ref(address))).await) };
        cluster.wait_until("a read succeeds", serves).await?;
    }
    Ok(())
}

async fn read_through(config: ClientConfig) -> Option<()> {
    let client = Client::connect(config).await.ok()?;
    client.get("ready").await.ok().map(drop)
}
