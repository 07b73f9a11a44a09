//! Validation of a checkpoint beyond its checksum, which only shows that the bytes are the writer's.

use super::record::{CheckpointBody, UnsealError};
use super::rules::Rules;
use crate::counter::COUNTER_MAX;

impl CheckpointBody {
    /// Rejects unknown rules, and counters that would overflow when further entries are applied.
    pub(super) fn validated(self) -> Result<Self, UnsealError> {
        Rules::decode(self.rules)?;
        let renewals = self.leases.iter().map(|lease| lease.renewals).max();
        let counters = [
            ("revision", self.revision),
            ("range version", self.r#gen),
            ("applied index", self.applied.as_ref().map_or(0, |at| at.index)),
            ("lease renewal count", renewals.unwrap_or(0)),
            ("lease count floor", self.lease_count_floor),
        ];
        match counters.into_iter().find(|(_, value)| *value > COUNTER_MAX) {
            Some((name, value)) => Err(UnsealError::Malformed(format!(
                "the checkpoint's {name} is {value}, above the limit of {COUNTER_MAX}"
            ))),
            None => Ok(self),
        }
    }
}
