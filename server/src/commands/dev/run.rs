//! Starts the hosts, waits until they serve, and stops them on a signal or an error.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use client::proto::{InitRequest, SecurityMode, ShardsRequest};
use client::{AdminClient, Client, ClientConfig, StaleAnswers};
use godwit_console::Console;
use godwit_localcluster::{Certificates, ClusterError, HostSpec, LocalCluster};
use godwit_node::process;
use tokio::signal::unix::{SignalKind, signal};

use super::error::DevError;
use super::etcd::EtcdListeners;
use super::flags::DevArgs;
use super::layout::Layout;
use crate::commands::serve::flags::ServeArgs;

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
    let layout = Layout::open_or_create(args)?;
    let etcd = EtcdListeners::choose(&args.listen_etcd, &layout.addresses)?;
    let hosts = host_specs(args, &layout, &etcd)?;
    // Handlers first: a signal that arrived without them would orphan the hosts.
    let terminated = process::told_to_end()?;
    let mut hangup = signal(SignalKind::hangup())?;
    let certificates = certs_dir.map(Certificates::create).transpose()?;
    let (program, certificates) = (process::own_command()?, certificates.as_ref());
    let mut cluster = LocalCluster::start_with(&program, &hosts[..1], certificates)?;
    let running = async {
        let request = init_request(hosts.len() as u32);
        for host in &hosts[1..] {
            // Ids are given in the order of joining, and should match the ports and the directories.
            if !host.directory.exists() {
                cluster.init(&request).await?;
                wait_until_joined(&cluster).await?;
            }
            cluster.add(&program, host, certificates)?;
        }
        make_ready(&cluster, &request).await?;
        if certificates.is_some() {
            require_credentials(&cluster).await?;
        }
        wait_until_readable(&cluster).await?;
        serve(&cluster, args, &layout, certs_dir, &etcd, out).await
    };
    let outcome = tokio::select! {
        // Ctrl-C reaches the hosts too, and their exit is then no error.
        biased;
        _ = terminated => Ok(()),
        _ = hangup.recv() => Ok(()),
        outcome = running => outcome,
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

fn host_specs(args: &DevArgs, layout: &Layout, etcd: &EtcdListeners) -> Result<Vec<HostSpec>, DevError> {
    let mut common = vec![ROW_CACHE.to_owned()];
    common.extend(args.insecure.then(|| "security.insecure=true".to_owned()));
    if let Some(regions) = layout.regions {
        common.extend(regions.emulate(&layout.addresses, &args.data_dir)?);
    }
    common.extend(
        args.assignments
            .iter()
            .map(|(field, value)| format!("{field}={value}")),
    );
    let spec = |(host, address): (usize, &String)| {
        let mut settings = common.clone();
        settings.push(format!("advertise={address}"));
        if host == 0 {
            // An inherited GODWIT_JOIN or GODWIT_CONFIG must not add this host to a real cluster.
            settings.push("join=".to_owned());
        }
        let (zone, region) = match layout.regions {
            Some(regions) => (regions.zone(host), regions.region(host)),
            None => (format!("zone{}", host + 1), "local"),
        };
        HostSpec {
            address: address.clone(),
            directory: args.data_dir.join(format!("host{}", host + 1)),
            zone,
            region: region.to_owned(),
            settings,
            flags: etcd.flags(host),
            ..HostSpec::default()
        }
    };
    Ok(layout.addresses.iter().enumerate().map(spec).collect())
}

/// Keeps going while any host runs, so that a developer can kill one to try a failover.
async fn serve(
    cluster: &LocalCluster,
    args: &DevArgs,
    layout: &Layout,
    certs_dir: Option<&Path>,
    etcd: &EtcdListeners,
    out: &mut dyn Write,
) -> Result<(), DevError> {
    // In this process, so that it outlives any one host.
    let (console_url, _console) = match certs_dir {
        None => Console::start_at(&layout.console_address(), cluster.addresses()).await?,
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
    let regions = layout.regions.map(|regions| regions.banner(&layout.addresses));
    out.write_all((banner + &regions.unwrap_or_default() + &etcd.banner(certs_dir)).as_bytes())?;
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

fn init_request(hosts: u32) -> InitRequest {
    InitRequest {
        shards: 1,
        split_at: Vec::new(),
        replication_factor: if hosts < 3 { 1 } else { 3 },
        hosts,
    }
}

/// Waits until the host that was started last has its id.
async fn wait_until_joined(cluster: &LocalCluster) -> Result<(), ClusterError> {
    let addresses = cluster.addresses();
    let last = AdminClient::new(cluster.config(&addresses[addresses.len() - 1..]))?;
    let has_id = || async { Ok((last.status().await?.host_id != 0).then_some(())) };
    cluster.wait_until("a host has joined", has_id).await
}

async fn make_ready(cluster: &LocalCluster, request: &InitRequest) -> Result<(), ClusterError> {
    cluster.init(request).await?;
    cluster.wait_until_served(1).await?;

    let admin =
        AdminClient::new(cluster.config(cluster.addresses()))?.with_stale_answers(StaleAnswers::Refuse);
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
        Ok((voters >= request.replication_factor as usize).then_some(()))
    };
    cluster
        .wait_until("the placement group is replicated", is_replicated)
        .await
}

/// A cluster that was created without certificates is still in the mode `off`.
async fn require_credentials(cluster: &LocalCluster) -> Result<(), ClusterError> {
    let admin = AdminClient::new(cluster.config(cluster.addresses()))?;
    let is_required = || async {
        let reply = admin.set_security_mode(SecurityMode::Require).await?;
        Ok(reply.lagging_hosts.is_empty().then_some(()))
    };
    cluster
        .wait_until("every host requires credentials", is_required)
        .await
}

/// After a restart the shard map names homes before they have been elected again.
async fn wait_until_readable(cluster: &LocalCluster) -> Result<(), ClusterError> {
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
