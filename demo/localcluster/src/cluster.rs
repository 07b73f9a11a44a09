//! Several hosts as one cluster: start, initialization, readiness and graceful stop.
//!
//! Every wait fails at once, quoting the host's log, if a host has exited.

use std::ffi::OsStr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client::proto::{InitRequest, ShardsRequest};
use client::{AdminClient, AdminError, ClientConfig, StaleAnswers};
use tokio::time::{Instant, sleep};

use crate::{Certificates, HostSpec, Process, ProcessError, Signal};

const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Why a cluster did not become ready.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// A host could not be started, or has exited.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// A certificate could not be made or read.
    #[error(transparent)]
    Certificate(#[from] godwit_certs::Error),
    /// An admin call kept failing.
    #[error(transparent)]
    Admin(#[from] AdminError),
    /// The hosts answer, but a condition never held.
    #[error("timed out after {WAIT_TIMEOUT:?} waiting until {0}")]
    Timeout(&'static str),
}

/// Running hosts, numbered from 0 in the order of their specs. Dropping the cluster kills them.
#[derive(Debug)]
pub struct LocalCluster {
    config: ClientConfig,
    processes: Mutex<Vec<Process>>,
}

impl LocalCluster {
    /// Starts the hosts; `program` is as for [`HostSpec::start`]. Each but the first joins the first, unless
    /// its spec names another.
    pub fn start(program: &[impl AsRef<OsStr>], hosts: &[HostSpec]) -> Result<Self, ProcessError> {
        let mut cluster = Self {
            config: ClientConfig::new(Vec::<String>::new()),
            processes: Mutex::default(),
        };
        for host in hosts {
            cluster.spawn(program, host.clone())?;
        }
        Ok(cluster)
    }

    /// Like [`Self::start`], with TLS and rights if there are certificates.
    pub fn start_with(
        program: &[impl AsRef<OsStr>],
        hosts: &[HostSpec],
        certificates: Option<&Certificates>,
    ) -> Result<Self, ClusterError> {
        let mut cluster = Self::start(program, &[])?;
        if let Some(certificates) = certificates {
            cluster.config = cluster
                .config
                .with_tls(certificates.connector(Certificates::ROOT)?);
        }
        for host in hosts {
            cluster.add(program, host, certificates)?;
        }
        Ok(cluster)
    }

    /// Starts one more host. `certificates` are those that the cluster was started with.
    pub fn add(
        &mut self,
        program: &[impl AsRef<OsStr>],
        host: &HostSpec,
        certificates: Option<&Certificates>,
    ) -> Result<(), ClusterError> {
        let mut host = host.clone();
        if let Some(certificates) = certificates {
            let name = format!("local{}", self.addresses().len() + 1);
            host.flags.extend(certificates.host_flags(&name, &host.address)?);
        }
        Ok(self.spawn(program, host)?)
    }

    /// How to reach some of the hosts, as root if the cluster is secure.
    pub fn config(&self, addresses: &[String]) -> ClientConfig {
        ClientConfig {
            endpoints: addresses.to_vec(),
            ..self.config.clone()
        }
    }

    /// The hosts' addresses.
    pub fn addresses(&self) -> &[String] {
        &self.config.endpoints
    }

    /// Initializes the cluster on its first host, unless that host's data already belongs to one.
    pub async fn init(&self, request: &InitRequest) -> Result<(), ClusterError> {
        let first = AdminClient::new(self.config(self.addresses().get(..1).unwrap_or_default()))?;
        self.wait_until("the cluster is initialized", || async {
            if first.status().await?.cluster_id.is_empty() {
                first.init(request.clone()).await?;
            }
            Ok(Some(()))
        })
        .await
    }

    /// Waits until there are at least `shards` shards, and each has a home.
    pub async fn wait_until_served(&self, shards: usize) -> Result<(), ClusterError> {
        let admin = AdminClient::new(self.config.clone())?.with_stale_answers(StaleAnswers::Refuse);
        self.wait_until("every shard has a home", || async {
            // Listing thousands of shards would otherwise take more CPU time than starting them.
            sleep(Duration::from_micros(250 * shards as u64)).await;
            let known = admin.shards(ShardsRequest::default()).await?.shards;
            Ok((known.len() >= shards && known.iter().all(|shard| shard.home != 0)).then_some(()))
        })
        .await
    }

    /// Repeats `poll` until it returns a value. `condition` completes "waiting until" in the error.
    pub async fn wait_until<T, F: Future<Output = Result<Option<T>, AdminError>>>(
        &self,
        condition: &'static str,
        mut poll: impl FnMut() -> F,
    ) -> Result<T, ClusterError> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            self.check_running()?;
            match poll().await {
                Ok(Some(value)) => return Ok(value),
                _ if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                Ok(None) => return Err(ClusterError::Timeout(condition)),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Fails with the end of its log if a host has exited.
    pub fn check_running(&self) -> Result<(), ProcessError> {
        self.processes().iter_mut().try_for_each(Process::check_running)
    }

    /// Like [`Self::check_running`], for one host.
    pub fn check_host(&self, host: usize) -> Result<(), ProcessError> {
        self.processes()[host].check_running()
    }

    /// The hosts' process ids.
    pub fn pids(&self) -> Vec<u32> {
        self.processes().iter().map(Process::id).collect()
    }

    /// Kills one host with SIGKILL. Waits fail until it is restarted.
    pub fn kill(&self, host: usize) -> Result<(), ProcessError> {
        self.processes()[host].kill()
    }

    /// Starts one host again, on its data.
    pub fn restart(&self, host: usize) -> Result<(), ProcessError> {
        self.processes()[host].restart()
    }

    /// Sends SIGTERM to all hosts, and SIGKILL to those that still run ten seconds later.
    pub async fn stop(self) {
        let mut processes = self.into_processes();
        processes.retain_mut(|process| process.is_running() && process.signal(Signal::TERM).is_ok());
        let deadline = Instant::now() + STOP_TIMEOUT;
        while processes.iter_mut().any(Process::is_running) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Hands the processes to the caller.
    pub fn into_processes(self) -> Vec<Process> {
        std::mem::take(&mut self.processes())
    }

    fn spawn(&mut self, program: &[impl AsRef<OsStr>], mut host: HostSpec) -> Result<(), ProcessError> {
        host.join = host.join.or_else(|| self.addresses().first().cloned());
        self.processes().push(host.start(program)?);
        self.config.endpoints.push(host.address);
        Ok(())
    }

    fn processes(&self) -> MutexGuard<'_, Vec<Process>> {
        self.processes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_host_that_exits_ends_the_wait_with_its_log() {
        let directory = tempfile::tempdir().unwrap();
        let host = HostSpec {
            directory: directory.path().to_owned(),
            settings: vec!["a=1".to_owned()],
            ..HostSpec::default()
        };
        let cluster = LocalCluster::start(&["echo", "godwit"], &[host]).unwrap();
        let waited = cluster.wait_until("never", || async { Ok(None::<()>) }).await;
        let Err(ClusterError::Process(ProcessError::Exited { tail, .. })) = waited else {
            panic!("{waited:?}");
        };
        assert!(
            tail.starts_with("godwit serve ") && tail.ends_with("--set=a=1"),
            "{tail}"
        );
    }
}
