//! Decides where shards should be: `balance` plans once a window from the forecast, and `react` and `refill` act in
//! between. `gains` measures what came of single moves, and `ledger` of the whole placement. `holders` places read
//! leases, and `explain` shows a plan.

mod balance;
mod error;
mod explain;
mod exposure;
mod gains;
mod holders;
mod ledger;
mod react;
mod refill;
mod status;
mod write_sizes;

use std::sync::{Arc, Mutex};

use placement::planner::PlanMemory;
use placement::planner::leases::LeasePlanner;

use crate::collections::Collections;
use crate::migrator::Migrator;
use crate::models::{Balancer, Models};
use crate::observer::Observer;
use crate::partitioner::Partitioner;
use crate::term::Term;
pub use error::BalanceError;
pub use explain::Outlook;

/// A cheap handle.
#[derive(Clone)]
pub(crate) struct Rebalancer {
    term: Term,
    observer: Observer,
    migrator: Migrator,
    partitioner: Partitioner,
    models: Models,
    collections: Collections,
    balancer: Arc<tokio::sync::Mutex<Balancer>>,
    planning: Arc<Mutex<balance::Planning>>,
    /// Held for a whole plan, so only within [`Term::off_runtime`]. Take it before any other lock but the balancer's.
    memory: Arc<Mutex<PlanMemory>>,
    /// Take it before the placement state.
    leases: Arc<Mutex<LeasePlanner>>,
    /// Take it before the placement state.
    ledger: Arc<Mutex<ledger::Ledger>>,
}

impl Rebalancer {
    pub(crate) fn new(
        term: &Term,
        observer: &Observer,
        migrator: &Migrator,
        partitioner: &Partitioner,
        models: &Models,
        collections: &Collections,
    ) -> Self {
        Self {
            term: term.clone(),
            observer: observer.clone(),
            migrator: migrator.clone(),
            partitioner: partitioner.clone(),
            models: models.clone(),
            collections: collections.clone(),
            balancer: Arc::default(),
            planning: Arc::default(),
            memory: Arc::default(),
            leases: Arc::default(),
            ledger: Arc::default(),
        }
    }
}
