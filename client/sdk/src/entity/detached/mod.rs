//! Detached transactions, whose function runs in another process: the `Read` and `Commit` of plain gRPC and JSON.
//!
//! They are attempts like those of [`Client::run`], but the caller keeps their state. Each read returns a *proof* of
//! what it saw, and the commit joins the proofs into one attempt. A *ticket* carries the transaction's place in the
//! queues from one attempt to the next. So consecutive calls may go to different hosts.

mod commit;
mod plan;
mod read;

use std::sync::Arc;

use bytes::Bytes;

use super::transaction::{check_act, stored_act};
use super::{Entity, EntityError, TxEntity};
use crate::error::Failure;
use crate::proto::DeleteRange;
use crate::proto::action::Act;
use crate::setback::Refusal;
use crate::txn::{Attempt, Deadline, Ticket, check_range, written_by};
use crate::{Client, KeyRange};

pub use commit::{Commit, Verdict};
pub use plan::{PlannedRead, Selection};
pub use read::Proven;

/// One call of a detached transaction.
pub struct Detached {
    deadline: Deadline,
    ticket: Ticket,
}

/// One of the writes that the caller has buffered. They take effect in their order.
#[derive(Debug, Clone)]
pub struct Write {
    /// The entity's name; empty for plain keys.
    pub entity: String,
    /// A put, add, append or deletion. `None` destroys the entity.
    pub act: Option<Act>,
}

impl Client {
    /// Continues a transaction, or with an empty ticket begins one. After a failed commit, this waits for its turn.
    /// `passive` names the entities whose use the call does not count as.
    #[doc(hidden)]
    pub async fn detached(&self, ticket: &Bytes, passive: &[String]) -> Result<Detached, EntityError> {
        check_entity_count(passive.len()).map_err(|failure| self.write_failed(failure))?;
        let deadline = Deadline::new(&self.with_own_passive());
        for name in passive {
            deadline.client.note_passive(&self.entity_named(name)?.passive());
        }
        let mut ticket = Ticket::from_bytes(self, ticket).map_err(|failure| self.write_failed(failure))?;
        let waited = ticket.wait_for_turn(&deadline).await;
        waited.map_err(|failure| self.write_failed(failure))?;
        Ok(Detached { deadline, ticket })
    }
}

impl Detached {
    /// For the further calls of this attempt.
    #[must_use]
    pub fn ticket(&self) -> Bytes {
        self.ticket.to_bytes(&self.deadline.client)
    }

    /// An entity with the client's own slot in its collection.
    async fn entity(&self, name: &str) -> Result<(Entity, u32), EntityError> {
        let entity = self.deadline.client.entity_named(name)?;
        let own = entity.guess().await?.own;
        Ok((entity, own))
    }
}

impl Write {
    fn check(&self) -> Result<(), EntityError> {
        let act = match &self.act {
            None if self.entity.is_empty() => return Err(EntityError::invalid("destroy needs an entity")),
            None => return Ok(()),
            Some(act) if written_by(act).is_none() => return Err(EntityError::invalid("a read is no write")),
            Some(act) => act,
        };
        check_range(act).map_err(|refusal| EntityError::invalid(refusal.cause))?;
        match self.entity.is_empty() {
            true => Ok(()),
            false => check_act(act),
        }
    }

    /// The write on stored keys.
    fn stored(&self, entity: Option<&TxEntity>) -> Option<Act> {
        match (self.act.clone(), entity) {
            (Some(act), Some(entity)) => Some(stored_act(&entity.marker, act)),
            (None, Some(entity)) => {
                let KeyRange { start, end } = entity.marker.whole();
                Some(Act::DeleteRange(DeleteRange { start, end }))
            }
            (act, None) => act,
        }
    }

    /// Buffers `stored`, which stands for this write.
    fn apply(&self, attempt: &Arc<Attempt>, entity: Option<&TxEntity>, stored: Act) -> Result<(), Failure> {
        match entity {
            Some(entity) if self.act.is_none() => {
                entity.remove();
                return Ok(());
            }
            Some(entity) if matches!(stored, Act::Put(_)) => entity.create(),
            Some(entity) if !entity.is_present() => return Ok(()),
            Some(_) => {}
            None => {
                let first_key = written_by(&stored).unwrap_or_else(KeyRange::all).start;
                attempt
                    .entities
                    .note_plain_write(&attempt.deadline.client, &first_key);
            }
        }
        attempt.write_in_order(stored)
    }
}

fn check_entity_count(count: usize) -> Result<(), Failure> {
    let limit = super::conditional::ENTITIES_MAX;
    if count > limit {
        let cause = format!("the transaction has {count} entities; the limit is {limit}");
        return Err(Failure::refused(Refusal::TooLarge, cause));
    }
    Ok(())
}
