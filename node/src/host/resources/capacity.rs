//! A host's capacity, which follows from its volume unless it is set.

use crate::host::Host;

/// The capacity on a volume of unknown size.
const FALLBACK_BYTES: u64 = 100 << 30;

impl Host {
    /// Bytes of shard data that the planner may place here.
    pub(crate) fn capacity_bytes(&self) -> u64 {
        let volume = &self.shared.resources.volume_bytes;
        match self.config().capacity_bytes {
            0 => volume
                .get_or_init(|| self.folder().volume_bytes())
                .unwrap_or(FALLBACK_BYTES),
            set => set,
        }
    }
}
