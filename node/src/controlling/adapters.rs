//! All that the controller sees of this host: its [`Env`], and the three traits.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::RwLockReadGuard;
use std::time::Duration;

use client::{Client, ConnectError};
use controller::config::Settings;
use controller::{BadAddress, Env, Executor, Hosts, LocalFacts, PlacementLog, Report, Training, WindowStore};
use futures_util::future::BoxFuture;
use godwit_control::profiler::archived_windows;
use godwit_control::proto::control_client::ControlClient;
use ml::WindowCounts;
use placement::{Command, Placement, Response};
use tokio::sync::watch;
use tonic::transport::Channel;

use crate::host::{AlarmKind, Host, LocalPlacement};
use crate::membership::Membership;
use crate::process;
use crate::windows::Windows;

pub(super) fn env(host: &Host) -> Env {
    let config = host.config();
    let [timer, spawner, blocking, background] = std::array::from_fn(|_| host.clone());
    Env {
        config: Settings {
            balancer: config.balancer.clone(),
            profiler: config.profiler.clone(),
            shards: config.shards.clone(),
            emulated_rtt_matrix: config.emulation.rtt_matrix.clone(),
        },
        host: host.id(),
        address: host.address().to_owned(),
        clock: host.clock(),
        uptime: Box::new(move || timer.uptime()),
        spawn: Box::new(move |task| spawner.spawn(task)),
        blocking: Executor::new(move |job| {
            let host = blocking.clone();
            Box::pin(async move { host.blocking(job).await })
        }),
        background: Executor::new(move |job| {
            let host = background.clone();
            Box::pin(async move { host.background(job).await })
        }),
        failpoints: host.failpoints().clone(),
        training: Training {
            folder: host.retraining_folder(),
            advice_file: host.advice_file(),
            run: Box::new(|args| {
                Box::pin(async move {
                    let mut command = process::background_command()?;
                    command
                        .args(args)
                        .stdin(Stdio::null())
                        .kill_on_drop(true)
                        .output()
                        .await
                })
            }),
        },
    }
}

/// This host's placement replica, in a Raft term in which it leads.
pub(super) struct Leadership {
    host: Host,
    local: LocalPlacement,
    raft_term: u64,
}

impl Leadership {
    pub(super) fn of(host: &Host) -> Option<Self> {
        let local = host.placement()?;
        Some(Self {
            raft_term: local.group.leading_term()?,
            host: host.clone(),
            local,
        })
    }
}

impl PlacementLog for Leadership {
    fn state(&self) -> RwLockReadGuard<'_, Placement> {
        self.local.machine.state()
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.local.machine.changes()
    }

    fn propose<'a>(&'a self, command: &'a Command) -> BoxFuture<'a, Option<Response>> {
        Box::pin(async move {
            let encoded = placement::encode(command).ok()?;
            match self
                .local
                .group
                .propose_in_term(encoded.into(), self.raft_term)
                .await
            {
                Ok((_, answer)) => answer.take(),
                Err(error) => {
                    tracing::debug!(%error, "a command did not reach the placement log");
                    None
                }
            }
        })
    }

    fn is_leader(&self) -> bool {
        let is_this = |live: LocalPlacement| live.machine.is_same(&self.local.machine);
        self.local.group.leading_term() == Some(self.raft_term)
            && self.host.live_placement().is_some_and(is_this)
    }
}

/// The cluster as this host reaches it.
pub(crate) struct Peers {
    pub(crate) host: Host,
    pub(crate) membership: Membership,
}

impl Hosts for Peers {
    fn cluster_id(&self) -> Option<String> {
        self.host.cluster_id()
    }

    fn control(&self, address: &str) -> Result<ControlClient<Channel>, BadAddress> {
        self.host
            .channels()
            .control(address)
            .map_err(|error| BadAddress(error.into()))
    }

    fn client(&self, deadline: Duration) -> BoxFuture<'_, Result<Client, ConnectError>> {
        Box::pin(self.host.connect_client(deadline))
    }

    fn report(&self, report: Report<'_>) {
        match report {
            Report::Polled(host, reply) => {
                self.membership.note_wal_records(host, reply.wal_records);
                self.host.note_report(host, reply);
            }
            Report::OtherEra(era, address) => self.membership.note_era(era, address.to_owned()),
            Report::WrongHost(address) => self.host.channels().forget(address),
            Report::Discrepancies(lasting) => self.host.note_discrepancies(lasting),
            Report::Unstarted(reasons) => self.host.note_unstarted(reasons),
            Report::RoundTripFile(detail) => self.host.set_alarm(AlarmKind::Rtt, detail),
        }
    }

    fn local_facts(&self) -> LocalFacts {
        LocalFacts {
            wal_records: self.host.log().stats().records,
            longest_round_trip: self.host.longest_round_trip(),
        }
    }
}

/// The windows that this host keeps.
pub(super) struct Archive {
    pub(super) host: Host,
    pub(super) windows: Windows,
}

impl WindowStore for Archive {
    fn is_enabled(&self) -> bool {
        self.host.keeps_windows()
    }

    fn folder(&self) -> PathBuf {
        self.host.windows_folder()
    }

    fn keep(&self, counts: WindowCounts) -> BoxFuture<'_, io::Result<usize>> {
        Box::pin(
            self.windows
                .with_windows(move |archive| archive.keep(&counts).map(|()| archive.len())),
        )
    }

    fn count(&self) -> BoxFuture<'_, io::Result<usize>> {
        Box::pin(self.windows.with_windows(|archive| Ok(archive.len())))
    }

    fn replay(&self, visit: &mut dyn FnMut(WindowCounts)) -> io::Result<()> {
        archived_windows(&*self.host.disk(), &self.folder())?.for_each(visit);
        Ok(())
    }

    fn copy_lacking(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.windows.copy_windows())
    }

    fn copied(&self) -> u64 {
        self.windows.copied_windows()
    }
}
