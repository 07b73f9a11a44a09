//! Reads of shards that run on blocking threads, so that neither a disk nor a long scan holds up the runtime.
//!
//! Their number is bounded, and with it the memory of the results that they build. Short reads have permits of their
//! own, and do not queue behind scans.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::host::Host;

const SHORT_READS_MAX: usize = 16;
const LONG_READS_MAX: usize = 8;

/// How much a read visits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Length {
    /// A few keys.
    Short,
    /// A page or more.
    Long,
}

pub(super) struct Readers {
    short: Arc<Semaphore>,
    long: Arc<Semaphore>,
}

/// The right to run one read.
pub struct Reader(Option<OwnedSemaphorePermit>);

impl Default for Readers {
    fn default() -> Self {
        Self {
            short: Arc::new(Semaphore::new(SHORT_READS_MAX)),
            long: Arc::new(Semaphore::new(LONG_READS_MAX)),
        }
    }
}

impl Reader {
    /// Waits for its turn.
    pub async fn acquire(host: &Host, length: Length) -> Self {
        let readers = &host.shared.resources.readers;
        let permits = match length {
            Length::Short => &readers.short,
            Length::Long => &readers.long,
        };
        Self(permits.clone().acquire_owned().await.ok())
    }

    /// The read keeps the permit if its caller is cancelled.
    pub async fn run<T: Send + 'static>(self, host: &Host, read: impl FnOnce() -> T + Send + 'static) -> T {
        let job = move || {
            let _permit = self.0;
            read()
        };
        host.blocking(job).await
    }
}

/// Runs `read` here if all that it needs is in memory, and otherwise again on a blocking thread.
pub(crate) async fn read<T: Send + 'static>(
    host: &Host,
    length: Length,
    read: impl Fn() -> T + Send + 'static,
) -> T {
    match storage::shard::from_memory(&read) {
        Some(result) => result,
        None => Reader::acquire(host, length).await.run(host, read).await,
    }
}
