//! Showing and changing the retention period and the size limits. Their bounds are those of a host's settings.

use std::collections::BTreeMap;

use client::proto::{ChangeDataLimitsRequest, DataLimit};
use placement::{Command, DataLimits, Placement};
use storage::shard::{LEASES_FORMER_DEFAULT, LEASES_UNLIMITED, Limits};
use tonic::Status;

use super::restores::await_maps;
use super::rpc::AdminService;

const CHANGEABLE: [&str; 8] = [
    "retention_ms",
    "key_bytes_max",
    "value_bytes_max",
    "transaction_actions_max",
    "transaction_pairs_max",
    "transaction_bytes_max",
    "leases_max",
    "lease_keys_max",
];
/// A move reads an entity's locator, markers and keys in one transaction.
const PAIRS_MIN: u64 = 16;

#[derive(Debug, thiserror::Error)]
enum ChangeError {
    #[error("the request names no limit")]
    Empty,
    #[error("{0:?} is not a limit of the cluster; those are {names}", names = CHANGEABLE.join(", "))]
    Unknown(String),
    #[error("limits.transaction_pairs_max must be at least {PAIRS_MIN}, or entities cannot move")]
    Pairs,
    #[error("{0}")]
    Bounds(String),
    #[error(
        "keys and values of up to {0} bytes together need more room: {1}. Raise transaction_bytes_max in the same \
         command, and the other settings on every host beforehand"
    )]
    Room(u64, String),
}

impl AdminService {
    pub(super) fn data_limits(&self) -> Result<Vec<DataLimit>, Status> {
        let now = self.limits_now()?.0.by_name();
        let limit = |name: &str| DataLimit {
            name: name.to_owned(),
            value: now.get(name).copied().unwrap_or_default(),
        };
        Ok(CHANGEABLE.map(limit).into())
    }

    /// Returns the refusal, or an empty text once the hosts that answer know of the change.
    pub(super) async fn set_data_limits(&self, request: ChangeDataLimitsRequest) -> Result<String, Status> {
        let change = BTreeMap::from_iter(request.limits.into_iter().map(|it| (it.name, it.value)));
        let (now, changed) = self.limits_now()?;
        let limits = changed.changed(&change, &now.by_name());
        if let Err(error) = self.check_data_limits(now, &change, &limits) {
            return Ok(error.to_string());
        }
        let (reason, now_ms) = (request.reason, self.host.now_ms());
        let command = Command::ChangeDataLimits {
            limits,
            reason,
            now_ms,
        };
        let refused = self.change(command).await?;
        if refused.is_empty() {
            let version = self.look(Placement::version)?;
            await_maps(&self.host, version).await;
        }
        Ok(refused)
    }

    /// The limits in force, and the changes among them.
    fn limits_now(&self) -> Result<(Limits, DataLimits), Status> {
        let (first, changed) =
            self.look(|state| (state.shard_limits().clone(), state.data_limits().clone()))?;
        let own = self.host.shard_limits();
        let mut limits = own.with(&first).unwrap_or(own);
        if (limits.leases_max, own.leases_max) == (LEASES_FORMER_DEFAULT, LEASES_UNLIMITED) {
            limits.leases_max = LEASES_UNLIMITED;
        }
        Ok((limits.with(&changed.set).unwrap_or(limits), changed))
    }

    fn check_data_limits(
        &self,
        now: Limits,
        change: &BTreeMap<String, u64>,
        next: &DataLimits,
    ) -> Result<(), ChangeError> {
        if let Some(name) = change.keys().find(|name| !CHANGEABLE.contains(&name.as_str())) {
            return Err(ChangeError::Unknown(name.clone()));
        } else if change.is_empty() {
            return Err(ChangeError::Empty);
        } else if change
            .get("transaction_pairs_max")
            .is_some_and(|it| *it < PAIRS_MIN)
        {
            return Err(ChangeError::Pairs);
        }
        let [set, highest] = [&next.set, &next.highest].map(|named| now.with(named).unwrap_or(now));
        let objections = |limits| self.host.config().objections_to(limits);
        let is_named = |text: &String| {
            change
                .keys()
                .any(|name| text.starts_with(&format!("limits.{name} ")))
        };
        if let Some(objection) = objections(&set).into_iter().find(is_named) {
            return Err(ChangeError::Bounds(objection));
        }
        // What was stored under an earlier limit must still fit into a request, a page and a transaction's result.
        let stored = set.with_room_for(&highest);
        let pair_bytes = stored.key_bytes_max.saturating_add(stored.value_bytes_max);
        let (mut new, known) = (objections(&stored), objections(&now));
        new.retain(|objection| !known.contains(objection));
        match new.join("; ") {
            all if all.is_empty() => Ok(()),
            all => Err(ChangeError::Room(pair_bytes, all)),
        }
    }
}
