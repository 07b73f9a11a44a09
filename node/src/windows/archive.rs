//! The windows of access counts that this host keeps, and how it comes by those that others collected.
//!
//! Only who controls the cluster collects windows. Every host that may come to control it copies what the others have and
//! it lacks, a little after the end of each window, and once more when it takes control. So nothing depends on the host
//! that collected them: it may be lost for good by the time they are needed.
//!
//! Copies are asked for in pieces, the newest windows first, and each is kept before the next is asked for. What a host
//! does not give, because it is gone or fails, is asked for at the next time, from whoever has it then.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use godwit_control::confined::Confined;
use godwit_control::profiler::WindowArchive;
use godwit_control::proto::control_client::ControlClient;
use godwit_control::proto::{CopyWindowsRequest, KeptWindow, ListWindowsRequest, WindowCopy};
use placement::{HostId, HostState, WindowId};
use tonic::transport::Channel;

use super::lacking_windows::{Files, PIECE_BYTES, Piece, lacking};
use crate::host::Host;

/// The pause between two pieces: copies take no more than 8 MiB a second, as moves do.
const PIECE_PAUSE: Duration = Duration::from_millis(125);
/// On a fast workload clock, windows are copied this often and several at a time.
const FAST_CLOCK_PAUSE_MS: u64 = 2_000;
/// The newest windows of which a host tells others.
const LISTED_MAX: usize = 65_536;
/// A window that begins later than this from now was numbered by a wrong clock.
const FUTURE_MS: u64 = 3_600_000;
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
const PIECE_TIMEOUT: Duration = Duration::from_secs(10);

/// The archive on this host's disk, opened when it is first needed.
#[derive(Clone)]
pub(crate) struct Windows {
    pub(super) host: Host,
    archive: Arc<Mutex<Option<WindowArchive>>>,
    copied: Arc<AtomicU64>,
    /// The names that no sample on this host has any more.
    pub(super) withheld: Arc<Mutex<Confined>>,
}

impl Windows {
    pub(crate) fn new(host: Host) -> Self {
        Self {
            host,
            archive: Arc::default(),
            copied: Arc::default(),
            withheld: Arc::default(),
        }
    }

    /// How many windows have come from other hosts since the start.
    pub(crate) fn copied_windows(&self) -> u64 {
        self.copied.load(Ordering::Acquire)
    }

    /// Works with the archive, behind what requests wait for.
    pub(crate) async fn with_windows<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut WindowArchive) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (host, archive) = (self.host.clone(), self.archive.clone());
        let working = move || {
            let mut archive = archive.lock().unwrap_or_else(PoisonError::into_inner);
            let archive = match &mut *archive {
                Some(archive) => archive,
                none => {
                    let bytes_max = host.config().balancer.archive_bytes_max;
                    none.insert(WindowArchive::open(
                        host.disk(),
                        &host.windows_folder(),
                        bytes_max,
                    )?)
                }
            };
            // Under the lock, so that the pass for a new jurisdiction finds all that was kept under an older
            // one.
            archive.confine(host.map().confined());
            work(archive)
        };
        self.host.background(working).await
    }

    /// Copies what other hosts have collected, whenever this one may come to control the cluster.
    pub(crate) async fn follow_windows(self) {
        let profiler = &self.host.config().profiler;
        let window_ms = profiler
            .real_window_ms()
            .max(profiler.window_ms.min(FAST_CLOCK_PAUSE_MS));
        loop {
            // By then the controller has collected the window that ended.
            let left_ms = window_ms - self.host.now_ms() % window_ms;
            tokio::time::sleep(Duration::from_millis(left_ms + window_ms / 8)).await;
            if self.host.placement().is_some() {
                self.copy_windows().await;
            }
        }
    }

    /// Copies the windows that are lacking here and that other hosts have.
    pub(crate) async fn copy_windows(&self) {
        let last =
            WindowId((self.host.cluster_now_ms() + FUTURE_MS) / self.host.config().profiler.real_window_ms());
        let listing =
            move |archive: &mut WindowArchive| archive.remove_after(last).map(|()| archive.files().clone());
        let own = match self.with_windows(listing).await {
            Ok(own) => own,
            Err(error) => return tracing::warn!(%error, "the windows kept here cannot be read"),
        };
        let mut others = self.listed_elsewhere().await;
        others
            .values_mut()
            .for_each(|files| files.retain(|window, _| *window <= last));
        let mut pieces = lacking(&own, &others, self.host.config().balancer.archive_bytes_max);
        pieces.reverse();
        while let Some(piece) = pieces.pop() {
            let host = piece.host;
            if let Err(reason) = self.copy_piece(piece).await {
                tracing::info!(%host, reason, "windows of another host are not copied yet");
                pieces.retain(|piece| piece.host != host);
            }
            if !pieces.is_empty() {
                tokio::time::sleep(PIECE_PAUSE).await;
            }
        }
    }

    /// The windows of every other host that is up and tells of them.
    async fn listed_elsewhere(&self) -> BTreeMap<HostId, Files> {
        let up = self.host.look_at_placement(|state| {
            let hosts = state.hosts().values();
            let others = hosts.filter(|host| host.state == HostState::Up && host.id != self.host.id());
            others.map(|host| host.id).collect::<Vec<_>>()
        });
        let asking = up.unwrap_or_default().into_iter().map(|host| async move {
            let listed = self.ask_for_list(host).await;
            let listed =
                listed.inspect_err(|reason| tracing::debug!(%host, reason, "a host tells of no windows"));
            Some((host, listed.ok()?))
        });
        join_all(asking).await.into_iter().flatten().collect()
    }

    async fn ask_for_list(&self, host: HostId) -> Result<Files, String> {
        let request = ListWindowsRequest {
            cluster_id: self.host.cluster_id().unwrap_or_default(),
            to_host: host.0,
        };
        let mut control = self.control_of(host)?;
        let listed = answer(LIST_TIMEOUT, control.list_windows(request)).await?;
        let windows = listed.windows.into_iter();
        Ok(windows.map(|kept| (WindowId(kept.window), kept.bytes)).collect())
    }

    async fn copy_piece(&self, piece: Piece) -> Result<(), String> {
        let request = CopyWindowsRequest {
            cluster_id: self.host.cluster_id().unwrap_or_default(),
            to_host: piece.host.0,
            windows: piece.windows.iter().map(|window| window.0).collect(),
        };
        let mut control = self.control_of(piece.host)?;
        let copies = answer(PIECE_TIMEOUT, control.copy_windows(request))
            .await?
            .windows;
        let copied = self.copied.clone();
        let keeping = move |archive: &mut WindowArchive| keep_copies(archive, copies, &copied);
        self.with_windows(keeping).await.map_err(|e| e.to_string())
    }

    fn control_of(&self, host: HostId) -> Result<ControlClient<Channel>, String> {
        let address = self
            .host
            .look_at_placement(|state| Some(state.host(host)?.address.clone()));
        let address = address.flatten().ok_or_else(|| format!("no host {host}"))?;
        self.host.channels().control(&address).map_err(|e| e.to_string())
    }

    /// What other hosts are told of the windows here.
    pub(crate) async fn list_windows(&self) -> io::Result<Vec<KeptWindow>> {
        if !self.host.keeps_windows() {
            return Ok(Vec::new());
        }
        let listing = |archive: &mut WindowArchive| {
            let newest = archive.files().iter().rev().take(LISTED_MAX);
            let kept = newest.map(|(window, bytes)| KeptWindow {
                window: window.0,
                bytes: *bytes,
            });
            Ok(kept.collect())
        };
        self.with_windows(listing).await
    }

    /// Copies for another host: of what it asks for, as much as one message holds. What is not here any more is left out.
    pub(crate) async fn give_windows(&self, asked: Vec<u64>) -> io::Result<Vec<WindowCopy>> {
        if !self.host.keeps_windows() {
            return Ok(Vec::new());
        }
        self.with_windows(move |archive| Ok(copies(archive, &asked)))
            .await
    }
}

async fn answer<T>(
    limit: Duration,
    asked: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, String> {
    let reply = wire::stall_timeout(limit, asked).await;
    let reply = reply.map_err(|_| "no answer in time")?;
    reply
        .map(tonic::Response::into_inner)
        .map_err(|status| status.message().to_owned())
}

/// Keeps what another host gave, and counts the windows that are new, each at once: whoever waits may go away meanwhile. A
/// damaged copy must not keep older ones from coming.
fn keep_copies(archive: &mut WindowArchive, copies: Vec<WindowCopy>, copied: &AtomicU64) -> io::Result<()> {
    for copy in copies {
        match archive.keep_copy(WindowId(copy.window), &copy.file) {
            Ok(is_new) => {
                copied.fetch_add(u64::from(is_new), Ordering::Release);
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(window = copy.window, %error, "the copy of a window is damaged");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn copies(archive: &WindowArchive, asked: &[u64]) -> Vec<WindowCopy> {
    let mut room = PIECE_BYTES;
    let mut copies = Vec::new();
    for window in asked {
        let Some(bytes) = archive.files().get(&WindowId(*window)) else {
            continue;
        };
        if *bytes > room && !copies.is_empty() {
            break;
        }
        room = room.saturating_sub(*bytes);
        match archive.copy_of(WindowId(*window)) {
            Ok(file) => copies.push(WindowCopy {
                window: *window,
                file: file.into(),
            }),
            Err(error) => tracing::warn!(window, %error, "a kept window cannot be read"),
        }
    }
    copies
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use ml::WindowCounts;
    use storage::sim_disk::SimDisk;

    use super::*;

    fn archive(dir: &str, windows: impl IntoIterator<Item = u64>) -> WindowArchive {
        let disk = Arc::new(SimDisk::new(1));
        let mut archive = WindowArchive::open(disk, Path::new(dir), 1 << 30).unwrap();
        for window in windows {
            archive.keep(&WindowCounts::empty(WindowId(window))).unwrap();
        }
        archive
    }

    #[test]
    fn what_is_gone_is_left_out_and_what_is_damaged_keeps_nothing_back() {
        let mut given = copies(&archive("/one", [1, 2, 4]), &[4, 3, 2, 1]);
        let windows = given.iter().map(|copy| copy.window).collect::<Vec<_>>();
        assert_eq!(windows, [4, 2, 1]);
        given[1].file = given[1].file.slice(..5);
        let mut other = archive("/other", [1]);
        let copied = AtomicU64::new(0);
        keep_copies(&mut other, given, &copied).unwrap();
        assert_eq!(copied.into_inner(), 1);
        assert_eq!(
            other.files().keys().map(|window| window.0).collect::<Vec<_>>(),
            [1, 4]
        );
    }
}
