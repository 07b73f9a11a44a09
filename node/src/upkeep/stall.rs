//! The SLOWDISK alarm: a host whose disk crawls or hangs gives up its homes, like any [degraded](super::degraded) host.
//!
//! The WAL is probed, so an idle host notices a stall and its end. Time is counted in ticks that this task has run:
//! a process that is paused or starved of CPU gets few of them, and does not blame its disk.

use std::time::Duration;

use raft::DiskHealth;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::degraded::{Judge, Service};
use crate::host::{AlarmKind, Host};

const TICK: Duration = Duration::from_millis(250);
/// Between a quick probe and the next.
const PAUSE_TICKS: u32 = 7;
/// A probe that is unanswered for this long is slow.
const SLOW_TICKS: u32 = 2;
/// The disk crawls once all probes have been slow for this long.
const CRAWL_TICKS: u32 = 32;
/// It hangs once one probe takes this long.
const HANG_TICKS: u32 = 20;
/// The same for shard files, which may have a disk of their own and are synced in larger pieces.
const FILE_HANG_TICKS: u32 = 60;
/// Quick probes in a row that end the alarm.
const QUICK_PROBES: u32 = 3;

/// Judges the WAL's disk by its probes.
#[derive(Default)]
struct Detector {
    health: DiskHealth,
    /// Of the probe in flight.
    waited_ticks: u32,
    /// Spent on probes since the last quick one.
    slow_ticks: u32,
    quick_probes: u32,
}

impl Detector {
    fn note_waiting(&mut self) {
        self.waited_ticks += 1;
        self.slow_ticks += 1;
        if self.waited_ticks >= HANG_TICKS {
            self.health = DiskHealth::Hung;
        } else if self.slow_ticks >= CRAWL_TICKS {
            self.health = self.health.max(DiskHealth::Slow);
        }
    }

    /// Returns the ticks until the next probe.
    fn note_answer(&mut self) -> u32 {
        let waited_ticks = std::mem::take(&mut self.waited_ticks);
        if waited_ticks < HANG_TICKS {
            self.health = self.health.min(DiskHealth::Slow);
        }
        if waited_ticks >= SLOW_TICKS {
            (self.slow_ticks, self.quick_probes) = (self.slow_ticks + 1, 0);
            return 0;
        }
        (self.slow_ticks, self.quick_probes) = (0, self.quick_probes + 1);
        if self.quick_probes >= QUICK_PROBES {
            self.health = DiskHealth::Sound;
        }
        PAUSE_TICKS
    }
}

enum Probe {
    DueIn(u32),
    InFlight(oneshot::Receiver<()>),
}

pub(crate) async fn watch_disk(host: Host, service: Service) {
    let (mut detector, mut probe) = (Detector::default(), Probe::DueIn(PAUSE_TICKS));
    let (mut file_sync, mut file_ticks) = (None, 0);
    let (mut judge, mut reported) = (Judge::new(&host), DiskHealth::Sound);
    loop {
        tokio::time::sleep(TICK).await;
        advance_probe(&host, &mut probe, &mut detector);
        let before = std::mem::replace(&mut file_sync, host.metrics().awaited_file_sync());
        file_ticks = if before.is_some() && before == file_sync {
            file_ticks + 1
        } else {
            0
        };
        let health = match detector.health {
            _ if file_ticks >= FILE_HANG_TICKS => DiskHealth::Hung,
            DiskHealth::Slow if holds_up_writes(&host) => DiskHealth::Hung,
            health => health,
        };
        if std::mem::replace(&mut reported, health) != health {
            report_disk_health(&host, health);
        }
        judge.update(&host, &service, health);
    }
}

/// NOMEMORY stops the writes of every shard with a voter here. Withdrawing helps only while no peer is away too.
fn holds_up_writes(host: &Host) -> bool {
    let peers_answer = || {
        host.raft()
            .is_some_and(|raft| raft.unresponsive_peers().is_empty())
    };
    host.memory().own().1.is_some() && (host.is_disk_hung() || peers_answer())
}

fn advance_probe(host: &Host, probe: &mut Probe, detector: &mut Detector) {
    match probe {
        Probe::DueIn(ticks) => *ticks -= 1,
        Probe::InFlight(answer) => match answer.try_recv() {
            Err(TryRecvError::Empty) => detector.note_waiting(),
            _ => *probe = Probe::DueIn(detector.note_answer()),
        },
    }
    if matches!(probe, Probe::DueIn(0)) {
        let (done, answer) = oneshot::channel();
        // A log that fails stops the host by itself.
        host.log().probe(Box::new(move |_| drop(done)));
        *probe = Probe::InFlight(answer);
    }
}

fn report_disk_health(host: &Host, health: DiskHealth) {
    host.folder().note_disk_health(health);
    let detail = match health {
        DiskHealth::Sound => None,
        DiskHealth::Slow => Some(format!(
            "the disk is slow: syncs take over {:?}",
            TICK * SLOW_TICKS
        )),
        DiskHealth::Hung => Some("the disk has stalled: the host has stopped replicating".to_owned()),
    };
    host.set_alarm(AlarmKind::SlowDisk, detail);
}

#[cfg(test)]
mod tests {
    use raft::{ClockSkew, HostContext};

    use super::*;

    fn probe(detector: &mut Detector, ticks: u32) -> DiskHealth {
        (0..ticks).for_each(|_| detector.note_waiting());
        detector.note_answer();
        detector.health
    }

    #[test]
    fn a_stall_of_any_depth_is_noticed_in_time_and_ends_with_quick_probes() {
        for ticks in SLOW_TICKS..100 {
            let mut detector = Detector::default();
            for tick in 1..=CRAWL_TICKS + 1 {
                match tick % (ticks + 1) {
                    0 => assert_eq!(detector.note_answer(), 0),
                    _ => detector.note_waiting(),
                }
            }
            let expected = if ticks < HANG_TICKS {
                DiskHealth::Slow
            } else {
                DiskHealth::Hung
            };
            assert_eq!(detector.health, expected, "{ticks}");
            probe(&mut detector, SLOW_TICKS);
            let healths = [0; 3].map(|ticks| probe(&mut detector, ticks));
            assert_eq!(healths, [DiskHealth::Slow, DiskHealth::Slow, DiskHealth::Sound]);
        }
    }

    #[tokio::test]
    async fn bursts_of_slow_syncs_raise_nothing() {
        let (random, mut detector) = (HostContext::new(1, ClockSkew::default()), Detector::default());
        for below in [HANG_TICKS, 5, 5, SLOW_TICKS].into_iter().cycle().take(10_000) {
            let ticks = random.next_u64() as u32 % below;
            assert_eq!(probe(&mut detector, ticks), DiskHealth::Sound);
        }
    }
}
