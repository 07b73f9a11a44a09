//! Keeps a caller away from leases that hold keys which it may not write.
//!
//! Hosts check everything else before they propose. A key can be attached between that check and the
//! entry's turn, so the entry carries the caller's unwritable ranges and the machine decides.
//!
//! A shard sees only its own keys of a lease. So it also records the lease's owner, whose grants tell the
//! host which keys the lease can have elsewhere.

use bytes::Bytes;

use super::command::{Act, Action, Mutation, Operation};
use super::machine::{Refusal, State};
use super::{Rules, ShardStore};

/// No user has a longer name.
const OWNER_BYTES_MAX: usize = 128;

/// What an operation does with a lease.
#[derive(Debug, Clone, Copy)]
pub enum LeaseUse<'a> {
    /// Attaches this key.
    Attach(&'a Bytes),
    /// Renews it.
    Renew,
    /// Grants or revokes it.
    Control,
}

impl Operation {
    /// The leases that it may create, renew, revoke or attach a key to.
    pub fn leases(&self) -> Vec<u64> {
        self.lease_uses().into_iter().map(|(lease, _)| lease).collect()
    }

    /// The same, with what it does to each.
    pub fn lease_uses(&self) -> Vec<(u64, LeaseUse<'_>)> {
        let (lease, usage) = match self {
            Self::Put(put) => (put.lease, LeaseUse::Attach(&put.key)),
            Self::CompareAndSet(swap) => (swap.lease, LeaseUse::Attach(&swap.key)),
            Self::GrantLease(grant) => (grant.lease, LeaseUse::Control),
            Self::KeepLease(keep) => (keep.lease, LeaseUse::Renew),
            Self::RevokeLease(revoke) => (revoke.lease, LeaseUse::Control),
            Self::Transaction(transaction) => {
                return transaction
                    .then
                    .iter()
                    .chain(&transaction.otherwise)
                    .filter_map(attachment)
                    .collect();
            }
            Self::Step(step) => {
                return step
                    .part()
                    .into_iter()
                    .flat_map(|part| &part.writes)
                    .filter_map(attachment)
                    .collect();
            }
            Self::Delete(_) | Self::OpenSession(_) | Self::Compact(_) | Self::SkipRevisions(_) => {
                return Vec::new();
            }
        };
        Vec::from_iter((lease != 0).then_some((lease, usage)))
    }
}

fn attachment(action: &Action) -> Option<(u64, LeaseUse<'_>)> {
    match &action.act {
        Some(Act::Put(put)) if put.lease != 0 => Some((put.lease, LeaseUse::Attach(&put.key))),
        _ => None,
    }
}

impl ShardStore {
    /// The user who granted a lease, if that is known.
    pub fn lease_owner(&self, lease: u64) -> Option<String> {
        String::from_utf8(self.shared.read().state.leases.owner(lease)?.to_vec()).ok()
    }
}

impl State {
    /// Older builds ignore the field.
    pub(super) fn owner_in<'m>(&self, mutation: &'m Mutation) -> &'m [u8] {
        match self.rules >= Rules::V6 && mutation.user.len() <= OWNER_BYTES_MAX {
            true => &mutation.user,
            false => &[],
        }
    }

    pub(super) fn check_confinement(&self, mutation: &Mutation) -> Result<(), Refusal> {
        if mutation.unwritable.is_empty() {
            return Ok(());
        }
        let is_foreign = |id| {
            mutation
                .unwritable
                .iter()
                .any(|keys| self.leases.holds_any(id, &keys.start, &keys.end))
        };
        match mutation
            .operation
            .iter()
            .flat_map(Operation::leases)
            .any(is_foreign)
        {
            true => Err(Refusal::Forbidden),
            false => Ok(()),
        }
    }
}
