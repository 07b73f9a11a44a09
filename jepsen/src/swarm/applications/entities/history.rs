//! A history of one part's own. The run's history would not do: its keys must appear in watches, with rising revisions.

use std::cell::RefCell;
use std::time::Duration;

use anyhow::anyhow;
use client::entity::EntityError;

use crate::history::{Action, Operation, Outcome, Read};
use crate::swarm::applications::Run;
use crate::verdict::Verdict;

#[derive(Default)]
pub(in crate::swarm) struct History(RefCell<Vec<Operation>>);

impl History {
    /// Records one transaction, which ends now.
    pub(in crate::swarm) fn record(
        &self,
        run: &Run<'_>,
        sent: Duration,
        actions: impl IntoIterator<Item = (String, Action)>,
    ) {
        let mut operations = self.0.borrow_mut();
        let number = operations.len() as u64;
        let [call_ns, return_ns] = [sent, run.now()].map(|at| at.as_nanos() as u64);
        for (key, action) in actions {
            let operation = Operation::new(number, key, call_ns, Some(return_ns), action);
            operations.push(
                operation
                    .expect("the clock does not go back")
                    .in_txn(Some(number)),
            );
        }
    }

    pub(in crate::swarm) fn check(
        &self,
        checker: impl FnOnce(&[Operation]) -> Verdict,
    ) -> anyhow::Result<()> {
        match checker(&self.0.borrow()) {
            Verdict::Ok => Ok(()),
            verdict => Err(anyhow!("{verdict}")),
        }
    }
}

pub(in crate::swarm) fn read_of(value: Option<String>) -> Action {
    Action::Get(Outcome::Ok(Read { value, version: None }))
}

pub(super) fn outcome_of<T>(result: Result<T, EntityError>) -> Outcome<T> {
    match result {
        Ok(reply) => Outcome::Ok(reply),
        Err(error) if error.is_outcome_unknown() => Outcome::Info,
        Err(_) => Outcome::Fail,
    }
}

pub(super) fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value).into_owned()
}
