//! The command line of one host.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;

use crate::{Process, ProcessError};

/// How one `godwit serve` is started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostSpec {
    /// The address it listens on.
    pub address: String,
    /// Holds its data directory `data` and its log file `host.log`.
    pub directory: PathBuf,
    /// Its zone.
    pub zone: String,
    /// Its region.
    pub region: String,
    /// The address of a host to join; `None` for the host that initializes the cluster.
    pub join: Option<String>,
    /// Settings, as `field=value`.
    pub settings: Vec<String>,
    /// Further flags of `serve`.
    pub flags: Vec<String>,
    /// Further environment variables.
    pub environment: Vec<(String, String)>,
}

impl HostSpec {
    /// Starts the host. `program` is the binary, and any arguments that come before `serve`.
    ///
    /// # Panics
    /// When `program` is empty.
    pub fn start(&self, program: &[impl AsRef<OsStr>]) -> Result<Process, ProcessError> {
        let mut command = Command::new(&program[0]);
        command
            .args(&program[1..])
            .args(["serve", "--data-dir"])
            .arg(self.directory.join("data"))
            .arg(format!("--listen={}", self.address))
            .arg(format!("--zone={}", self.zone))
            .arg(format!("--region={}", self.region))
            .args(self.join.iter().map(|address| format!("--join={address}")))
            .args(self.settings.iter().map(|setting| format!("--set={setting}")))
            .args(&self.flags)
            // The caller's own credentials are for another cluster.
            .env_remove("GODWIT_CERTS_DIR")
            .envs(self.environment.iter().cloned());
        Process::start(command, &self.log())
    }

    /// The file that its output is appended to.
    pub fn log(&self) -> PathBuf {
        self.directory.join("host.log")
    }
}
