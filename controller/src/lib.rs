//! The controller: on the leader of the placement group, it turns what the placement log says into what is.
//!
//! It takes control by an entry of the log, which numbers its term; every order carries that number. It keeps nothing
//! that matters between ticks, so a controller that dies is replaced by one that knows only the log.
//!
//! Each part has private state, and calls only the parts below it. A test keeps it so.
//!
//! ```text
//! control_loop  Controller: builds the parts, runs their tasks, answers the admin service
//! rebalancer    ends windows, plans and proposes moves, reacts between windows, places read leases
//! collections   keeps the slots of collections, and learns their rules for moving entities
//! models        keeps windows, builds forecasters, trains models
//! partitioner   decides splits and merges
//! repairer      notices lost hosts, starts shards, proposes repairs, raises the cluster version
//! migrator      proposes migrations, and gives the orders for their steps
//! observer      polls the hosts, and keeps their reports
//! term          the log, the clock and the policy of one term of control
//! ```
//!
//! The crate knows neither a host nor Raft. It is handed an [`Env`], a [`PlacementLog`], the [`Hosts`] and a
//! [`WindowStore`]. The scripts in `testscripts` hand it fakes.

mod collections;
pub mod config;
mod control_loop;
mod env;
mod migrator;
mod models;
mod node;
mod observer;
mod partitioner;
mod rebalancer;
mod repairer;
mod term;

pub use control_loop::Controller;
pub use env::{Env, Executor, Job, Program, Training};
pub use models::forecast::{PolicyError, forecaster, guarded, plan_costs, plan_options, slow_average};
pub use models::{PhasedForecaster, TrainingSchedule, record_of};
pub use node::{BadAddress, Discrepancy, Hosts, LocalFacts, PlacementLog, Report, WindowStore};
pub use partitioner::{AffinityGain, HomeSearches, MERGE_PROPOSAL_LIFE_MS, middle_key};
pub use rebalancer::{BalanceError, Outlook};
