//! Keeps a caller away from leases that hold keys which it may not write.
//!
//! Hosts check everything else before they propose. A key can be attached between that check and the
//! entry's turn, so the entry carries the caller's unwritable ranges and the machine decides.

use super::command::{Act, Mutation, Operation};
use super::intents::Part;
use super::machine::{Refusal, State};

impl Operation {
    /// The leases that it may create, renew, revoke or attach a key to.
    pub fn leases(&self) -> Vec<u64> {
        let lease = match self {
            Self::Put(put) => put.lease,
            Self::CompareAndSet(swap) => swap.lease,
            Self::GrantLease(grant) => grant.lease,
            Self::KeepLease(keep) => keep.lease,
            Self::RevokeLease(revoke) => revoke.lease,
            Self::Transaction(transaction) => {
                let actions = transaction.then.iter().chain(&transaction.otherwise);
                let leases = actions.filter_map(|action| match &action.act {
                    Some(Act::Put(put)) if put.lease != 0 => Some(put.lease),
                    _ => None,
                });
                return leases.collect();
            }
            Self::Step(step) => return step.part().into_iter().flat_map(Part::leases).collect(),
            Self::Delete(_) | Self::OpenSession(_) | Self::Compact(_) | Self::SkipRevisions(_) => 0,
        };
        Vec::from_iter((lease != 0).then_some(lease))
    }
}

impl State {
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
