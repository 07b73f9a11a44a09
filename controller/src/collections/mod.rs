//! Looks after collections of entities: their slots, their rules for moving, and their repair after a forced recovery.
//!
//! It moves no entity: the homes of the slots do that. It only sends an entity's own shard where its locator says.

mod mover_rules;
mod own_shards;
mod reconcile;
mod slots;

use std::sync::{Arc, Mutex};

use crate::observer::Observer;
use crate::term::Term;
pub(crate) use slots::Deserted;

/// A cheap handle.
#[derive(Clone)]
pub(crate) struct Collections {
    term: Term,
    observer: Observer,
    /// Take it before the placement state.
    tallies: Arc<Mutex<slots::SlotTallies>>,
}

impl Collections {
    pub(crate) fn new(term: &Term, observer: &Observer) -> Self {
        Self {
            term: term.clone(),
            observer: observer.clone(),
            tallies: Arc::default(),
        }
    }
}
