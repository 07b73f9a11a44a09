//! Snapshots that are put off while a new replica is brought up to date from here.
//!
//! The log is purged behind each snapshot that openraft has taken. A replica that was sent a state goes on with the log behind
//! that state: were it purged meanwhile, the whole state would be sent again, and under load again and again. So a snapshot
//! that is due only for its policy waits until none is being sent, and for a moment after one has arrived. It waits no longer
//! once the group has made the host's log too long without being [exempt](LogHub::exempt), or somebody asks for the snapshot itself.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use storage::log::{LogGroup, LogHub};

use crate::snapshot::transfers::Transfers;

/// Pause between two looks.
const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// Whether a group's snapshots wait.
pub(crate) struct PutOff {
    group: u64,
    of_group: LogGroup,
    transfers: Transfers,
    log: LogHub,
    is_asked: AtomicBool,
    reuses_checkpoint: AtomicBool,
}

impl PutOff {
    pub(crate) fn new(group: u64, of_group: LogGroup, transfers: Transfers, log: LogHub) -> Self {
        Self {
            group,
            of_group,
            transfers,
            log,
            is_asked: AtomicBool::new(false),
            reuses_checkpoint: AtomicBool::new(false),
        }
    }

    /// The next snapshot, or one that waits, is not put off.
    pub(crate) fn ask(&self) {
        self.is_asked.store(true, Ordering::Relaxed);
    }

    /// Lets the next snapshot be the newest checkpoint, which costs no write.
    pub(crate) fn reuse_checkpoint(&self) {
        self.reuses_checkpoint.store(true, Ordering::Relaxed);
    }

    /// Whether this snapshot may be that: nobody has asked for one of the present state.
    pub(crate) fn take_reuse(&self) -> bool {
        self.reuses_checkpoint.swap(false, Ordering::Relaxed) && !self.is_asked.load(Ordering::Relaxed)
    }

    /// A snapshot was taken: whoever asked for one, before it or meanwhile, hurries no other.
    pub(crate) fn settle(&self) {
        self.is_asked.store(false, Ordering::Relaxed);
    }

    /// Waits for as long as a snapshot is put off.
    pub(crate) async fn over(&self) {
        while !self.is_asked.load(Ordering::Relaxed)
            && self.transfers.is_bringing(self.group)
            && !self.log.pinning_groups().contains(&self.of_group)
        {
            tokio::time::sleep(LOOK_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use storage::clock::ManualClock;
    use storage::disk::RealDisk;
    use storage::log::{GroupLog, LogOptions, LogRecord};

    use super::*;
    use crate::conformance::test_transfers;
    use crate::log_store::durable;

    const KIB: usize = 1 << 10;

    async fn append(log: &GroupLog, index: u64) {
        let payload = Bytes::from(vec![0; KIB]);
        let appended = durable(|done| log.append(vec![LogRecord { index, payload }], done));
        appended.await.unwrap();
    }

    /// An idle group's few entries may keep all of the log. That is no reason to purge what a new replica still needs.
    #[tokio::test(start_paused = true)]
    async fn a_log_that_another_group_makes_long_ends_no_pause() {
        let folder = tempfile::tempdir().unwrap();
        let options = LogOptions {
            segment_bytes: 4 * KIB as u64,
            live_bytes_max: 20 * KIB as u64,
            ..LogOptions::new(Arc::new(ManualClock::at(0)))
        };
        let (hub, writer) = LogHub::open(Arc::new(RealDisk), folder.path(), options).unwrap();
        std::thread::spawn(move || writer.run());
        let (idle, busy) = (LogGroup(1), LogGroup(2));
        append(&hub.group(idle), 1).await;
        for index in 1..=28 {
            append(&hub.group(busy), index).await;
        }
        durable(|done| hub.group(busy).purge(13, Bytes::new(), done))
            .await
            .unwrap();
        assert_eq!(hub.pinning_groups(), [idle]);

        let transfers = test_transfers();
        let transfer = Arc::new(transfers.announce(7, 9, true));
        let _sending = transfer.begin().await;
        let is_over = async |of_group| {
            let put_off = PutOff::new(7, of_group, transfers.clone(), hub.clone());
            tokio::time::timeout(LOOK_PAUSE * 100, put_off.over())
                .await
                .is_ok()
        };
        assert!(!is_over(busy).await, "its log is still needed");
        assert!(is_over(idle).await);

        for index in 29..=100 {
            append(&hub.group(busy), index).await;
        }
        assert!(is_over(busy).await);
        hub.exempt([busy].into());
        assert!(!is_over(busy).await, "an exempt log may exceed the limit");
        hub.close();
    }
}
